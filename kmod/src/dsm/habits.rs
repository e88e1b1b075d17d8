// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! What a node learns from the way in which its programs use a page: what to ask for, and how long to keep the page from
//! other nodes. All of it only saves time; the protocol is right with any answers.

use super::page::Access;

/// A read and a write belong together if there is less time between them.
const SOON_NS: u64 = 100_000_000;
/// How long a page waits at most for the program that has asked for it.
const UNUSED_NS: u64 = 50_000_000;
/// The shortest and the longest time for which programs keep a page that they had to wait for.
const TURN_NS: (u64, u64) = (50_000, 5_000_000);

/// How the programs of a node use a page.
#[derive(Clone, Copy, Default, Debug)]
pub struct Habit {
    /// When a program touched it last, as far as page faults show that.
    touched_ns: u64,
    /// When a program began to wait for it; 0 if none waits.
    asked_ns: u64,
    /// How long programs keep it from their first use on; 0 once that has begun.
    turn_ns: u64,
    held_until_ns: u64,
    /// Whether programs have written to it since it was asked for.
    is_written: bool,
    /// Whether programs write to it soon after they have read it, as they do with a counter or a lock.
    is_migratory: bool,
}

impl Habit {
    /// A program needs an access that the node lacks, and no request is on its way. Returns the access to ask for.
    pub fn ask(&mut self, needs: Access, has: Access, now_ns: u64) -> Access {
        self.is_migratory = match has {
            Access::Invalid => self.is_migratory && self.is_written,
            _ => self.is_migratory || !self.is_written && self.is_recent(now_ns),
        };
        self.is_written = false;
        if self.is_migratory {
            Access::Modified
        } else {
            needs
        }
    }

    /// A program waits for the page. Whatever it has is of no use to it, so it need not be kept.
    pub fn wait(&mut self, now_ns: u64) {
        if self.asked_ns == 0 {
            self.asked_ns = now_ns;
        }
        if core::mem::take(&mut self.turn_ns) != 0 {
            self.held_until_ns = now_ns;
        }
    }

    /// The page has arrived. The longer that took, the longer it stays: so moving it takes a limited share of the time.
    pub fn arrive(&mut self, now_ns: u64) {
        if self.asked_ns != 0 {
            let waited_ns = now_ns.saturating_sub(core::mem::take(&mut self.asked_ns));
            self.turn_ns = (waited_ns / 2).clamp(TURN_NS.0, TURN_NS.1);
            self.held_until_ns = now_ns.saturating_add(UNUSED_NS);
        }
    }

    /// A program gets this access.
    pub fn touch(&mut self, access: Access, now_ns: u64) {
        if self.turn_ns != 0 {
            self.held_until_ns = now_ns.saturating_add(core::mem::take(&mut self.turn_ns));
        }
        self.is_written |= access == Access::Modified;
        self.touched_ns = now_ns;
    }

    /// An instruction that has got the page waits for a second one.
    pub fn keep(&mut self, now_ns: u64) {
        self.held_until_ns = now_ns.saturating_add(2 * UNUSED_NS);
    }

    /// It has got that one, whose turn takes so much longer.
    pub fn end_keeping(&mut self, turn_ns: u64, now_ns: u64) {
        self.held_until_ns = now_ns.saturating_add(turn_ns.max(TURN_NS.0));
    }

    /// Whether a program waits for the page.
    pub fn is_awaited(&self) -> bool {
        self.asked_ns != 0
    }

    /// How much longer other nodes have to wait for the page.
    pub fn held_for_ns(&self, now_ns: u64) -> u64 {
        self.held_until_ns.saturating_sub(now_ns)
    }

    fn is_recent(&self, now_ns: u64) -> bool {
        self.touched_ns != 0 && now_ns.saturating_sub(self.touched_ns) < SOON_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Access::{Invalid, Modified, Shared};

    const MS: u64 = 1_000_000;

    #[test]
    fn a_page_that_is_read_and_then_written_is_asked_for_once_until_the_writing_ends() {
        let mut h = Habit::default();
        assert_eq!(h.ask(Shared, Invalid, MS), Shared);
        h.touch(Shared, 2 * MS);
        assert_eq!(h.ask(Modified, Shared, 3 * MS), Modified);
        h.touch(Modified, 4 * MS);
        assert_eq!(h.ask(Shared, Invalid, 900 * MS), Modified);
        h.touch(Shared, 901 * MS);
        assert_eq!(h.ask(Shared, Invalid, 902 * MS), Shared);
    }

    #[test]
    fn a_page_that_is_written_long_after_it_was_read_stays_shared_by_its_readers() {
        let mut h = Habit::default();
        h.touch(Shared, MS);
        h.ask(Modified, Shared, 500 * MS);
        h.touch(Modified, 501 * MS);
        assert_eq!(h.ask(Shared, Invalid, 502 * MS), Shared);
    }

    #[test]
    fn a_page_stays_until_it_was_used_and_one_that_nobody_waited_for_does_not() {
        let mut h = Habit::default();
        h.arrive(MS);
        assert_eq!(h.held_for_ns(MS), 0);
        h.wait(2 * MS);
        h.arrive(4 * MS);
        assert_eq!(h.held_for_ns(4 * MS), UNUSED_NS);
        h.touch(Modified, 5 * MS);
        assert_eq!(h.held_for_ns(5 * MS), MS);
        // Further page faults do not make its turn longer.
        h.touch(Modified, 6 * MS);
        assert_eq!(h.held_for_ns(6 * MS), 0);
    }
}
