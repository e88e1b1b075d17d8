// SPDX-License-Identifier: GPL-2.0-only

//! The question whether a process would move. It stops nothing, and changes nothing.

use super::judge::{check, Children};
use super::passing::look_past_exits;
use super::refusal::{Judged, Refusal};
use super::room::judge_room;
use super::sharers::{without_segments, Move, Sharers};
use crate::link::{self, Target};
use crate::proto::id::NodeId;
use crate::proto::uapi::Device;
use crate::sys::conversion::Segments;
use crate::sys::prelude::*;

/// The reason why `pid` cannot move, or cannot move to `to`, if there is one. `devices` are the file systems that other nodes may
/// have mounted, too.
///
/// # Errors
/// `ENOTCONN` when this machine is no node yet.
pub fn why(
    pid: u32,
    to: Option<NodeId>,
    children: Children,
    devices: &[Device],
) -> Result<Option<Refusal>> {
    let of = Move {
        pid,
        here: link::me().ok_or(ENOTCONN)?,
        children,
        target: &Target::new(to),
        devices,
    };
    Ok(look(&of).err())
}

/// Returns the bytes that the target would reserve for segments.
fn look(of: &Move<'_>) -> Judged<u64> {
    check(of.pid, of.here, of.children, of.target)?;
    let refusal = match look_past_exits(of) {
        Err(r) if of.may_overcome(&r) => r,
        looked => return looked.and_then(|()| judge_room(of, 0)),
    };
    let Some(segments) = Segments::open() else {
        return Err(without_segments(of, refusal, of.here));
    };
    let sharers = Sharers::find(of)?;
    if sharers.is_empty() {
        return Err(refusal);
    }
    let bytes = sharers.judge(of, &segments, u64::MAX)?;
    sharers.look_beyond(of)?;
    judge_room(of, bytes)
}
