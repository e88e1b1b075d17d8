// SPDX-License-Identifier: GPL-2.0-only

//! The records of this node's processes, for the other nodes.
//!
//! Processes are collected when a node asks for them. Each collection has a serial number, and each task has the number
//! of the collection in which it last changed. So a node with an earlier collection gets only the changes since then.

use super::wanted::{Wanted, KERNEL_THREADS, MACHINE, THREADS};
use crate::link::{self, Urgency};
use crate::memory::pager;
use crate::process::homes::is_misplaced;
use crate::process::{processes, Role};
use crate::procfs::listing::is_kernel_thread;
use crate::procfs::sums::{File, MAX_FILE_BYTES};
use crate::proto::id::{NodeId, MAX_NODE};
use crate::proto::view::{
    name, Ask, Lengths, Machine, Part, Record, MAX_CMDLINE_BYTES, MAX_PATH_BYTES, PART_BYTES,
};
use crate::proto::wire::{Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::sync::work;
use crate::sys::task::view::{booted_ns, hiding, next_process, no_record, read_machine};
use crate::sys::task::{now_ns, TaskRef};
use core::sync::atomic::{AtomicBool, Ordering};
use kernel::rbtree::RBTree;
use kernel::sync::{new_mutex, Arc, Mutex};
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::IntoBytes;

/// How long one collection is used for all nodes that ask, ns.
const SHARED_NS: u64 = 100_000_000;
/// Maximum number of tasks that are remembered after their end.
const MAX_GONE: usize = 16_384;

/// A task, and when it last changed.
struct Listed {
    record: Record,
    lengths: Lengths,
    strings: KVec<u8>,
    /// The processor time that it had used when its strings were read. A task that has not run since has not changed
    /// them.
    read_ns: Option<u64>,
    changed: u64,
    seen: bool,
}

struct Collection {
    serial: u64,
    taken_ns: u64,
    wanted: Wanted,
    /// The tasks of the last collection, by [`name`].
    tasks: RBTree<u64, Listed>,
    /// Tasks that have ended: the serial number of the first collection without the task, and its name.
    gone: KVVec<(u64, u64)>,
    /// Tasks that were missing in this collection, or before, are not remembered.
    forgotten: u64,
}

#[pin_data]
struct Local {
    #[pin]
    collection: Mutex<Collection>,
    /// Whether the collection must not be used again.
    outdated: AtomicBool,
    /// The nodes to which answers are being sent.
    busy: [AtomicBool; MAX_NODE as usize + 1],
}

static LOCAL: Slot<Local> = Slot::new();

/// Answers other nodes until it is dropped.
pub(super) struct Service(());

impl Service {
    pub(super) fn new() -> Result<Self> {
        LOCAL.put(Arc::pin_init(
            pin_init!(Local {
                collection <- new_mutex!(Collection {
                    serial: 0,
                    taken_ns: 0,
                    wanted: Wanted::default(),
                    tasks: RBTree::new(),
                    gone: KVVec::new(),
                    forgotten: 0,
                }),
                outdated: AtomicBool::new(false),
                busy: [const { AtomicBool::new(false) }; MAX_NODE as usize + 1],
            }),
            GFP_KERNEL,
        )?)?;
        Ok(Self(()))
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        drop(LOCAL.take());
    }
}

/// Other nodes have changed processes here, so the next node that asks must get a new collection.
pub(super) fn outdate() {
    if let Some(local) = LOCAL.get() {
        local.outdated.store(true, Ordering::Release);
    }
}

/// Handles a request for processes. Another task sends the answer; each node gets one answer at a time.
pub(super) fn asked(peer: NodeId, ask: Ask) -> Result {
    let Some(local) = LOCAL.get() else {
        return Ok(());
    };
    let n = usize::from(peer.get());
    let busy = local.busy.get(n).ok_or(EINVAL)?;
    if busy.swap(true, Ordering::Acquire) {
        return Ok(());
    }
    let l = local.clone();
    let r = work::spawn(move || {
        let answered = l.answer(peer, &ask);
        // A node that has all other parts may ask again as soon as it has the last one.
        if let Some(busy) = l.busy.get(n) {
            busy.store(false, Ordering::Release);
        }
        let sent = answered.and_then(|last| match last {
            Some(last) => link::send(peer, Class::Control, Kind::View, last, Urgency::Bulk),
            None => Ok(()),
        });
        if let Err(e) = sent {
            pr_debug!("cannot send processes to {}: {:?}\n", peer, e);
        }
    });
    if r.is_err() {
        busy.store(false, Ordering::Release);
    }
    r
}

impl Local {
    /// Sends an answer but for its last part, for which there is room. Returns that part.
    fn answer(&self, peer: NodeId, ask: &Ask) -> Result<Option<KVVec<u8>>> {
        let mut parts = {
            let mut c = self.collection.lock();
            let now = now_ns();
            let more = c.wanted.want(ask.wanted.get(), now);
            let outdated = self.outdated.swap(false, Ordering::Acquire);
            if more || outdated || c.serial == 0 || now.saturating_sub(c.taken_ns) >= SHARED_NS {
                c.collect(now)?;
            }
            c.since(ask.have.get())?
        };
        if ask.wanted.get() & MACHINE != 0 {
            // In the same queue as the last part, which ends the wait of the peer.
            link::send(
                peer,
                Class::Control,
                Kind::Machine,
                machine()?,
                Urgency::Bulk,
            )?;
        }
        let last = parts.pop();
        for part in parts {
            link::wait_room(peer, Class::Control)?;
            link::send(peer, Class::Control, Kind::View, part, Urgency::Bulk)?;
        }
        link::wait_room(peer, Class::Control)?;
        Ok(last)
    }
}

/// The files of this machine that other nodes add up.
fn machine() -> Result<KVVec<u8>> {
    let mut text = KVec::of_zeros(MAX_FILE_BYTES)?;
    let mut head = Machine {
        lengths: [U32::new(0); File::ALL.len()],
    };
    let mut v = KVVec::new();
    v.extend_from_slice(head.as_bytes(), GFP_KERNEL)?;
    for (file, length) in File::ALL.iter().zip(&mut head.lengths) {
        let text = read_machine(*file, &mut text)?;
        *length = U32::new(text.len() as u32);
        v.extend_from_slice(text, GFP_KERNEL)?;
    }
    if let Some(start) = v.get_mut(..size_of::<Machine>()) {
        start.copy_from_slice(head.as_bytes());
    }
    Ok(v)
}

/// What other nodes are told about a process on this node.
enum Told {
    /// It runs here.
    Runs,
    /// It is a deputy, and the process runs on that node.
    Away(NodeId),
    /// Nothing, because it is about to arrive or has moved on, or because other nodes cannot name it.
    Nothing,
}

fn told_of(me: NodeId, pid: u32) -> Told {
    let process = processes::get(pid.into());
    if process.as_ref().is_some_and(|p| p.is_detached()) {
        // This is a keeper, or is about to end.
        return Told::Nothing;
    }
    match process.map(|p| (p.role(), p.home)) {
        _ if is_misplaced(pid) => Told::Nothing,
        Some((Role::Away(host), _)) => Told::Away(host),
        Some((Role::Guest | Role::Leaving, _)) => Told::Runs,
        Some((Role::Ending, home)) if home == me => Told::Runs,
        Some(_) => Told::Nothing,
        None if NodeId::of_pid(pid).is_none_or(|home| home == me) => Told::Runs,
        None => Told::Nothing,
    }
}

/// The state while a collection is being made.
struct Collector {
    me: NodeId,
    serial: u64,
    record: KBox<Record>,
    text: KVec<u8>,
    strings: KVec<u8>,
}

impl Collection {
    fn collect(&mut self, now: u64) -> Result {
        let me = link::me().ok_or(ENXIO)?;
        self.serial = self.serial.saturating_add(1);
        self.taken_ns = now;
        for t in self.tasks.values_mut() {
            t.seen = false;
        }
        let mut c = Collector {
            me,
            serial: self.serial,
            record: KBox::new(no_record(), GFP_KERNEL)?,
            text: KVec::of_zeros(MAX_CMDLINE_BYTES)?,
            strings: KVec::new(),
        };
        let mut from = 1;
        while let Some(leader) = next_process(from) {
            let pid = leader.tgid();
            from = pid.saturating_add(1);
            let host = match told_of(me, pid) {
                Told::Runs => None,
                Told::Away(host) => Some(host),
                Told::Nothing => continue,
            };
            leader.record(true, &mut c.record);
            let threads = c.record.threads > 1 && host.is_none();
            if is_kernel_thread(&c.record) && !self.wanted.is(KERNEL_THREADS, now) {
                continue;
            }
            c.look(&mut self.tasks, &leader, host)?;
            if !threads || !self.wanted.is(THREADS, now) {
                continue;
            }
            let has_name = |tid: &u32| {
                NodeId::of_pid(me.known_elsewhere(*tid)).is_some() && !is_misplaced(*tid)
            };
            for tid in leader.threads()?.into_iter().filter(has_name) {
                if let Some(t) = TaskRef::find(tid).filter(|t| tid != pid && t.tgid() == pid) {
                    t.record(false, &mut c.record);
                    c.look(&mut self.tasks, &t, None)?;
                }
            }
        }
        self.forget_missing()
    }

    fn forget_missing(&mut self) -> Result {
        if self.gone.len() > MAX_GONE {
            self.gone.clear();
            self.forgotten = self.serial;
        }
        let first = self.gone.len();
        for (&name, _) in self.tasks.iter().filter(|(_, t)| !t.seen) {
            self.gone.push((self.serial, name), GFP_KERNEL)?;
        }
        for (_, name) in self.gone.get(first..).unwrap_or_default() {
            self.tasks.remove(name);
        }
        Ok(())
    }

    /// The frames for a node that has the collection `have`.
    fn since(&self, have: u64) -> Result<KVVec<KVVec<u8>>> {
        let all = have == 0 || have > self.serial || have < self.forgotten;
        let gone = self.gone.iter().filter(|g| !all && g.0 > have);
        let mut head = Part {
            serial: U64::new(self.serial),
            booted_ns: U64::new(booted_ns()),
            gone: U32::new(gone.clone().count() as u32),
            flags: U32::new(if all { Part::FIRST } else { 0 }),
            hiding: hiding(),
        };
        let mut parts = KVVec::new();
        let mut part = KVVec::new();
        part.extend_from_slice(head.as_bytes(), GFP_KERNEL)?;
        for (_, name) in gone {
            part.extend_from_slice(&name.to_le_bytes(), GFP_KERNEL)?;
        }
        for t in self.tasks.values().filter(|t| all || t.changed > have) {
            if part.len() >= PART_BYTES {
                parts.push(part, GFP_KERNEL)?;
                head.gone = U32::new(0);
                head.flags = U32::new(0);
                part = KVVec::new();
                part.extend_from_slice(head.as_bytes(), GFP_KERNEL)?;
            }
            part.extend_from_slice(t.record.as_bytes(), GFP_KERNEL)?;
            part.extend_from_slice(t.lengths.as_bytes(), GFP_KERNEL)?;
            part.extend_from_slice(&t.strings, GFP_KERNEL)?;
        }
        head.flags = U32::new(head.flags.get() | Part::LAST);
        if let Some(start) = part.get_mut(..size_of::<Part>()) {
            start.copy_from_slice(head.as_bytes());
        }
        parts.push(part, GFP_KERNEL)?;
        Ok(parts)
    }
}

impl Collector {
    /// Adds a task to the collection. Its record was just filled.
    fn look(
        &mut self,
        known: &mut RBTree<u64, Listed>,
        task: &TaskRef,
        host: Option<NodeId>,
    ) -> Result {
        let me = self.me;
        let r = &mut *self.record;
        r.host = host.map_or(0, |h| h.get().into());
        for nr in [
            &mut r.tid,
            &mut r.tgid,
            &mut r.ppid,
            &mut r.pgrp,
            &mut r.session,
            &mut r.tracer,
        ] {
            *nr = me.known_elsewhere(if is_misplaced(*nr) { 1 } else { *nr });
        }
        if r.tty_pgrp > 0 {
            r.tty_pgrp = me.known_elsewhere(r.tty_pgrp as u32) as i32;
        }
        // The first process of a node becomes a child of the reader's first process, so that process trees have one
        // root.
        if r.ppid == 0 && !is_kernel_thread(r) {
            r.ppid = 1;
        }
        let name = name(r.tgid, r.tid);
        if known.get(&name).is_none() {
            let new = Listed {
                record: no_record(),
                lengths: Lengths::default(),
                strings: KVec::new(),
                read_ns: None,
                changed: 0,
                seen: false,
            };
            known.try_create_and_insert(name, new, GFP_KERNEL)?;
        }
        match known.get_mut(&name) {
            Some(listed) => self.update(listed, task),
            None => Ok(()),
        }
    }

    fn update(&mut self, listed: &mut Listed, task: &TaskRef) -> Result {
        listed.seen = true;
        let r = &*self.record;
        let ran = r.user_ns.wrapping_add(r.system_ns);
        let same = listed.record.program == r.program && listed.read_ns == Some(ran);
        // The memory of a deputy is released when its process has all of it. Threads have the strings of their process.
        let kept = r.host != 0 && listed.read_ns.is_some();
        if !same && !kept && r.tid == r.tgid {
            listed.read_ns = Some(ran);
            let lengths = self.read_strings(task)?;
            // The memory of the process may still be on its way here, or in swap space.
            let unread = lengths.cmdline.get() == 0 && listed.lengths.cmdline.get() != 0;
            let lost = unread && listed.record.program == self.record.program;
            if !lost && (lengths != listed.lengths || *self.strings != *listed.strings) {
                listed.lengths = lengths;
                listed.strings.clear();
                listed
                    .strings
                    .extend_from_slice(&self.strings, GFP_KERNEL)?;
                listed.changed = self.serial;
            }
        }
        if listed.record != *self.record {
            listed.record = *self.record;
            listed.changed = self.serial;
        }
        Ok(())
    }

    fn read_strings(&mut self, task: &TaskRef) -> Result<Lengths> {
        self.strings.clear();
        let pid = task.tgid();
        let missing = pager::of_process(pid).is_some();
        let process = processes::get(pid.into());
        let mut length = |text: &[u8]| -> Result<U16> {
            self.strings.extend_from_slice(text, GFP_KERNEL)?;
            Ok(U16::new(text.len() as u16))
        };
        // Pages that are still on another node are not fetched for this.
        let cmdline = if missing {
            U16::new(0)
        } else {
            match task.cmdline(&mut self.text).len() {
                0 => length(process.map_or(&[][..], |p| p.arguments(&mut self.text)))?,
                n => length(self.text.get(..n).unwrap_or_default())?,
            }
        };
        let path = self.text.get_mut(..MAX_PATH_BYTES).ok_or(EINVAL)?;
        Ok(Lengths {
            cmdline,
            exe: length(task.exe(path))?,
            cgroup: length(task.cgroup(path))?,
            cwd: length(task.cwd(path))?,
        })
    }
}
