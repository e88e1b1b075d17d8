// SPDX-License-Identifier: GPL-2.0-only

//! Regular files without a name on a local file system.

use super::file::{zero_ended, Held};
use crate::sys::c;
use crate::sys::prelude::*;

/// The file systems that have `O_TMPFILE`, and keep nothing in the dentry of a deleted file.
const TYPES: [&[u8]; 7] = [
    b"tmpfs", b"ext4", b"ext3", b"xfs", b"btrfs", b"f2fs", b"zfs",
];

impl Held {
    /// Whether its file system is one on which [`Held::create_nameless`] works.
    pub fn allows_nameless(&self) -> bool {
        // SAFETY: The file keeps its superblock, and that its type.
        unsafe {
            let system = (*self.raw_inode()).i_sb;
            let name = CStr::from_char_ptr((*(*system).s_type).name);
            (*system).s_flags & c::SB_NOUSER == 0 && TYPES.contains(&name.to_bytes())
        }
    }

    /// Whether its contents are only in memory.
    pub fn is_in_memory(&self) -> bool {
        // SAFETY: An open file has a mapping.
        unsafe { c::shmem_mapping((*self.raw()).f_mapping) }
    }

    /// The number of its names, as far as this node knows.
    pub fn links(&self) -> u32 {
        // SAFETY: The file keeps its inode.
        unsafe { (*self.raw_inode()).__bindgen_anon_1.i_nlink }
    }

    /// Creates a file without permissions in this directory, with the caller's rights. It is open for reading and writing, and
    /// `/proc` shows it as the deleted file `name`.
    ///
    /// # Errors
    /// Those of open(2) with `O_TMPFILE`.
    pub fn create_nameless(&self, name: &[u8], is_linkable: bool) -> Result<Self> {
        const TMPFILE: u32 = 0o20_200_000;
        if !self.allows_nameless() || !(1..=255).contains(&name.len()) {
            return Err(EOPNOTSUPP);
        }
        let (name, access) = (zero_ended(name)?, c::O_RDWR | c::O_LARGEFILE);
        let flags = access | TMPFILE | if is_linkable { 0 } else { c::O_EXCL };
        let above = self.vfs_path();
        // SAFETY: The directory keeps its path. The new dentry is never hashed, like that of a deleted file, and gets a reference
        // to the inode. The second open file takes its own references.
        unsafe {
            let new = Self::from_result(c::file_open_root(above, &0, flags as c_int, 0))?;
            // It may have inherited an ACL. A file system that has none refuses this.
            let acl = c"system.posix_acl_access".as_char_ptr();
            c::vfs_remove_acl(c::file_mnt_idmap(new.raw()), new.vfs_path().dentry, acl);
            let (mnt, dentry) = (above.mnt, c::d_alloc_name(above.dentry, name.as_ptr()));
            if dentry.is_null() {
                return Err(ENOMEM);
            }
            c::ihold(new.raw_inode());
            c::d_instantiate(dentry, new.raw_inode());
            let shown = c::dentry_open(
                &c::path { mnt, dentry },
                access as c_int,
                (*new.raw()).f_cred,
            );
            c::dput(dentry);
            new.put_now();
            Self::from_result(shown)
        }
    }
}
