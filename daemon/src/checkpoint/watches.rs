// SPDX-License-Identifier: MIT OR Apache-2.0

//! Fits the inotify watches of an image to the files of today, and tells the program of changes that it has missed.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use libc::{IN_CLOSE_WRITE, IN_CREATE, IN_DELETE, IN_MODIFY, IN_MOVE, IN_Q_OVERFLOW};
use ssi::image::{InotifyEntry, InotifyState, fixed};
use zerocopy::IntoBytes;

use super::error::Result;
use crate::worker::marshal;

/// A directory with more entries counts as changed.
const MAX_ENTRIES: usize = 1 << 14;
/// So many more events fit into the record of an inotify file.
const MAX_EVENTS: usize = 128;
/// The events about the contents of files, and those about the names in a directory.
const WRITES: u32 = IN_MODIFY | IN_CLOSE_WRITE;
const NAMES: u32 = IN_CREATE | IN_DELETE | IN_MOVE;

/// What a watched path leads to now.
pub(super) struct Watched {
    ino: u64,
    /// The events that stand for its changes.
    missed: u32,
}

marshal!(Watched { ino, missed });

/// Looks up the path of a watch with a mask.
pub(super) type Lookup<'a> = &'a dyn Fn(&[u8], u32) -> Option<Watched>;

impl Watched {
    /// Which names of a directory have changed is not known. So that is an overflow, after which programs list it again.
    pub(super) fn at(path: &Path, mask: u32, stored_ms: u64) -> io::Result<Self> {
        let stored = UNIX_EPOCH + Duration::from_millis(stored_ms);
        let is_newer = |file: &Metadata| file.modified().is_ok_and(|time| time > stored);
        let has_newer_file = || {
            let entries = path.read_dir().into_iter().flatten().flatten();
            entries.enumerate().any(|(k, entry)| {
                k >= MAX_ENTRIES
                    || entry
                        .metadata()
                        .is_ok_and(|file| file.is_file() && is_newer(&file))
            })
        };
        let found = path.symlink_metadata()?;
        let missed = match found.is_dir() {
            true if mask & NAMES != 0 && is_newer(&found) => IN_Q_OVERFLOW,
            true if mask & WRITES != 0 && has_newer_file() => IN_Q_OVERFLOW,
            // The writer may still have the file open.
            false if mask & IN_CLOSE_WRITE != 0 && is_newer(&found) => {
                mask & IN_MODIFY | IN_Q_OVERFLOW
            }
            false if is_newer(&found) => mask & IN_MODIFY,
            _ => 0,
        };
        Ok(Self {
            ino: found.ino(),
            missed,
        })
    }
}

/// The `state` of an inotify file with today's inode numbers, and the missed events after those that have waited.
pub(super) fn renew(state: &[u8], lookup: Lookup<'_>) -> Result<Vec<u8>> {
    let (first, mut rest) = fixed::<InotifyState>(state)?;
    let (mut new, mut missed) = (first.as_bytes().to_vec(), Vec::new());
    let mut overflows = false;
    let event = |wd, mask| InotifyEntry {
        wd,
        mask,
        ..InotifyEntry::default()
    };
    for _ in 0..first.watches {
        let (mut watch, after) = fixed::<InotifyEntry>(rest)?;
        let path;
        (path, rest) = after
            .split_at_checked(watch.name_bytes as usize)
            .ok_or(ssi::image::Error::Length)?;
        if let Some(now) = lookup(path, watch.mask) {
            watch.ino = now.ino;
            overflows |= now.missed & IN_Q_OVERFLOW != 0;
            missed.extend((now.missed & IN_MODIFY != 0).then(|| event(watch.wd, IN_MODIFY)));
        }
        new.extend([watch.as_bytes(), path].concat());
    }
    if overflows || missed.len() > MAX_EVENTS {
        missed.truncate(MAX_EVENTS);
        missed.push(event(u32::MAX, IN_Q_OVERFLOW));
    }
    Ok([&new, rest, missed.as_bytes()].concat())
}
