// SPDX-License-Identifier: GPL-2.0-only

//! The process list of the cluster, which the mounts of ssi_proc.ko on this node show.
//!
//! Every node tells the others which processes it runs, and on which nodes the processes of its deputies run
//! ([`local`]). The records of other nodes are in one table ([`others`]). The home of a process decides which node runs
//! it, and which parent, process group, session and terminal it has. Everything else comes from the node that runs it.
//!
//! `place`, `next`, `next_thread` and `with_record` do not sleep. The other functions may sleep, for a limited time.

mod inbox;
mod local;
mod others;
mod wanted;

use crate::link;
use crate::process::homes::home_of;
use crate::process::{self, processes};
use crate::procfs::listing::{self, MAX_TEXT_BYTES};
use crate::procfs::sums::{self, File, MAX_FILE_BYTES};
use crate::procfs::text::Text;
use crate::proto::id::{NodeId, ALIASES, PID_BITS};
use crate::proto::view::{machine, strings, Ask, Hiding, Record, MAX_CMDLINE_BYTES};
use crate::proto::wire::{self, Kind};
use crate::sys::prelude::*;
use crate::sys::task::mounts::{Mounts, View};
use crate::sys::task::view::{booted_ns, file, no_record, own_terminal, read_machine, Place};
use crate::sys::task::{clock_offsets, TaskRef};
use kernel::sync::Arc;

use others::Known;
pub use others::{known, refresh};

/// The file `limits`, which is not printed from records.
pub const LIMITS: u32 = file::LIMITS;

/// Sends records to other nodes, and serves the mounts, until it is dropped.
pub struct Service {
    _mounts: Mounts,
    _others: others::Service,
    _local: local::Service,
}

impl Service {
    /// Starts the service, of which there is one.
    ///
    /// # Errors
    /// `ENOMEM`; `EBUSY` when there is one already.
    pub fn new<V: View>() -> Result<Self> {
        let _local = local::Service::new()?;
        let _others = others::Service::new()?;
        Ok(Self {
            _mounts: Mounts::new::<V>()?,
            _others,
            _local,
        })
    }
}

/// The node that runs a process, if that is another node.
pub fn runner(pid: u32) -> Option<NodeId> {
    let (me, home) = (link::me()?, home_of(pid)?);
    if home == me {
        return match processes::get(pid.into())?.role() {
            process::Role::Away(host) => Some(host),
            _ => None,
        };
    }
    // The last record from its home may be older than its arrival.
    if processes::peek(pid.into(), |p| p.role()) == Some(process::Role::Guest) {
        return None;
    }
    let Some(said) = known::get(others::key(pid, pid, home)) else {
        // A process that does without its home, which may be down. Only the node that runs it knows it.
        let after = others::first_key(pid, pid).checked_sub(1);
        let (_, found) = known::next(after).filter(|(_, k)| k.record.tid == pid)?;
        return Some(found.node);
    };
    let host = said.record.host;
    match u16::try_from(host).ok().and_then(NodeId::new) {
        Some(host) => (host != me).then_some(host),
        None => Some(home),
    }
}

/// The record of a task that another node runs: from that node, or else from its home.
fn word(pid: u32, tid: u32) -> Option<Arc<Known>> {
    let said = known::get(others::key(pid, tid, runner(pid)?));
    said.or_else(|| known::get(others::key(pid, tid, NodeId::of_pid(pid)?)))
}

/// How this node shows the process with a certain PID.
pub fn place(pid: u32) -> Place {
    let (Some(me), Some(home)) = (link::me(), home_of(pid)) else {
        return Place::Here;
    };
    if home == me && pid & ((1 << PID_BITS) - 1) < ALIASES {
        // A process of this node, with the PID by which other nodes know it.
        return Place::Nowhere;
    }
    if word(pid, pid).is_some() {
        return Place::Elsewhere;
    }
    if home == me {
        return runner(pid).map_or(Place::Here, |_| Place::Deputy);
    }
    match processes::get(pid.into()).map(|p| p.role()) {
        Some(role) if role.runs_here() => Place::Guest,
        _ => Place::Nowhere,
    }
}

/// The first process on another node with at least this PID.
pub fn next(from: u32) -> Option<u32> {
    let mut from = from;
    loop {
        let after = others::first_key(from, 0).checked_sub(1);
        let (_, found) = known::next(after)?;
        let pid = found.record.tgid;
        if place(pid) == Place::Elsewhere {
            return Some(pid);
        }
        from = pid.checked_add(1)?;
    }
}

