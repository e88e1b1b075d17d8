// SPDX-License-Identifier: GPL-2.0-only

//! The processes of a family are created: puppets fork each other in the order that [`births`] has found.
//!
//! At the home of the family, most of its deputies are still there, with the right parents. They become the members again.

use super::fork::{start_child, temporary_pid};
use super::namespaces::Sandboxes;
use super::parse::bad;
use super::{rights, Expected};
use crate::base::index::index;
use crate::files::forward::lock::leave_to_owner;
use crate::image::births::{
    self, find_usable, is_same, NoOrder, Node, Present, Room, Step, Temporary, ANY,
};
use crate::image::family::{find, place, Member};
use crate::image::history::Zombie;
use crate::image::{fixed, Kind, Namespaces, Records};
use crate::linux::{PR_SET_CHILD_SUBREAPER, SIGCHLD, SIGKILL, WALL, WNOHANG};
use crate::process::{end_as, processes, signals, Process, Role};
use crate::proto::id::NodeId;
use crate::puppet::{act_of, Expect, Next, Puppet, Syscall};
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::probe::pids::{self, Choice};
use crate::sys::probe::remote::leader_of;
use crate::sys::task::family::{family, set_exit_signal, Silence};
use crate::sys::task::inner_pids::{self, seen_by};
use crate::sys::task::{self, Queue, TaskRef};
use kernel::rbtree::{RBTree, RBTreeNodeReservation};
use kernel::sync::Arc;

/// How often, and how long each time, to wait for a PID that is still taken. A guest that has left this node keeps its PID
/// there until its parent ends.
const TAKEN_TRIES: u32 = 500;
const TAKEN_PAUSE_MS: u32 = 10;
/// How often to look for the last changes, with a pause of 1 ms.
const CHECK_TRIES: u32 = 2000;

/// The tasks of a family that is being created. If this is dropped before [`Tree::keep`], those that are new end, and the
/// others are deputies again.
pub struct Tree {
    here: NodeId,
    from: NodeId,
    root: u32,
    /// All puppets by their number in the plan.
    puppets: RBTree<u32, Arc<Puppet>>,
    /// Those that were forked here.
    born: KVec<Arc<Puppet>>,
    /// Those of them that are ending.
    ending: KVec<Silence>,
    /// Those deputies that become members, and what they were.
    deputies: RBTree<u32, (Arc<Process>, Deputy)>,
    /// The last one that has ended: its number in the plan, and its PID.
    ended: Option<(u32, u32)>,
    choice: Option<Choice>,
    sandboxes: Option<Arc<Sandboxes>>,
    /// What [`signals::sent_sigchld`] has returned at the beginning.
    sent_sigchld: u32,
    is_kept: bool,
}

/// What a deputy was before its family came home.
#[derive(Clone, Copy)]
struct Deputy {
    has_children: bool,
    has_parent: bool,
    is_reaper: bool,
    /// Whether it has forked or adopted processes since.
    has_new_children: bool,
}

impl Tree {
    /// Creates all members below the stub `root`.
    ///
    /// # Errors
    /// `EPROTOTYPE` when no order is known in which they can be created; `EEXIST` when one of their PIDs is taken; the
    /// errors of clone(2); `ENOMEM`.
    #[inline(never)]
    pub fn on_host(
        root: &Arc<Puppet>,
        (members, images): (&[Member], &[u8]),
        here: NodeId,
        expected: &Expected,
    ) -> Result<Self> {
        let mut tree = Self::new(root.tid, root, here, expected.from)?;
        tree.sandboxes = Some(expected.sandboxes.clone());
        let mut owners = index(rights::of_zombies(images, expected)?.into_iter())?;
        let steps = order(members, &|_| None)?;
        for m in members {
            tree.replace_deputies(m.pid)?;
        }
        root.act(|_| {
            Caller::new()?.set_areas_copied(true);
            Ok(Next::Stay)
        })?;
        for step in &steps {
            if let Step::End { by, .. } = *step {
                tree.puppet(by)?
                    .calls(owners.remove(&by.into()).unwrap_or_default())?;
            }
            tree.carry_out_on_host(*step, members, &expected.sandboxes)?;
        }
        tree.check(members)?;
        Ok(tree)
    }

