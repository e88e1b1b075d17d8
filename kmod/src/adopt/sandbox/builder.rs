// SPDX-License-Identifier: GPL-2.0-only

//! The puppet that builds a sandbox. Its descriptors end with it.

use crate::base::bytes::joined;
use crate::image::MAX_PATH_BYTES;
use crate::proto::file::{flag, MAX_FDS};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::{descriptors, Held};
use crate::sys::prelude::*;

#[derive(Clone, Copy)]
pub(super) enum Argument<'a> {
    Number(u64),
    /// The address of these bytes, which a zero follows.
    Bytes(&'a [u8]),
}

pub(super) struct Builder<'a>(pub(super) &'a Puppet);

impl Builder<'_> {
    #[inline(never)]
    pub(super) fn call(&self, number: u64, arguments: &[Argument<'_>]) -> Result<u64> {
        let (scratch, mut data, mut values) = (self.0.scratch(), KVec::new(), [0; 6]);
        for (value, argument) in values.iter_mut().zip(arguments) {
            match argument {
                Argument::Number(n) => *value = *n,
                Argument::Bytes(bytes) if bytes.len() >= MAX_PATH_BYTES => return Err(EBADMSG),
                Argument::Bytes(bytes) => {
                    *value = scratch.saturating_add(data.len() as u64);
                    data.extend_from_slice(bytes, GFP_KERNEL)?;
                    data.push(0, GFP_KERNEL)?;
                }
            }
        }
        let done = self
            .0
            .call(Syscall::new(number, &values).with(scratch, data));
        done.inspect_err(|e| pr_info!("sandbox: system call {number}: {e:?}\n"))
    }

    /// Opens a path on which no symbolic link leads elsewhere.
    pub(super) fn find(&self, path: &[u8]) -> Result<Held> {
        let path: KVec<u8> = joined(&[path])?;
        self.0.ask(move || {
            let found = Held::open(&path, flag::PATH)?;
            (found.full_path()?[..] == path[..])
                .then_some(found)
                .ok_or(ESTALE)
        })
    }

    /// The file of one of its descriptors.
    pub(super) fn file(&self, fd: u64) -> Result<Held> {
        self.0.ask(move || {
            let found = descriptors(None, MAX_FDS)?
                .into_iter()
                .find(|d| u64::from(d.fd) == fd);
            Ok(found.ok_or(EBADF)?.file)
        })
    }
}
