// SPDX-License-Identifier: MIT OR Apache-2.0

//! How much of the disk an image may take. Blocks.
//!
//! The images that users ask for have a quota, and leave the room that parking needs. As a last resort, parking uses the blocks that
//! the file system keeps for root. An image that is only kept in case its running program fails gives way to both, and to a filling disk.
//! If a park has written it, it gives way to a park and to a filling disk also when its resumed program has ended, after all others.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use nix::sys::statvfs::statvfs;
use unum_api::subordinate;

use super::{Claim, Store};
use crate::checkpoint::error::{Result, full, full_of_others};
use crate::checkpoint::lock;
use crate::migration::plan::parking_room::Reserve;
use crate::process::proc;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// Images of one user.
const MAX_IMAGES: usize = 256;
/// This part of the disk stays free, but no more than so many bytes. The replicated log may be on it.
const LEFT_FREE: (u64, u64) = (20, 2 << 30);
/// What parking leaves free of the blocks that it uses, in the same form.
const LEFT_BY_PARKING: (u64, u64) = (40, 1 << 30);
/// How much is written between two looks at the room.
const GRANT_BYTES: u64 = 1 << 20;

/// The limits of one [`Claim`].
#[derive(Default)]
pub(super) struct Budget {
    uid: u32,
    /// The UIDs whose images count together with those of `uid`.
    uids: OnceLock<RangeInclusive<u32>>,
    /// Whether the quota and the reserve apply.
    is_limited: bool,
    reserve: Reserve,
    /// What a park could gain from the superseded images of other users. That much of the reserve need not be free.
    evictable: OnceLock<u64>,
    /// In a park: what all images of the user may take.
    share: Mutex<Option<u64>>,
    is_dry: bool,
    granted: AtomicU64,
}

impl Budget {
    pub(super) fn new(uid: u32, is_limited: bool) -> Self {
        let mut reserve = Reserve::default();
        reserve.uid = Some(uid);
        Self {
            uid,
            is_limited,
            reserve,
            ..Self::default()
        }
    }

    fn share(&self) -> Option<u64> {
        *lock(&self.share)
    }

    fn counts(&self, uid: u32) -> bool {
        self.uids
            .get_or_init(|| subordinate::range_of(self.uid))
            .contains(&uid)
    }
}

/// The sizes of the disk for images, in bytes.
#[derive(Default)]
struct Disk {
    all: u64,
    for_images: u64,
    for_parking: u64,
    /// What parking can take while users other than root can still write.
    before_reserve: u64,
}

/// Whether the program of an image runs here, so that the image is not its last copy.
fn runs(head: &Head) -> bool {
    proc::is_alive(head.pid) && crate::process::wrappers::owner_of(head.pid) == Some(head.uid)
}

/// What needs the room of images.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::checkpoint) enum Need {
    /// An image that a user asks for.
    Image,
    /// Programs that run: their park, or their files.
    Programs,
}

impl Store {
    fn disk(&self) -> Disk {
        let Some(disk) = self
            .settings
            .directory
            .ancestors()
            .find_map(|path| statvfs(path).ok())
        else {
            return Disk::default();
        };
        let all = disk.blocks() * disk.fragment_size();
        let leaving = |blocks: u64, (part, most): (u64, u64)| {
            (blocks * disk.fragment_size()).saturating_sub((all / part).min(most))
        };
        Disk {
            all,
            for_images: leaving(disk.blocks_available(), LEFT_FREE),
            for_parking: leaving(disk.blocks_free(), LEFT_BY_PARKING),
            before_reserve: leaving(disk.blocks_available(), LEFT_BY_PARKING),
        }
    }

    /// The images of some users that give way, in that order. Those with the temporary files that only they need follow.
    pub(in crate::checkpoint) fn superseded(
        &self,
        need: Need,
        is_meant: impl Fn(u32) -> bool,
    ) -> Vec<Arc<Head>> {
        let gives_way = |head: &Arc<Head>| {
            // Format 2 has only the second sign of a park.
            let is_of_park = head.was_parked || !head.files.is_empty();
            head.expires_ms != 0
                && is_meant(head.uid)
                && (need == Need::Programs && is_of_park || runs(head))
        };
        let (mut all, staying): (Vec<_>, Vec<_>) = self.heads().into_iter().partition(gives_way);
        all.sort_by_cached_key(|head| (!runs(head), head.made_ms));
        let named =
            |heads: &[Arc<Head>]| BTreeSet::from_iter(heads.iter().map(|head| head.files.clone()));
        let files = &named(&all) - &named(&staying);
        let files = files.iter().filter_map(|id| self.head(id));
        all.extend(files.filter(|files| files.trouble.is_empty()));
        all
    }

