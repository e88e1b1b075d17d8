// SPDX-License-Identifier: GPL-2.0-only

//! Local files of the user that ssid has copied to the target. That opens them by their paths, like the files of a file server.

use super::super::flags::VM_MAYSHARE;
use super::{OwnFiles, Together};
use crate::files::own::watcher_state;
use crate::image::{OwnKind, PathState};
use crate::linux::{S_IFDIR, S_IFMT};
use crate::process::{devices, inodes};
use crate::proto::file::{flag, MAX_FDS, MAX_PATH_BYTES};
use crate::proto::local_files::{is_local, CarriedFile};
use crate::sys::fs::file::{descriptors, Held};
use crate::sys::fs::own::Own;
use crate::sys::fs::stat::Numbers;
use crate::sys::mm::{Memory, Vma};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ops::Range;
use kernel::rbtree::RBTree;
use zerocopy::{FromBytes, IntoBytes};

fn copy_among(all: &[CarriedFile], device: (u32, u32), ino: u64) -> Option<u64> {
    let at = all.binary_search_by_key(&(device, ino), CarriedFile::key);
    all.get(at.ok()?).map(|file| file.copy)
}

impl Together<'_> {
    /// The inode number of the copy of a file.
    pub(super) fn copy_of(&self, file: &Held) -> Option<u64> {
        copy_among(self.carried, file.inode().device(), file.inode().ino)
    }

    /// Whether the target can open a file by its path.
    pub(super) fn has_path(&self, file: &Held) -> bool {
        self.has_mounted(file.inode().device())
            || self.carries(file)
            || self.is_stored() && !file.is_in_private_tmpfs() && !file.is_copy()
    }

    /// Whether the target has a copy of a file. While the processes run: whether ssid will try to make one.
    #[inline(never)]
    pub(super) fn carries(&self, file: &Held) -> bool {
        if file.is_in_private_tmpfs() {
            // It is in the image of its sandbox, and keeps its inode number.
            let is_inside = |root: Held| root.mounts_key() == file.mounts_key();
            return file.mounts_key() != 0
                && self
                    .processes
                    .iter()
                    .any(|p| p.1.root().is_ok_and(is_inside));
        }
        if self.is_stored() {
            return file.has_writer() || file.has_shared_name() || file.is_plain_directory();
        }
        if self.stand_still || !self.target.takes_files {
            return self.copy_of(file).is_some();
        }
        let Ok(mut path) = KVec::of_zeros(MAX_PATH_BYTES + 1) else {
            return false;
        };
        let named = file.look(None, &mut path);
        named.is_ok_and(|(_, n)| path.get(..n).is_some_and(is_local))
            && file.own().owner == self.user()
    }

    /// Whether a shared mapping shows a copied file in `/dev/shm` to which no mapping can write. That is a file like any other.
    pub(super) fn carries_shown(&self, v: &Vma, memory: &Memory) -> bool {
        let is_copied = |file: Held| file.has_shared_name() && self.carries(&file);
        v.file_refs != 0
            && v.writers == 0
            && v.flags & VM_MAYSHARE != 0
            && memory.file_at(v.start).is_some_and(is_copied)
    }

    /// The state of an inotify file that watches these file systems, if the target has all its files or copies of them.
    #[inline(never)]
    pub(super) fn carried_watches(
        &self,
        file: &Held,
        devices: &[(u32, u32)],
    ) -> Result<Option<KVec<u8>>> {
        let tid = self.processes.first().map_or(0, |p| p.1.tid());
        watcher_state(
            file,
            tid,
            devices,
            &|device, ino, path| match self.is_common(device)
                || self.is_stored()
                || !self.stand_still && is_local(path)
            {
                true => Some(ino),
                false => copy_among(self.carried, device, ino),
            },
        )
    }
}

impl OwnFiles {
    /// The properties of an open file. One in `/dev/shm` that is not mapped is copied like any other.
    pub(super) fn look_at(&self, file: &Held, together: &Together<'_>) -> Own {
        let (mut look, inode) = (together.look(file), file.inode());
        let shared = super::areas::Shared::Inode(inode.device(), inode.ino);
        if look.kind == OwnKind::Memory as u32
            && file.has_shared_name()
            && self.areas.number_of(shared).is_none()
            && !self.mapped.has(shared)
            && together.carries(file)
        {
            (look.kind, look.bytes, look.writers) = (OwnKind::Path as u32, 0, file.writers());
        }
        look
    }

