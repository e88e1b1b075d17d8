// SPDX-License-Identifier: GPL-2.0-only

//! Decides which deleted files of disks and file servers go along with their contents.

use super::copies::data_bytes;
use super::Together;
use crate::files::own::keeps_place;
use crate::image::OwnKind;
use crate::proto::file::flag;
use crate::proto::uapi::MAX_READ_BYTES;
use crate::proto::wire::since;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Own;

/// Maximum data of a file that is sent to another node. The processes stand still meanwhile.
const MAX_BYTES: u64 = 8 << 30;

impl Together<'_> {
    /// The properties of an open file. A deleted one on NFS is stored with its contents, because it ends with the processes.
    pub(super) fn look(&self, file: &Held) -> Own {
        let mut look = file.own();
        if self.is_stored()
            && look.kind == OwnKind::Path as u32
            && file.is_deleted_on_nfs()
            && file.links() <= 1
            && !file.is_locked()
            && self.takes_nameless(file, &look)
        {
            look.kind = OwnKind::Memory as u32;
            (look.files, look.writers) = (file.opens(), 0);
            (look.on_disk, look.bytes) = (1, file.cached_size());
        }
        look
    }

    /// Whether a file without a name goes along if no outsider has it. As long as this node lives, forwarding is cheaper, but a
    /// forwarded file can get no name.
    #[inline(never)]
    pub(super) fn takes_nameless(&self, file: &Held, look: &Own) -> bool {
        // An image must not show the user a log that he may not read.
        let is_users = self.may_own(look.owner)
            || file.flags() & flag::ACCMODE != flag::WRITE_ONLY && file.has_writer();
        let most = if self.is_stored() {
            u64::MAX
        } else {
            MAX_BYTES
        };
        // A file that is only read becomes a copy, which goes along in every later move.
        let is_read =
            !(file.has_writer() || file.is_linkable() || file.is_locked() || file.is_on_nfs());
        let fits = |bytes| bytes <= most && !(is_read && (1..=MAX_READ_BYTES).contains(&bytes));
        is_users
            && self.target.has(since::NAMELESS)
            && (self.target.for_good || file.is_linkable())
            && keeps_place(file)
            && file.getattr().is_ok_and(|a| fits(data_bytes(&a)))
    }
}
