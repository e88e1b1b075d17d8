// SPDX-License-Identifier: GPL-2.0-only

//! The processes that leave together: one process, a family, or a convoy. All of them stand still until the commit.

use super::outgoing::Leaving;
use super::pause::wait_for_ssid;
use super::side_by_side::AT_ONCE;
use crate::base::index::index;
use crate::capture::{
    end_of_stop_ns, is_away, judge, judge_machine, judge_rights, judge_tables, members_for,
    settled, shared_tables, write_closed_files, Children, Judged, Limit, Names, OwnFiles, OwnIpc,
    Refusal, SessionTerminal, Snapshot, Together,
};
use crate::image::family::{self, Member};
use crate::image::{self, Head};
use crate::memory::origin::{Origin, Range};
use crate::memory::sink::{Link, Sink};
use crate::memory::source::{Kin, Source};
use crate::memory::{pager, shared};
use crate::process::{processes, returned, started_on, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::uapi::{FileId, Reason};
use crate::sys::mm::{Memory, PAGE64};
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::sync::wait::Until;
use crate::sys::sync::work;
use crate::sys::task::{self, TaskRef};
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// How long to wait for a process whose pages are still on another node, ms. Its target waits meanwhile. So ssid starts
/// only when all pages are there, or nearly all.
pub(super) const FILL_MS: u32 = 25_000;

/// One process that leaves.
pub(super) struct Mover {
    pub(super) process: Arc<Process>,
    pub(super) leader: TaskRef,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) source: Option<Arc<Source>>,
    /// Whether it is process 1 of a PID namespace.
    pub(super) is_first_of_sandbox: bool,
    /// The token by which the target requests its pages.
    token: u64,
}

/// All processes that leave together. If this is dropped before the commit, they continue as if nothing had happened.
pub(super) struct Movers {
    here: NodeId,
    /// The root is the first one.
    pub(super) all: KVVec<Mover>,
    /// The root and its descendants, also those that have ended. Empty if the process leaves alone.
    members: KVVec<Member>,
    /// Those of them that have children.
    parents: RBTree<u32, ()>,
    pub(super) committed: bool,
    /// The files that only these processes use. They exist until the commit.
    pub(super) own: OwnFiles,
    /// The sources of the large files among these.
    pub(super) file_sources: KVec<Arc<Source>>,
}

impl Drop for Movers {
    fn drop(&mut self) {
        if self.committed {
            return;
        }
        for source in core::mem::take(&mut self.file_sources) {
            source.cancel();
        }
        // First, because the processes may change their terminal when they continue.
        drop(core::mem::take(&mut self.own));
        for (k, one) in self.all.iter().enumerate() {
            one.let_go();
            // The migration has begun with the root, and releases it.
            if k > 0 {
                stay(&one.process, self.here);
            }
        }
    }
}

/// The process continues on this node, or has ended here.
pub(super) fn stay(p: &Arc<Process>, here: NodeId) {
    if p.home == here {
        processes::remove_exact(u64::from(p.pid), p);
    } else {
        p.stays();
    }
}

/// Marks a process as leaving, of which this node has the entry `known`. Returns nothing if it is leaving already.
///
/// # Errors
/// `ENOMEM`.
pub(super) fn begin_to_leave(
    (pid, known): (u32, Option<Arc<Process>>),
    here: NodeId,
    leader: &TaskRef,
) -> Result<Option<Arc<Process>>> {
    match known {
        Some(p) => Ok(p.replace_role(Role::Guest, Role::Leaving).then_some(p)),
        None => match enter(pid, here, leader) {
            Err(e) if e == EEXIST => Ok(None),
            p => p.map(Some),
        },
    }
}

/// The entry of a process of this node that is about to leave it for the first time, or again.
///
/// # Errors
/// `EEXIST` when it is leaving already; `ENOMEM`.
fn enter(pid: u32, here: NodeId, leader: &TaskRef) -> Result<Arc<Process>> {
    let before = returned::of(pid);
    let (from, hops) = before.map_or((None, 0), |r| (Some(r.from), r.hops));
    let comm = TaskRef::find(pid).map_or_else(|| leader.comm(), |main| main.comm());
    let started_on = started_on(pid);
    let p = Process::new(pid, here, comm, Role::Leaving, from, hops, started_on)?;
    processes::insert(u64::from(pid), p.clone())?;
    Ok(p)
}

