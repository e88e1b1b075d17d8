// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a node with one of two copies does next. Times decide only who tries first: DRBD and the verdict keep a second server out.

use unum_volume::{Disk, Record};

use crate::drbd::Drbd;

/// By then a server that is cut off has noticed it, and has dropped its address.
const NOTICED_S: u64 = 6;
/// How long the other node has, if it is its turn to serve.
const TURN_S: u64 = 20;
/// How long a living server has to get a verdict.
const VERDICT_S: u64 = 60;
/// Then the leases of clients are about to end. Only a new server has a grace period, in which they get their locks back.
const FROZEN_S: u64 = 40;

#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    pub own: u32,
    pub other: u32,
    pub other_is_alive: bool,
    pub drbd: Drbd,
    pub serves: bool,
    /// For how long roles and connection have been as they are.
    pub lasted_s: u64,
    /// Whether this node has made way for the wanted one already.
    pub has_yielded: bool,
    /// Whether the copies were in sync on this connection. DRBD calls even a stale one up to date if its peer has no disk.
    pub was_equal: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Rest,
    Wait(&'static str),
    Serve,
    Yield,
    /// Fail the frozen writes, and start the copy anew.
    Abandon,
    Connect,
}

/// The record with which `own` may go on alone.
pub fn verdict(record: &Record, own: u32) -> Option<Record> {
    record.alone.is_none_or(|node| node == own).then(|| Record {
        alone: Some(own),
        ..record.clone()
    })
}

impl Seen {
    /// What the record should say. It must have been read before DRBD was asked, or a new verdict could be cleared.
    pub fn amended(&self, record: &Record) -> Record {
        let (drbd, mut next) = (&self.drbd, record.clone());
        let has_failed = drbd.peer_disk == Disk::Failed;
        match record.alone {
            _ if drbd.disk != Disk::UpToDate => {}
            // A disk that has failed could not note that it is behind.
            _ if has_failed && self.was_equal => next.alone = Some(self.own),
            None if has_failed && self.serves
                || matches!(drbd.peer_disk, Disk::Inconsistent | Disk::Outdated) =>
            {
                next.alone = Some(self.own)
            }
            // The other node may not have noticed yet that they have parted.
            Some(node) if node == self.own && drbd.is_in_sync() => next.alone = None,
            _ => {}
        }
        if self.serves && !drbd.is_frozen {
            next.server = self.own;
            next.wanted
                .take_if(|node| *node == self.own || self.has_yielded || !drbd.is_in_sync());
        }
        next
    }

    pub fn step(&self, record: &Record) -> Step {
        let (drbd, has_lost) = (&self.drbd, record.alone == Some(self.other));
        let after = |seconds, why| {
            if self.lasted_s >= seconds {
                Step::Serve
            } else {
                Step::Wait(why)
            }
        };
        let is_my_turn = record.wanted.unwrap_or(record.server) == self.own;
        let is_asked = record.wanted == Some(self.other) && !self.has_yielded && drbd.is_in_sync();
        match drbd.disk {
            _ if drbd.is_frozen && (has_lost || self.lasted_s >= FROZEN_S) => Step::Abandon,
            _ if drbd.stands_alone && drbd.disk != Disk::Failed => Step::Connect,
            _ if drbd.is_frozen => Step::Wait("writes wait for the other copy, or for a quorum"),
            _ if record.is_stopped && self.serves => Step::Yield,
            Disk::Failed if self.serves && drbd.peer_disk == Disk::UpToDate => Step::Yield,
            Disk::Failed => Step::Wait("its disk has failed: see `ssictl volume repair`"),
            _ if self.serves && is_asked => Step::Yield,
            _ if self.serves || drbd.peer_is_primary || record.is_stopped => Step::Rest,
            _ if drbd.peer_disk == Disk::Failed
                && !self.was_equal
                && record.alone != Some(self.own) =>
            {
                Step::Wait("its copy may be stale, and the disk of the other has failed")
            }
            Disk::UpToDate
                if drbd.is_primary
                    || drbd.is_connected && (is_my_turn || drbd.peer_disk != Disk::UpToDate) =>
            {
                Step::Serve
            }
            Disk::UpToDate if drbd.is_connected => {
                after(TURN_S, "it is the turn of the other copy")
            }
            Disk::UpToDate if drbd.peer_disk == Disk::Outdated => Step::Serve,
            Disk::UpToDate | Disk::Consistent if !has_lost && !drbd.is_connected => after(
                if is_my_turn || !self.other_is_alive {
                    NOTICED_S
                } else {
                    VERDICT_S
                },
                "it waits for the other copy",
            ),
            _ => Step::Wait("its copy is stale, so it waits for the other one"),
        }
    }
}

#[cfg(test)]
mod tests;
