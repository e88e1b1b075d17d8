// SPDX-License-Identifier: GPL-2.0-only

//! Arrival: a migration at its target, from the complete image until the process runs.

use super::incoming::{self, drop_arrival, Arriving, Whole};
use super::roots;
use super::side_by_side::{side_by_side, AT_ONCE};
use super::take_over::{take_over, Arrived};
use crate::adopt::{
    self, create_ipc, Findable, Image, OwnFiles, Place, Progress, Root, SessionTerminal, Tasks,
    Tree,
};
use crate::base::index::index;
use crate::base::stat::{self, Counter};
use crate::files::{KeptLocks, Leftovers};
use crate::image::family::{self, Member};
use crate::link;
use crate::process::{homes, untied};
use crate::proto::id::NodeId;
use crate::proto::migration::Step;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Kind};
use crate::puppet::Puppet;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use kernel::sync::Arc;

/// Handles a part of an image. After the last part, another thread creates the process.
pub(super) fn image_frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    let Some(a) = incoming::image_frame(peer, kind, payload)? else {
        return Ok(());
    };
    let arriving = a.clone();
    work::spawn_in(Queue::Migrations, move || arrive(&arriving))
        .inspect_err(|e| incoming::refuse_whole(&a, *e))
}

fn arrive(a: &Arc<Arriving>) {
    let Some(whole) = a.take_image() else {
        return;
    };
    a.pulse.set_worker();
    let (from, pid) = (whole.from, whole.pid);
    if let Err(e) = try_arrive(a, whole) {
        let step = a.progress.step();
        pr_info!("process {pid}: not adopted: {:?}: {:?}\n", step, e);
        let v = Notice::new(a.token, pid).failed(e.to_errno());
        tell_failed(from, &v.with_step(step as u64), &a.progress.take_path());
        drop_arrival(a);
    }
    incoming::remove(a);
    a.expected.leftovers.finish();
}

/// Tells the source that the process does not run here, and with which path that has failed. After a commit, the source keeps the
/// process stopped until it gets this.
fn tell_failed(from: NodeId, v: &Notice, path: &[u8]) {
    let mut frame = KVVec::new();
    let named = frame
        .extend_from_slice(wire::bytes(v), GFP_KERNEL)
        .and_then(|()| frame.extend_from_slice(path, GFP_KERNEL));
    // If there is not enough memory, the message does not name the path.
    let payload = match named {
        Ok(()) => &*frame,
        Err(_) => wire::bytes(v),
    };
    let _ = link::report(from, Kind::Abort, payload);
}

fn try_arrive(a: &Arc<Arriving>, whole: Whole) -> Result {
    let Whole {
        image,
        from,
        home,
        pid,
    } = whole;
    let here = link::me().ok_or(ENOTCONN)?;
    let (mut roots, awake) = roots::wait_for(a, home)?;
    let tasks = roots.first().ok_or(EBADMSG)?;
    if matches!(tasks, Tasks::Stub(_)) {
        a.expected.admit(&image)?;
    }
    adopt::build_sandboxes(&image, &roots, &a.expected, &a.progress)?;
    let image = Arc::new(image, GFP_KERNEL)?;
    let creator = tasks.creator(&a.expected, &a.progress)?;
    let terminals = roots::terminals(a, &image, &roots)?;
    let (trees, mut all, mut names) = match family::members(&image).map_err(|_| EBADMSG)? {
        Some(family) => adopt_family(a, &image, home, family, roots, &terminals)?,
        None => {
            let (own_files, names) = OwnFiles::create(&image, &creator, &a.requests, &terminals)?;
            let tasks = roots.pop().ok_or(EBADMSG)?;
            let image = Arc::new(Image::new(image.clone()), GFP_KERNEL)?;
            let mut all = KVVec::with_capacity(1, GFP_KERNEL)?;
            let one = adopt_one(a, image, home, tasks, &own_files, a.token, &a.progress)?;
            all.push(one, GFP_KERNEL)?;
            (KVec::new(), connected(&own_files, all)?, names)
        }
    };
    a.progress.begin(Step::Files);
    let tids = all.iter().map(|one| one.leader.tid);
    let created = create_ipc(&image, &creator, &mut names, tids, |pid| {
        leader_of(&all, pid)
    });
    let mut moved_locks = names.locks.take();
    let taken = created.and_then(|()| names.guard()).and_then(|()| {
        let locks = KeptLocks::of(|pid| all.iter().any(|one| one.adopted.pid == pid))?;
        if let Some(moved) = &mut moved_locks {
            moved.take(all.iter().map(|one| one.adopted.pid), &locks, &a.progress)?;
        }
        a.progress.begin(Step::Commit);
        take_over(a, &mut all, from, pid, here).map(|()| locks)
    });
    let locks = match taken {
        Ok(locks) => locks,
        Err(e) => {
            drop(moved_locks);
            // Refuses a commit that may still be on its way, because nothing of the processes has run.
            undo(all);
            return Err(e);
        }
    };
    if names.has_ports() {
        all.iter()
            .for_each(|one| untied::use_host_network(one.adopted.pid));
    }
    names.keep();
    for tree in trees {
        tree.keep();
    }
    for awake in awake {
        awake.keep();
    }
    moved_locks.iter().for_each(|moved| moved.keep_deleted());
    stat::add(Counter::MigrationsIn, 1);
    a.expected.leftovers.expect();
    let v = Notice::new(a.token, pid);
    let _ = link::report(from, Kind::Committed, wire::bytes(&v));
    all.iter()
        .flat_map(|one| &one.adopted.pager)
        .for_each(|pager| pager.committed());
    if let Some(mut moved) = moved_locks {
        moved.complete();
    }
    all.iter().for_each(|one| one.adopted.take_locks(&locks));
    drop(locks);
    for one in &all {
        one.adopted
            .share_tables(|pid| Some(leader_of(&all, pid)?.tid));
    }
    all.iter().for_each(|one| one.adopted.end_builder());
    all.iter().for_each(|one| one.adopted.watch_parent());
    for terminal in terminals {
        terminal.begin();
    }
    release(all, &a.expected.leftovers);
    Ok(())
}