impl Mover {
    /// Waits until all threads have stopped. Without a main thread, the first one may have ended meanwhile.
    fn finish(&mut self) -> Judged<()> {
        self.snapshot.finish(&self.leader)?;
        let first = self
            .snapshot
            .threads()?
            .first()
            .and_then(|p| TaskRef::find(p.tid));
        self.leader = first.ok_or(Refusal::new(Reason::Ending))?;
        Ok(())
    }

    pub(super) fn is_gone(&self) -> bool {
        let threads = self.snapshot.threads();
        threads.map_or(true, |v| v.is_empty() || v.iter().any(|t| t.is_gone()))
    }

    fn let_go(&self) {
        if let Some(s) = &self.source {
            s.cancel();
        }
        self.snapshot.let_go();
    }

    /// Checks again whether the process can move. Before it was stopped, it may have started a timer, got a stop signal, or
    /// executed another program.
    fn judge(&self, m: &Leaving) -> Judged<()> {
        let pid = self.process.pid;
        judge(&settled(&self.leader, pid), m.children, &m.there)?;
        judge_machine(pid, &m.there)
    }
}

impl Movers {
    /// Stops a process, and its descendants if they move with it.
    pub(super) fn stop(m: &Leaving, leader: TaskRef) -> Judged<Self> {
        let pid = m.process.pid;
        let mut movers = Self {
            here: m.here,
            all: KVVec::with_capacity(1, GFP_KERNEL)?,
            members: KVVec::new(),
            parents: RBTree::new(),
            committed: false,
            own: OwnFiles::default(),
            file_sources: KVec::new(),
        };
        let with_family = m.children == Children::Move && leader.facts().children != 0;
        if with_family || !m.companions.is_empty() {
            for one in &members_for(pid, &m.companions)? {
                wait_for_pages(one.pid)?;
            }
        } else {
            wait_for_pages(pid)?;
        }
        judge(&settled(&leader, pid), m.children, &m.there)?;
        // Once before the pause, which then has little left to write.
        write_closed_files(&[(pid, &leader)])?;
        m.timing.start();
        let root = Mover {
            process: m.process.clone(),
            snapshot: Snapshot::begin(&leader, pid, &m.there)?,
            leader,
            source: None,
            is_first_of_sandbox: false,
            token: m.token,
        };
        movers.all.push(root, GFP_KERNEL)?;
        movers.finish(0)?;
        if m.children == Children::Move {
            // It may have got its first child just before it was stopped.
            movers.stop_descendants(m, pid)?;
        }
        if let (Children::Stay, Some(root)) = (m.children, movers.all.first()) {
            let has_children = root.leader.facts().children != 0;
            m.process.left_children.set_any(has_children);
        }
        m.timing.took(|r, us| r.frozen_us = us);
        if movers.all.is_empty() {
            return Err(Refusal::new(Reason::Ending));
        }
        for one in &movers.all {
            judge_rights(&one.leader, m.there.in_unit)
                .and_then(|()| one.judge(m))
                .map_err(|r| movers.blame(one.process.pid, r))?;
        }
        judge_tables(&movers.processes()?)?;
        write_closed_files(&movers.processes()?)?;
        Ok(movers)
    }

    /// The PID and a thread of each process.
    fn processes(&self) -> Result<KVVec<(u32, &TaskRef)>> {
        let mut processes = KVVec::with_capacity(self.all.len(), GFP_KERNEL)?;
        for one in &self.all {
            processes.push((one.process.pid, &one.leader), GFP_KERNEL)?;
        }
        Ok(processes)
    }

    fn finish(&mut self, from: usize) -> Judged<()> {
        for one in self.all.iter_mut().skip(from) {
            match one.finish() {
                // The next look at the family finds out what became of it.
                Err(r) if from > 0 && r.reason == Reason::Ending => {}
                r => r?,
            }
        }
        Ok(())
    }

