// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps track of the migrations that this node expects as their target, and of those that were cancelled before they
//! were announced.
//!
//! A node that was disconnected for a while receives several messages at once. The request to prepare for a process may
//! then be served after the message, on a newer connection, that cancels the migration. So a cancellation is kept even
//! if its migration is not known yet.

use std::collections::{HashMap, VecDeque};

use ssi::proto::id::NodeId;

/// Migrations that may be on their way here at the same time. A few users cannot take them all.
pub const MAX_EXPECTED: usize = 256;
/// Those of one user who is not root: he can make them take long.
pub const MAX_OF_USER: usize = 32;
/// Cancellations that are kept for migrations that were never announced. Only a peer that cancels migrations which it
/// never began could cause more.
const MAX_CALLED_OFF: usize = 256;
/// Migrations that are over, whose source may still cancel them.
const MAX_OVER: usize = 256;

/// A migration that this node is prepared for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// Number of the process.
    pub pid: u32,
    /// Its real user ID.
    pub uid: u32,
    /// The source node.
    pub from: NodeId,
    /// Whether a stub waits for the process.
    pub stub: bool,
    /// Whether the stub was started. Before that, a missing stub does not mean that the process has arrived and ended.
    pub started: bool,
    /// Whether it comes from an image. Those have limits of their own, and do not count here.
    pub is_stored: bool,
}

/// Why this node does not prepare for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// [`MAX_EXPECTED`] migrations are expected already, or [`MAX_OF_USER`] of this user.
    #[error("too many processes are arriving")]
    TooMany,
    /// The process or the token is expected already, or the token is 0.
    #[error("the process is arriving already")]
    Already,
    /// The source has cancelled the migration.
    #[error("the source has cancelled the migration")]
    CalledOff,
}

/// The expected migrations, by token.
#[derive(Debug, Default)]
pub struct Expected {
    incoming: HashMap<u64, Arrival>,
    called_off: VecDeque<(NodeId, u64)>,
    over: VecDeque<u64>,
}

impl Expected {
    /// Adds an expected migration.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn add(&mut self, token: u64, arrival: Arrival) -> Result<(), Error> {
        let word = (arrival.from, token);
        if let Some(i) = self.called_off.iter().position(|w| *w == word) {
            self.called_off.remove(i);
            return Err(Error::CalledOff);
        }
        let counted = || self.incoming.values().filter(|a| !a.is_stored);
        let of_user = counted().filter(|a| a.uid == arrival.uid).count();
        let is_full =
            counted().count() >= MAX_EXPECTED || arrival.uid != 0 && of_user >= MAX_OF_USER;
        if is_full && !arrival.is_stored {
            return Err(Error::TooMany);
        }
        if token == 0
            || self.incoming.contains_key(&token)
            || self.incoming.values().any(|a| a.pid == arrival.pid)
        {
            return Err(Error::Already);
        }
        self.incoming.insert(token, arrival);
        Ok(())
    }

    /// Records that the stub was started.
    pub fn set_started(&mut self, token: u64) {
        if let Some(arrival) = self.incoming.get_mut(&token) {
            arrival.started = true;
        }
    }

    /// Removes a migration that is over.
    pub fn settle(&mut self, token: u64) -> Option<Arrival> {
        if self.over.len() >= MAX_OVER {
            self.over.pop_front();
        }
        self.over.push_back(token);
        self.remove(token)
    }

    /// Removes a migration.
    pub fn remove(&mut self, token: u64) -> Option<Arrival> {
        self.incoming.remove(&token)
    }

    /// Handles the message of `from` that the migration `token` is cancelled. Returns whether it was expected.
    pub fn call_off(&mut self, from: NodeId, token: u64) -> bool {
        match self.incoming.get(&token) {
            Some(a) => a.from == from,
            None if self.over.contains(&token) => false,
            None => {
                if self.called_off.len() >= MAX_CALLED_OFF {
                    self.called_off.pop_front();
                }
                self.called_off.push_back((from, token));
                false
            }
        }
    }

    /// Keeps only the migrations for which `wanted` is true.
    pub fn retain(&mut self, mut wanted: impl FnMut(Arrival) -> bool) {
        self.incoming.retain(|_, a| wanted(*a));
    }

    /// The processes that are expected.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.incoming.values().map(|a| a.pid)
    }

    /// The tokens of the migrations for which `wanted` is true.
    pub fn tokens(&self, wanted: impl Fn(Arrival) -> bool) -> Vec<u64> {
        let of = self.incoming.iter().filter(|(_, a)| wanted(**a));
        of.map(|(token, _)| *token).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u16) -> NodeId {
        NodeId::new(n).unwrap()
    }

    fn arrival(pid: u32) -> Arrival {
        Arrival {
            pid,
            uid: 0,
            from: node(1),
            stub: true,
            started: false,
            is_stored: false,
        }
    }

    #[test]
    fn cancellation_before_the_announcement_refuses_it_once() {
        let mut e = Expected::default();
        assert!(!e.call_off(node(1), 7));
        assert_eq!(e.add(7, arrival(100)), Err(Error::CalledOff));
        assert_eq!(e.add(8, arrival(100)), Ok(()));
        assert!(e.call_off(node(1), 8));
    }

    #[test]
    fn a_migration_that_is_over_is_not_called_off() {
        let mut e = Expected::default();
        e.add(7, arrival(100)).unwrap();
        assert_eq!(e.settle(7), Some(arrival(100)));
        assert!(!e.call_off(node(1), 7));
        assert!(e.called_off.is_empty());
    }

    #[test]
    fn nobody_calls_off_what_another_sends() {
        let mut e = Expected::default();
        e.add(7, arrival(100)).unwrap();
        assert!(!e.call_off(node(2), 7));
        assert!(!e.call_off(node(2), 8));
        assert_eq!(e.add(8, arrival(101)), Ok(()));
        assert_eq!(e.tokens(|a| a.from == node(1)).len(), 2);
    }

    #[test]
    fn a_process_comes_once() {
        let mut e = Expected::default();
        e.add(7, arrival(100)).unwrap();
        assert_eq!(e.add(7, arrival(101)), Err(Error::Already));
        assert_eq!(e.add(8, arrival(100)), Err(Error::Already));
        assert_eq!(e.add(0, arrival(101)), Err(Error::Already));
        assert_eq!(e.remove(7), Some(arrival(100)));
        assert_eq!(e.add(8, arrival(100)), Ok(()));
    }

    #[test]
    fn nothing_grows_without_end() {
        let mut e = Expected::default();
        for token in 1..=2 * MAX_CALLED_OFF as u64 {
            e.call_off(node(1), token);
        }
        assert_eq!(e.called_off.len(), MAX_CALLED_OFF);
        for (token, pid) in (10_000..).zip(100..).take(MAX_EXPECTED) {
            e.add(token, arrival(pid)).unwrap();
        }
        assert_eq!(e.add(1, arrival(1)), Err(Error::TooMany));
    }

    #[test]
    fn some_users_leave_room_for_others() {
        let mut e = Expected::default();
        let of = |uid, pid| Arrival {
            uid,
            ..arrival(pid)
        };
        let mut numbers = 1u32..;
        for uid in 1000..1004 {
            for number in numbers.by_ref().take(MAX_OF_USER) {
                e.add(number.into(), of(uid, number)).unwrap();
            }
            assert_eq!(e.add(5000, of(uid, 5000)), Err(Error::TooMany));
        }
        assert_eq!(e.add(5000, of(1004, 5000)), Ok(()));
    }
}