/// Lets the processes run. Those that would only sleep on come last.
#[inline(never)]
fn release(mut all: KVVec<Arrived>, leftovers: &Leftovers) {
    /// The longest wait before the next ones run, ms.
    const TURN_MS: u32 = 500;
    all.sort_unstable_by_key(|one| one.adopted.is_idle);
    for some in all.chunks(AT_ONCE) {
        some.iter().for_each(|one| one.adopted.begin_release());
        // A child may end at once, and its parent must have its signal actions by then.
        some.iter().for_each(|one| one.adopted.await_state());
    }
    // Not earlier, because signals may come meanwhile.
    leftovers.wait_for_local();
    for (k, one) in all.into_iter().enumerate() {
        let waits = k % AT_ONCE == AT_ONCE - 1;
        one.adopted.release(if waits { TURN_MS } else { 0 });
    }
}

/// The task that has built one of the processes.
fn leader_of(all: &[Arrived], pid: u32) -> Option<Arc<Puppet>> {
    let one = all.iter().find(|one| one.adopted.pid == pid);
    one.map(|one| one.leader.clone())
}

/// Connects the processes with the files that only they use.
#[inline(never)]
fn connected(own_files: &OwnFiles, all: KVVec<Arrived>) -> Result<KVVec<Arrived>> {
    let leaders = index(all.iter().map(|one| (one.adopted.pid, one.leader.clone())));
    match leaders.and_then(|leaders| own_files.connect(|pid| leaders.get(&pid).cloned())) {
        Ok(()) => Ok(all),
        Err(e) => {
            undo(all);
            Err(e)
        }
    }
}

fn undo(all: KVVec<Arrived>) {
    for one in all {
        one.adopted.undo();
    }
}

fn adopt_one(
    a: &Arriving,
    image: Arc<Image>,
    home: NodeId,
    tasks: Tasks,
    own_files: &Arc<OwnFiles>,
    token: u64,
    progress: &Arc<Progress>,
) -> Result<Arrived> {
    let here = link::me().ok_or(ENOTCONN)?;
    let leader = tasks.leader()?;
    let adopted = adopt::adopt(image, &a.expected, own_files, tasks, token, here, progress)?;
    Ok(Arrived {
        leader,
        home,
        adopted,
    })
}

/// Adds the members that were adopted to `all`, which has room for them. If one has failed, the others are given up. Not inlined,
/// because of the size of its stack frame.
#[inline(never)]
fn all_or_none(
    results: impl Iterator<Item = Result<Arrived>>,
    mut all: KVVec<Arrived>,
) -> Result<KVVec<Arrived>> {
    let mut outcome = Ok(());
    for one in results {
        match one {
            Ok(one) => all.push(one, GFP_KERNEL)?,
            Err(e) => outcome = outcome.and(Err(e)),
        }
    }
    if let Err(e) = outcome {
        undo(all);
        return Err(e);
    }
    Ok(all)
}

/// Creates the processes of a family below the tasks of its root, and turns them into its members.
#[inline(never)]
fn adopt_family(
    a: &Arc<Arriving>,
    image: &Arc<KVVec<u8>>,
    home: NodeId,
    (members, images): (&[Member], &[u8]),
    roots: KVec<Tasks>,
    terminals: &[Arc<SessionTerminal>],
) -> Result<(KVec<Tree>, KVVec<Arrived>, Findable)> {
    let at_home = !matches!(roots.first(), Some(Tasks::Stub(_)));
    // Prepared first, because a root gives up its own state when it is adopted.
    let (trees, tasks) = trees_below(roots, (members, images), a)?;
    let tree = trees.first().ok_or(EBADMSG)?;
    let all = KVVec::with_capacity(members.len(), GFP_KERNEL)?;
    let (own_files, names) = create_files(a, images, tree, at_home, terminals)?;
    let jobs = jobs_for(a, image, home, (members, images), tasks, &own_files)?;
    let all = all_or_none(side_by_side(jobs)?, all)?;
    Ok((trees, connected(&own_files, all)?, names))
}