    /// Process 1 of a sandbox is forked into its namespace, and into its process group: it cannot name one outside.
    #[inline(never)]
    fn carry_out_on_host(&mut self, step: Step, members: &[Member], all: &Sandboxes) -> Result {
        let Step::Fork { by, child, .. } = step else {
            return self.carry_out(&[step]);
        };
        let Some(first) = all.inner(child).filter(|pid| pid.number == 1) else {
            return self.carry_out(&[step]);
        };
        let inside = members
            .iter()
            .filter(|m| all.inner(m.pid).is_some_and(|pid| pid.key == first.key));
        let is_of_root = |group| members.first().is_some_and(|root| root.group == group);
        let group = inside
            .map(|m| m.group)
            .find(|group| all.inner(*group).is_none() && !is_of_root(*group));
        let mut back = KVec::new();
        for (by, group) in group
            .into_iter()
            .flat_map(|group| [(group, group), (by, group)])
        {
            let before = leader_of(self.puppet(by)?.tid as i32, false).ok_or(ESRCH)?;
            if before != group {
                self.carry_out(&[Step::Group { by, group }])?;
                back.push(Step::Group { by, group: before }, GFP_KERNEL)?;
            }
        }
        let parent = self.puppet(by)?;
        all.visit(&parent, Namespaces::PIDS, first.key, &mut || {
            self.carry_out(&[step])
        })?;
        inner_pids::set_next(child, first.next);
        self.carry_out(&back)
    }

    /// Creates those members that have no deputy at the home of the family. `from` is the node from which it comes.
    ///
    /// # Errors
    /// The errors of [`Self::on_host`].
    #[inline(never)]
    pub fn at_home(
        root: &Arc<Process>,
        members: &[Member],
        here: NodeId,
        from: NodeId,
    ) -> Result<Self> {
        let leader = root.leader().ok_or(ESRCH)?;
        let mut tree = Self::new(root.pid, &leader, here, from)?;
        let mut deputies = settled(root.pid)?;
        let is_deputy = |m: &Member| {
            let process = processes::get(m.pid.into());
            process.is_some_and(|p| p.role() == Role::Away(from) && p.source().is_none())
        };
        deputies.retain(|m| m.pid == root.pid || is_deputy(m));
        for d in &deputies {
            // The user has frozen it. Nothing has changed yet.
            if TaskRef::find(d.pid).is_some_and(|t| t.facts().frozen & 1 != 0) {
                return Err(EBUSY);
            }
        }
        let mut usable = KVVec::from_elem(None, members.len(), GFP_KERNEL)?;
        find_usable(&deputies, members, &mut usable);
        let with = |usable: &[Option<Present>]| {
            order(members, &|pid| {
                let k = place(members, pid)?;
                usable.get(k).copied().flatten()
            })
        };
        let mut steps = match with(&usable) {
            Err(e) if e == EPROTOTYPE => {
                usable.iter_mut().skip(1).for_each(|one| *one = None);
                with(&usable)?
            }
            steps => steps?,
        };
        keep_groups(&mut steps, members, here);
        // First, while their parents still ignore the ends of their children: these leave no zombies then.
        for (m, _) in members.iter().zip(&usable).filter(|m| m.1.is_none()) {
            tree.replace_deputies(m.pid)?;
        }
        let parents = index(deputies.iter().map(|d| (d.parent, ())))?;
        for (m, _) in members.iter().zip(&usable).filter(|m| m.1.is_some()) {
            tree.use_deputy(m, &deputies, parents.get(&m.pid).is_some())?;
        }
        if steps.iter().any(|s| matches!(s, Step::Fork { .. })) {
            tree.choice = Some(Choice::new(TaskRef::find(leader.tid).ok_or(ESRCH)?)?);
        }
        tree.carry_out(&steps)?;
        tree.choice = None;
        tree.check(members)?;
        Ok(tree)
    }

    /// Prepares a deputy to become this member again.
    fn use_deputy(&mut self, m: &Member, deputies: &[Member], has_children: bool) -> Result {
        let process = processes::get(m.pid.into()).ok_or(ESRCH)?;
        let puppet = process.leader().ok_or(ESRCH)?;
        let threads = process.threads()?;
        let is_root = m.pid == self.root;
        let before = Deputy {
            has_children,
            has_parent: !is_root,
            has_new_children: false,
            is_reaper: find(deputies, m.pid).is_some_and(|d| d.reaper != 0),
        };
        self.deputies
            .try_create_and_insert(m.pid, (process, before), GFP_KERNEL)?;
        if !is_root {
            self.puppets
                .try_create_and_insert(m.pid, puppet.clone(), GFP_KERNEL)?;
        }
        let exit_signal = m.exit_signal;
        puppet.act(move |_| {
            // Signals wait, or any thread would forward those of the tasks that end below it.
            threads.iter().for_each(|t| t.set_open(false));
            // Zombies must not vanish before they are waited for.
            task::set_default_action(Some(SIGCHLD));
            Caller::new()?.set_areas_copied(true);
            if !is_root {
                set_exit_signal(exit_signal);
            }
            Ok(Next::Stay)
        })
    }

