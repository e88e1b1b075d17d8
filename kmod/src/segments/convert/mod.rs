// SPDX-License-Identifier: GPL-2.0-only

//! Puts segments in the place of shared memory, in the mappings and descriptors of frozen processes.
//!
//! All that can fail comes first, and changes nothing that a program could notice. The exchange itself needs no memory, and happens
//! under the locks of all memories. Counts of references prove that nobody else has the old files.

mod object;
mod search;

pub use search::{Search, Use};

use crate::dsm::wire::MOUNT_POINT;
use crate::proto::file::flag;
use crate::sys::fs::file::Held;
use crate::sys::fs::segment::SEAL_WRITE;
use crate::sys::mm::conversion::LockedMemory;
use crate::sys::mm::segment;
use crate::sys::mm::vm_flags::{VM_SHARED, VM_WRITE};
use crate::sys::mm::vma::{AreaMut, LOCK_MS};
use crate::sys::prelude::*;
use crate::sys::sync::work::cond_resched;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;
use object::{Object, Pair};

/// The top directory of the file system of segments.
pub struct Segments(Held);

impl Segments {
    /// `None` unless ssid has mounted the file system.
    pub fn open() -> Option<Self> {
        let top = Held::open_here(MOUNT_POINT.as_bytes(), flag::PATH).ok()?;
        segment::is_device(top.inode().device()).then(|| Self(top))
    }

    /// Puts segments with the same contents in the place of these files, in all mappings and descriptors of these processes.
    /// All their threads must be frozen, and none may share its memory or its descriptors with another process. The caller
    /// has exactly one reference to each file. The pages count towards the cgroup of the first process. A name or a System V ID
    /// becomes an alias of its segment.
    ///
    /// # Errors
    /// Nothing has changed then. `culprit` may be set to the [`Held::identity`] of the file that is the reason.
    /// - `EAGAIN`: something else has a reference to it.
    /// - `EBUSY`: something else uses its pages, or one of the processes has ended.
    /// - `EOPNOTSUPP`: a mapping of it is no ordinary one.
    /// - `ENOSPC`, `ENOMEM`: there is no room for the copy. `ETIMEDOUT`: that was not complete at `end_ns`.
    #[inline(never)]
    pub fn convert<'a>(
        &self,
        processes: impl Iterator<Item = &'a TaskRef>,
        files: impl Iterator<Item = &'a Held>,
        end_ns: u64,
        culprit: &mut usize,
    ) -> Result {
        let mut all = Conversion::default();
        for t in processes {
            all.tasks.push(t, GFP_KERNEL)?;
        }
        all.locked.reserve(all.tasks.len(), GFP_KERNEL)?;
        for file in files {
            let old = file.is_shmem().then_some(file).ok_or(EAGAIN)?;
            let key = old.vfs_inode().identity();
            if all.objects.get(&key).is_none() {
                all.objects
                    .try_create_and_insert(key, Object::new(old), GFP_KERNEL)?;
            }
            all.objects.get_mut(&key).ok_or(ENOENT)?.add(old)?;
        }
        let result = all.run(&self.0, end_ns);
        all.locked.clear();
        for alias in all.objects.values_mut().filter_map(|o| o.alias.take()) {
            if result.is_ok() {
                alias.commit();
            }
        }
        *culprit = all.culprit;
        result
    }
}

/// By the identities of their inodes.
type Objects<'a> = RBTree<u64, Object<'a>>;

fn pair_of<'o, 'a>(objects: &'o Objects<'a>, file: &Held) -> Option<&'o Pair<'a>> {
    let object = objects.get(&file.vfs_inode().identity())?;
    object.pairs.get(&file.identity())
}

#[derive(Default)]
struct Conversion<'a> {
    tasks: KVVec<&'a TaskRef>,
    /// Their memories while these are locked.
    locked: KVVec<LockedMemory<true>>,
    objects: Objects<'a>,
    culprit: usize,
}

impl<'a> Conversion<'a> {
    fn run(&mut self, top: &Held, end_ns: u64) -> Result {
        let first = *self.tasks.first().ok_or(EINVAL)?;
        self.lock()?;
        self.for_each_object(Object::begin_alias)?;
        self.must_be_alone()?;
        self.for_each_object(Object::begin_watch)?;
        self.locked.clear();

        let payer = first.payer().ok_or(ESRCH)?;
        payer.pay_for(|| self.for_each_object(|object| object.make_segment(top, end_ns)))?;

        self.lock()?;
        self.must_be_alone()?;
        self.for_each_object(Object::end_watch)?;
        for t in &self.tasks {
            t.exchange_files(|old| pair_of(&self.objects, old)?.new.as_ref());
        }
        self.for_each_mapping(|area, pair| {
            pair.new.iter().for_each(|new| area.exchange(new));
            Ok(())
        })
    }

    /// Waits only while it holds no lock: if a later one is taken, it begins again with that.
    fn lock(&mut self) -> Result {
        let mut patience_ms = LOCK_MS;
        while let Some(t) = self.tasks.get(self.locked.len()) {
            // A process that exits writes to its robust mutexes, perhaps after their page was copied. Its mappings are gone, so
            // end_watch() would miss that: the conversion has to start again.
            if self.locked.is_empty() {
                let memory = t.lock_memory(&mut patience_ms).ok_or(EBUSY)?;
                self.locked.push(memory, GFP_KERNEL)?;
            } else if let Some(memory) = t.lock_memory(&mut 0) {
                self.locked.push(memory, GFP_KERNEL)?;
            } else {
                patience_ms = patience_ms.checked_sub(1).ok_or(EBUSY)?;
                self.tasks.swap(0, self.locked.len());
                self.locked.clear();
            }
        }
        Ok(())
    }

    /// Checks that only the processes have the old files.
    fn must_be_alone(&mut self) -> Result {
        let count = |pair: &Pair<'_>| pair.uses.set(pair.uses.get().saturating_add(1));
        for t in &self.tasks {
            t.for_each_file(|file, _| pair_of(&self.objects, file).map_or((), count));
        }
        self.for_each_mapping(|area, pair| {
            // A process that is killed touches its robust mutexes.
            area.block_faults();
            count(pair);
            // The segment would refuse this mapping.
            let is_sealed =
                pair.old.seals() & SEAL_WRITE != 0 && area.has(VM_SHARED) && area.has(VM_WRITE);
            match is_sealed || !area.is_ordinary() {
                true => Err(EOPNOTSUPP),
                false => Ok(()),
            }
        })?;
        self.for_each_object(Object::must_have_no_others)
    }

    fn for_each_object(&mut self, f: impl Fn(&mut Object<'a>) -> Result) -> Result {
        self.objects.values_mut().try_for_each(|object| {
            self.culprit = object.first.identity();
            f(object)
        })
    }

    /// Calls `f` for each mapping of an old file in the locked memories, until it fails.
    fn for_each_mapping(&mut self, f: impl Fn(&mut AreaMut<'_>, &Pair<'a>) -> Result) -> Result {
        for memory in &mut self.locked {
            for mut area in memory.areas_mut() {
                if let Some(Some(pair)) = area.with_file(|file| pair_of(&self.objects, file)) {
                    f(&mut area, pair).inspect_err(|_| self.culprit = pair.old.identity())?;
                }
            }
            cond_resched();
        }
        Ok(())
    }
}