    /// Stops descendants until a look that began when all known ones stood still finds no other. Nobody can be missed:
    /// only a running process forks, and what it has forked is in the list of processes before that returns.
    fn stop_descendants(&mut self, m: &Leaving, root: u32) -> Judged<()> {
        let begun_ns = task::now_ns();
        loop {
            let members = members_for(root, &m.companions)?;
            if members.len() <= 1 {
                break;
            }
            let known = self.all.len();
            let stopped = index(self.all.iter().map(|one| (one.process.pid, ())))?;
            let mut unsettled = false;
            for one in members.iter().skip(1) {
                match one.state {
                    Member::ALIVE if stopped.get(&one.pid).is_none() => {
                        self.add(m, one.pid).map_err(|r| r.of_member(one.pid))?;
                        unsettled = true;
                    }
                    // It is a zombie in a moment, or gone.
                    Member::ENDING => unsettled = true,
                    _ => {}
                }
            }
            self.finish(known)?;
            if !unsettled {
                self.parents = index(members.iter().skip(1).map(|m| (m.parent, ())))?;
                self.members = members;
                break;
            }
            if task::now_ns() > end_of_stop_ns(begun_ns, self.all.len()) {
                let why = b"its children keep starting others";
                return Err(Refusal::named(Reason::Unreachable, 0, why));
            }
            if self.all.len() == known {
                task::sleep_ms(1);
            }
        }
        // Now that all are leaving, none can be detached any more.
        m.as_move().must_have_one_home()?;
        self.drop_ended()
    }

    fn add(&mut self, m: &Leaving, pid: u32) -> Judged<()> {
        let Some(leader) = TaskRef::first_of(pid) else {
            return Ok(());
        };
        if leader.facts().exiting != 0 {
            return Ok(());
        }
        self.all.reserve(1, GFP_KERNEL)?;
        let process = match processes::get(u64::from(pid)) {
            Some(p) if p.replace_role(Role::Guest, Role::Leaving) => p,
            Some(p) => {
                return Err(match p.role() {
                    Role::Away(host) => is_away(host),
                    Role::Ending => return Ok(()),
                    _ => Refusal::new(Reason::Moving),
                })
            }
            None if !crate::process::homes::keeps_pid(pid, self.here, &m.there) => {
                return Err(Refusal::new(Reason::TooOld))
            }
            None => enter(pid, self.here, &leader)?,
        };
        let snapshot = Snapshot::begin(&leader, pid, &m.there);
        let snapshot = snapshot.inspect_err(|_| stay(&process, self.here))?;
        let one = Mover {
            process,
            leader,
            snapshot,
            source: None,
            is_first_of_sandbox: crate::sys::task::inner_pids::seen_by(pid, pid) == Ok(1),
            token: work::random_nonzero(),
        };
        Ok(self.all.push(one, GFP_KERNEL)?)
    }

    /// Removes those that were killed while they were stopped.
    fn drop_ended(&mut self) -> Judged<()> {
        let mut all = KVVec::with_capacity(self.all.len(), GFP_KERNEL)?;
        let old = core::mem::take(&mut self.all);
        for (k, one) in old.into_iter().enumerate() {
            if k == 0 || family::find(&self.members, one.process.pid).is_some_and(Member::is_alive)
            {
                all.push(one, GFP_KERNEL)?;
            } else {
                one.let_go();
                stay(&one.process, self.here);
            }
        }
        self.all = all;
        Ok(())
    }

