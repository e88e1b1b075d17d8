// SPDX-License-Identifier: GPL-2.0-only

//! The appends of a guest to files on NFS, which its home makes.
//!
//! NFS has no atomic append, so programs can share a log only while all appends pass through one client. The guest keeps its own
//! open file for everything else, and the home opens the file anew for each request. So nothing is left to hand over in a move,
//! and a guest that is detached goes on by itself.

use super::answer::Outcome;
use super::request::{again, exchange, frame, new_req, OnSignal};
use crate::link;
use crate::linux::SEEK_CUR;
use crate::process::{processes, with_deputy};
use crate::proto::file::{
    self as wire_file, flag, NfsHandle, Op, What, MAX_DATA_BYTES, MAX_PATH_BYTES,
};
use crate::proto::wire::{self, since};
use crate::sys::fs::file::{Held, Iter};
use crate::sys::fs::{nfs, nfs_append};
use crate::sys::prelude::*;
use crate::sys::task::{self, identity, TaskRef};
use zerocopy::little_endian::I64;
use zerocopy::FromBytes;

/// Has the appends of guests forwarded from now on.
pub fn init() {
    static FORWARD: nfs_append::Forward = forward;
    nfs_append::init(&FORWARD);
}

/// The frame of a request for the guest `owner`, up to the bytes to append. `None` if the mount has no path.
#[inline(never)]
fn request(file: &Held, handle: &NfsHandle, owner: u32, req: u64) -> Result<Option<KVVec<u8>>> {
    let me = TaskRef::find(task::tid()).ok_or(ESRCH)?;
    let mut buffer = KVec::of_zeros(MAX_PATH_BYTES)?;
    let mount = nfs::mount_of(&me, Some(file), &mut buffer);
    let Some((_, mount @ [b'/', ..])) = mount else {
        return Ok(None);
    };
    let mut o = Op::new(What::Append, 0);
    (o.req, o.pid) = (req.into(), owner.into());
    o.arg.set(file.as_opener(identity::effective).uid.into());
    o.len.set(mount.len() as u32);
    let mut request = frame(&o, 0)?;
    request.extend_from_slice(wire::bytes(handle), GFP_KERNEL)?;
    request.extend_from_slice(mount, GFP_KERNEL)?;
    Ok(Some(request))
}

/// Copies the next bytes. If more follow, it ends after a line where it can, because others may append between two requests.
fn take_lines(from: &mut Iter<'_>, to: &mut [u8]) -> usize {
    let taken = from.take(to);
    let is_cut = taken == to.len() && from.count() != 0;
    let after_line = to.iter().rev().position(|byte| *byte == b'\n');
    let rest = after_line.filter(|_| is_cut).unwrap_or(0);
    from.revert(rest);
    taken.saturating_sub(rest)
}

/// The guest's side, as [`nfs_append::Forward`] describes it.
fn forward(file: &Held, from: &mut Iter<'_>) -> Result<Option<(usize, i64)>> {
    let Some((owner, home)) = with_deputy(task::tgid()) else {
        return Ok(None);
    };
    // Only this client can report a lock that was lost. A lease would end with its delegation.
    if link::version(home) < since::APPENDS || file.has_lost_lock() || file.has_leases() {
        return Ok(None);
    }
    let Some(handle) = file.export() else {
        return Ok(None);
    };
    // The home must find what other open files have written here, and should not have to wait for a recall.
    file.write_back();
    file.return_any_delegation();
    let size = file.cached_size();
    let (answer, sent) = loop {
        let req = new_req();
        let Some(mut request) = request(file, &handle, owner, req)? else {
            return Ok(None);
        };
        let start = request.len();
        request.pad_to(start.saturating_add(from.count().min(MAX_DATA_BYTES)))?;
        let sent = take_lines(from, request.get_mut(start..).unwrap_or_default());
        if sent == 0 {
            return Err(EFAULT);
        }
        request.truncate(start.saturating_add(sent));
        match exchange(home, req, request, &OnSignal::Wait) {
            Ok(answer) => break (answer, sent),
            Err(e) => {
                from.revert(sent);
                again(e, home)?.then_some(()).ok_or(e)?;
            }
        }
    };
    let written = usize::try_from(answer.result).unwrap_or(0).min(sent);
    from.revert(sent.saturating_sub(written));
    // Some servers enforce a lock against other clients. After any other error, the server may have a part of the bytes.
    let is_locked_out = [EAGAIN, EACCES]
        .iter()
        .any(|e| answer.result == i64::from(e.to_errno()));
    if answer.result == 0 || is_locked_out && file.is_locked() {
        return Ok(None);
    }
    file.refresh_end(size);
    if answer.result < 0 {
        return Err(Error::from_errno(answer.result as i32));
    }
    let end = I64::read_from_bytes(answer.data()).map_err(|_| EIO)?;
    Ok(Some((written, end.get().max(0))))
}

fn open(mount: &[u8], handle: &NfsHandle) -> Result<Held> {
    let top = Held::open_here(mount, flag::PATH | flag::DIRECTORY)?;
    let file = top.open_to_append(handle);
    top.put_now();
    file
}

fn write(file: &Held, bytes: &[u8]) -> Result<Outcome> {
    // The guest may have rewritten the file, and a client that writes takes all changes for its own.
    file.refresh_end(0);
    let written = file.write(bytes, Op::CURRENT, 0)?;
    // The whole file, or the guest would read zeros in place of what others have appended here.
    file.fsync(0, i64::MAX, true)?;
    Outcome::with(written as i64, &file.seek(0, SEEK_CUR)?.to_le_bytes())
}

/// The home's side: carries out the request in this frame with the credentials of the deputy, which may be stopped.
///
/// # Errors
/// Those of write(2).
pub(super) fn serve(payload: &[u8]) -> Result<Outcome> {
    let (o, _, data) = wire_file::op(payload).map_err(|_| EBADMSG)?;
    let (handle, mount, bytes) = wire_file::append(o.len, data).map_err(|_| EBADMSG)?;
    let deputy = processes::get(o.pid.get().into()).and_then(|p| TaskRef::find(p.leader()?.tid));
    let append = || {
        let is_opener = o.arg.get() == u64::from(identity::effective().uid);
        let file = is_opener.then(|| open(mount, handle))?.ok()?;
        let outcome = write(&file, bytes);
        file.put_now();
        Some(outcome)
    };
    let outcome = deputy.and_then(|deputy| deputy.acting(append));
    outcome.unwrap_or_else(|| Outcome::number(0))
}
