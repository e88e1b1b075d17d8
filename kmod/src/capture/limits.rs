// SPDX-License-Identifier: GPL-2.0-only

//! How much of each thing a move takes along.

use super::refusal::{Judged, Refusal};
use crate::base::index::index;
use crate::image::family::{Member, MAX_MEMBERS};
use crate::image::policy::MAX_POLICIES;
use crate::image::{MAX_EPOLL_ENTRIES, MAX_MAPPINGS, MAX_THREADS};
use crate::proto::file::{MAX_FDS, MAX_FILES};
use crate::proto::migration::MAX_IMAGE_BYTES;
use crate::proto::uapi::Reason;
use crate::sys::fs::file::descriptors;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::task::{family::convoy, TaskRef};
use kernel::str::CString;

/// What is counted, and the most that an image has room for.
pub struct Limit(&'static str, usize);

impl Limit {
    // Of a process.
    pub(super) const THREADS: Self = Self("threads", MAX_THREADS);
    pub(super) const MAPPINGS: Self = Self("mappings", MAX_MAPPINGS);
    pub(super) const POLICIES: Self =
        Self("threads and mappings with a memory policy", MAX_POLICIES);
    const DESCRIPTORS: Self = Self("descriptors", MAX_FDS);
    const NUMBERS: Self = Self("descriptors, with the gaps between them", MAX_FDS);
    /// Of a process, and also of those files that only the processes of a move use.
    pub(super) const FILES: Self = Self("open files", MAX_FILES);

    // Of a move.
    const MEMBERS: Self = Self("processes", MAX_MEMBERS);
    pub(super) const AREAS: Self = Self("files that are mapped shared", 65_536);
    pub(super) const EPOLL_ENTRIES: Self = Self("entries of epoll", MAX_EPOLL_ENTRIES);
    /// The size of the image.
    pub const IMAGE_BYTES: Self = Self("bytes of state", MAX_IMAGE_BYTES as usize);

    /// Checks a list, in whose place there is `E2BIG` if it would be longer than any target takes.
    fn list<T>(&self, list: Result<KVVec<T>>) -> Judged<KVVec<T>> {
        let count = match &list {
            Err(e) if *e == E2BIG => usize::MAX,
            list => list.as_ref().map_or(0, |all| all.len()),
        };
        self.judge(count)?;
        Ok(list?)
    }

    /// Checks that an image has room for so many.
    ///
    /// # Errors
    /// [`Reason::TooLarge`].
    #[inline(never)]
    pub fn judge(&self, count: usize) -> Judged<()> {
        let Self(what, most) = *self;
        if count <= most {
            return Ok(());
        }
        let text = CString::try_from_fmt(fmt!("more than {most} {what}"))?;
        Err(Refusal::named(Reason::TooLarge, 0, text.to_bytes()))
    }
}

/// The members of a [`convoy`].
///
/// # Errors
/// When an image has no room for so many, or a companion has ended.
#[inline(never)]
pub fn members_for(root: u32, companions: &[u32]) -> Judged<KVVec<Member>> {
    Limit::MEMBERS.list(convoy(root, companions))
}

/// Checks how many descriptors and mappings each process has, without a look at any of them.
#[inline(never)]
pub(super) fn judge_counts(processes: &[(u32, &TaskRef)]) -> Judged<()> {
    for (_, t) in processes {
        Limit::MAPPINGS.judge(Memory::of(t).map_or(0, |m| m.mappings()))?;
        let open = Limit::DESCRIPTORS.list(descriptors(Some(t), MAX_FDS))?;
        let numbers = open.last().map_or(0, |d| d.fd.saturating_add(1));
        Limit::NUMBERS.judge(numbers as usize)?;
        if Limit::FILES.judge(open.len()).is_err() {
            let files = index(open.iter().map(|d| (d.file.identity(), ())))?;
            Limit::FILES.judge(files.keys().count())?;
        }
    }
    Ok(())
}