    /// Writes the image. Pages that are not in it are served from now on.
    #[inline(never)]
    pub(super) fn write(&mut self, m: &Leaving, equal: &[FileId]) -> Judged<KVVec<u8>> {
        let root = self.all.first().ok_or(Refusal::new(Reason::Ending))?;
        let threads = root.snapshot.threads()?;
        let puppet = threads.first().ok_or(Refusal::new(Reason::Ending))?.clone();
        let terminals = self.terminals(m)?;
        let mut own = self.own_files(m)?;
        own.terminals = terminals;
        own.ipc = self.own_ipc(m)?;
        self.collect(m, own.names()?)?;
        own.note_states(&puppet)?;
        if self.members.is_empty() {
            let root = self.all.first_mut().ok_or(Refusal::new(Reason::Ending))?;
            let image = root.write(m, equal, &mut own, true, None)?;
            self.own = own;
            return Ok(image);
        }
        let mut meter = Meter::default();
        let mut images = RBTree::new();
        const EACH: usize =
            size_of::<Member>() + size_of::<Head>() + size_of::<image::history::Zombie>();
        let mut bytes = size_of::<Head>().saturating_add(self.members.len().saturating_mul(EACH));
        let mut kin = Kin::among(self.all.iter().map(|one| &one.leader))?.into_iter();
        for (k, one) in self.all.iter_mut().enumerate() {
            let pid = one.process.pid;
            let image = one.write(m, equal, &mut own, k == 0, kin.next().flatten());
            let image = image.map_err(|r| r.of_member(pid))?;
            bytes = bytes.saturating_add(image.len());
            Limit::IMAGE_BYTES.judge(bytes)?;
            meter.count(image.len())?;
            let token = one.token;
            if let Some(member) =
                family::place(&self.members, pid).and_then(|k| self.members.get_mut(k))
            {
                member.token = token;
            }
            images.try_create_and_insert(pid, image, GFP_KERNEL)?;
        }
        self.own = own;
        let members = self.members.as_bytes();
        let head = Head {
            kind: image::Kind::Family as u32,
            len: members.len() as u32,
        };
        let mut all = KVVec::with_capacity(bytes, GFP_KERNEL)?;
        all.extend_from_slice(head.as_bytes(), GFP_KERNEL)?;
        all.extend_from_slice(members, GFP_KERNEL)?;
        for member in self.members.iter().filter(|m| m.is_alive()) {
            let image = images
                .remove(&member.pid)
                .ok_or(Refusal::new(Reason::Ending))?;
            all.extend_from_slice(&image, GFP_KERNEL)?;
        }
        self.write_zombies(&mut all)?;
        Ok(all)
    }

    /// The terminals of the sessions that the roots lead.
    #[inline(never)]
    fn terminals(&self, m: &Leaving) -> Judged<KVec<SessionTerminal>> {
        let mut all = KVec::new();
        for root in self.all.iter().filter(|one| m.is_root(one.process.pid)) {
            let threads = root.snapshot.threads()?;
            if let Some(terminal) =
                SessionTerminal::of(&root.leader, threads.first().ok_or(ESRCH)?)?
            {
                all.push(terminal, GFP_KERNEL)?;
            }
        }
        Ok(all)
    }

    #[inline(never)]
    fn write_zombies(&self, image: &mut KVVec<u8>) -> Result {
        let ended = self.members.iter().filter(|m| !m.is_alive());
        for zombie in ended.filter_map(|m| Some(TaskRef::find(m.pid)?.zombie())) {
            let head = Head {
                kind: image::Kind::Zombie as u32,
                len: size_of_val(&zombie) as u32,
            };
            image.extend_from_slice(head.as_bytes(), GFP_KERNEL)?;
            image.extend_from_slice(zombie.as_bytes(), GFP_KERNEL)?;
        }
        Ok(())
    }

    /// Serves the pages of the large files in memory from now on. The image is written.
    #[inline(never)]
    pub(super) fn serve_files(&mut self, m: &Leaving) -> Result {
        let root = self.all.first().ok_or(ESRCH)?;
        for one in self.own.following() {
            let (one, file) = one?;
            let all = Range {
                start: 0,
                end: one.bytes.checked_next_multiple_of(PAGE64).ok_or(E2BIG)?,
                file_known: false,
            };
            let ranges = KVVec::from_elem(all, 1, GFP_KERNEL)?;
            self.file_sources.reserve(1, GFP_KERNEL)?;
            let source = root.serve(m, one.token, (Origin::File(file), None), ranges)?;
            self.file_sources.push(source, GFP_KERNEL)?;
        }
        Ok(())
    }

    /// Has all processes record their state, several at the same time.
    fn collect(&self, m: &Leaving, names: Arc<Names>) -> Judged<()> {
        let processes = self.processes()?;
        for some in self.all.chunks(AT_ONCE) {
            let mut orders = KVVec::with_capacity(some.len(), GFP_KERNEL)?;
            for one in some {
                let tables = shared_tables(&processes, one.process.pid, &one.leader);
                let order = one
                    .snapshot
                    .collect(self.here, &m.there, Some(names.clone()), tables);
                orders.push(order, GFP_KERNEL)?;
            }
            // Also after a refusal: what a process changes can be undone only when it has done so.
            let mut outcome = Ok(());
            for (one, order) in some.iter().zip(orders) {
                let collected = order.and_then(|order| one.snapshot.collected(&order));
                outcome = outcome.and(collected.map_err(|r| self.blame(one.process.pid, r)));
            }
            outcome?;
        }
        Ok(())
    }