    fn new(pid: u32, root: &Arc<Puppet>, here: NodeId, from: NodeId) -> Result<Self> {
        let puppets = index([(pid, root.clone())].into_iter())?;
        Ok(Self {
            here,
            from,
            root: pid,
            puppets,
            born: KVec::new(),
            ending: KVec::new(),
            deputies: RBTree::new(),
            ended: None,
            choice: None,
            sandboxes: None,
            sent_sigchld: signals::sent_sigchld(),
            is_kept: false,
        })
    }

    /// The puppet of a member.
    pub fn puppet(&self, pid: u32) -> Result<Arc<Puppet>> {
        self.puppets.get(&pid).cloned().ok_or(ESRCH)
    }

    /// The deputies that become this member, if it has any.
    pub fn deputies(&self, pid: u32) -> Option<&Arc<Process>> {
        self.deputies.get(&pid).map(|d| &d.0)
    }

    /// Gives the zombies that were created here their names, and what they had used.
    ///
    /// # Errors
    /// `EBADMSG`.
    #[inline(never)]
    pub fn restore_zombies(&self, images: &[u8]) -> Result {
        let mut records = Records::new(images);
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            if kind == Kind::Zombie {
                let (zombie, _) = fixed::<Zombie>(body).map_err(bad)?;
                let made = self.born.iter().find(|p| u64::from(p.tid) == zombie.pid);
                if let Some(t) = made.and_then(|p| TaskRef::find(p.tid)) {
                    t.set_zombie(zombie);
                }
            }
        }
        Ok(())
    }

    /// The members run: they are not given up any more.
    pub fn keep(mut self) {
        self.is_kept = true;
    }

    /// Ends the deputies of a member that is created anew.
    fn replace_deputies(&mut self, pid: u32) -> Result {
        let known = processes::get(pid.into());
        let is_deputy = |p: &Arc<Process>| p.home == self.here && p.role() == Role::Away(self.from);
        let Some(p) = known.filter(is_deputy) else {
            return Ok(());
        };
        if TaskRef::first_of(pid).is_some_and(|deputy| deputy.has_locks()) {
            // They would end with the deputies.
            p.leader().ok_or(ENOLCK)?.ask(leave_to_owner)?;
        }
        let is_detached = p.is_detached();
        p.replace_deputies()?;
        // Until the member is here, reports about it must find something.
        Process::record(pid, p.home, p.comm, self.from, p.hops())?;
        if is_detached {
            // If it does not arrive, it still does without this node.
            processes::peek(pid.into(), |p| p.set_free_of_home());
        }
        Ok(())
    }

    fn carry_out(&mut self, steps: &[Step]) -> Result {
        for step in steps {
            if let Step::Fork { by, .. } | Step::Reaper { by, .. } = step {
                if let Some((_, deputy)) = self.deputies.get_mut(by) {
                    deputy.has_new_children = true;
                }
            }
            self.carry_out_one(*step).inspect_err(|e| {
                pr_info!("family of {}: {:?}: {:?}\n", self.root, step, e);
            })?;
        }
        Ok(())
    }

    fn carry_out_one(&mut self, step: Step) -> Result {
        match step {
            Step::Fork {
                by,
                child,
                exit_signal,
            } => return self.fork(by, child, exit_signal),
            Step::Session { by: pid } => self.puppet(pid)?.call(Syscall::new(nr::SETSID, &[]))?,
            Step::Group { by: pid, group } => {
                let group = if group == self.root {
                    // A process that follows another one into its group: the number is that of this node.
                    leader_of(group as i32, false).ok_or(ESRCH)?
                } else {
                    group
                };
                let puppet = self.puppet(pid)?;
                // It must have inherited a group outside of its sandbox, which is checked in the end.
                let Ok(group) = seen_by(puppet.tid, group) else {
                    return Ok(());
                };
                puppet.call(Syscall::new(nr::SETPGID, &[0, group.into()]))?
            }
            Step::Reaper { by: pid, on } => {
                let args = [PR_SET_CHILD_SUBREAPER, on.into()];
                self.puppet(pid)?.call(Syscall::new(nr::PRCTL, &args))?
            }
            Step::ExitSignal { by: pid, signal } => {
                return self.puppet(pid)?.act(move |_| {
                    set_exit_signal(signal);
                    Ok(Next::Stay)
                });
            }
            Step::End { by: pid, status } => return self.end(pid, status),
            Step::Reap { by: pid, child } => {
                // A temporary process has just ended, and any PID.
                let child = match self.ended {
                    Some((planned, pid)) if planned == child => pid,
                    _ => child,
                };
                let child = seen_by(self.puppet(pid)?.tid, child)?.into();
                let wait = Syscall::new(nr::WAIT4, &[child, 0, WALL, 0]);
                self.puppet(pid)?
                    .call(wait.expecting(Expect::Exactly(child)))?
            }
        };
        Ok(())
    }

    fn fork(&mut self, by: u32, child: u32, exit_signal: u32) -> Result {
        let parent = self.puppet(by)?;
        let room = RBTreeNodeReservation::new(GFP_KERNEL)?;
        self.born.reserve(1, GFP_KERNEL)?;
        if let Some(choice) = &mut self.choice {
            choice.give_to(TaskRef::find(parent.tid).ok_or(ESRCH)?);
        }
        for _ in 0..TAKEN_TRIES {
            let pid = if child & ANY == 0 {
                child
            } else {
                temporary_pid(self.here)
            };
            let inner = match self.sandboxes.as_ref().and_then(|all| all.inner(child)) {
                None if child & ANY != 0 => inner_pids::is_inside(parent.tid).then_some(pid),
                known => known.map(|inner| inner.number),
            };
            if inner.is_none() && inner_pids::is_inside(parent.tid) {
                return Err(EPROTOTYPE);
            }
            match start_child(&parent, pid, inner, exit_signal, self.choice.as_ref()) {
                Err(e) if e == EEXIST => {
                    task::sleep_ms(if child & ANY == 0 { TAKEN_PAUSE_MS } else { 0 });
                    // At home, deputies and processes that never moved may be in that group.
                    if child & ANY == 0 && !self.here.allocates(self.root) {
                        pids::reclaim(pid);
                    }
                }
                new => {
                    let new = new?;
                    self.born.push(new.clone(), GFP_KERNEL)?;
                    self.puppets.insert(room.into_node(child, new));
                    return Ok(());
                }
            }
        }
        Err(EEXIST)
    }

    fn end(&mut self, pid: u32, status: u32) -> Result {
        let p = self.puppet(pid)?;
        self.ending
            .push(Silence::of(p.tid).ok_or(ESRCH)?, GFP_KERNEL)?;
        if status & 0x7f == SIGKILL as u32 {
            task::kill(p.tid);
        } else {
            end_as(&p, status as i32)?;
        }
        p.wait_gone()?;
        self.puppets.remove(&pid);
        self.ended = Some((pid, p.tid));
        Ok(())
    }

    /// Compares the result with what is wanted. Those that have just ended may need a moment to become zombies.
    fn check(&mut self, members: &[Member]) -> Result {
        for _ in 0..CHECK_TRIES {
            self.ending.retain(|one| !one.lift());
            if is_same(&family(self.root)?, members) {
                if self.ended.is_none() && self.deputies.is_empty() {
                    return Ok(());
                }
                return self.puppets.values().try_for_each(|p| self.drop_news(p));
            }
            task::sleep_ms(1);
        }
        pr_err!(
            "family of {}: its members have other places now\n",
            self.root
        );
        Err(EPROTO)
    }

    /// Drops a SIGCHLD that deputies or orphans have caused, which is no news for the process. It stays if one that a program has
    /// sent may have merged with it.
    fn drop_news(&self, p: &Puppet) -> Result {
        let before = self.sent_sigchld;
        p.post(act_of(move |p: &Arc<Puppet>| {
            let leader = TaskRef::find(p.tid).ok_or(ESRCH)?;
            let mut news = leader.waiting_signals(Queue::Process)?;
            news.retain(|one| one.signo == SIGCHLD && one.code > 0);
            task::drop_waiting(Queue::Process, &news);
            if let Some(one) = news.first().filter(|_| signals::sent_sigchld() != before) {
                leader.signal(one)?;
            }
            Ok(Next::Stay)
        })?)
        .map(drop)
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        for p in self.born.iter().filter(|p| !p.is_gone()) {
            Silence::of(p.tid);
            task::kill(p.tid);
        }
        for (process, before) in self.deputies.values() {
            if let Err(e) = restore(self, process, *before) {
                let pid = process.pid;
                pr_err!("process {pid}: cannot restore a deputy: {e:?}\n");
            }
        }
    }
}

