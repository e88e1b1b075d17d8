// SPDX-License-Identifier: GPL-2.0-only

//! Open files that need not stay although they belong to this node: those that are only read, those of sssd's client, and
//! sockets for logs.

use super::copies::{data_bytes, Holder, Original, Record};
use super::{Judged, OwnFiles, Together};
use crate::base::bytes::joined;
use crate::files::own::{is_idle_log, is_to_syslog, log_of, JOURNAL_SOCKET};
use crate::image::{Kind, OwnFile, OwnKind};
use crate::linux::{POLLERR, POLLIN};
use crate::proto::account_cache::{self, SSSD_SOCKETS};
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::proto::uapi::{FileId, MAX_COPIED_BYTES, MAX_READ_BYTES};
use crate::proto::wire::since;
use crate::sys::fs::file::Held;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;
use zerocopy::IntoBytes;

/// Maximum number of such files. Further ones stay.
const MAX_FILES: usize = 2048;
/// The number of the first one. It is above those of the files that only the processes use.
const FIRST_NUMBER: u32 = 4 << 20;

/// One of these open files.
pub(super) struct Read {
    pub(super) file: Held,
    pub(super) number: u32,
    /// `None` for a connection.
    regular: Option<Regular>,
    /// The size of its record, if it is an [`OwnKind::Log`].
    log: Option<u32>,
}

impl Read {
    pub(super) fn is_regular(&self) -> bool {
        self.regular.is_some()
    }
}

struct Regular {
    id: (u32, u32, u64),
    path: KVec<u8>,
    is_cache: bool,
}

/// Whether this is a connection to sssd, or what has replaced one, in which no answer waits.
fn is_idle_connection(file: &Held) -> bool {
    let is_it =
        SSSD_SOCKETS.iter().any(|path| file.has_peer(path)) || file.is_copy() && !file.is_regular();
    is_it && file.poll() & (POLLIN | POLLERR) != POLLIN
}

/// Whether a process has mapped a file as a cache of accounts. Otherwise it may be a backup that reads it.
fn maps_cache(t: &TaskRef, key: u64, path: &[u8]) -> Result<bool> {
    let Some(memory) = account_cache::invalid(path).and_then(|_| Memory::of(t)) else {
        return Ok(false);
    };
    let (vmas, _) = memory.vmas()?;
    let mut mappings = vmas.iter().filter(|v| v.file_key == key);
    Ok(mappings.any(|v| Original::of(v, path).is_cache))
}

impl OwnFiles {
    /// Finds them. The files that only the processes use must be known.
    ///
    /// # Errors
    /// `E2BIG`, `ENOMEM`.
    #[inline(never)]
    pub(super) fn find_read(&mut self, together: &Together<'_>) -> Result {
        let names = self.names()?;
        let connects = together.target.for_good && together.target.has(since::DATAGRAMS);
        let (mut seen, mut staying) = (RBTree::new(), KVVec::new());
        for (pid, t) in together.processes {
            for d in together.descriptors(*pid, t)? {
                let old = seen.try_create_and_insert(d.file.identity(), (), GFP_KERNEL)?;
                if old.is_none() && names.find(&d.file).is_none() {
                    let is_log = d.cloexec && is_idle_log(&d.file, t)
                        || connects && is_to_syslog(&d.file) && super::named::has_names_of_node(t)
                        || together.target.for_good && d.file.has_peer(JOURNAL_SOCKET);
                    staying.push((d.file, *t, is_log), GFP_KERNEL)?;
                }
            }
        }
        // The rest is for mapped files, which cannot stay.
        let mut room = MAX_COPIED_BYTES / 2;
        for (file, t, is_log) in staying {
            let regular = self.only_read(&file, t, together, &mut room)?;
            if self.read.len() < MAX_FILES
                && (regular.is_some() || is_log || is_idle_connection(&file))
            {
                let one = Read {
                    log: log_of(&file, connects),
                    file,
                    number: FIRST_NUMBER.saturating_add(self.read.len() as u32),
                    regular,
                };
                self.read.push(one, GFP_KERNEL)?;
            }
        }
        Ok(())
    }

    /// Describes a regular file that `t` has open, if it goes along. Its data is taken from `room`.
    #[inline(never)]
    fn only_read(
        &self,
        file: &Held,
        t: &TaskRef,
        together: &Together<'_>,
        room: &mut u64,
    ) -> Result<Option<Regular>> {
        let reads = file.flags() & (flag::ACCMODE | flag::PATH) == 0;
        if !reads || !file.is_regular() || file.is_on_fuse() {
            return Ok(None);
        }
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let Ok((facts, n)) = file.look(Some(t), &mut path) else {
            return Ok(None);
        };
        let (path, look) = (path.get(..n).unwrap_or_default(), file.own());
        let is_cache = maps_cache(t, look.key, path)?;
        // Others would share its position. The caller has a reference, too.
        let is_alone = self.known.get(&look.key).and_then(|n| n.checked_add(1)) == Some(look.uses);
        let is_local = matches!(
            OwnKind::from_u32(look.kind),
            Some(OwnKind::Path | OwnKind::Memory)
        ) && facts.internal == 0
            && !file.has_shared_name()
            && !(look.kind == OwnKind::Path as u32 && file.is_locked())
            && !together.has_mounted(file.inode().device());
        // As long as this node lives, the file itself is better than any other.
        let leaves = file.is_copy() || together.target.for_good && is_local && !file.has_writer();
        if facts.locked != 0 || !(is_cache || leaves && is_alone) {
            return Ok(None);
        }
        let Ok(a) = file.getattr() else {
            return Ok(None);
        };
        if !is_cache {
            // Files without blocks, like those of /sys, get their contents when they are read.
            let is_generated = data_bytes(&a) == 0 && !file.is_copy();
            if is_generated || data_bytes(&a) > MAX_READ_BYTES.min(*room) {
                return Ok(None);
            }
            *room = room.saturating_sub(data_bytes(&a));
        }
        Ok(Some(Regular {
            id: (a.dev_major.get(), a.dev_minor.get(), a.ino.get()),
            path: joined(&[path])?,
            is_cache,
        }))
    }

    /// Writes their records. The target has the files that are `equal`.
    ///
    /// # Errors
    /// The reason why a file cannot be copied.
    #[inline(never)]
    pub(crate) fn write_read(&mut self, equal: &[FileId], record: Record<'_>) -> Judged<()> {
        for one in &self.read {
            let original = one.regular.as_ref().map(|r| Original {
                id: r.id,
                path: &r.path,
                is_cache: r.is_cache,
            });
            let (kind, copy, path): (_, _, &[u8]) = match original {
                None => match one.log {
                    Some(index) => (OwnKind::Log, index, &[]),
                    None if one.file.has_peer(JOURNAL_SOCKET) => (OwnKind::Journal, 0, &[]),
                    None => (OwnKind::Reset, 0, &[]),
                },
                Some(file) if file.is_among(equal) => (OwnKind::Equal, 0, file.name()),
                Some(file) => {
                    let holder = Holder::Descriptor(one.file.clone());
                    (
                        OwnKind::Again,
                        self.copies.number(file, holder, record)?,
                        &[],
                    )
                }
            };
            let head = OwnFile {
                number: one.number,
                kind: kind as u32,
                bytes: copy.into(),
            };
            let flags = u64::from(one.file.flags() & flag::CARRIED);
            record(Kind::OwnFile, &[head.as_bytes(), flags.as_bytes(), path])?;
        }
        Ok(())
    }
}