    /// The files that only these processes use.
    #[inline(never)]
    fn own_files(&self, m: &Leaving) -> Judged<OwnFiles> {
        let processes = self.processes()?;
        // Before ssid copies the local files, to which requests may still write.
        crate::capture::aio::settle(&processes, true)?;
        let mut findings = wait_for_ssid(m)?;
        findings
            .forwarded
            .extend_from_slice(&m.forwarded, GFP_KERNEL)?;
        let has = |pid| pid == m.process.pid || family::find(&self.members, pid).is_some();
        OwnFiles::of(&Together {
            processes: &processes,
            has: &has,
            stand_still: true,
            names: &findings.names,
            forwarded: &findings.forwarded,
            carried: &findings.carried,
            devices: &m.devices,
            target: &m.there,
            converted: &[],
        })
    }

    /// The System V semaphores and queues that only these processes use.
    fn own_ipc(&self, m: &Leaving) -> Judged<OwnIpc> {
        let mut awaited = KVec::new();
        for one in &self.all {
            one.snapshot.awaited(&mut awaited)?;
        }
        OwnIpc::of(&self.processes()?, Some(&awaited), &m.there)
    }

    /// Checks that no other process has begun to use their System V objects since the image was written.
    pub(super) fn must_be_alone(&self) -> Judged<()> {
        self.own.must_be_alone()?;
        self.own.ipc.must_be_unchanged(&self.processes()?)
    }

    /// Names the process that is the reason, unless it is the root.
    fn blame(&self, pid: u32, r: Refusal) -> Refusal {
        match self.all.first() {
            Some(root) if root.process.pid == pid => r,
            _ => r.of_member(pid),
        }
    }

    /// Whether a member has children that leave with it.
    pub(super) fn has_children(&self, pid: u32) -> bool {
        self.parents.get(&pid).is_some()
    }

    /// The members below the roots.
    pub(super) fn descendants(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().skip(1).filter(|m| m.parent != 0)
    }
}

impl Mover {
    fn write(
        &mut self,
        m: &Leaving,
        equal: &[FileId],
        own: &mut OwnFiles,
        has_own: bool,
        kin: Option<Arc<Kin>>,
    ) -> Judged<KVVec<u8>> {
        let memory = Memory::of(&self.leader).ok_or(Refusal::new(Reason::Ending))?;
        let hops = self.process.hops().saturating_add(1);
        let (image, ranges) = self.snapshot.image(
            &m.there,
            (&memory, kin.is_some()),
            equal,
            hops,
            own,
            has_own,
        )?;
        if !ranges.is_empty() {
            self.source =
                Some(self.serve(m, self.token, (Origin::Process(memory), kin), ranges)?);
        }
        Ok(image)
    }

    /// Serves pages that the target requests by `token`.
    fn serve(
        &self,
        m: &Leaving,
        token: u64,
        origin: (Origin, Option<Arc<Kin>>),
        ranges: KVVec<Range>,
    ) -> Result<Arc<Source>> {
        let pid = self.process.pid;
        let link = Link {
            target: m.target,
            token,
            pid,
        };
        let sink: KBox<dyn Sink> = match &m.tape {
            Some(tape) => KBox::new(tape.clone(), GFP_KERNEL)?,
            None => KBox::new(link, GFP_KERNEL)?,
        };
        let source = Source::new(
            token,
            (m.token, m.process.pid),
            (pid, self.leader.uid()),
            sink,
            origin,
            ranges,
            m.timing.clone(),
        )?;
        m.timing.fills();
        Ok(source)
    }
}

/// The memory of a process may be on two nodes at most.
fn wait_for_pages(pid: u32) -> Judged<()> {
    super::forks::give_way(pid);
    let pagers = || Iterator::chain(pager::of_process(pid).into_iter(), shared::used_by(pid));
    pagers().for_each(|pager| pager.ask_all());
    Ok(pagers().try_for_each(|pager| pager.wait_filled(Until::Kill, FILL_MS))?)
}
