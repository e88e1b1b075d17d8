// SPDX-License-Identifier: GPL-2.0-only

//! The steps that turn puppets into the process of an image.

use super::calls::{
    learn_restarts, of_affinity, of_name, of_process, of_thread, set_priorities, start_thread,
};
use super::homecoming::Homecoming;
use super::landlock;
use super::memory::{build, name_program, place_area};
use super::own::OwnFiles;
use super::parse::Parsed;
use super::policies;
use super::progress::Progress;
use super::release::LastStep;
use super::rights;
use super::seccomp;
use super::stub::Stub;
use super::tables::{separate, Sharing};
use super::vdso::{self, Native};
use super::{Expected, Image};
use crate::base::index::index;
use crate::files;
use crate::memory::pager::Pager;
use crate::process::groups::Groups;
use crate::process::Process;
use crate::proto::id::NodeId;
use crate::proto::migration::Step;
use crate::puppet::{area_bytes, Chain, Next, Puppet};
use crate::sys::fs::sandbox::with_root;
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::probe::pids::Choice;
use crate::sys::task;
use crate::sys::task::later::{affinity, MAX_MASK_BYTES};
use kernel::sync::Arc;

/// `RLIMIT_MEMLOCK`.
const MEMLOCK: usize = 8;
static ALL_CPUS: [u8; MAX_MASK_BYTES] = [!0; MAX_MASK_BYTES];

/// Where a process is created, and from what.
pub(super) struct Site<'a> {
    pub(super) image: &'a Arc<Image>,
    pub(super) p: &'a Parsed<'a>,
    pub(super) expected: &'a Arc<Expected>,
    pub(super) own_files: &'a Arc<OwnFiles>,
    pub(super) leader: &'a Arc<Puppet>,
    /// Whether the tasks belong to the user of the process.
    pub(super) at_home: bool,
    pub(super) deputies: Option<&'a Arc<Process>>,
    pub(super) pager: &'a Option<Arc<Pager>>,
    pub(super) here: NodeId,
    pub(super) progress: &'a Arc<Progress>,
}

/// What the steps have made.
pub(super) struct Made {
    pub(super) threads: KVec<Arc<Puppet>>,
    pub(super) last: LastStep,
    pub(super) sharing: Option<Sharing>,
    /// Its supplementary groups, if some of them do not count on this node.
    pub(super) groups: Option<Arc<Groups>>,
}

/// The tasks that become the threads of the process.
struct Threads {
    /// Those that exist, the main thread first.
    present: KVec<Arc<Puppet>>,
    /// The IDs of those that are yet to be created.
    missing: KVec<u32>,
    /// Base and size of the park area in which they wait.
    area: (u64, u64),
}

/// Carries out all steps but the last one, [`LastStep`]. `native` are the areas of this kernel's vdso in the leader, if they
/// are known.
pub(super) fn carry_out(
    site: &Site<'_>,
    native: Option<Native>,
    mut homecoming: Option<&mut Homecoming>,
) -> Result<Made> {
    site.progress.begin(Step::Memory);
    if let Some(deputies) = site.deputies {
        separate(site.p, site.leader, deputies)?;
    }
    let mut threads = gather(site, homecoming.as_deref_mut())?;
    if site.at_home {
        landlock::leave(site.leader)?;
    }
    seccomp::restore(&site.p.filters, site.leader, site.at_home)?;
    let native = match native {
        Some(native) => native,
        None => vdso::native_of(site.leader)?,
    };
    restore_process(site, native)?;
    site.progress.begin(Step::Threads);
    if !site.at_home {
        unbind(site.leader)?;
    }
    create_threads(site, &mut threads, homecoming)?;
    let Threads {
        mut present, area, ..
    } = threads;
    policies::restore(site.image.bytes(), &present, site.progress)?;
    restore_threads(site, &present)?;
    landlock::restore(site.image.bytes(), &present)?;
    let groups = if site.at_home {
        None
    } else {
        rights::of_guest(site.p, site.expected, &present)?
    };
    present.retain(|q| site.p.has_thread(q.tid));
    let last = LastStep::new(site.p, &present, area, site.image.place)?;
    Ok(Made {
        threads: present,
        last,
        sharing: Sharing::of(site.p, site.leader)?,
        groups,
    })
}

