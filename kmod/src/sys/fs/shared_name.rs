// SPDX-License-Identifier: GPL-2.0-only

//! The names of files that shm_open(3) and sem_open(3) have made.

use super::file::Held;
use crate::sys::c;
use crate::sys::prelude::*;

/// Longest path of such a file: `/dev/shm/` and its name.
const MAX_BYTES: usize = 9 + 255;

impl Held {
    /// The path by which these functions find the file. It may be hidden.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn shared_name(&self) -> Result<Option<KVec<u8>>> {
        let mut path = KVec::of_zeros(MAX_BYTES)?;
        // SAFETY: The file is referenced; the buffer has the length given.
        let n = unsafe { c::ssi_shared_name(self.raw(), path.as_mut_ptr(), MAX_BYTES as c_int) };
        path.truncate(n as usize);
        Ok((n > 0).then_some(path))
    }

    /// Deletes that path.
    pub fn delete_name(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_name_delete(self.raw()) };
    }

    /// How many open files lead to its inode, under any name.
    pub fn files_of_inode(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_shared_files(self.raw()) }
    }

    /// Whether it has a [`Self::shared_name`].
    pub fn has_shared_name(&self) -> bool {
        // SAFETY: The file is referenced; nothing is written.
        unsafe { c::ssi_shared_name(self.raw(), core::ptr::null_mut(), MAX_BYTES as c_int) > 0 }
    }
}

/// Files whose names nobody finds, with what identifies them. They have their names again when this is dropped.
#[derive(Default)]
pub struct HiddenNames(KVec<(Held, u64)>);

impl HiddenNames {
    /// Hides the name of a file, whose [`Own::key`](super::own::Own::key) is `key`. Returns false if it has none.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn add(&mut self, file: &Held, key: u64) -> Result<bool> {
        self.0.reserve(1, GFP_KERNEL)?;
        // SAFETY: The file is referenced.
        let is_hidden = unsafe { c::ssi_name_hide(file.raw()) };
        if is_hidden {
            self.0.push((file.clone(), key), GFP_KERNEL)?;
        }
        Ok(is_hidden)
    }

    /// Whether this file is one of them, which gives it another reference.
    pub fn has(&self, key: u64) -> bool {
        self.0.iter().any(|one| one.1 == key)
    }

    /// The files have their names on another node now.
    pub fn delete(mut self) {
        for (file, _) in core::mem::take(&mut self.0) {
            file.delete_name();
        }
    }
}

impl Drop for HiddenNames {
    fn drop(&mut self) {
        for (file, _) in &self.0 {
            // SAFETY: The file is referenced, and its name was hidden.
            unsafe { c::ssi_name_show(file.raw()) };
        }
    }
}

/// Files that have got their names here. These are deleted when this is dropped, unless they are kept.
#[derive(Default)]
pub struct NewNames(KVec<Held>);

impl NewNames {
    /// Adds a file.
    ///
    /// # Errors
    /// `ENOMEM`: its name was deleted.
    pub fn add(&mut self, file: &Held) -> Result {
        let pushed = self.0.push(file.clone(), GFP_KERNEL);
        if pushed.is_err() {
            file.delete_name();
        }
        Ok(pushed?)
    }

    /// From now on, the names are those of the processes.
    pub fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewNames {
    fn drop(&mut self) {
        for file in &self.0 {
            file.delete_name();
        }
    }
}
