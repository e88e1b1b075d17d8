// SPDX-License-Identifier: GPL-2.0-only

//! What `/proc/PID/mountinfo` does not print.

use super::file::Held;
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::str::CString;

/// Those of one mount.
#[derive(Clone, Copy, Default)]
pub struct MountFacts {
    /// Its ID in that file.
    pub id: u32,
    flags: u32,
    /// Later mounts of any namespace have higher numbers.
    pub birth: u64,
}

impl MountFacts {
    /// Those of all mounts in the namespace of a task, the oldest first.
    ///
    /// # Errors
    /// `E2BIG` for more than `max`; `ENOMEM`; the errors of opening that file.
    #[inline(never)]
    pub fn all(tid: u32, max: usize) -> Result<KVVec<Self>> {
        let path = CString::try_from_fmt(fmt!("/proc/{tid}/mountinfo"))?;
        let file = Held::open_here(path.to_bytes(), 0)?;
        if !file.is_in_proc() {
            return Err(EINVAL);
        }
        let (mut all, mut position) = (KVVec::with_capacity(max, GFP_KERNEL)?, 0);
        // SAFETY: Only we have this seq_file. Its entries are mounts, which stay from `start` to `stop`.
        unsafe {
            let list = (*file.raw()).private_data.cast::<c::seq_file>();
            let how = &*(*list).op;
            let (Some(start), Some(next), Some(stop)) = (how.start, how.next, how.stop) else {
                return Err(EINVAL);
            };
            let mut at = start(list, &mut position);
            while !at.is_null() {
                let mut one = Self::default();
                one.flags = c::ssi_mount_flags(at, &mut one.id, &mut one.birth);
                if all.push_within_capacity(one).is_err() {
                    break;
                }
                at = next(list, at, &mut position);
            }
            stop(list, at);
            at.is_null().then_some(all).ok_or(E2BIG)
        }
    }

    /// Whether it cannot be removed in its namespace.
    pub fn is_fixed(self) -> bool {
        self.flags & c::MNT_LOCKED != 0
    }

    /// Whether the kernel mounts it for whoever enters its place, and may remove it from a namespace that does not use it.
    pub fn expires(self) -> bool {
        self.flags & c::MNT_SHRINKABLE != 0
    }

    /// The flags of mount_setattr(2) that cannot be cleared in its namespace.
    pub fn locked(self) -> u64 {
        let locks = [
            c::MNT_LOCK_READONLY,
            c::MNT_LOCK_NOSUID,
            c::MNT_LOCK_NODEV,
            c::MNT_LOCK_NOEXEC,
        ];
        (0..)
            .zip(locks)
            .map(|(k, lock)| u64::from(self.flags & lock != 0) << k)
            .sum()
    }
}