/// The first thread of a process on another node with at least this thread ID.
pub fn next_thread(pid: u32, from: u32) -> Option<u32> {
    let runner = runner(pid)?;
    let mut from = from;
    loop {
        let after = others::first_key(pid, from).checked_sub(1);
        let (_, found) = known::next(after).filter(|(_, k)| k.record.tgid == pid)?;
        if found.node == runner {
            return Some(found.record.tid);
        }
        // This is a record of the home about a process that runs elsewhere, or of a node that does not run the process.
        let tid = found.record.tid;
        if known::get(others::key(pid, tid, runner)).is_some() {
            return Some(tid);
        }
        from = tid.checked_add(1)?;
    }
}

/// Calls `look` with the record of a task, whose relations are not changed, and with what its node hides from other
/// users. Returns `None` when there is no such task.
pub fn with_record(pid: u32, tid: u32, look: &mut dyn FnMut(&Record, Hiding)) -> Option<()> {
    if let Some(said) = word(pid, tid) {
        look(&said.record, others::hiding(said.node));
        return Some(());
    }
    if place(pid) != Place::Guest {
        return None;
    }
    let mut record = no_record();
    TaskRef::find(tid)?.record(pid == tid, &mut record);
    // The kernel hides processes of this node.
    look(&record, Hiding::default());
    Some(())
}

/// Sets the relations of a task (parent, process group, session, terminal) to those at its home. They are shown instead
/// of the relations on the node that runs it.
fn relate(pid: u32, record: &mut Record) {
    let (Some(me), Some(home)) = (link::me(), home_of(pid)) else {
        return;
    };
    let mut own = no_record();
    let said;
    let from = if home == me {
        let deputy = TaskRef::find(pid);
        let is_detached = processes::peek(pid.into(), |p| p.is_detached()).unwrap_or(false);
        let Some(deputy) = deputy.filter(|_| !is_detached) else {
            return;
        };
        deputy.record(true, &mut own);
        &own
    } else {
        said = known::get(others::key(pid, pid, home));
        let Some(said) = &said else { return };
        &said.record
    };
    record.ppid = me.known_here(from.ppid);
    record.pgrp = me.known_here(from.pgrp);
    record.session = me.known_here(from.session);
    record.tty = from.tty;
    // A program like `ps`, which looks for processes on its own terminal, must not find those on one of another node.
    if home != me && from.tty == own_terminal() {
        record.tty = listing::terminal_of(home, from.tty);
    }
    record.tty_pgrp = from.tty_pgrp;
    if from.tty_pgrp > 0 {
        record.tty_pgrp = me.known_here(from.tty_pgrp as u32) as i32;
    }
    record.started_ns = from.started_ns;
    record.exit_signal = from.exit_signal;
}

/// The `status` that the kernel has printed for a guest, with the relations at its home.
///
/// # Errors
/// As for [`show`].
pub fn related_status(pid: u32, native: &[u8]) -> Result<KVVec<u8>> {
    const RELATIONS: [&[u8]; 3] = [b"PPid:", b"NSpgid:", b"NSsid:"];
    let (mut ours, mut copied, mut all) = (KVVec::new(), Ok(()), KVVec::new());
    show(pid, pid, file::STATUS, &mut |text| {
        copied = ours.extend_from_slice(text, GFP_KERNEL)
    })?;
    copied?;
    for line in native.split_inclusive(|b| *b == b'\n') {
        let key = RELATIONS.iter().find(|key| line.starts_with(key));
        let related = key.and_then(|key| {
            ours.split_inclusive(|b| *b == b'\n')
                .find(|one| one.starts_with(key))
        });
        all.extend_from_slice(related.unwrap_or(line), GFP_KERNEL)?;
    }
    Ok(all)
}

/// Writes the arguments of a process of this node, however long they are.
fn show_whole_cmdline(task: &TaskRef, write: &mut dyn FnMut(&[u8])) -> Result {
    /// More than execve(2) accepts.
    const MOST_BYTES: usize = 8 << 20;
    let mut buffer = KVVec::from_elem(0, MAX_CMDLINE_BYTES, GFP_KERNEL)?;
    if task.cmdline(&mut buffer).len() == MAX_CMDLINE_BYTES {
        buffer = KVVec::from_elem(0, MOST_BYTES, GFP_KERNEL)?;
    }
    write(task.cmdline(&mut buffer));
    Ok(())
}

