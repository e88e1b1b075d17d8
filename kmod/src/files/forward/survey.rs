// SPDX-License-Identifier: GPL-2.0-only

//! poll(2) and select(2) of many proxy files, for which the kernel asks one after the other.
//!
//! After the first few, one request asks for all files that the caller has at that home. A file without events counts as idle until
//! the home reports some. Such a report takes a while. So a survey ends with its system call, and the next call sees all that has
//! happened before it began.

use super::answer::Outcome;
use super::entry::{entries, release};
use super::guest::Proxy;
use super::request::OnSignal;
use crate::linux::{POLLERR, POLLHUP};
use crate::proto::file::{self as wire_file, Op, What, MAX_FDS, MAX_GRANTED};
use crate::proto::id::NodeId;
use crate::sys::fs::file;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::task::{self, TaskRef, When};
use kernel::rbtree::RBTree;
use kernel::sync::atomic::{Acquire, Atomic, Relaxed};
use kernel::sync::Arc;
use zerocopy::little_endian::U32;
use zerocopy::FromBytes;

/// For so many files a system call asks singly: a survey of a server's files would cost it more.
const SINGLE_POLLS: u32 = 4;
/// `POLLIN`, `POLLPRI`, `POLLRDNORM`, `POLLRDBAND`, `POLLRDHUP`, and `POLLNVAL`, for which select(2) asks.
const INPUT: u32 = 0x20e3;

/// What a survey has found of one file.
struct Finding {
    id: u64,
    /// [`Proxy::reports`] before the request.
    reports: u32,
    /// The events that were not ready, and that the home reports.
    absent: u32,
}

/// What one system call knows about the files of one home.
pub struct Survey {
    asked: Atomic<u32>,
    /// Ordered by ID.
    findings: KVVec<Finding>,
}

table! {
    /// Surveys by thread and home.
    surveys: Survey
}

fn key(file: &Proxy) -> u64 {
    u64::from(task::tid()) << 16 | u64::from(file.home.get())
}

/// Whether the caller knows that none of these events is ready, and that the home will report them.
pub(super) fn is_idle(file: &Proxy, events: u32) -> bool {
    let absent = surveys::peek(key(file), |survey| {
        let place = survey.findings.binary_search_by_key(&file.id, |f| f.id);
        let found = survey.findings.get(place.ok()?)?;
        (found.reports == file.reports.load(Acquire)).then_some(found.absent)
    });
    (events | POLLERR | POLLHUP) & !absent.flatten().unwrap_or(0) == 0
}

/// The caller has asked for these events of one file. Makes the survey if it is due.
///
/// # Errors
/// `ENOMEM`; those of a request.
#[inline(never)]
pub(super) fn asked(file: &Proxy, events: u32) -> Result {
    if !file::caller_polls() {
        return Ok(());
    }
    let key = key(file);
    let (asked, findings) =
        match surveys::peek(key, |s| s.asked.fetch_add(1, Relaxed).wrapping_add(1)) {
            None => {
                let end = move || drop(surveys::remove(key));
                let caller = TaskRef::find(task::tid()).ok_or(ESRCH)?;
                caller.work(When::OnReturn, end)?;
                (1, KVVec::new())
            }
            Some(SINGLE_POLLS) => (
                SINGLE_POLLS,
                ask_for_all(file, events | INPUT | POLLERR | POLLHUP)?,
            ),
            Some(_) => return Ok(()),
        };
    let asked = Atomic::new(asked);
    surveys::replace(key, Arc::new(Survey { asked, findings }, GFP_KERNEL)?)
}

fn ask_for_all(first: &Proxy, events: u32) -> Result<KVVec<Finding>> {
    // A tree, because objtool cannot follow the code that would sort a slice of these.
    let mut by_id = RBTree::new();
    for d in file::descriptors(None, MAX_FDS)? {
        let proxy = d.file.forwarded::<Proxy>();
        if let Some(p) = proxy.filter(|p| p.home == first.home && p.kind.is_stream()) {
            by_id.try_create_and_insert(p.id, p.reports.load(Acquire), GFP_KERNEL)?;
        }
    }
    let mut findings = KVVec::new();
    for (&id, &reports) in by_id.iter() {
        let one = Finding {
            id,
            reports,
            absent: 0,
        };
        findings.push(one, GFP_KERNEL)?;
    }
    for some in findings.chunks_mut(MAX_GRANTED) {
        let mut ids = KVVec::new();
        for f in some.iter() {
            ids.extend_from_slice(&f.id.to_le_bytes(), GFP_KERNEL)?;
        }
        let fill = |o: &mut Op| o.arg.set(events.into());
        let answer = first.ask(None, OnSignal::WaitBriefly, fill, &ids, What::Survey)?;
        let ready = <[U32]>::ref_from_bytes(answer.data()).map_err(|_| EIO)?;
        for (f, ready) in some.iter_mut().zip(ready) {
            f.absent = events & !ready.get();
        }
    }
    Ok(findings)
}

/// Polls the files of this node with these IDs for `peer`, and watches them. A file for which that fails has `POLLERR`.
///
/// # Errors
/// `ENOMEM`.
pub(super) fn answer(peer: NodeId, ids: &[u8], events: u32) -> Result<Outcome> {
    let mut outcome = Outcome::number(0)?;
    for id in wire_file::ids(ids) {
        let mut ready = POLLERR;
        if let Some(e) = entries::get(id.get()) {
            if e.host == peer {
                ready = e.poll(events, true).unwrap_or(POLLERR);
            }
            release(e);
        }
        outcome
            .frame
            .extend_from_slice(&ready.to_le_bytes(), GFP_KERNEL)?;
    }
    Ok(outcome)
}
