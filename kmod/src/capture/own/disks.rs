// SPDX-License-Identifier: GPL-2.0-only

//! The device numbers of the disks that a stored process uses. LVM, NVMe and btrfs may get others in the next boot, and programs
//! like `tail -F` and `find` would then take their files for replaced.

use super::OwnFiles;
use crate::image::OwnKind;
use crate::linux::{S_IFDIR, S_IFMT};
use crate::process::{devices, inodes};
use crate::proto::file::{MAX_FDS, MAX_PATH_BYTES};
use crate::proto::local_files::is_local;
use crate::sys::fs::file::{descriptors, Held};
use crate::sys::fs::stat::Numbers;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ops::Range;
use zerocopy::IntoBytes;

/// Each boot makes the file systems below these anew.
const OF_BOOT: [&[u8]; 4] = [b"/proc", b"/sys", b"/dev", b"/run"];

fn is_of_boot(path: &[u8]) -> bool {
    let is_below = |top: &&[u8]| matches!(path.strip_prefix(*top), Some([] | [b'/', ..]));
    is_local(path) || OF_BOOT.iter().any(is_below)
}

/// The highest directory above a file that has the same device, with its path. Unlike the file, nobody replaces it.
fn top_of<'a>(file: &Held, mut top: Numbers, mut path: &'a [u8]) -> Option<(Numbers, &'a [u8])> {
    for levels in 1..path.len() {
        let above = file.numbers_above(levels).ok()?;
        let Some(above) = above.filter(|above| above.0 == top.0) else {
            break;
        };
        let slash = path.iter().rposition(|b| *b == b'/')?;
        (top, path) = (above, path.get(..slash.max(1))?);
    }
    Some((top, path))
}

impl OwnFiles {
    /// Writes the numbers that a process sees for the top of each disk with its working directory or an open file, as far as there
    /// is `room`.
    #[inline(never)]
    pub(in crate::capture) fn write_disks(
        &self,
        pid: u32,
        room: &mut Range<usize>,
        record: &mut impl FnMut(&[&[u8]]) -> Result,
    ) -> Result {
        let t = TaskRef::first_of(pid).ok_or(ESRCH)?;
        let (cwd, open) = (t.working_directory()?, descriptors(Some(&t), MAX_FDS)?);
        let mut buffer = KVec::<u8>::of_zeros(MAX_PATH_BYTES + 1)?;
        let mut done = KVec::<u32>::new();
        for file in Iterator::chain([&cwd].into_iter(), open.iter().map(|d| &d.file)) {
            let Ok((facts, n)) = file.look(None, &mut buffer) else {
                continue;
            };
            let path = buffer.get(..n).ok_or(EINVAL)?;
            let is_by_path = facts.mode & S_IFMT == S_IFDIR
                || self
                    .with_key(file.own().key)
                    .is_some_and(|o| o.kind == OwnKind::Path);
            if !is_by_path
                || facts.internal != 0
                || facts.unlinked != 0
                || is_of_boot(path)
                || file.is_on_nfs()
                || file.is_in_private_tmpfs()
            {
                continue;
            }
            let here = file.numbers_above(0).ok().flatten();
            let new = here.filter(|here| !done.contains(&here.0));
            if let Some((top, path)) = new.and_then(|here| top_of(file, here, path)) {
                if done.len() == devices::MAX_MOUNTS || room.next().is_none() {
                    break;
                }
                done.push(top.0, GFP_KERNEL)?;
                let (dev, ino) = devices::seen(pid, top);
                record(&[[u64::from(dev), ino].as_bytes(), path, inodes::TOP])?;
            }
        }
        Ok(())
    }
}
