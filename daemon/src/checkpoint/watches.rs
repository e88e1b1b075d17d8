// SPDX-License-Identifier: MIT OR Apache-2.0

//! Fits the inotify watches of an image to the files of today, and tells the program of changes that it has missed.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use libc::{
    IN_ATTRIB, IN_CLOSE_WRITE, IN_CREATE, IN_DELETE, IN_DELETE_SELF, IN_IGNORED, IN_MODIFY,
    IN_MOVE, IN_MOVE_SELF, IN_Q_OVERFLOW,
};
use ssi::image::{InotifyEntry, InotifyState, fixed};
use zerocopy::IntoBytes;

use super::error::Result;
use crate::worker::marshal;

/// A directory with more entries counts as changed.
const MAX_ENTRIES: usize = 1 << 14;
/// So much more fits into the record of an inotify file.
const MAX_MORE_BYTES: usize = 3072;
/// The time of a file lags behind the clock by up to one tick.
const TICK_MS: u64 = 10;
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
        let stored = UNIX_EPOCH + Duration::from_millis(stored_ms.saturating_sub(TICK_MS));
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

/// What has become of a watched path.
pub(super) enum Fate<'a> {
    /// The program does not have it open.
    Closed,
    Open,
    /// The open file has this name now.
    Renamed(&'a [u8]),
    /// The open file is gone, and the program reads a copy.
    Replaced,
}

type Watches<'a> = Vec<(InotifyEntry, &'a [u8])>;

/// The head of the `state` of an inotify file, its watches with their paths, and the events that wait.
pub(super) fn parse(state: &[u8]) -> Result<(InotifyState, Watches<'_>, &[u8])> {
    let (head, mut rest) = fixed::<InotifyState>(state)?;
    let mut watches = Vec::new();
    for _ in 0..head.watches {
        let (watch, after) = fixed::<InotifyEntry>(rest)?;
        let path;
        (path, rest) = after
            .split_at_checked(watch.name_bytes as usize)
            .ok_or(ssi::image::Error::Length)?;
        watches.push((watch, path));
    }
    Ok((head, watches, rest))
}

fn named(mut entry: InotifyEntry, name: &[u8]) -> Vec<u8> {
    entry.name_bytes = u32::try_from(name.len()).unwrap_or(0);
    [entry.as_bytes(), name].concat()
}

fn event(wd: u32, mask: u32, name: &[u8]) -> Vec<u8> {
    let entry = InotifyEntry {
        wd,
        mask,
        ..InotifyEntry::default()
    };
    named(entry, name)
}

/// The event by which `tail -F` finds the new file with this path.
fn creation(watches: &Watches<'_>, path: &[u8]) -> Option<Vec<u8>> {
    let slash = path.iter().rposition(|b| *b == b'/')?;
    let mut above = watches.iter().filter(|one| one.1 == &path[..slash.max(1)]);
    let (watch, _) = above.find(|one| one.0.mask & IN_CREATE != 0)?;
    Some(event(watch.wd, IN_CREATE, &path[slash + 1..]))
}

/// The `state` of an inotify file with today's paths and inode numbers, and the missed events after those that have waited.
pub(super) fn renew<'a>(
    state: &[u8],
    lookup: Lookup<'_>,
    fate_of: impl Fn(&[u8]) -> Fate<'a>,
) -> Result<Vec<u8>> {
    let (mut head, watches, waiting) = parse(state)?;
    let (mut new, mut missed, mut overflows) = (Vec::new(), Vec::new(), false);
    for &(mut watch, old_path) in &watches {
        let fate = fate_of(old_path);
        let path = match fate {
            Fate::Renamed(name) => name,
            _ => old_path,
        };
        let now = lookup(path, watch.mask);
        let since = now.as_ref().map_or(0, |now| now.missed);
        overflows |= since & IN_Q_OVERFLOW != 0;
        let is_gone = matches!(fate, Fate::Replaced) && now.is_none();
        // Nothing tells of a write between this lookup and the new watch. So the reader of a file is always told to look.
        let events: &[u32] = match fate {
            Fate::Closed => &[since & IN_MODIFY],
            Fate::Open => &[IN_MODIFY],
            Fate::Renamed(_) => &[IN_MODIFY, IN_MOVE_SELF],
            Fate::Replaced if is_gone => &[IN_ATTRIB, IN_DELETE_SELF],
            Fate::Replaced => &[IN_ATTRIB, IN_MODIFY],
        };
        let wanted = events.iter().filter(|mask| watch.mask & **mask != 0);
        missed.extend(wanted.map(|mask| event(watch.wd, *mask, &[])));
        if path != old_path && lookup(old_path, 0).is_some() {
            missed.extend(creation(&watches, old_path));
        }
        if is_gone {
            head.watches -= 1;
            missed.push(event(watch.wd, IN_IGNORED, &[]));
        } else {
            watch.ino = now.map_or(watch.ino, |now| now.ino);
            new.extend(named(watch, path));
        }
    }
    let mut all = [head.as_bytes(), &new, waiting].concat();
    for one in missed {
        match all.len() + one.len() <= state.len() + MAX_MORE_BYTES {
            true => all.extend(one),
            false => overflows = true,
        }
    }
    if overflows {
        all.extend(event(u32::MAX, IN_Q_OVERFLOW, &[]));
    }
    Ok(all)
}
