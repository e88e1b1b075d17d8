// SPDX-License-Identifier: GPL-2.0-only

//! Files in memory that are too large for an image. Their pages follow after the commit. Where that is impossible, the target asks
//! for the contents while the processes stand still.

use super::super::flags::{VM_LOCKED, VM_SHARED};
use super::areas::Shared;
use super::{Judged, OwnFiles};
use crate::files::own as kinds;
use crate::image::OwnData;
use crate::sys::fs::file::Held;
use crate::sys::mm::Vma;
use crate::sys::prelude::*;
use crate::sys::sync::work;
use kernel::rbtree::RBTree;

/// A file in memory that is larger is not in the image.
pub(super) const IN_IMAGE_BYTES: u64 = 4 << 20;
/// Maximum size of a file whose pages follow. Its offsets must be valid addresses in a request for pages.
const MAX_BYTES: u64 = 1 << 48;
/// Maximum number of such files.
const MAX_FOLLOWING: usize = 64;

/// A file whose pages follow after the commit.
#[derive(Clone, Copy)]
pub struct Following {
    number: u32,
    /// The token by which the target requests them.
    pub token: u64,
    /// Its size at the target.
    pub bytes: u64,
}

/// How the large files travel.
pub(super) struct Large {
    /// The files with a mapping that cannot ask for pages: a private one, or one that is locked into memory.
    needed_at_once: RBTree<Shared, ()>,
    following: KVec<Following>,
}

impl Large {
    pub(super) fn new() -> Self {
        Self {
            needed_at_once: RBTree::new(),
            following: KVec::new(),
        }
    }

    /// Notes a mapping of a file.
    pub(super) fn note(&mut self, v: &Vma) -> Result {
        if v.file_refs != 0 && v.flags & (VM_SHARED | VM_LOCKED) != VM_SHARED {
            self.needed_at_once
                .try_create_and_insert(Shared::of(v), (), GFP_KERNEL)?;
        }
        Ok(())
    }

    /// Decides how a large file travels, and passes the record that says so to `data`.
    pub(super) fn announce(
        &mut self,
        (number, bytes): (u32, u64),
        shared: Shared,
        file: &Held,
        data: &mut impl FnMut(&OwnData, &[u8]) -> Result,
    ) -> Result {
        let mut head = OwnData {
            number,
            follows: OwnData::IN_PAUSE,
            offset: 0,
        };
        // A file system may have no room after the commit.
        let may_follow = !kinds::keeps_place(file)
            && bytes <= MAX_BYTES
            && self.following.len() < MAX_FOLLOWING
            && self.needed_at_once.get(&shared).is_none();
        let Some(pages) = file.pages_to_fill().filter(|_| may_follow) else {
            return data(&head, &[]);
        };
        let token = work::random_nonzero();
        let one = Following {
            number,
            token,
            bytes,
        };
        self.following.push(one, GFP_KERNEL)?;
        (head.follows, head.offset) = (OwnData::AFTER_COMMIT, token);
        data(&head, &pages.to_le_bytes())
    }
}

impl OwnFiles {
    fn large_file(&self, number: u32) -> Result<Held> {
        let file = match self.open.iter().find(|o| o.number == number) {
            Some(o) => o.is_large().then(|| o.file.clone()),
            None => self
                .areas
                .all
                .get((number as usize).wrapping_sub(1))
                .and_then(|a| a.file()),
        };
        file.ok_or(ESRCH)
    }

    /// Reads the next data of a large file, or of one that is copied; see [`kinds::next_data`].
    ///
    /// # Errors
    /// When the processes have no such file any more, or it cannot be read.
    pub fn next_data(&self, number: u32, offset: u64, to: &mut [u8]) -> Judged<(u64, usize)> {
        match self.copies.next_data(number, offset, to) {
            Some(read) => read,
            None => Ok(kinds::next_data(&self.large_file(number)?, offset, to)?),
        }
    }

    /// The files whose pages follow after the commit. Must be called after the images are written, for which the references to these
    /// files are counted.
    pub fn following(&self) -> impl Iterator<Item = Result<(Following, Held)>> + '_ {
        let all = self.large.following.iter();
        all.map(|one| Ok((*one, self.large_file(one.number)?)))
    }
}
