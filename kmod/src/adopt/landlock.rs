// SPDX-License-Identifier: GPL-2.0-only

//! The Landlock domain of an arriving process. It is created when the files of the process are open.

use super::parse::bad;
use crate::base::bytes::joined;
use crate::image::{fixed, Kind, Records};
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::landlock::{join, layers, Layer};
use crate::sys::task::opener::Openers;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

const LAYER_BYTES: usize = size_of::<Layer>();

/// Takes a deputy out of its domain, in which it could not open the program of its returning process. No other process is in
/// that domain, and the host checks what a deputy does for its guest.
#[inline(never)]
pub(super) fn leave(deputy: &Puppet) -> Result {
    match TaskRef::find(deputy.tid).and_then(|t| t.domain()) {
        Some(_) => deputy.ask(|| join(None)),
        None => Ok(()),
    }
}

/// Gives the threads the domain of the image, and its files their rights.
///
/// # Errors
/// `EPERM` when this kernel cannot create that domain, or a deputy may not; `EBADMSG`, `EMFILE`, `ENOMEM`.
#[inline(never)]
pub(super) fn restore(image: &[u8], threads: &[Arc<Puppet>]) -> Result {
    let mut records = Records::new(image);
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind != Kind::Landlock {
            continue;
        }
        let (count, rest) = fixed::<u64>(body).map_err(bad)?;
        let bytes = (count as usize).saturating_mul(LAYER_BYTES);
        let (wanted, files) = rest.split_at_checked(bytes).ok_or(EBADMSG)?;
        let (leader, others) = threads.split_first().ok_or(ESRCH)?;
        for layer in wanted.chunks(LAYER_BYTES) {
            add(layer, leader).map_err(|e| {
                if e == EOPNOTSUPP || e == EINVAL {
                    EPERM
                } else {
                    e
                }
            })?;
        }
        // The user may have access to the descriptors of a deputy.
        if leader.ask(layers)?[..].as_bytes() != wanted {
            return Err(EPERM);
        }
        for q in others {
            let first = TaskRef::find(leader.tid).ok_or(ESRCH)?;
            q.ask(move || join(Some(&first)))?;
        }
        Openers::prune();
        for file in files.chunks(size_of::<[u64; 2]>()) {
            let ([fd, denied], _) = fixed::<[u64; 2]>(file).map_err(bad)?;
            leader.ask(move || {
                Held::of_caller(u32::try_from(fd)?)
                    .ok_or(EPERM)?
                    .deny_rights(denied)
            })?;
        }
    }
    Ok(())
}

fn add(layer: &[u8], puppet: &Puppet) -> Result {
    let at = puppet.scratch();
    let create = Syscall::new(nr::LANDLOCK_CREATE_RULESET, &[at, LAYER_BYTES as u64, 0]);
    let fd = puppet.call(create.with(at, joined(&[layer])?))?;
    let added = puppet.call(Syscall::new(nr::LANDLOCK_RESTRICT_SELF, &[fd, 0]));
    puppet.call(Syscall::new(nr::CLOSE_RANGE, &[fd, fd, 0]))?;
    added.map(drop)
}