/// Makes a deputy again what it was, and waits for the zombies among those that were born. The user may have stopped it, so nobody waits
/// for it.
fn restore(tree: &Tree, process: &Arc<Process>, before: Deputy) -> Result {
    let (born, others) = (&tree.born, &tree.deputies);
    let Some(leader) = process.leader() else {
        return Ok(());
    };
    let mut calls = KVec::new();
    for child in born.iter().filter(|_| before.has_new_children) {
        let wait = Syscall::new(nr::WAIT4, &[child.tid.into(), 0, WALL, 0]);
        calls.push(wait.expecting(Expect::Anything), GFP_KERNEL)?;
    }
    let reaper = [PR_SET_CHILD_SUBREAPER, before.is_reaper.into()];
    calls.push(Syscall::new(nr::PRCTL, &reaper), GFP_KERNEL)?;
    leader.post_calls(calls, 0)?;
    tree.drop_news(&leader)?;
    let threads = process.threads().unwrap_or_default();
    leader.post(act_of(move |p: &Arc<Puppet>| {
        if before.has_children {
            task::ignore_child_signals();
        }
        if before.has_parent {
            set_exit_signal(SIGCHLD as u32);
        }
        Caller::new()?.set_areas_copied(false);
        p.catch_signals();
        p.set_open(true);
        // The others may still be on their way to a new park area, and the last one lets signals in then.
        for t in threads.iter().filter(|t| t.base() == p.base()) {
            let _ = t.let_signals_in();
        }
        Ok(Next::Stay)
    })?)?;
    // One that has ended meanwhile has left a zombie.
    let mut calls = KVec::new();
    for (child, _) in others
        .values()
        .filter(|o| before.has_children && o.0.pid != process.pid)
    {
        let wait = Syscall::new(nr::WAIT4, &[child.pid.into(), 0, WNOHANG | WALL, 0]);
        calls.push(wait.expecting(Expect::Anything), GFP_KERNEL)?;
    }
    leader.post_calls(calls, 0)?;
    Ok(())
}

