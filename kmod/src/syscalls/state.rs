// SPDX-License-Identifier: GPL-2.0-only

//! Resource limits and scheduling of processes on other nodes: for system calls, and for `/proc/PID/limits`.

use super::ask::{ask, DATA_BYTES, UNFIT};
use super::route::node_for;
use crate::procfs::listing::{self, MAX_TEXT_BYTES};
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::remote::{Call, Limit, Limits, Op, Scheduling, CAN_LIMIT, KEEP_NICE};
use crate::sys::fs::file::user_read;
use crate::sys::prelude::*;
use crate::sys::probe::remote::Named;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task;
use crate::view;
use zerocopy::little_endian::{I32, U32, U64};
use zerocopy::{FromBytes, FromZeros, IntoBytes};

/// Size of the first version of struct sched_attr, which programs may call 0.
const FIRST_SIZE: usize = 48;

/// Has another node carry out an operation. `input` follows the call. Returns what follows the answer.
fn request(to: NodeId, mut c: Call, op: Op, input: &[u8]) -> Result<KVec<u8>> {
    c.op = U32::new(op as u32);
    match ask(to, &c, input) {
        Ok((_, data)) => Ok(data),
        // An older module does not know the operation.
        Err(e) if e == EINVAL => Err(EPERM),
        Err(e) if e == UNFIT => Err(EINVAL),
        Err(e) => Err(e),
    }
}

/// Asks for the data of an operation.
fn get<T: FromBytes>(to: NodeId, c: Call, op: Op) -> Result<T> {
    T::read_from_bytes(&request(to, c, op, &[])?).map_err(|_| EIO)
}

/// prlimit(2).
pub(super) fn limit(to: NodeId, mut c: Call, [_, which, new, old]: [u64; 4]) -> Result<i64> {
    let which = which as u32;
    let limit = if new == 0 {
        let limits: Limits = get(to, c, Op::GetLimits)?;
        *limits.get(which as usize).ok_or(EINVAL)?
    } else {
        let mut wanted: Limit = [0; 2];
        // Before the old limit is written, perhaps to the same place.
        user_read(wanted.as_mut_bytes(), new)?;
        c.arg = I32::new(which as i32);
        let old = request(to, c, Op::SetLimit, wanted.as_bytes())?;
        Limit::read_from_bytes(&old).map_err(|_| EIO)?
    };
    if old != 0 {
        task::user_write(old, limit.as_bytes())?;
    }
    Ok(0)
}

/// The calls that change how a thread is scheduled, its processors, and its I/O priority. The kernel has read and
/// checked their arguments before it looked for the process.
pub(super) fn change(call: Named, to: NodeId, mut c: Call, a: [u64; 4]) -> Result<i64> {
    let mut wanted = Scheduling::new_zeroed();
    match call {
        Named::SetAffinity => {
            let mut mask = [0u8; DATA_BYTES];
            let bytes = (a[1] as u32 as usize).min(DATA_BYTES);
            let mask = mask.get_mut(..bytes).unwrap_or_default();
            user_read(mask, a[2])?;
            request(to, c, Op::SetAffinity, mask)?;
            return Ok(0);
        }
        Named::SetIoPriority => {
            c.arg = I32::new(a[2] as i32);
            request(to, c, Op::SetIoPriority, &[])?;
            return Ok(0);
        }
        Named::SetAttributes => {
            let mut size = 0u32;
            user_read(size.as_mut_bytes(), a[1])?;
            let size = (size as usize).clamp(FIRST_SIZE, size_of::<Scheduling>());
            let known = wanted.as_mut_bytes().get_mut(..size);
            user_read(known.unwrap_or_default(), a[1])?;
        }
        Named::SetScheduler => {
            wanted = Scheduling::with_policy(a[1] as u32);
            c.arg = I32::new(KEEP_NICE);
            user_read(wanted.priority.as_mut_bytes(), a[2])?;
        }
        _ => {
            wanted.flags = Scheduling::KEEP_POLICY;
            c.arg = I32::new(KEEP_NICE);
            user_read(wanted.priority.as_mut_bytes(), a[1])?;
        }
    }
    request(to, c, Op::SetScheduling, wanted.as_bytes())?;
    Ok(0)
}

/// sched_getparam(2).
pub(super) fn parameters(to: NodeId, c: Call, [_, into, ..]: [u64; 4]) -> Result<i64> {
    let s: Scheduling = get(to, c, Op::GetScheduling)?;
    let priority = if s.is_real_time() { s.priority } else { 0 };
    task::user_write(into, priority.as_bytes())?;
    Ok(0)
}

/// sched_getattr(2). The kernel has checked the size.
pub(super) fn attributes(to: NodeId, c: Call, [_, into, size, flags]: [u64; 4]) -> Result<i64> {
    if flags as u32 != 0 {
        return Err(EINVAL);
    }
    let mut s: Scheduling = get(to, c, Op::GetScheduling)?;
    let size = size as u32 as usize;
    let known = size.min(size_of::<Scheduling>());
    s.size = known as u32;
    let mut all = KVec::of_zeros(size)?;
    for (to, from) in all.iter_mut().zip(s.as_bytes()) {
        *to = *from;
    }
    task::user_write(into, &all)?;
    Ok(0)
}

/// Passes the contents of a file of /proc/PID, or of one of its threads, to `write`.
///
/// # Errors
/// The errors of [`view::show`]; for `limits` also `ETIMEDOUT` when the node of the process does not answer.
pub fn show(pid: u32, tid: u32, file: u32, write: &mut dyn FnMut(&[u8])) -> Result {
    if file != view::LIMITS {
        return view::show(pid, tid, file, write);
    }
    let to = node_for(Named::Limit, pid).ok_or(ESRCH)?;
    let mut c = Call::new_zeroed();
    c.id = U64::new(random_nonzero());
    c.pid = U32::new(pid);
    // Everybody who may enter the directory may read this file.
    c.rights = U32::new(CAN_LIMIT);
    let limits: Limits = get(to, c, Op::GetLimits)?;
    let mut buffer = KVec::of_zeros(MAX_TEXT_BYTES)?;
    let mut text = Text::new(&mut buffer);
    listing::limits(&limits, &mut text).map_err(|_| EINVAL)?;
    write(text.finish());
    Ok(())
}
