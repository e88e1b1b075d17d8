// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Limits that keep one user, or one node, from taking all of something that is shared, such as threads or memory.
//!
//! Users are counted in [`GROUPS`] groups, so that no memory is allocated for a new user. Users whose IDs have the same
//! remainder when divided by that number share a limit.

/// Number of groups of users.
pub const GROUPS: usize = 32;

/// The group of the user with this ID.
pub fn group_of(user: u32) -> usize {
    user as usize % GROUPS
}

/// A number of places, of which each group of users may take a part.
#[derive(Debug)]
pub struct Places {
    max: u32,
    max_of_group: u32,
    taken: u32,
    of_group: [u32; GROUPS],
}

impl Places {
    /// `max` free places, of which one group may take `max_of_group`.
    pub const fn new(max: u32, max_of_group: u32) -> Self {
        Self {
            max,
            max_of_group,
            taken: 0,
            of_group: [0; GROUPS],
        }
    }

    /// Takes a place for a user. Returns false if there is none for him.
    pub fn take(&mut self, user: u32) -> bool {
        self.take_for(group_of(user))
    }

    fn take_for(&mut self, group: usize) -> bool {
        let Some(of_group) = self.of_group.get_mut(group) else {
            return false;
        };
        if self.taken >= self.max || *of_group >= self.max_of_group {
            return false;
        }
        self.taken = self.taken.saturating_add(1);
        *of_group = of_group.saturating_add(1);
        true
    }

    /// Frees a place that the user has taken.
    pub fn free(&mut self, user: u32) {
        if let Some(of_group) = self.of_group.get_mut(group_of(user)) {
            *of_group = of_group.saturating_sub(1);
        }
        self.taken = self.taken.saturating_sub(1);
    }
}

/// Places for jobs that wait for their turn if there is none. Each group has a line of its own, and the groups take
/// turns. The caller keeps the lines.
#[derive(Debug)]
pub struct Turns {
    places: Places,
    lines: [u32; GROUPS],
    /// The group that gets the next place that several of them could take.
    next: usize,
}

impl Turns {
    /// `max` free places, of which one group may take `max_of_group`.
    pub const fn new(max: u32, max_of_group: u32) -> Self {
        Self {
            places: Places::new(max, max_of_group),
            lines: [0; GROUPS],
            next: 0,
        }
    }

    /// Takes a place for a job of a user. If there is none, returns the group in whose line the job must wait.
    ///
    /// # Errors
    /// The group.
    pub fn begin(&mut self, user: u32) -> Result<(), usize> {
        // If others wait in this line, there is no place: end() has given them all that were free.
        if self.places.take(user) {
            return Ok(());
        }
        let group = group_of(user);
        if let Some(line) = self.lines.get_mut(group) {
            *line = line.saturating_add(1);
        }
        Err(group)
    }

    /// A job of a user has ended. If its place goes to a job that waits, returns the group whose first job now begins.
    pub fn end(&mut self, user: u32) -> Option<usize> {
        self.places.free(user);
        for group in (self.next..GROUPS).chain(0..self.next) {
            let waits = self.lines.get(group).is_some_and(|line| *line > 0);
            if waits && self.places.take_for(group) {
                if let Some(line) = self.lines.get_mut(group) {
                    *line = line.saturating_sub(1);
                }
                self.next = group.wrapping_add(1) % GROUPS;
                return Some(group);
            }
        }
        None
    }
}

/// Memory for what other nodes send, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// For all nodes together, apart from what is assured.
    pub all: usize,
    /// For one node.
    pub each: usize,
    /// For one node, even if the others have taken everything.
    pub assured: usize,
}

impl Budget {
    /// How much of its memory a node uses, in percent, if it has so many bytes, and all others so many. Above 100 it must
    /// not have them.
    pub fn used(&self, own: usize, others: usize) -> usize {
        let part = |bytes: usize, most: usize| bytes.saturating_mul(100).div_ceil(most);
        let of_all = part(own.saturating_add(others), self.all);
        part(own, self.each).max(of_all.min(part(own, self.assured)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::random::Random;
    use std::collections::VecDeque;

    #[test]
    fn nodes_share_one_budget_but_each_has_some_of_it() {
        let budget = Budget {
            all: 1000,
            each: 500,
            assured: 20,
        };
        assert_eq!(budget.used(0, 0), 0);
        assert_eq!(budget.used(250, 0), 50);
        assert!(budget.used(501, 0) > 100, "more than one node may have");
        assert_eq!(budget.used(400, 600), 100);
        assert!(budget.used(400, 601) > 100, "more than all may have");
        assert_eq!(budget.used(10, 5000), 50, "what is assured");
        assert!(budget.used(21, 5000) > 100);
        // However many nodes there are, and whatever they send.
        let mut taken = [0usize; 31];
        for step in 0..10_000 {
            let all: usize = taken.iter().sum();
            let own = &mut taken[step * 7 % 31];
            if budget.used(*own + 3, all - *own) <= 100 {
                *own += 3;
            }
        }
        let all: usize = taken.iter().sum();
        assert!((990..=1000 + 31 * 20).contains(&all), "{all}");
    }

    #[test]
    fn one_user_cannot_take_all_places() {
        let mut p = Places::new(5, 3);
        assert_eq!([(); 4].map(|()| p.take(1000)), [true, true, true, false]);
        assert_eq!([(); 3].map(|()| p.take(1001)), [true, true, false]);
        p.free(1000);
        assert!(p.take(1001));
        assert!(!p.take(1000), "all five are taken");
    }

    #[test]
    fn jobs_of_other_users_begin_while_those_of_one_wait() {
        let mut t = Turns::new(4, 2);
        assert_eq!(t.begin(1000), Ok(()));
        assert_eq!(t.begin(1000), Ok(()));
        assert_eq!(t.begin(1000), Err(group_of(1000)));
        assert_eq!(t.begin(1001), Ok(()));
        assert_eq!(t.end(1001), None, "the user who waits has his share");
        assert_eq!(t.end(1000), Some(group_of(1000)));
    }

    #[test]
    fn no_job_waits_while_there_is_a_place_for_it() {
        const MAX: usize = 7;
        const MAX_OF_GROUP: usize = 3;
        let mut random = Random::new(7);
        let mut turns = Turns::new(MAX as u32, MAX_OF_GROUP as u32);
        let mut running: Vec<u32> = Vec::new();
        let mut lines: [VecDeque<u32>; GROUPS] = Default::default();
        for _ in 0..20_000 {
            if random.below(2) == 0 {
                let user = 1000 + random.below(6) as u32;
                match turns.begin(user) {
                    Ok(()) => running.push(user),
                    Err(group) => lines[group].push_back(user),
                }
            } else if !running.is_empty() {
                let user = running.swap_remove(random.below(running.len() as u64) as usize);
                if let Some(group) = turns.end(user) {
                    running.push(lines[group].pop_front().unwrap());
                }
            }
            let of = |group| running.iter().filter(|u| group_of(**u) == group).count();
            assert!(running.len() <= MAX);
            for (group, line) in lines.iter().enumerate() {
                assert!(of(group) <= MAX_OF_GROUP);
                assert!(line.is_empty() || running.len() == MAX || of(group) == MAX_OF_GROUP);
            }
        }
    }
}