/// The deputies of a family, when those have ended whose process has. One that is slow would be a child for which its
/// parent has waited already.
///
/// # Errors
/// `EBUSY` when one does not end; `E2BIG`, `ENOMEM`.
pub fn settled(root: u32) -> Result<KVVec<Member>> {
    for _ in 0..CHECK_TRIES {
        let all = family(root)?;
        let is_ending = |m: &Member| {
            let role = processes::get(m.pid.into()).map(|p| p.role());
            m.pid != root && role == Some(Role::Ending)
        };
        if !all.iter().any(is_ending) {
            return Ok(all);
        }
        task::sleep_ms(1);
    }
    Err(EBUSY)
}

/// The steps that create the members.
fn order(members: &[Member], present: &dyn Fn(u32) -> Option<Present>) -> Result<KVVec<Step>> {
    let mut nodes = KVVec::from_elem(Node::default(), members.len(), GFP_KERNEL)?;
    let room = members.len().saturating_mul(2);
    let mut temporaries = KVVec::from_elem(Temporary::default(), room, GFP_KERNEL)?;
    let mut steps = KVVec::new();
    let room = Room {
        nodes: &mut nodes,
        temporaries: &mut temporaries,
    };
    let mut push = |step| steps.push(step, GFP_KERNEL).map_err(|_| NoOrder);
    births::order(members, present, room, &mut push).map_err(|_| EPROTOTYPE)?;
    Ok(steps)
}

/// Removes the steps that would create a process group in which processes have stayed at home. Members can simply join it.
#[inline(never)]
fn keep_groups(steps: &mut KVVec<Step>, members: &[Member], here: NodeId) {
    let has_stayed =
        |pid: u32| here.allocates(pid) && processes::peek(pid.into(), |_| ()).is_none();
    // Most are in the group of the root, which needs no step.
    let of_root = members.first().map(|root| root.group);
    for group in members
        .iter()
        .map(|m| m.group)
        .filter(|group| Some(*group) != of_root)
    {
        let is_temporary =
            find(members, group).is_none() && steps.contains(&Step::Group { by: group, group });
        if is_temporary && signals::members(group, false).any(has_stayed) {
            steps.retain(|step| match *step {
                Step::Fork { child, .. } | Step::Reap { child, .. } => child != group,
                Step::Group { by, .. } | Step::End { by, .. } => by != group,
                _ => true,
            });
        }
    }
}
