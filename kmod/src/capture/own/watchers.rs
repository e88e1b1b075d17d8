// SPDX-License-Identifier: GPL-2.0-only

//! Decides whether inotify files move.

use super::{Found, Judged, OwnFiles, Refusal, Together};
use crate::files::own::watched_by;
use crate::process::homes::is_at_home;
use crate::proto::uapi::Reason;
use crate::segments::convert::Segments;
use crate::sys::fs::inotify::Inotify;
use crate::sys::fs::own::Inode;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

/// A file system that is watched by an inotify file that moves.
pub(super) struct Watched {
    device: (u32, u32),
    /// A descriptor of the inotify file, for messages.
    fd: u32,
}

impl Together<'_> {
    /// The state of an inotify file, if it moves. Then its file systems are added to `watched`. `is_own`: only these processes
    /// use it.
    ///
    /// # Errors
    /// [`Reason::FileKind`] when it has to stay, and watches something that the target has mounted, too: it would not see what
    /// the processes change there.
    #[inline(never)]
    pub(super) fn watches(
        &self,
        f: &Found,
        is_own: bool,
        watched: &mut KVVec<Watched>,
    ) -> Judged<Option<KVec<u8>>> {
        let has_watches = Inotify::of(&f.file)?.watch(1, None, &mut []).is_some();
        // A later watch may be on a file that only one node has. Only the home of the process can keep such a watch.
        if !has_watches && is_at_home(f.pid) && !self.target.for_good {
            return Ok(None);
        }
        // It stays in any case, and may have too many watches to list.
        if has_watches
            && self.devices.is_empty()
            && !self.target.takes_files
            && Segments::open().is_none()
        {
            return Ok(None);
        }
        let devices = watched_by(&f.file)?;
        let common = devices.iter().filter(|d| self.is_common(**d)).count();
        let why: &[u8] = if !is_own {
            b"inotify of a file system that both nodes have, which others use, too"
        } else if common < devices.len() && !self.target.takes_files {
            b"inotify of a file system that both nodes have, and of another one"
        } else {
            if let Some(state) = self.carried_watches(&f.file, &devices)? {
                for &device in devices.iter().filter(|d| self.is_common(**d)) {
                    watched.push(Watched { device, fd: f.fd }, GFP_KERNEL)?;
                }
                return Ok(Some(state));
            }
            b"inotify of a file without a known path at the target, or of too many"
        };
        match common {
            0 => Ok(None),
            _ => Err(Refusal::named(Reason::FileKind, f.fd.into(), why)),
        }
    }
}

impl OwnFiles {
    /// Checks that the inotify files that move will see what the processes write. A write to a file that stays causes its event
    /// on this node.
    ///
    /// # Errors
    /// [`Reason::FileKind`] when such a file is on a watched file system.
    #[inline(never)]
    pub(super) fn judge_watchers(
        watched: &[Watched],
        writers: &RBTree<Inode, u32>,
        staying: &RBTree<((u32, u32), u64), ()>,
    ) -> Judged<()> {
        let stays = |i: &Inode| staying.get(&(i.device(), i.ino)).is_some();
        for w in watched {
            if writers.keys().any(|i| i.device() == w.device && stays(i)) {
                let why = b"inotify of a file system with a written file that stays";
                return Err(Refusal::named(Reason::FileKind, w.fd.into(), why));
            }
        }
        Ok(())
    }
}
