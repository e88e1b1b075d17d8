// SPDX-License-Identifier: GPL-2.0-only

//! Large files in memory whose pages arrive after the processes that use them: shared anonymous memory, files of shm_open(3) and
//! memfd_create(2), and System V shared memory.
//!
//! Each file has a [`Pager`] of its own, because it may outlive each of these processes. A thread watches it until it is whole, or
//! nobody uses it any more.

use super::filling::{Filling, Mappers};
use super::pager::Pager;
use crate::base::count::{Counted, Counts};
use crate::proto::id::NodeId;
use crate::sys::fs::file::Held;
use crate::sys::mm::charge::Payer;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task::{self, TaskRef};
use core::ops::Range;
use core::sync::atomic::{AtomicBool, Ordering};
use kernel::sync::Arc;

table! {
    /// The files that are not whole, by the tokens of their pagers.
    shared_files: SharedFile
}

/// The number of these files. Their threads leave most places of their queue to the installers.
static FILES: Counts<1> = Counts::new(work::PLACES / 4);
/// How often to look whether a file is still used, ms.
const LOOK_MS: u32 = 250;

/// All addresses.
pub const ANYWHERE: Range<u64> = 0..u64::MAX;

/// A file whose pages are on their way, or are lost.
pub struct SharedFile {
    pager: Arc<Pager>,
    file: Arc<Filling>,
    /// Whether its processes have arrived.
    is_kept: AtomicBool,
    _counted: Counted,
}

impl SharedFile {
    fn watch(self: Arc<Self>) {
        while !self.pager.wait_over(LOOK_MS) {
            if !self.file.is_used() {
                break;
            }
        }
        self.file.lose(match self.is_kept.load(Ordering::Acquire) {
            true => Mappers::End,
            false => Mappers::Stay,
        });
        // The source keeps the pages until the pager ends.
        self.pager.abort();
        // Its holes must never be read as zeros.
        while self.file.is_used() {
            task::sleep_ms(LOOK_MS);
        }
        self.file.release();
        self.forget();
    }

    /// Afterwards no probe has a reference, which could become the last one where nothing may sleep.
    fn forget(self: &Arc<Self>) {
        shared_files::remove_exact(self.pager.token, self);
        kernel::sync::rcu::synchronize_rcu();
    }
}

/// A file that arrives with some processes. If this is dropped before [`Self::keep`], it gets no pages.
pub struct ArrivingFile(Arc<SharedFile>);

impl ArrivingFile {
    /// For a new file, of which these are all open files. `source` serves up to `pages` pages of it by `token`. `root` is the
    /// first of the processes, against whose limits they count.
    ///
    /// # Errors
    /// Those of [`Filling::new`]; `ENOMEM` also when too many files arrive. The file is an ordinary one then.
    pub fn new(
        files: &[Held],
        pages: u64,
        (source, token): (NodeId, u64),
        root: &TaskRef,
    ) -> Result<Self> {
        let counted = FILES.add(0)?;
        let payer = Payer::of(&Memory::of(root).ok_or(ESRCH)?);
        let pager = Pager::of_file(token, root.tgid(), source)?;
        let watched = || -> Result<Self> {
            let file = SharedFile {
                pager: pager.clone(),
                file: Arc::new(
                    Filling::new(files, pages, payer, pager.clone())?,
                    GFP_KERNEL,
                )?,
                is_kept: AtomicBool::new(false),
                _counted: counted,
            };
            let file = Arc::new(file, GFP_KERNEL)?;
            shared_files::insert(token, file.clone())?;
            let watched = file.clone();
            work::spawn_in(Queue::Installers, move || watched.watch())
                .inspect_err(|_| file.forget())?;
            Ok(Self(file))
        };
        watched().inspect_err(|_| {
            pager.unregister();
        })
    }

    /// The processes have their descriptors and mappings of it.
    ///
    /// # Errors
    /// Those of [`Filling::guard`].
    pub fn guard(&self) -> Result {
        self.0.file.guard()
    }

    /// The commit was accepted.
    pub fn keep(self) {
        self.0.is_kept.store(true, Ordering::Release);
        self.0.pager.set_place(self.0.file.clone());
        self.0.pager.start_installer();
    }
}

impl Drop for ArrivingFile {
    fn drop(&mut self) {
        if !self.0.is_kept.load(Ordering::Acquire) {
            self.0.pager.abort();
            self.0.pager.unregister();
        }
    }
}

/// Whether some file is not whole. Does not sleep.
pub(super) fn is_any_arriving() -> bool {
    shared_files::keys().next().is_some()
}

fn pagers_where(is_meant: impl Fn(&SharedFile) -> bool) -> impl Iterator<Item = Arc<Pager>> {
    shared_files::all()
        .filter(move |(_, f)| f.pager.is_filling() && is_meant(f))
        .map(|(_, f)| f.pager.clone())
}

fn of_caller(
    at: &Range<u64>,
    may_sleep: bool,
    is_meant: fn(&SharedFile) -> bool,
) -> Option<Arc<Pager>> {
    let me = is_any_arriving().then(task::tid).and_then(TaskRef::find)?;
    let is_mapped = |file: &Filling| match may_sleep {
        true => file.is_mapped_in(&me, at),
        false => file.may_be_mapped_in(&me, at),
    };
    let mut pagers = pagers_where(|f| is_meant(f) && is_mapped(&f.file));
    pagers.next()
}

/// The pager of a file whose pages are on their way, and that the caller has mapped at one of these addresses. Unless it
/// `may_sleep`, a file whose lock is taken counts as mapped.
pub fn mapped_at(at: &Range<u64>, may_sleep: bool) -> Option<Arc<Pager>> {
    of_caller(at, may_sleep, |_| true)
}

/// The same for System V shared memory that the caller has attached.
pub fn attached(may_sleep: bool) -> Option<Arc<Pager>> {
    of_caller(&ANYWHERE, may_sleep, |f| f.file.is_segment)
}

/// The pagers of the files whose pages are on their way, and that a process has mapped or open.
pub fn used_by(pid: u32) -> impl Iterator<Item = Arc<Pager>> {
    let t = is_any_arriving().then_some(pid).and_then(TaskRef::first_of);
    pagers_where(move |f| {
        t.as_ref()
            .is_some_and(|t| f.file.is_mapped_in(t, &ANYWHERE) || f.file.is_open_in(t))
    })
}