/// Passes the contents of a file of /proc/PID, or of one of its threads, to `write`.
///
/// # Errors
/// `ESRCH` when there is no such task; `ENOMEM`.
pub fn show(pid: u32, tid: u32, file: u32, write: &mut dyn FnMut(&[u8])) -> Result {
    others::refresh_old();
    let said = word(pid, tid);
    if let Some(said) = &said {
        let [cmdline, exe, cgroup, cwd] = strings(&said.lengths, &said.strings);
        match file {
            // The memory with the arguments had not yet arrived when the node of the process read them.
            file::CMDLINE if cmdline.is_empty() => {
                let home = NodeId::of_pid(pid);
                if home == link::me() {
                    // The deputy has this memory until the process has all of it.
                    let mut buffer = KVec::of_zeros(MAX_CMDLINE_BYTES)?;
                    let there = TaskRef::find(pid).ok_or(ESRCH)?.cmdline(&mut buffer).len();
                    match processes::get(pid.into()).filter(|_| there == 0) {
                        Some(p) => write(p.arguments(&mut buffer)),
                        None => write(buffer.get(..there).unwrap_or_default()),
                    }
                } else if let Some(h) = home.and_then(|h| known::get(others::key(pid, pid, h))) {
                    write(strings(&h.lengths, &h.strings)[0]);
                }
                return Ok(());
            }
            file::CMDLINE => {
                write(cmdline);
                return Ok(());
            }
            file::EXE => {
                write(exe);
                return Ok(());
            }
            file::CWD => {
                write(cwd);
                return Ok(());
            }
            file::CGROUP => {
                write(b"0::");
                write(cgroup);
                write(b"\n");
                return Ok(());
            }
            _ => {}
        }
    }
    let mut record = KBox::new(no_record(), GFP_KERNEL)?;
    // A file may have been opened before its process arrived on this node, or came home.
    let runs_here = said.is_none() && matches!(place(pid), Place::Guest | Place::Here);
    match TaskRef::find(tid).filter(|task| runs_here && task.tgid() == pid) {
        Some(task) if file == file::CMDLINE => return show_whole_cmdline(&task, write),
        Some(task) => task.record(pid == tid, &mut record),
        None => with_record(pid, tid, &mut |r, _| *record = *r).ok_or(ESRCH)?,
    }
    relate(pid, &mut record);
    // A reader that is a guest counts from the boot of its home.
    let started_ns = (record.started_ns as i64).saturating_add(clock_offsets().boottime_ns);
    record.started_ns = started_ns.max(0) as u64;
    let mut buffer = KVec::of_zeros(MAX_TEXT_BYTES)?;
    let mut text = Text::new(&mut buffer);
    let r = match file {
        file::STAT => listing::stat(&record, &mut text),
        file::STATUS => listing::status(&record, &mut text),
        file::STATM => listing::statm(&record, &mut text),
        file::IO => listing::io(&record, &mut text),
        file::COMM => {
            text.bytes(listing::name(&record));
            text.bytes(b"\n");
            Ok(())
        }
        file::WCHAN => {
            text.bytes(b"0");
            Ok(())
        }
        file::OOM_SCORE_ADJ => listing::number(record.oom_score_adj, &mut text),
        _ => return Err(ENOENT),
    };
    r.map_err(|_| EINVAL)?;
    write(text.finish());
    Ok(())
}

/// Passes the contents of a /proc file about the machine, added up over all nodes, to `write`.
///
/// # Errors
/// `ENOENT` when there is no such file; `ENOMEM`; the errors of reading this node's own file.
pub fn show_machine(file: u32, write: &mut dyn FnMut(&[u8])) -> Result {
    let file = File::from_u32(file).ok_or(ENOENT)?;
    others::refresh(wanted::MACHINE);
    let mut buffer = KVec::of_zeros(MAX_FILE_BYTES)?;
    let own = read_machine(file, &mut buffer)?;
    let others = others::machines()?;
    let others = others.iter().filter_map(|m| machine(m).ok());
    let files = others.clone().count().saturating_add(2);
    let mut sum = KVVec::of_zeros(files.saturating_mul(MAX_FILE_BYTES))?;
    let mut text = Text::new(&mut sum);
    let theirs = others.filter_map(|m| m.get(file as usize).copied());
    sums::add(file, own, theirs, &mut text).map_err(|_| EINVAL)?;
    write(text.finish());
    Ok(())
}

/// Handles a frame with processes of another node, or a request for those of this one. May take the payload out of the
/// vector.
///
/// # Errors
/// `EINVAL`, `EMSGSIZE` for an invalid frame; `ENOMEM`.
pub fn frame(peer: NodeId, kind: Kind, payload: &mut KVVec<u8>) -> Result {
    match kind {
        Kind::ViewAsk => {
            let (ask, _) = wire::split::<Ask>(payload)?;
            local::asked(peer, *ask)
        }
        Kind::Machine => others::machine_told(peer, payload),
        _ => others::told(peer, core::mem::take(payload)),
    }
}

/// Processes here or elsewhere were changed by other processes, and not only by themselves. The next reader, on any
/// node that took part, gets new records. Does not sleep.
pub fn outdate() {
    others::outdate();
    local::outdate();
}

/// A node is dead: removes its records.
pub fn peer_dead(peer: NodeId) {
    others::forget(peer);
}

/// How much later than this node another one was booted, ns. Its wall clock is ahead of its boot-time clock by
/// `booted`.
fn booted_later(booted: u64) -> i64 {
    booted.wrapping_sub(booted_ns()) as i64
}
