// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whether nodes have room for all programs of a drain together. A target answers for one move, and a rehearsal reserves nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ssi::dsm::wire::MOUNT_POINT;
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use crate::migration::plan::capacity::no_room;
use crate::migration::plan::memory::SHM;
use crate::migration::source::DryRun;
use crate::migration::state::ports::in_use;
use crate::transport::messages::plan::Fit;

/// Bytes, for a node or for a user on it.
type Left = BTreeMap<(NodeId, Option<u32>), u64>;

/// The room that there was at the first look, less what was taken since.
#[derive(Debug, Default)]
pub struct Room(Mutex<Left>);

impl Room {
    fn left(&self) -> MutexGuard<'_, Left> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes room for a program of the user `uid` on a node that has answered with `fit`.
    ///
    /// # Errors
    /// `no-room`.
    pub fn take(&self, node: NodeId, uid: u32, fit: &Fit) -> Result<(), Failure> {
        let mut all = self.left();
        let limits = [
            (None, fit.machine_room),
            (Some(uid), fit.cgroup_room.unwrap_or(u64::MAX)),
        ];
        for (user, now) in limits {
            let room = now.min(*all.entry((node, user)).or_insert(now));
            if fit.bytes > room {
                return Err(no_room(node, fit.bytes, room, user.map(|_| "its user")));
            }
        }
        for (user, _) in limits {
            all.entry((node, user))
                .and_modify(|left| *left -= fit.bytes);
        }
        Ok(())
    }

    /// The program for which room was taken has not moved there.
    pub fn give_back(&self, node: NodeId, uid: u32, bytes: u64) {
        let mut all = self.left();
        for user in [None, Some(uid)] {
            all.entry((node, user))
                .and_modify(|left| *left = left.saturating_add(bytes));
        }
    }
}

/// The bytes that a dry run has given away on each node. In a drain, the targets keep this account.
#[derive(Debug, Default)]
pub struct Segments(Mutex<BTreeMap<NodeId, Taken>>);

/// The bytes of each segment, those in `/dev/shm`, and the ports, which programs may have shared so far.
type Taken = (BTreeMap<u64, u64>, u64, BTreeSet<String>);

impl Segments {
    /// Takes room for the segments of a program, and in `/dev/shm`. A segment that several programs share counts once.
    ///
    /// # Errors
    /// `no-room`, `port-in-use`.
    pub(crate) fn take(&self, DryRun { target, plan, .. }: &DryRun) -> Result<(), Failure> {
        let node = target.node;
        let room = target
            .forecast
            .as_ref()
            .map(|forecast| forecast.segments.clone())
            .unwrap_or_default();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (taken, in_shm, ports) = all.entry(node).or_default();
        if let Some(name) = ports.intersection(&plan.cost.ports).next() {
            return Err(in_use(node, name));
        }
        let left = target
            .fit
            .shm_room
            .unwrap_or(u64::MAX)
            .saturating_sub(*in_shm);
        if plan.cost.shm_bytes > left {
            return Err(no_room(node, plan.cost.shm_bytes, left, Some(SHM)));
        }
        let new = Vec::from_iter(
            room.needed
                .iter()
                .filter(|[id, _]| *id == 0 || !taken.contains_key(id)),
        );
        let bytes = new.iter().map(|n| n[1]).fold(0, u64::saturating_add);
        let left = room.free_bytes.saturating_sub(taken.values().sum());
        if bytes > left {
            return Err(no_room(node, bytes, left, Some(MOUNT_POINT)));
        }
        ports.extend(plan.cost.ports.iter().cloned());
        *in_shm += plan.cost.shm_bytes;
        for [id, bytes] in new {
            *taken.entry(*id).or_default() += bytes;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_counts_once_whether_or_not_it_has_arrived() {
        let (room, [two, three]) = (Room::default(), [2, 3].map(|n| NodeId::new(n).unwrap()));
        let take = |node, bytes, machine_room| {
            room.take(
                node,
                7,
                &Fit {
                    bytes,
                    machine_room,
                    ..Fit::default()
                },
            )
            .is_ok()
        };
        assert!(take(two, 60, 100));
        assert!(!take(two, 60, 100), "the first is on its way");
        assert!(take(three, 60, 100));
        assert!(take(two, 40, 40), "the first has arrived");
        room.give_back(two, 7, 40);
        assert!(!take(two, 40, 30), "others have taken memory");
        assert!(take(two, 30, 30));
    }

    #[test]
    fn the_programs_of_a_user_share_a_limit() {
        let (room, node) = (Room::default(), NodeId::new(2).unwrap());
        let fit = Fit {
            bytes: 30,
            machine_room: 100,
            cgroup_room: Some(50),
            ..Fit::default()
        };
        assert_eq!(
            [7, 7, 8].map(|uid| room.take(node, uid, &fit).is_ok()),
            [true, false, true]
        );
    }
}
