// SPDX-License-Identifier: GPL-2.0-only

//! The processes that have got the ID of semaphores or of a message queue from semget(2) or msgget(2). The kernel does not note them,
//! and a process that has not used the object yet would leave it behind.

use super::orphans::{Asked, Orphans};
use super::Users;
use crate::image::ipc::IpcKind;
use crate::proto::share::{group_of, GROUPS};
use crate::sys::prelude::*;
use crate::sys::probe::function::{Entry, Probe};
use crate::sys::probe::syscall;
use crate::sys::sync::alarm;
use crate::sys::sync::table::table;
use crate::sys::sync::work::cond_resched;
use crate::sys::task::TaskRef;
use crate::sys::{c, task};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use kernel::sync::Arc;

/// The most notes of one group of users. Beyond it, a process counts as a user of an object only when it has used that.
const MAX_NOTES: u32 = 16384;
static COUNTS: [AtomicU32; GROUPS] = [const { AtomicU32::new(0) }; GROUPS];
/// The second in which the notes of all processes that have ended were last dropped.
static SWEPT_AT: AtomicU64 = AtomicU64::new(0);

table! {
    /// By [`key`]. The lock is taken under that of an object.
    notes: Note
}
table! {
    /// See [`noted_since`]. By [`key`] without a process.
    older: i64
}

fn key(kind: u32, id: u32, pid: u32) -> u64 {
    (u64::from(kind) << 63) | (u64::from(id) << 32) | u64::from(pid)
}

/// The notes about the same object that follow this key.
fn after(key: u64) -> impl Iterator<Item = (u64, Arc<Note>)> {
    let all = core::iter::successors(notes::next(Some(key)), |note| notes::next(Some(note.0)));
    all.take_while(move |note| note.0 >> 32 == key >> 32)
}

