// SPDX-License-Identifier: GPL-2.0-only

//! The question whether a process would move. It stops nothing, and changes nothing.

use super::judge::{check, own_files, Children, Move};
use super::passing::look_past_exits;
use super::refusal::Judged;
use super::room::{judge_room, SegmentRoom};
use super::sharers::{without_segments, Sharers};
use crate::link::{self, Target};
use crate::proto::file::MAX_FDS;
use crate::proto::uapi::{Device, MAX_VALUE_BYTES};
use crate::segments::convert::Segments;
use crate::sys::fs::file;
use crate::sys::net::network::Inet;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;

/// The room that `pid` needs at `target`, or the reason why it cannot move there. `devices` are the file systems that other
/// nodes may have mounted, too.
///
/// # Errors
/// `ENOTCONN` when this machine is no node yet.
pub fn why(
    pid: u32,
    companions: &[u32],
    omitted: &[u32],
    target: &Target,
    children: Children,
    devices: &[Device],
) -> Result<Judged<SegmentRoom>> {
    let of = Move {
        pid,
        companions,
        omitted,
        here: link::me().ok_or(ENOTCONN)?,
        children,
        target,
        devices,
    };
    Ok(look(&of))
}

/// A PID and a descriptor for each open file that `members` would not take along as their own. They run, so a file that one of
/// their threads is using may be listed needlessly. The list ends when it fills an attribute, by which ssid knows that.
///
/// # Errors
/// The reason why their files cannot move.
#[inline(never)]
pub fn staying(members: &[u32], target: &Target, devices: &[Device]) -> Judged<KVVec<[u32; 2]>> {
    let mut tasks = KVVec::new();
    for &pid in members {
        if let Some(t) = TaskRef::first_of(pid) {
            tasks.push((pid, t), GFP_KERNEL)?;
        }
    }
    let mut processes = KVVec::new();
    for (pid, t) in &tasks {
        processes.push((*pid, t), GFP_KERNEL)?;
    }
    let own = own_files(&processes, target, devices, &[])?.names()?;
    const MOST: usize = MAX_VALUE_BYTES / size_of::<[u32; 2]>();
    let mut sockets = KVVec::new();
    let (mut staying, mut seen) = (KVVec::new(), RBTree::<usize, ()>::new());
    for (pid, t) in &tasks {
        for d in file::descriptors(Some(t), MAX_FDS)? {
            // A thread that waits for a connection makes its listener seem shared.
            if target.for_good && d.file.listener().is_some() {
                continue;
            }
            let has_room = staying.len().saturating_add(sockets.len()) < MOST;
            if has_room && own.find(&d.file).is_none() && seen.get(&d.file.identity()).is_none() {
                seen.try_create_and_insert(d.file.identity(), (), GFP_KERNEL)?;
                match target.for_good && Inet::of(&d.file).is_ok_and(|s| s.ends().are_here()) {
                    true => sockets.push(([*pid, d.fd], d.file), GFP_KERNEL)?,
                    false => staying.push([*pid, d.fd], GFP_KERNEL)?,
                }
            }
        }
    }
    let is_cut = staying.len().saturating_add(sockets.len()) >= MOST;
    // A search misses a connection that is just being made, and the next one an end that is just being accepted.
    for _ in 0..2 {
        if !is_cut && !sockets.is_empty() {
            keep_staying(&mut sockets, &processes, target, devices)?;
        }
    }
    for (place, _) in &sockets {
        staying.push(*place, GFP_KERNEL)?;
    }
    Ok(staying)
}

/// Keeps those sockets that another search finds, and does not take along.
#[inline(never)]
fn keep_staying(
    sockets: &mut KVVec<([u32; 2], file::Held)>,
    processes: &[(u32, &TaskRef)],
    target: &Target,
    devices: &[Device],
) -> Judged<()> {
    let own = own_files(processes, target, devices, &[])?;
    let names = own.names()?;
    sockets.retain(|(_, file)| names.find(file).is_none() && !own.may_gain(file));
    Ok(())
}

fn look(of: &Move<'_>) -> Judged<SegmentRoom> {
    check(of.pid, of.here, of.children, of.target)?;
    of.check_companions()?;
    let refusal = match look_past_exits(of) {
        Err(r) if of.may_overcome(&r) => r,
        looked => return looked.and_then(|()| judge_room(of, 0)),
    };
    if Segments::open().is_none() {
        return Err(without_segments(of, refusal, of.here));
    }
    let sharers = Sharers::find(of)?;
    if sharers.is_empty() {
        return Err(refusal);
    }
    let bytes = sharers.judge(of, u64::MAX)?;
    sharers.look_beyond(of)?;
    judge_room(of, bytes)
}
