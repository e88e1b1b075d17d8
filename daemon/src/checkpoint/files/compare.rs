// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out what has become of a file since a checkpoint.

use std::fs::DirEntry;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirEntryExt;
use std::time::Duration;

use super::aside::is_aside;
use super::large::whole_hash;
use super::view::locate;
use super::{MAX_BYTES, View, hash};
use crate::checkpoint::format::{Open, Use};
use crate::migration::layout::Layout;
use crate::worker::Status;

/// How many entries of a directory a restart looks at.
const MAX_ENTRIES: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Now {
    Same,
    Grown,
    Changed,
    Missing,
}

/// Compares the contents of the file at `path` with those that were noted.
pub(super) fn compare(view: &View, then: &Open, path: &[u8]) -> Now {
    let Ok((found, file)) = view.look(path) else {
        return Now::Missing;
    };
    if then.bytes == u64::MAX {
        return if found.is_file() {
            Now::Changed
        } else {
            Now::Same
        };
    }
    let is_untouched =
        (found.ino, found.bytes, found.modified_ns) == (then.ino, then.bytes, then.modified_ns);
    // A program can set the time of modification back, but not that of the inode.
    let has_old_inode = [0, found.changed_ns].contains(&then.changed_ns);
    // A store through a mapping may change no time.
    if is_untouched && (then.hash.is_empty() || has_old_inode && then.used() != Use::Rewritten) {
        return Now::Same;
    }
    let is_read_log =
        then.used() == Use::Read && is_same_inode(then, &found) && found.bytes > then.bytes;
    let is_sure = then.bytes <= MAX_BYTES
        || found.modified_ns == then.modified_ns && has_old_inode
        || then.is_log()
        || is_read_log;
    let is_all_equal = || match then.whole_hash.is_empty() {
        true => is_sure,
        false => whole_hash(file.as_ref(), then.bytes, Duration::MAX) == then.whole_hash,
    };
    match found.is_file()
        && !then.hash.is_empty()
        && hash(file.as_ref(), then.bytes) == then.hash
        && is_all_equal()
    {
        true if found.bytes == then.bytes => Now::Same,
        true => Now::Grown,
        false => Now::Changed,
    }
}

/// File systems give the number of a deleted inode to the next new file, so the time of birth counts, too.
pub(super) fn is_same_inode(then: &Open, found: &Status) -> bool {
    let born = found.born_ns;
    found.ino == then.ino && (born == then.born_ns || born == 0 || then.born_ns == 0)
}

/// The directory of a path with its last slash, and the name.
pub(super) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.split_at(path.iter().rposition(|b| *b == b'/').map_or(0, |at| at + 1))
}

/// In a worker: the paths of some of the first `limit` entries of a directory, which ends with a slash. Leaves out what was set aside.
pub(super) fn list(
    layout: &Layout,
    directory: &[u8],
    limit: usize,
    mut is_wanted: impl FnMut(&[u8], &DirEntry) -> bool,
) -> Vec<Vec<u8>> {
    let listed = locate(layout, directory).and_then(|place| {
        let entries = place.read_dir()?.take(limit).map_while(Result::ok);
        Ok(Vec::from_iter(entries.filter_map(|entry| {
            let name = entry.file_name();
            let name = name.as_bytes();
            (!is_aside(name) && is_wanted(name, &entry)).then(|| [directory, name].concat())
        })))
    });
    listed.unwrap_or_default()
}

/// The name that a regular file has got in its directory, if it has lost its own and still has its contents.
pub(super) fn renamed(view: &View, then: &Open) -> Option<Vec<u8>> {
    let inode_at = |path: &[u8]| {
        let found = view.status(path).ok();
        found.filter(|found| is_same_inode(then, found))
    };
    if then.bytes == u64::MAX || inode_at(&then.path).is_some() {
        return None;
    }
    // Every file begins like an empty one.
    let is_sure = |found: Status| {
        !then.hash.is_empty() && then.bytes > 0
            || then.born_ns != 0 && found.born_ns != 0
            || found.modified_ns == then.modified_ns
    };
    let all = view.run(
        (split(&then.path).0.to_vec(), then.ino),
        |layout, (directory, ino)| {
            Ok(list(layout, &directory, MAX_ENTRIES, |_, entry| {
                entry.ino() == ino
            }))
        },
    );
    all.ok()?.into_iter().find(|path| {
        inode_at(path).is_some_and(is_sure)
            && matches!(compare(view, then, path), Now::Same | Now::Grown)
    })
}

/// The files that are named after the one at `path`, like `db-undo` after `db`, and were created after this time.
pub(super) fn newer_companions(view: &View, path: &[u8], since_ms: u64) -> Vec<Vec<u8>> {
    let found = view.run((path.to_vec(), since_ms), |layout, (path, since_ms)| {
        Ok(newer_companions_here(layout, &path, since_ms))
    });
    found.unwrap_or_default()
}

fn newer_companions_here(layout: &Layout, path: &[u8], since_ms: u64) -> Vec<Vec<u8>> {
    let (directory, stem) = split(path);
    let is_newer = |found: Status| {
        let born = match found.born_ns {
            0 => found.modified_ns.try_into().unwrap_or(0),
            born => born,
        };
        found.is_file() && born / 1_000_000 >= since_ms
    };
    list(layout, directory, MAX_ENTRIES, |name, entry| {
        matches!(name.strip_prefix(stem), Some([b'-' | b'.', ..]))
            && entry.metadata().map(Status::from).is_ok_and(is_newer)
    })
}
