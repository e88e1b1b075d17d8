// SPDX-License-Identifier: GPL-2.0-only

//! Files that processes pass to each other through unix sockets: control messages have their descriptors.

use crate::proto::file::ControlMessages;
use crate::sys::fs::file::Held;
use crate::sys::net::socket::{abi, MAX_PASSED};
use crate::sys::prelude::*;
use crate::{files, link};
use zerocopy::little_endian::U32;
use zerocopy::FromBytes;

/// The level and the type of such a message.
pub(super) const RIGHTS: (u32, u32) = (abi::SOL_SOCKET, abi::SCM_RIGHTS);

fn descriptors(control: &mut [u8]) -> impl Iterator<Item = &mut U32> {
    ControlMessages(control)
        .filter(|(kind, _)| *kind == RIGHTS)
        .flat_map(|(_, data)| data.chunks_exact_mut(size_of::<U32>()))
        .filter_map(|fd| U32::mut_from_bytes(fd).ok())
}

/// Checks the lengths of all control messages.
pub(super) fn check(control: &mut [u8]) -> Result {
    let is_valid = ControlMessages(control).are_valid();
    is_valid.then_some(()).ok_or(EINVAL)
}

/// Adds the file that `get` finds for each descriptor.
pub(super) fn take(
    control: &mut [u8],
    to: &mut KVVec<Held>,
    get: fn(u32) -> Option<Held>,
) -> Result {
    for fd in descriptors(control) {
        let file = get(fd.get()).ok_or(EBADF)?;
        if to.len() == MAX_PASSED {
            return Err(EINVAL);
        }
        to.push(file, GFP_KERNEL)?;
    }
    Ok(())
}

/// Gives this task a descriptor of each file, and enters them in the control messages. Gives none if there is an error.
pub(super) fn install(control: &mut [u8], files: &[Held], cloexec: bool) -> Result {
    check(control)?;
    let mut done = 0usize;
    let installed = descriptors(control).try_for_each(|fd| {
        fd.set(files.get(done).ok_or(EINVAL)?.clone().install(cloexec)?);
        done = done.saturating_add(1);
        Ok(())
    });
    installed.inspect_err(|_| close(control, done))
}

/// Closes the first `count` of these descriptors.
pub(super) fn close(control: &mut [u8], count: usize) {
    for fd in descriptors(control).take(count) {
        drop(Held::remove(fd.get()));
    }
}

/// Opens the files whose records come with a call or an answer.
pub(super) fn open(records: &[u8], pid: u32) -> Result<KVVec<Held>> {
    if records.is_empty() {
        return Ok(KVVec::new());
    }
    let mut files = files::passed(records, link::me().ok_or(ENOTCONN)?, pid)?;
    files.truncate(MAX_PASSED);
    Ok(files)
}
