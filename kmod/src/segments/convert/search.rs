// SPDX-License-Identifier: GPL-2.0-only

//! Finds the mappings and descriptors through which a process uses shared memory.

use crate::sys::fs::file::Held;
use crate::sys::mm::vm_flags::{VM_MAYSHARE, VM_SHARED};
use crate::sys::mm::vma::{VmArea, LOCK_MS};
use crate::sys::prelude::*;
use crate::sys::sync::work::cond_resched;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;

/// Maximum number of mappings and descriptors that a search finds in one process.
const MAX_USES: usize = 8192;

/// A mapping or a descriptor of a file in memory.
pub struct Use {
    /// The open file.
    pub file: Held,
    /// Where it is mapped; 0 for a descriptor.
    pub address: u64,
}

/// Looks into one process after the other. It misses what exceeds its limits.
pub struct Search {
    found: KVVec<Use>,
    patience_ms: u32,
}

impl Search {
    /// A new search. Its only error is `ENOMEM`.
    pub fn new() -> Result<Self> {
        Ok(Self {
            found: KVVec::with_capacity(MAX_USES, GFP_KERNEL)?,
            patience_ms: LOCK_MS,
        })
    }

    /// The shared mappings of files in memory that a task has.
    pub fn shared_memory(&mut self, t: &TaskRef) -> impl Iterator<Item = Use> + '_ {
        // A file outside /dev/shm that a process only reads, such as a locale, does not keep it from moving.
        self.note_mappings(t, |area, file| {
            area.has(VM_MAYSHARE)
                && file.is_ordinary_shmem()
                && (area.has(VM_SHARED) || !file.vfs_inode().has_name() || file.has_shared_name())
        });
        cond_resched();
        self.found.drain_all()
    }

    /// Its mappings and descriptors of the inodes whose identities are keys of this tree.
    pub fn uses<T>(&mut self, t: &TaskRef, of: &RBTree<u64, T>) -> impl Iterator<Item = Use> + '_ {
        let is_wanted =
            |f: &Held| f.is_ordinary_shmem() && of.get(&f.vfs_inode().identity()).is_some();
        if !of.is_empty() {
            self.note_mappings(t, |_, file| is_wanted(file));
            t.for_each_file(|file, _| {
                if is_wanted(file) {
                    self.note(file, 0);
                }
            });
        }
        cond_resched();
        self.found.drain_all()
    }

    fn note_mappings(&mut self, t: &TaskRef, is_wanted: impl Fn(&VmArea, &Held) -> bool) {
        let memory = t.lock_memory::<false>(&mut self.patience_ms);
        for area in memory.iter().flat_map(|memory| memory.areas()) {
            area.with_file(|file| is_wanted(area, file).then(|| self.note(file, area.start())));
        }
    }

    /// Does not sleep.
    fn note(&mut self, file: &Held, address: u64) {
        if self.found.last().map(|last| last.file.identity()) != Some(file.identity()) {
            let file = file.clone();
            let _ = self.found.push_within_capacity(Use { file, address });
        }
    }
}
