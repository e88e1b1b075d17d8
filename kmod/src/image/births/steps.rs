// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The steps that create the members of a family, once it is decided how each of them is born.

use super::{Birth, Family, Member, NoOrder, Node, Search, Step, ANY, SIGCHLD};

impl Family<'_> {
    /// Whether this process is in the session that it leads or to which it belongs.
    fn is_in_session(&self, leader: u32) -> bool {
        match self.get(leader) {
            Ok(n) => n.leads || n.exists && n.was_in == n.member.session,
            Err(_) => self.temporary(leader).is_some_and(|t| t.leads),
        }
    }

    fn fork(&mut self, by: u32, child: u32, exit_signal: u32) -> Search {
        (self.emit)(Step::Fork {
            by,
            child,
            exit_signal,
        })
    }

    pub(super) fn create(&mut self) -> Search {
        loop {
            let mut progress = false;
            for k in 0..self.used {
                let t = self.temporaries.get(k).copied().ok_or(NoOrder)?;
                if t.leads || !self.get(t.parent)?.exists {
                    continue;
                }
                self.fork(t.parent, t.number, SIGCHLD)?;
                (self.emit)(Step::Session { by: t.number })?;
                if let Some(t) = self.temporaries.get_mut(k) {
                    t.leads = true;
                }
                progress = true;
            }
            for k in 0..self.nodes.len() {
                self.count()?;
                let n = self.node(k)?;
                if !n.exists && self.is_ready(&n)? {
                    self.bear(&n)?;
                    progress = true;
                }
            }
            // A leader begins its session when all that were born before are there.
            for k in 0..self.nodes.len() {
                let n = self.node(k)?;
                let pid = n.member.pid;
                if n.leads || !n.exists || n.member.session != pid {
                    continue;
                }
                let born_before = |c: &Node| {
                    let earlier = matches!(c.birth, Birth::Parent(session) if session != pid);
                    !c.exists && c.member.parent == pid && earlier
                };
                self.count_all()?;
                if self.nodes.iter().any(born_before) {
                    continue;
                }
                (self.emit)(Step::Session { by: pid })?;
                self.change(pid, |n| {
                    n.leads = true;
                    n.group = pid;
                })?;
                progress = true;
            }
            let is_done = |n: &Node| n.exists && (n.member.session != n.member.pid || n.leads);
            let all_lead = self.temporaries.iter().take(self.used).all(|t| t.leads);
            if all_lead && self.nodes.iter().all(is_done) {
                return Ok(());
            }
            if !progress {
                return Err(NoOrder);
            }
        }
    }

    fn is_ready(&self, n: &Node) -> Search<bool> {
        let by = n.member.parent;
        let parent = self.get(by)?;
        Ok(match n.birth {
            Birth::Any => parent.exists,
            Birth::Parent(session) => {
                let is_leader = parent.member.session == by;
                parent.exists && (!is_leader || (session == by) == parent.leads)
            }
            Birth::Adopted(leader) => parent.exists && self.is_in_session(leader),
        })
    }

    fn bear(&mut self, n: &Node) -> Search {
        let Member {
            pid,
            parent,
            exit_signal,
            ..
        } = n.member;
        let mut group = self.get(parent)?.group;
        if let Birth::Adopted(leader) = n.birth {
            const BETWEEN: u32 = ANY;
            (self.emit)(Step::Reaper {
                by: parent,
                on: true,
            })?;
            self.fork(leader, BETWEEN, SIGCHLD)?;
            self.fork(BETWEEN, pid, exit_signal)?;
            (self.emit)(Step::End {
                by: BETWEEN,
                status: 0,
            })?;
            (self.emit)(Step::Reap {
                by: leader,
                child: BETWEEN,
            })?;
            (self.emit)(Step::Reaper {
                by: parent,
                on: false,
            })?;
            if exit_signal != SIGCHLD {
                // An orphan has SIGCHLD.
                (self.emit)(Step::ExitSignal {
                    by: pid,
                    signal: exit_signal,
                })?;
            }
            group = self.get(leader).map_or(leader, |n| n.group);
        } else {
            self.fork(parent, pid, exit_signal)?;
        }
        self.change(pid, |n| {
            n.exists = true;
            n.group = group;
        })
    }

    pub(super) fn group(&mut self) -> Search {
        // First, all groups exist. Then each member joins its own.
        for k in 0..self.nodes.len() {
            let n = self.node(k)?;
            let (pid, group) = (n.member.pid, n.member.group);
            if group == n.group || group == n.member.session || group == self.root {
                continue;
            }
            match self.get(group) {
                Ok(leader) if leader.has_group || leader.group == group => {}
                Ok(leader) => {
                    (self.emit)(Step::Group { by: group, group })?;
                    self.change(group, |n| {
                        n.has_group = true;
                        n.group = group;
                    })?;
                    if leader.member.group != group {
                        // The leader has left its group, so another process has to keep it.
                        let keeper = (ANY + 1).checked_add(self.used as u32).ok_or(NoOrder)?;
                        self.fork(group, keeper, SIGCHLD)?;
                        self.add(keeper, group)?;
                    }
                }
                Err(_) if self.temporary(group).is_some() => {}
                // Members that were there before are in this group.
                Err(_) if self.nodes.iter().any(|n| n.group == group) => {}
                Err(_) => {
                    self.fork(pid, group, SIGCHLD)?;
                    (self.emit)(Step::Group { by: group, group })?;
                    self.add(group, pid)?;
                }
            }
        }
        for k in 0..self.nodes.len() {
            let n = self.node(k)?;
            if n.member.group != n.group && n.member.pid != self.root {
                (self.emit)(Step::Group {
                    by: n.member.pid,
                    group: n.member.group,
                })?;
            }
        }
        Ok(())
    }

    /// The temporary processes end, then those members that have ended.
    pub(super) fn end(&mut self) -> Search {
        for k in (0..self.used).rev() {
            let t = self.temporaries.get(k).copied().ok_or(NoOrder)?;
            (self.emit)(Step::End {
                by: t.number,
                status: 0,
            })?;
            (self.emit)(Step::Reap {
                by: t.parent,
                child: t.number,
            })?;
        }
        for k in 0..self.nodes.len() {
            let m = self.node(k)?.member;
            if m.reaper != 0 {
                (self.emit)(Step::Reaper {
                    by: m.pid,
                    on: true,
                })?;
            }
        }
        for k in 0..self.nodes.len() {
            let m = self.node(k)?.member;
            if !m.is_alive() {
                (self.emit)(Step::End {
                    by: m.pid,
                    status: m.status,
                })?;
            }
        }
        Ok(())
    }
}