/// Finds the tasks that become threads, and gives all of them places in a park area that is not in the way of the process.
fn gather(site: &Site<'_>, mut homecoming: Option<&mut Homecoming>) -> Result<Threads> {
    let Site { p, leader, .. } = site;
    let old = match site.deputies {
        Some(d) => d.threads()?,
        None => KVec::new(),
    };
    let mut present: KVec<Arc<Puppet>> = KVec::new();
    present.push((*leader).clone(), GFP_KERNEL)?;
    let mut missing: KVec<u32> = KVec::new();
    let by_tid = index(old.iter().map(|q| (q.tid, q)))?;
    for (t, _) in p.threads.iter().filter(|t| t.0.tid != leader.tid) {
        // The image may name a puppet of another process, which must not become a thread of this one.
        match by_tid.get(&t.tid).copied().filter(|q| !q.is_gone()) {
            Some(q) => present.push(q.clone(), GFP_KERNEL)?,
            None => missing.push(t.tid, GFP_KERNEL)?,
        }
    }
    // Deputies of threads that have ended meanwhile are not needed, but must end properly.
    let mut surplus = KVec::new();
    for t in &old {
        if !p.has_thread(t.tid) && t.tid != leader.tid {
            surplus.push(t.clone(), GFP_KERNEL)?;
        }
    }
    let needed = present.len().saturating_add(missing.len()) as u64;
    let slots = needed.saturating_add(surplus.len() as u64);
    let ready = match site.at_home {
        true => None,
        false => Stub::area_for(p, slots),
    };
    let (base, bytes) = match ready {
        Some(area) => area,
        None => (place_area(site.image, leader, slots)?, area_bytes(slots)),
    };
    if let Some(h) = &mut homecoming {
        h.area = Some((base, bytes));
    }
    if ready.is_none() {
        // These get the last slots. The slots in between are for threads that are yet to be created.
        let placed = Iterator::chain((0..).zip(&present), (needed..slots).zip(&surplus));
        for (k, q) in placed {
            q.act(move |q| {
                q.move_to(base, k);
                Ok(Next::Breathe)
            })?;
        }
        leader.act(move |_| {
            Caller::new()?.unmap_all(base, base.checked_add(bytes).ok_or(EINVAL)?)?;
            Ok(Next::Stay)
        })?;
    }
    Ok(Threads {
        present,
        missing,
        area: (base, bytes),
    })
}

/// Restores all that the threads share: memory, files, and the state of the process. The leader does all this without
/// waiting for this task in between.
fn restore_process(site: &Site<'_>, native: Native) -> Result {
    let Site { p, leader, .. } = site;
    let (calls, vdso) = vdso::plan(p, site.image, leader, native)?;
    let mut chain = Chain::default();
    chain.calls(calls)?;
    let (img, pager) = (site.image.clone(), site.pager.clone());
    let (expected, own_files) = (site.expected.clone(), site.own_files.clone());
    let (at_home, progress) = (site.at_home, site.progress.clone());
    chain.act(move || {
        let p = Parsed::new(img.bytes())?;
        vdso.build()?;
        rights::acting_for(&p, &expected, at_home, || {
            let root = expected.sandboxes.root_of(p.namespaces)?;
            with_root(root.as_ref(), || {
                if root.is_some() || task::cwd().map_or(true, |now| now != p.cwd) {
                    let number = crate::image::OwnFile::number_of_cwd(p.process.pid);
                    match files::Common::own(&*own_files, number.into()) {
                        Ok(deleted) => deleted.enter_deleted()?,
                        Err(_) => rights::enter_directory(&p, &expected, &img.all)
                            .inspect_err(|_| progress.blame(p.cwd))?,
                    }
                }
                crate::process::devices::keep(&p.devices, img.bytes())
            })?;
            let is_inside = p.namespaces.is_some_and(|n| n.has_program_inside != 0);
            with_root(root.as_ref().filter(|_| is_inside), || {
                name_program(&p, &expected, &own_files, &progress)?;
                build(&p, &pager, &expected, &own_files, &progress)
            })
        })?;
        vdso.lead(&p)?;
        let mut limits = p.process.state.rlim;
        // The limit may have been lowered since the memory was locked.
        let locked = p.mappings.iter().map(|(m, _)| m.locked_bytes());
        let locked = locked.fold(0, u64::saturating_add);
        limits[MEMLOCK] = limits[MEMLOCK].map(|limit| limit.max(locked));
        task::set_rlimits(&limits);
        Ok(())
    })?;
    // Before the calls that advise, lock and seal mappings.
    if !p.aio.is_empty() {
        leader.run(core::mem::take(&mut chain))?;
        let why = b"an AIO context: fs.aio-max-nr is too low, or more CPUs need a larger ring";
        super::aio::restore(p, leader).inspect_err(|_| site.progress.blame(why))?;
    }
    let last = of_process(p, leader, &mut |calls| {
        chain.calls(calls)?;
        leader.run(core::mem::take(&mut chain))
    })?;
    chain.calls(last)?;
    let (img, expected, here) = (site.image.clone(), site.expected.clone(), site.here);
    let (own_files, progress) = (site.own_files.clone(), site.progress.clone());
    chain.act(move || {
        progress.begin(Step::Files);
        let p = Parsed::new(img.bytes())?;
        task::set_rlimit(MEMLOCK as u32, p.process.state.rlim[MEMLOCK]);
        rights::acting_for(&p, &expected, at_home, || {
            let blame = |path: &[u8]| progress.blame(path);
            let root = expected.sandboxes.root_of(p.namespaces)?;
            files::install(
                p.files,
                here,
                p.process.pid,
                &*own_files,
                root.as_ref(),
                &blame,
            )
        })
    })?;
    leader.run(chain)
}