/// A process, with a reference to its PID, the count that it is charged to, and how it has got the ID. Its drop does not sleep.
pub struct Note(*mut c::pid, &'static AtomicU32, Asked);

// SAFETY: Any task may use and release a reference to a PID.
unsafe impl Send for Note {}
// SAFETY: As above.
unsafe impl Sync for Note {}

impl Note {
    /// One for the process of this task, if there is room.
    fn new(of: &TaskRef, asked: Asked) -> Option<Self> {
        let count = COUNTS.get(group_of(of.uid()))?;
        count
            .fetch_update(Relaxed, Relaxed, |n| {
                n.checked_add(1).filter(|n| *n <= MAX_NOTES)
            })
            .ok()?;
        Some(Self(
            // SAFETY: The task is referenced. One that has ended has a null PID.
            unsafe { c::get_task_pid(of.as_ptr(), c::PIDTYPE_TGID) },
            count,
            asked,
        ))
    }

    fn lives(&self) -> bool {
        // SAFETY: The PID is referenced.
        !self.0.is_null() && unsafe { c::pid_has_task(self.0, c::PIDTYPE_TGID) }
    }
}

impl Drop for Note {
    fn drop(&mut self) {
        self.1.fetch_sub(1, Relaxed);
        // SAFETY: The reference is ours.
        unsafe { c::put_pid(self.0) }
    }
}

/// Notes that a process knows the ID of an object, if there is room. `object` is the upper half of a [`key`].
fn add(object: u64, process: &TaskRef, asked: Asked) -> Option<()> {
    let key = (object << 32) | u64::from(process.tgid());
    let is_known = |old: &Note| {
        let is_earlier = old.2.at <= asked.at && old.2.began <= asked.began;
        old.lives() && old.2.program.0 == asked.program.0 && is_earlier
    };
    if notes::peek(key, is_known) == Some(true) {
        return Some(());
    }
    let note = Arc::new(Note::new(process, asked)?, GFP_KERNEL).ok()?;
    notes::replace(key, note).ok()
}

/// Passes the chosen notes on to the orphans that have inherited their IDs, and then drops those of processes that have ended.
///
/// # Errors
/// `ENOMEM`.
pub fn pass_on(is_chosen: impl Fn(&Note) -> bool) -> Result {
    // A process that ends later may have orphans that are not found.
    let mut all = KVVec::new();
    for (key, note) in notes::all().filter(|(_, note)| is_chosen(note)) {
        all.push((key, !note.lives(), note), GFP_KERNEL)?;
    }
    if all.is_empty() {
        return Ok(());
    }
    all.sort_unstable_by_key(|(key, _, note)| (key >> 32, note.2));
    let (orphans, mut last) = (Orphans::find()?, None);
    for (key, has_ended, note) in all {
        // The object may be gone by now. The first note of a program has all its heirs.
        let (object, asked) = (key >> 32, note.2);
        let is_passed = notes::get(key).is_none()
            || last.replace((object, asked.program)) == Some((object, asked.program))
            || orphans
                .heirs(asked)
                .all(|heir| add(object, heir, asked).is_some());
        if has_ended && is_passed {
            notes::remove_exact(key, &note);
        }
        cond_resched();
    }
    Ok(())
}

/// Notes the ID that the caller's system call returns.
fn note_result(kind: u32) -> Option<()> {
    let id = u32::try_from(syscall::result() as i32).ok()?;
    let second = task::now_ns() / 1_000_000_000;
    if SWEPT_AT.swap(second, Relaxed) != second {
        let _ = pass_on(|note| !note.lives());
    }
    let caller = TaskRef::find(task::tid())?;
    add(key(kind, id, 0) >> 32, &caller, Asked::by(&caller)?)
}

/// Notes that an object has arrived with the process of this task. `None` if there is no room.
pub fn note_arrival(kind: u32, id: u32, with: &TaskRef) -> Option<()> {
    let asked = Asked {
        began: None,
        ..Asked::by(with)?
    };
    add(key(kind, id, 0) >> 32, with, asked)
}

/// By how many seconds the process that has asked for the ID of an object is older than this one, which has it from there.
pub(super) fn head_start(kind: IpcKind, id: u32, process: &TaskRef) -> i64 {
    let since = |began| (process.start_time().saturating_sub(began) / 1_000_000_000) as i64;
    let of = |note: &Note| note.lives().then(|| note.2.began.map_or(i64::MAX, since));
    notes::peek(key(kind as u32, id, process.tgid()), of)
        .flatten()
        .unwrap_or(0)
}

/// The kind of the objects in a table of the kernel, if they matter.
fn kind_of(table: usize) -> Option<u32> {
    let mut kinds = [IpcKind::Set as u32, IpcKind::Queue as u32].into_iter();
    // SAFETY: There is a table for each kind.
    kinds.find(|kind| unsafe { c::ssi_ipc_table(*kind) } as usize == table)
}

/// ipcget(ns, ids, ops, params). A probe on its return would make every fork on this machine slower.
fn asks(call: &mut Entry) {
    if let Some(kind) = kind_of(call.argument(1)) {
        let _ = syscall::on_return(move || _ = note_result(kind));
    }
}

/// ipc_rmid(ids, object). An object that arrives from another node may get the same ID.
///
/// # Safety
/// It is the handler of that function.
unsafe fn removes(call: &mut Entry) {
    if let Some(kind) = kind_of(call.argument(0)) {
        // SAFETY: The caller has locked the object.
        let id = unsafe { (*call.pointer::<c::kern_ipc_perm>(1)).id };
        forget(kind, id as u32);
        drop(older::remove(key(kind, id as u32, 0)));
    }
}

/// Drops the notes about an object. Does not sleep.
pub fn forget(kind: u32, id: u32) {
    after(key(kind, id, 0)).for_each(|(key, _)| drop(notes::remove(key)));
}

/// For an object that is older than the module, and for a copy of one: since when it is known who asks for its ID, in ns of
/// `CLOCK_BOOTTIME`.
pub fn noted_since(kind: IpcKind, id: u32) -> Option<i64> {
    older::peek(key(kind as u32, id, 0), |&ns| ns)
}

/// Notes that any process that has started by now may know the ID of an object.
///
/// # Errors
/// `ENOMEM`.
pub fn note_older(kind: IpcKind, id: u32) -> Result {
    let now = Arc::new(alarm::now_ns() as i64, GFP_KERNEL)?;
    older::replace(key(kind as u32, id, 0), now)
}

/// The next process after `pid` that has got the ID of an object, or 0. Does not sleep.
#[no_mangle]
pub(crate) extern "C" fn ssi_rs_next_asker(kind: u32, id: u32, pid: u32) -> u32 {
    after(key(kind, id, pid))
        .find(|(_, note)| note.lives())
        .map_or(0, |(key, _)| key as u32)
}

/// While this exists, the module notes which processes ask for the ID of an object.
pub struct IdWatch(Option<Probe>);

impl IdWatch {
    /// Starts that.
    ///
    /// # Errors
    /// `ENOENT` when this kernel lacks the functions that are watched; `ENOMEM`.
    pub fn new() -> Result<Self> {
        notes::init();
        older::init();
        // SAFETY: The handlers are for these functions.
        let probe = unsafe { Probe::new(&[(c"ipc_rmid", removes), (c"ipcget", asks)], None)? };
        let (this, caller) = (Self(Some(probe)), TaskRef::find(task::tid()).ok_or(ESRCH)?);
        let anybody = Users::new([&caller].into_iter())?;
        for kind in IpcKind::ALL {
            anybody
                .uses(kind)
                .try_for_each(|one| note_older(kind, one.id))?;
        }
        Ok(this)
    }
}

impl Drop for IdWatch {
    fn drop(&mut self) {
        drop(self.0.take());
        notes::keys().for_each(|key| drop(notes::remove(key)));
        older::keys().for_each(|key| drop(older::remove(key)));
    }
}
