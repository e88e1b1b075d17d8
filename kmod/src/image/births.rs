// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The order in which the members of a family are created, with their parents, sessions and process groups.
//!
//! A process gets its session by birth, and leaves it at most once, with `setsid`. Its parent changes only by death, and
//! is then the nearest living ancestor that adopts orphans. So the question is in which session each member was born:
//!
//! - If its parent is in this session, or was before its own `setsid`, the parent forks it at the right time.
//! - If its parent stands above the leader of the session, the leader forks a temporary process, which forks the member
//!   and ends. The parent adopts the member, because it is the only one that adopts orphans at this moment.
//!
//! The leader of a session or a group may have ended. Then a temporary process has its number until all are there.
//!
//! This file only decides. Every [`Step`] is a system call that a process makes for itself.

mod choice;
mod places;
mod steps;

pub use self::places::{find_usable, is_same};

use super::family::Member;

/// Bit of the numbers that stand for temporary processes with any PID.
pub const ANY: u32 = 1 << 31;
/// The signal for the end of most processes.
const SIGCHLD: u32 = crate::linux::SIGCHLD as u32;
/// Limits the search for an order: a family of ordinary programs needs a few steps for each member.
const MAX_TRIES: u32 = 2 * (super::family::MAX_MEMBERS as u32).pow(2);

/// What one process does next. `by` is its PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Step {
    /// It forks `child`.
    Fork {
        by: u32,
        child: u32,
        exit_signal: u32,
    },
    /// It leads a new session.
    Session { by: u32 },
    /// It joins a process group of its session. If `group` is its own PID, the group is new. The number of the root
    /// stands for the group of the root.
    Group { by: u32, group: u32 },
    /// It begins or ceases to adopt orphans below it.
    Reaper { by: u32, on: bool },
    /// It sets the signal that its parent gets when it ends.
    ExitSignal { by: u32, signal: u32 },
    /// It ends with this wait status.
    End { by: u32, status: u32 },
    /// It waits for `child`, which has ended.
    Reap { by: u32, child: u32 },
}

/// How a member is born.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
enum Birth {
    /// Its parent forks it at any time.
    #[default]
    Any,
    /// Its parent forks it while it is in this session.
    Parent(u32),
    /// It is born below this process, which leads its session or is in it, and adopted by its parent.
    Adopted(u32),
}

/// What the search knows about a member. Callers provide one for each member.
#[derive(Clone, Copy, Default, Debug)]
pub struct Node {
    member: Member,
    depth: u32,
    birth: Birth,
    /// The session in which it was born, if that matters and it has left it. 0 otherwise.
    born_in: u32,
    /// `birth` and `born_in` before an attempt.
    before: (Birth, u32),
    exists: bool,
    leads: bool,
    /// The session in which it was before the family is created, if it was there.
    was_in: u32,
    /// The group in which it is while the family is being created.
    group: u32,
    /// Whether the leader of a session that has ended could have been its child.
    place: bool,
    has_group: bool,
}

/// A temporary process: its number and its parent. Callers provide two for each member.
#[derive(Clone, Copy, Default, Debug)]
pub struct Temporary {
    number: u32,
    parent: u32,
    leads: bool,
}

/// The memory in which the search works.
pub struct Room<'a> {
    /// One for each member.
    pub nodes: &'a mut [Node],
    /// Two for each member.
    pub temporaries: &'a mut [Temporary],
}

/// No order was found, or `emit` has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoOrder;

type Search<T = ()> = Result<T, NoOrder>;

struct Family<'a> {
    /// In the order of their PIDs.
    nodes: &'a mut [Node],
    temporaries: &'a mut [Temporary],
    used: usize,
    root: u32,
    tries: u32,
    emit: &'a mut dyn FnMut(Step) -> Search,
}

/// A member that exists before the family is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Present {
    /// Its session. The number of the root stands for the session of the root.
    pub session: u32,
    /// Its process group. The number of the root stands for the group of the root.
    pub group: u32,
    /// Whether it leads its session.
    pub leads: bool,
    /// Whether it adopts orphans below it.
    pub is_reaper: bool,
}

/// How a member counts whose root is `root`: the number of the root stands for the session and the group of the root.
fn relative(m: &Member, root: &Member) -> Member {
    let mut m = *m;
    if m.session == root.session {
        m.session = root.pid;
    }
    if m.group == root.group {
        m.group = root.pid;
    }
    m
}

