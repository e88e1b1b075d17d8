// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Decides how each member of a family is born.

use super::{Birth, Family, NoOrder, Node, Search};

impl Family<'_> {
    pub(super) fn choose_births(&mut self) -> Search {
        // Leaders that are members have their place. It is chosen for those that have ended, so that all members fit.
        for has_leader in [true, false] {
            for k in 0..self.nodes.len() {
                let n = self.node(k)?;
                let session = n.member.session;
                let leader = self.at(session);
                if leader.is_some() != has_leader || n.exists {
                    continue;
                }
                if has_leader {
                    // Once for each session: when its leader or its first other member is met.
                    let first = |n: &Node| n.member.session == session && !n.exists;
                    if self.nodes.iter().position(first) == Some(k) {
                        self.choose_all(session, session, session)?;
                    }
                } else if let Some(other) = self.present_in(session) {
                    let first = |n: &Node| n.member.session == session && !n.exists;
                    if self.nodes.iter().position(first) == Some(k) {
                        self.choose_all(session, other, other)?;
                    }
                } else if self.temporary(session).is_none() {
                    let place = self.place_for(session)?;
                    self.add(session, place)?;
                }
            }
        }
        Ok(())
    }

    /// A member of this session that exists already, and stays in it.
    fn present_in(&self, session: u32) -> Option<u32> {
        let is_there = |n: &&Node| n.exists && n.was_in == session && n.member.session == session;
        self.nodes.iter().find(is_there).map(|n| n.member.pid)
    }

    /// Decides which member was the parent of the leader of `session`, which has ended: the lowest ancestor of its
    /// members with which all of them can be born.
    fn place_for(&mut self, session: u32) -> Search<u32> {
        for n in self.nodes.iter_mut() {
            n.place = false;
        }
        for k in 0..self.nodes.len() {
            let n = self.node(k)?;
            if n.member.session != session || n.exists {
                continue;
            }
            let mut at = n.member.pid;
            while let Some(up) = self.parent(at)? {
                self.count()?;
                if self.get(up)?.place {
                    break;
                }
                self.change(up, |n| n.place = true)?;
                at = up;
            }
        }
        loop {
            let places = self.nodes.iter().filter(|n| n.place);
            let best = places.max_by_key(|n| n.depth).ok_or(NoOrder)?.member.pid;
            self.count_all()?;
            if self.choose_all(session, session, best).is_ok() {
                return Ok(best);
            }
            self.change(best, |n| n.place = false)?;
        }
    }

    /// Whether `up` is `pid` or an ancestor of it.
    fn is_above(&mut self, up: u32, pid: u32) -> Search<bool> {
        let mut at = Some(pid);
        while let Some(pid) = at {
            self.count()?;
            if pid == up {
                return Ok(true);
            }
            at = self.parent(pid)?;
        }
        Ok(false)
    }

    /// Decides how `pid` is born in `session`. If its parent cannot fork it there, `leader` does, which is `place` or a
    /// child of it. A parent that has left this session with its own `setsid` must have been born in it, too.
    fn choose_birth(&mut self, mut pid: u32, session: u32, leader: u32, place: u32) -> Search {
        loop {
            self.count()?;
            let up = self.parent(pid)?.ok_or(NoOrder)?;
            let parent = self.get(up)?;
            let was_in = parent.exists && parent.was_in == session;
            if parent.member.session == session || parent.born_in == session || was_in {
                return self.change(pid, |n| n.birth = Birth::Parent(session));
            }
            if self.is_above(up, place)? && !self.is_above(pid, place)? {
                return self.change(pid, |n| n.birth = Birth::Adopted(leader));
            }
            if parent.exists || parent.member.session != up || parent.born_in != 0 {
                return Err(NoOrder);
            }
            self.change(pid, |n| n.birth = Birth::Parent(session))?;
            self.change(up, |n| n.born_in = session)?;
            pid = up;
        }
    }

    /// Decides how all members of `session` are born, or changes nothing.
    fn choose_all(&mut self, session: u32, leader: u32, place: u32) -> Search {
        for n in self.nodes.iter_mut() {
            n.before = (n.birth, n.born_in);
        }
        for k in 0..self.nodes.len() {
            let n = self.node(k)?;
            let pid = n.member.pid;
            if pid == self.root || pid == session || n.member.session != session || n.exists {
                continue;
            }
            if let Err(e) = self.choose_birth(pid, session, leader, place) {
                for n in self.nodes.iter_mut() {
                    (n.birth, n.born_in) = n.before;
                }
                return Err(e);
            }
        }
        Ok(())
    }
}