    /// Writes the numbers that a process sees for the copied files and directories that it uses, and for those above them.
    #[inline(never)]
    pub(in crate::capture) fn write_inodes(
        &self,
        pid: u32,
        is_stored: bool,
        room: &mut Range<usize>,
        record: &mut impl FnMut(&[&[u8]]) -> Result,
    ) -> Result {
        let t = TaskRef::first_of(pid).ok_or(ESRCH)?;
        let (cwd, open) = (t.working_directory()?, descriptors(Some(&t), MAX_FDS)?);
        let mut buffer = KVec::<u8>::of_zeros(MAX_PATH_BYTES + 1)?;
        let mut done = RBTree::<Numbers, ()>::new();
        for file in Iterator::chain([&cwd].into_iter(), open.iter().map(|d| &d.file)) {
            let Ok((facts, n)) = file.look(None, &mut buffer) else {
                continue;
            };
            let mut path = buffer.get(..n).ok_or(EINVAL)?;
            let is_copy = || {
                self.with_key(file.own().key)
                    .is_some_and(|o| o.copy.is_some() || is_stored && o.kind == OwnKind::Path)
            };
            if !is_local(path)
                || facts.internal != 0
                || facts.unlinked != 0
                || file.is_on_nfs()
                || file.is_in_private_tmpfs()
                || !(facts.mode & S_IFMT == S_IFDIR || is_copy())
            {
                continue;
            }
            for levels in 0..n {
                let here = file.numbers_above(levels).ok().flatten();
                let Some(here) = here.filter(|here| done.get(here).is_none()) else {
                    break;
                };
                room.next().ok_or(E2BIG)?;
                done.try_create_and_insert(here, (), GFP_KERNEL)?;
                let (dev, ino) = devices::seen(pid, here);
                record(&[[u64::from(dev), ino].as_bytes(), path])?;
                let slash = path.iter().rposition(|b| *b == b'/').unwrap_or(0);
                path = path.get(..slash.max(1)).ok_or(EINVAL)?;
            }
        }
        Ok(())
    }

    /// Writes the numbers that a process sees for the other files that it both reads and writes, as far as there is `room`. A restart
    /// may put copies in their places, and SQLite refuses to write to a database whose number has changed.
    #[inline(never)]
    pub(in crate::capture) fn write_database_inodes(
        &self,
        pid: u32,
        is_stored: bool,
        room: &mut Range<usize>,
        record: &mut impl FnMut(&[&[u8]]) -> Result,
    ) -> Result {
        if !is_stored && !inodes::Permutation::exists() {
            return Ok(());
        }
        let t = TaskRef::first_of(pid).ok_or(ESRCH)?;
        let open = descriptors(Some(&t), MAX_FDS)?;
        let mut buffer = KVec::<u8>::of_zeros(MAX_PATH_BYTES + 1)?;
        for file in open.iter().map(|d| &d.file) {
            let is_database = file.flags() & flag::ACCMODE == flag::READ_WRITE
                && self
                    .with_key(file.own().key)
                    .is_some_and(|o| o.kind == OwnKind::Path);
            if !is_database {
                continue;
            }
            let (Ok((_, n)), Ok(Some(mut here))) =
                (file.look(None, &mut buffer), file.numbers_above(0))
            else {
                continue;
            };
            let path = buffer.get(..n).ok_or(EINVAL)?;
            if file.is_on_nfs() {
                here.0 = file.inode().dev;
            } else if is_local(path) {
                continue;
            }
            let (_, ino) = devices::seen(pid, here);
            if (is_stored || ino != here.1) && room.next().is_some() {
                let dev = devices::shown(pid, here.0);
                record(&[[u64::from(dev), ino].as_bytes(), path])?;
            }
        }
        Ok(())
    }

    /// Puts the inode numbers of the copies into the states of the open files.
    #[inline(never)]
    pub(super) fn name_copies(&mut self) -> Result {
        for o in self
            .open
            .iter_mut()
            .filter(|o| matches!(o.kind, OwnKind::Path | OwnKind::Fifo))
        {
            if let Some(ino) = o.copy {
                let (state, _) = PathState::read_from_prefix(&o.state).map_err(|_| EINVAL)?;
                PathState { ino, ..state }
                    .write_to_prefix(&mut o.state)
                    .map_err(|_| EINVAL)?;
            }
        }
        Ok(())
    }
}