/// Has the root of the family create the files that move.
#[inline(never)]
fn create_files(
    a: &Arc<Arriving>,
    images: &[u8],
    tree: &Tree,
    at_home: bool,
    terminals: &[Arc<SessionTerminal>],
) -> Result<(Arc<OwnFiles>, Findable)> {
    let creator = Root {
        puppet: tree.puppet(a.expected.pid)?,
        at_home,
        expected: a.expected.clone(),
        progress: a.progress.clone(),
    };
    OwnFiles::create(images, &creator, &a.requests, terminals)
}

/// Creates the processes of each family. Also returns the tasks that become the living members, in their order.
#[inline(never)]
fn trees_below(
    roots: KVec<Tasks>,
    (members, images): (&[Member], &[u8]),
    a: &Arriving,
) -> Result<(KVec<Tree>, KVVec<Tasks>)> {
    let (mut trees, mut tasks) = (KVec::new(), KVVec::new());
    for (members, root) in family::trees(members).zip(roots) {
        let tree = tree_below(&root, (members, images), a)?;
        for one in tasks_of(members, root, &tree)? {
            tasks.push(one, GFP_KERNEL)?;
        }
        trees.push(tree, GFP_KERNEL)?;
    }
    Ok((trees, tasks))
}

/// Creates the processes of a family, and its zombies.
#[inline(never)]
fn tree_below(root: &Tasks, (members, images): (&[Member], &[u8]), a: &Arriving) -> Result<Tree> {
    let here = link::me().ok_or(ENOTCONN)?;
    let tree = match root {
        Tasks::Stub(stub) => Tree::on_host(&stub.puppet, (members, images), here, &a.expected)?,
        Tasks::Deputies(d) => Tree::at_home(d, members, here, a.expected.from)?,
        Tasks::Child(_) => return Err(EINVAL),
    };
    tree.restore_zombies(images)?;
    Ok(tree)
}

/// The tasks that become the living members, in their order.
#[inline(never)]
fn tasks_of(members: &[Member], root: Tasks, tree: &Tree) -> Result<KVVec<Tasks>> {
    let mut tasks = KVVec::with_capacity(members.len().max(1), GFP_KERNEL)?;
    for m in members.iter().skip(1).filter(|m| m.is_alive()) {
        let one = match (&root, tree.deputies(m.pid)) {
            (Tasks::Stub(stub), _) => Tasks::Stub(stub.child(tree.puppet(m.pid)?)?),
            (_, Some(deputies)) => Tasks::Deputies(deputies.clone()),
            (_, None) => Tasks::Child(tree.puppet(m.pid)?),
        };
        tasks.push(one, GFP_KERNEL)?;
    }
    tasks.insert_within_capacity(0, root).map_err(|_| ENOMEM)?;
    Ok(tasks)
}

/// For each living member, the job that makes it of its tasks.
#[inline(never)]
fn jobs_for(
    a: &Arc<Arriving>,
    image: &Arc<KVVec<u8>>,
    first_home: NodeId,
    (members, mut images): (&[Member], &[u8]),
    tasks: KVVec<Tasks>,
    own_files: &Arc<OwnFiles>,
) -> Result<KVVec<Option<impl FnOnce() -> Result<Arrived> + Send + 'static>>> {
    let mut tasks = tasks.into_iter();
    let mut jobs = KVVec::with_capacity(members.len(), GFP_KERNEL)?;
    for m in members.iter().filter(|m| m.is_alive()) {
        let (first, rest) = family::first(images).map_err(|_| EBADMSG)?;
        images = rest;
        let home = match link::me().filter(|here| *here == a.expected.from) {
            Some(here) => homes::home_of_stored(m.pid, here, first_home),
            None => NodeId::of_pid(m.pid).ok_or(EBADMSG)?,
        };
        let (place, token) = match jobs.is_empty() {
            true => (Place::Root, a.token),
            false if m.parent == 0 => (Place::Root, m.token),
            false => (Place::Below, m.token),
        };
        let part = Arc::new(Image::part(image, first, place), GFP_KERNEL)?;
        let one = tasks.next().ok_or(EBADMSG)?;
        let (a, own_files, progress) = (a.clone(), own_files.clone(), Progress::new()?);
        let job = move || {
            adopt_one(&a, part, home, one, &own_files, token, &progress).inspect_err(|_| {
                a.progress.begin(progress.step());
                a.progress.blame(&progress.take_path());
            })
        };
        jobs.push(Some(job), GFP_KERNEL)?;
    }
    Ok(jobs)
}
