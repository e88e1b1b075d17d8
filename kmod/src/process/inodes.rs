// SPDX-License-Identifier: GPL-2.0-only

//! The numbers that a process sees for the copies of its temporary files and databases.

use crate::image::{fixed, Kind, Records};
use crate::proto::file::flag;
use crate::sys::fs::file::Held;
use crate::sys::fs::stat::Numbers;
use crate::sys::prelude::*;
use core::sync::atomic::{AtomicUsize, Ordering};
use kernel::rbtree::RBTree;

/// Maximum number of files and directories whose numbers one process keeps.
pub const MAX_FILES: usize = 4096;

/// Ends the path of a record that stands for a whole device. It counts only if the path still leads to the top of one.
pub const TOP: &[u8] = b"/.";

static IN_USE: AtomicUsize = AtomicUsize::new(0);

/// For each [`Kind::Inode`] of an image whose path the caller finds: its numbers here, and those to be shown.
#[inline(never)]
pub(super) fn find(image: &[u8]) -> Result<KVec<(Numbers, Numbers)>> {
    let (mut records, mut room, mut found) = (Records::new(image), 0..MAX_FILES, KVec::new());
    while let Some((kind, body)) = records.next_record().map_err(|_| EBADMSG)? {
        if kind != Kind::Inode {
            continue;
        }
        room.next().ok_or(EBADMSG)?;
        let ([dev, ino], path) = fixed::<[u64; 2]>(body).map_err(|_| EBADMSG)?;
        let dev = u32::try_from(dev).map_err(|_| EBADMSG)?;
        let Ok(file) = Held::open(path, flag::PATH | flag::NOFOLLOW) else {
            continue;
        };
        let is_top = |here: Numbers| {
            file.numbers_above(1)
                .is_ok_and(|above| above.is_none_or(|above| above.0 != here.0))
        };
        let here = file.numbers_above(0).ok().flatten();
        if let Some(here) = here.filter(|here| !path.ends_with(TOP) || is_top(*here)) {
            found.push((here, (dev, ino)), GFP_KERNEL)?;
        }
    }
    Ok(found)
}

/// Numbers and what is shown for them. It is made of swaps, so no two files ever look alike.
pub struct Permutation(RBTree<Numbers, Numbers>);

impl Permutation {
    #[inline(never)]
    pub(super) fn new(wanted: impl Iterator<Item = (Numbers, Numbers)>) -> Result<Self> {
        let mut pairs = RBTree::<Numbers, Numbers>::new();
        let mut inverse = RBTree::<Numbers, Numbers>::new();
        for (from, to) in wanted {
            let freed = pairs.get(&from).copied().unwrap_or(from);
            let displaced = inverse.get(&to).copied().unwrap_or(to);
            for (here, shown) in [(displaced, freed), (from, to)] {
                pairs.try_create_and_insert(here, shown, GFP_KERNEL)?;
                inverse.try_create_and_insert(shown, here, GFP_KERNEL)?;
            }
        }
        IN_USE.fetch_add(1, Ordering::Relaxed);
        Ok(Self(pairs))
    }

    /// Whether any process has one. Otherwise stat(2) takes no lock.
    pub fn exists() -> bool {
        IN_USE.load(Ordering::Relaxed) != 0
    }

    pub(super) fn apply(&self, from: Numbers) -> Numbers {
        self.0.get(&from).copied().unwrap_or(from)
    }
}

impl Drop for Permutation {
    fn drop(&mut self) {
        IN_USE.fetch_sub(1, Ordering::Relaxed);
    }
}