    /// Deletes an image of temporary files, unless a program needs it, or it has files that could not be restored.
    pub(in crate::checkpoint) fn drop_files(self: &Arc<Self>, id: &str) {
        let is_needed = || self.heads().iter().any(|head| head.files == id);
        if let Some(files) = self.head(id).filter(|files| files.trouble.is_empty())
            && !is_needed()
            && let Ok(claim) = self.claim(id, files.uid, false)
            // The park that has written it may just have finished.
            && !is_needed()
        {
            drop(claim.remove());
        }
    }

    /// Deletes these images until `is_enough`. Returns whether it is.
    fn evict(self: &Arc<Self>, heads: &[Arc<Head>], is_enough: impl Fn() -> bool) -> bool {
        let programs = heads.iter().filter(|head| head.purpose() != Purpose::Files);
        for head in programs.take_while(|_| !is_enough()) {
            if let Ok(claim) = self.claim(&head.id, head.uid, false)
                && self.head(&head.id).is_some_and(|now| now.expires_ms != 0)
                && claim.remove().is_ok()
            {
                tracing::info!(
                    head.id,
                    "an image has made room, because its program has run since"
                );
                self.drop_files(&head.files);
            }
        }
        is_enough()
    }

    /// Makes room if the disk is nearly full: running programs may want to write to it.
    pub(in crate::checkpoint) fn relieve_disk(self: &Arc<Self>) {
        if self.disk().for_images == 0 {
            let superseded = self.superseded(Need::Programs, |_| true);
            self.evict(&superseded, || self.disk().for_images != 0);
        }
    }

    /// What a park can take of the disk.
    pub(in crate::checkpoint) fn room_for_parking(&self) -> u64 {
        self.room(|disk| disk.for_parking)
    }

    /// The same without the blocks that the file system keeps for root.
    pub(in crate::checkpoint) fn room_before_reserve(&self) -> u64 {
        self.room(|disk| disk.before_reserve)
    }

    /// A warning if a park of so many bytes would use those blocks.
    pub(in crate::checkpoint) fn warning_about(&self, bytes: u64) -> Option<String> {
        let (room, directory) = (
            self.room_before_reserve(),
            self.settings.directory.display(),
        );
        (bytes > room).then(|| {
            let mib = (bytes - room).div_ceil(1 << 20);
            format!("the park would fill the disk of {directory} so far that only root can write, and services may fail: free {mib} MiB")
        })
    }

    fn room(&self, free: fn(Disk) -> u64) -> u64 {
        let room = |()| free(self.disk()) + self.superseded_bytes(|_| true);
        self.must_be_there().map_or(0, room)
    }

    /// What the superseded images of some users take, without the files that they may share with other images.
    fn superseded_bytes(&self, is_meant: impl Fn(u32) -> bool) -> u64 {
        self.superseded(Need::Programs, is_meant)
            .iter()
            .map(|head| match head.purpose() {
                Purpose::Files => head.bytes,
                _ => head.written_bytes,
            })
            .sum()
    }
}

impl Claim {
    /// With a `share`, the image is part of a park, in which all images of its user may take so many bytes.
    pub(in crate::checkpoint) fn within(mut self, share: Option<u64>, is_dry: bool) -> Self {
        self.set_share(share);
        self.budget.is_dry = is_dry;
        self
    }

    /// Changes the share of [`Self::within`].
    pub(in crate::checkpoint) fn set_share(&self, share: Option<u64>) {
        *lock(&self.budget.share) = share;
    }

    /// Names the program that ends for this image, so that no room is kept to park it.
    pub(in crate::checkpoint) fn ending(mut self, pid: Option<u32>) -> Self {
        self.budget.reserve.ending = pid;
        self
    }