/// Creates the threads that are missing.
fn create_threads(
    site: &Site<'_>,
    threads: &mut Threads,
    mut homecoming: Option<&mut Homecoming>,
) -> Result {
    let Site { p, leader, .. } = site;
    if p.threads.iter().any(|t| t.0.state.has_restart_block()) {
        learn_restarts(leader)?;
    }
    let choice = if (site.at_home || p.namespaces.is_some()) && !threads.missing.is_empty() {
        let leader = task::TaskRef::find(leader.tid).ok_or(ESRCH)?;
        Some(Choice::new(leader)?)
    } else {
        None
    };
    // After that: the right to choose must be one outside of the namespace.
    if let Some(wanted) = p.namespaces {
        rights::of_leader(p, site.expected, leader)?;
        site.expected.sandboxes.enter(wanted, leader)?;
    }
    let Threads {
        present,
        missing,
        area: (base, _),
    } = threads;
    for tid in missing.iter() {
        let k = present.len() as u64;
        // Nothing may fail between here and its thread, because nobody else would end it.
        present.reserve(1, GFP_KERNEL)?;
        if let Some(h) = &mut homecoming {
            h.born.reserve(1, GFP_KERNEL)?;
        }
        let q = Puppet::unborn(*tid)?;
        q.place(*base, k);
        present.push(q.clone(), GFP_KERNEL)?;
        if let Some(h) = &mut homecoming {
            h.born.push(q.clone(), GFP_KERNEL)?;
        }
        let inner = site.expected.sandboxes.inner(*tid).map(|pid| pid.number);
        if let Err(e) = start_thread(leader, &q, inner, choice.as_ref()) {
            q.ended();
            return Err(e);
        }
    }
    Ok(())
}

/// Restores the state of each thread. The threads do this at the same time.
fn restore_threads(site: &Site<'_>, threads: &[Arc<Puppet>]) -> Result {
    let p = site.p;
    let masks = index(p.affinity.iter().copied())?;
    let mut orders = KVVec::with_capacity(threads.len(), GFP_KERNEL)?;
    if let Some(name) = p.ended_main.filter(|_| site.leader.tid == p.process.pid) {
        site.leader.call(of_name(&name, site.leader)?)?;
    }
    for q in threads.iter().filter(|q| p.has_thread(q.tid)) {
        let (t, x) = p.thread(q.tid).ok_or(EBADMSG)?;
        let affinity = match masks.get(&q.tid.into()) {
            None if site.at_home && is_unbound_since(p, q)? => Some(&ALL_CPUS[..]),
            known => known.copied(),
        };
        let calls = of_thread(t, x, q, affinity)?;
        orders.push((t, q, q.post_calls(calls, 0)?), GFP_KERNEL)?;
    }
    for (t, q, o) in orders {
        q.outcome(&o)?;
        set_priorities(t)?;
    }
    Ok(())
}

/// Undoes a binding to CPUs that a new process has inherited from ssid, before its threads inherit it.
#[inline(never)]
fn unbind(q: &Puppet) -> Result {
    if task::TaskRef::find(q.tid).is_some_and(|t| t.was_bound()) {
        q.call(of_affinity(&ALL_CPUS, q)?)?;
    }
    Ok(())
}

/// Whether a deputy is still bound to CPUs, although its thread has undone that. On a smaller machine, a thread may run on all
/// CPUs without having undone anything.
fn is_unbound_since(p: &Parsed<'_>, deputy: &Puppet) -> Result<bool> {
    let Some(history) = p.history else {
        return Ok(false);
    };
    let mask = deputy.ask(affinity)?;
    let cpus = mask.iter().flat_map(|b| (0..8).map(move |k| b >> k & 1));
    Ok(cpus.take(history.cpus as usize).any(|has| has == 0))
}