/// Passes the steps that create `family` to `emit`, in their order. The first member is the root, which exists. So do
/// those members for which `present` returns something, with the right parent, session and group.
///
/// # Errors
/// [`NoOrder`] when this family cannot have come about, when the search takes too long, or when `emit` fails.
pub fn order(
    family: &[Member],
    present: &dyn Fn(u32) -> Option<Present>,
    room: Room<'_>,
    emit: &mut dyn FnMut(Step) -> Search,
) -> Search {
    let root = *family.first().ok_or(NoOrder)?;
    let nodes = room.nodes.get_mut(..family.len()).ok_or(NoOrder)?;
    for (node, m) in nodes.iter_mut().zip(family) {
        *node = Node {
            member: relative(m, &root),
            ..Node::default()
        };
    }
    sort(nodes);
    let mut f = Family {
        nodes,
        temporaries: room.temporaries,
        used: 0,
        root: root.pid,
        tries: 0,
        emit,
    };
    f.begin(present)?;
    f.choose_births()?;
    f.create()?;
    f.group()?;
    f.end()
}

/// Sorts by PID. Members are nearly always in this order already, because PIDs rise.
fn sort(nodes: &mut [Node]) {
    for k in 1..nodes.len() {
        if let Some([sorted @ .., new]) = nodes.get(..=k) {
            let place = sorted.partition_point(|n| n.member.pid <= new.member.pid);
            if let Some(moved) = nodes.get_mut(place..=k) {
                moved.rotate_right(1);
            }
        }
    }
}

impl Family<'_> {
    fn at(&self, pid: u32) -> Option<usize> {
        self.nodes.binary_search_by_key(&pid, |n| n.member.pid).ok()
    }

    fn get(&self, pid: u32) -> Search<Node> {
        let node = self.at(pid).and_then(|k| self.nodes.get(k));
        node.copied().ok_or(NoOrder)
    }

    fn change(&mut self, pid: u32, f: impl FnOnce(&mut Node)) -> Search {
        let k = self.at(pid).ok_or(NoOrder)?;
        f(self.nodes.get_mut(k).ok_or(NoOrder)?);
        Ok(())
    }

    fn node(&self, k: usize) -> Search<Node> {
        self.nodes.get(k).copied().ok_or(NoOrder)
    }

    /// Counts a step of the search.
    fn count(&mut self) -> Search {
        self.tries = self.tries.saturating_add(1);
        if self.tries > MAX_TRIES {
            return Err(NoOrder);
        }
        Ok(())
    }

    /// Counts a step that looks at all members.
    fn count_all(&mut self) -> Search {
        self.tries = self.tries.saturating_add(self.nodes.len() as u32);
        self.count()
    }

    /// The parent of a member, `None` for the root.
    fn parent(&self, pid: u32) -> Search<Option<u32>> {
        if pid == self.root {
            return Ok(None);
        }
        Ok(Some(self.get(pid)?.member.parent))
    }

    fn begin(&mut self, present: &dyn Fn(u32) -> Option<Present>) -> Search {
        for k in 0..self.nodes.len() {
            let pid = self.node(k)?.member.pid;
            let mut depth = 0u32;
            let mut at = pid;
            while let Some(up) = self.parent(at)? {
                self.count()?;
                depth = depth.saturating_add(1);
                at = up;
            }
            let root = self.root;
            let mut here = present(pid);
            if pid == root {
                here = Some(Present {
                    session: root,
                    group: root,
                    leads: true,
                    is_reaper: here.is_some_and(|p| p.is_reaper),
                });
            }
            self.change(pid, |n| {
                n.depth = depth;
                n.exists = here.is_some();
                n.group = here.map_or(0, |p| p.group);
                n.was_in = here.map_or(0, |p| p.session);
                n.leads = here.is_some_and(|p| p.leads);
            })?;
            if here.is_some_and(|p| p.is_reaper) {
                // Only the right parent may adopt orphans until all members are there.
                (self.emit)(Step::Reaper { by: pid, on: false })?;
            }
        }
        Ok(())
    }

    fn add(&mut self, number: u32, parent: u32) -> Search {
        let one = self.temporaries.get_mut(self.used).ok_or(NoOrder)?;
        *one = Temporary {
            number,
            parent,
            leads: false,
        };
        self.used = self.used.saturating_add(1);
        Ok(())
    }

    fn temporary(&self, number: u32) -> Option<Temporary> {
        let mut all = self.temporaries.iter().take(self.used);
        all.find(|t| t.number == number).copied()
    }
}

#[cfg(test)]
#[path = "births/tests.rs"]
mod tests;