    /// Checks that the user may have one more image.
    pub(super) fn must_be_among_few(&self) -> Result<()> {
        let counts = |uid| self.budget.counts(uid);
        let are_few = || {
            self.store
                .heads()
                .iter()
                .filter(|head| counts(head.uid))
                .count()
                < MAX_IMAGES
        };
        if !self.budget.is_limited || are_few() {
            return Ok(());
        }
        let superseded = self.store.superseded(Need::Image, counts);
        match !superseded.is_empty()
            && (self.budget.is_dry || self.store.evict(&superseded, are_few))
        {
            true => Ok(()),
            false => Err(full(&format!(
                "you have {MAX_IMAGES} images on this machine"
            ))),
        }
    }

    /// Checks that so many more bytes fit the disk and the quota. Deletes superseded images if that helps.
    pub(in crate::checkpoint) fn must_fit(&self, bytes: u64) -> Result<()> {
        self.store.must_have_appeared()?;
        let is_park = self.budget.share().is_some();
        let fits_well = || {
            self.check(bytes, &[]).is_ok()
                && (!is_park || bytes <= self.store.disk().before_reserve)
        };
        if fits_well() {
            return Ok(());
        }
        let need = if is_park { Need::Programs } else { Need::Image };
        let is_meant = |uid| is_park || self.budget.counts(uid);
        let superseded = self.store.superseded(need, is_meant);
        self.check(bytes, &superseded)?;
        if self.budget.is_dry {
            return Ok(());
        }
        self.store.evict(&superseded, fits_well);
        self.check(bytes, &[])
    }

    /// Checks whether so many more bytes would fit if the images `gone` were deleted.
    fn check(&self, bytes: u64, gone: &[Arc<Head>]) -> Result<()> {
        let (budget, settings) = (&self.budget, &self.store.settings);
        let disk = self.store.disk();
        let full = if budget.share().is_some() {
            full_of_others
        } else {
            full
        };
        let free = budget.share().map_or(disk.for_images, |_| disk.for_parking);
        let kept = match budget.is_limited {
            true => {
                let evictable = *budget
                    .evictable
                    .get_or_init(|| self.store.superseded_bytes(|uid| !budget.counts(uid)));
                let needed = budget
                    .reserve
                    .bytes(&settings.directory, free + evictable, bytes);
                needed.saturating_sub(evictable)
            }
            false => 0,
        };
        let left = (free + gone.iter().map(|head| head.bytes).sum::<u64>()).saturating_sub(kept);
        if bytes > left {
            let besides = match kept.min(free) >> 20 {
                0 => String::new(),
                mib => format!(", besides {mib} MiB to park the running programs"),
            };
            return Err(full(&format!(
                "the disk of {} has only {} MiB left for images{besides}",
                settings.directory.display(),
                left >> 20
            )));
        }
        let quota = settings
            .quota_mib
            .map_or(disk.all / 2, |mib| mib.saturating_mul(1 << 20));
        match budget.share().or(budget.is_limited.then_some(quota)) {
            Some(most) if self.used_without(gone).saturating_add(bytes) > most => {
                Err(full(&format!(
                    "the images of user {} would exceed their quota of {} MiB",
                    budget.uid,
                    most >> 20
                )))
            }
            _ => Ok(()),
        }
    }

    /// What the images of the user take. For a share, those that have run since do not count.
    fn used_without(&self, gone: &[Arc<Head>]) -> u64 {
        let state = lock(&self.store.state);
        let stored = state
            .heads
            .values()
            .filter(|head| match self.budget.share() {
                Some(_) => head.expires_ms == 0,
                None => gone.iter().all(|other| other.id != head.id),
            });
        stored
            .map(|head| (head.uid, head.bytes))
            .chain(state.claimed.values().copied())
            .filter(|(uid, _)| self.budget.counts(*uid))
            .map(|(_, bytes)| bytes)
            .sum()
    }

    /// The image is about to grow.
    pub(in crate::checkpoint) fn grow(&self, bytes: u64) -> Result<()> {
        let granted = &self.budget.granted;
        if granted.load(Relaxed) < bytes {
            let more = bytes.max(GRANT_BYTES);
            self.must_fit(more)?;
            lock(&self.store.state)
                .claimed
                .entry(self.id.clone())
                .and_modify(|claim| claim.1 += more);
            granted.fetch_add(more, Relaxed);
        }
        granted.fetch_sub(bytes, Relaxed);
        Ok(())
    }
}
