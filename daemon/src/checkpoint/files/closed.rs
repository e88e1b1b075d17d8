// SPDX-License-Identifier: MIT OR Apache-2.0

//! Saves the closed files that a program is about to use again: the journals of its databases, and `x.tmp` just before it is
//! renamed. The program stands still meanwhile.

use std::collections::BTreeSet;
use std::fs::DirEntry;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::compare::{list, split};
use super::saved::save;
use super::{JOURNALS, View, hash};
use crate::base::clock::now_ms;
use crate::checkpoint::error::Result;
use crate::checkpoint::format::{Detail, Open, Use};
use crate::checkpoint::records::Summary;
use crate::checkpoint::writer::Writer;
use crate::migration::layout::Layout;
use crate::process::writers::Writers;

/// An unfinished file that has not changed for so long is a leftover.
const RECENT_S: i64 = 60;
/// These limits keep the pause short: directories, entries of all of them, unfinished files, and the bytes of all of those.
pub(super) const MAX_DIRECTORIES: usize = 16;
const MAX_ENTRIES: usize = 4096;
const MAX_FILES: usize = 16;
const MAX_BYTES: u64 = 16 << 20;

/// Whether programs give such a name to a file that they rename when it is complete.
pub(super) fn is_unfinished(path: &[u8]) -> bool {
    let name = split(path).1;
    let mut endings = name.split(|b| *b == b'.').skip(1);
    let mut words = name.split(|b| !b.is_ascii_alphabetic());
    words.any(|word| word.starts_with(b"tmp") && word != b"tmpl")
        || endings.any(|ending| matches!(ending, b"temp" | b"part" | b"partial" | b"new"))
}

/// When an entry was last written. `None` for another file system, which is not asked because it might hang.
pub(super) fn changed_s(entry: &DirEntry) -> Option<i64> {
    let how = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    let elsewhere = StatxAttributes::MOUNT_ROOT | StatxAttributes::AUTOMOUNT;
    let found = statx(CWD, entry.path(), how, StatxFlags::MTIME).ok()?;
    (!found.stx_attributes.intersects(elsewhere)).then_some(found.stx_mtime.tv_sec)
}

fn is_recent(entry: &DirEntry) -> bool {
    changed_s(entry) >= Some((now_ms() / 1000).cast_signed() - RECENT_S)
}

/// The directories in which a program works or writes, each with a slash at its end.
pub(super) fn directories_of(summary: &Summary, detail: &Detail) -> BTreeSet<Vec<u8>> {
    let written = summary
        .by_path
        .values()
        .filter(|file| file.used != Use::Read);
    let working = detail
        .request
        .dirs
        .iter()
        .map(|path| [path.strip_suffix(b"/").unwrap_or(path), b"/"].concat());
    written
        .map(|file| split(&file.path).0.to_vec())
        .chain(working)
        .collect()
}

/// In a worker: looks for files in these directories, and in those directly below them that it `enters`. Reads at most so
/// many directories and entries.
pub(super) fn find(
    layout: &Layout,
    tops: BTreeSet<Vec<u8>>,
    (most_directories, mut left): (usize, usize),
    enters: impl Fn(&[u8], &DirEntry) -> bool,
    is_wanted: impl Fn(&[u8], &DirEntry) -> bool,
) -> BTreeSet<Vec<u8>> {
    let mut directories = Vec::from_iter(tops);
    let tops = directories.len();
    let mut found = BTreeSet::new();
    for k in 0..most_directories {
        let Some(directory) = directories.get(k).cloned() else {
            break;
        };
        found.extend(list(layout, &directory, left, |name, entry| {
            left -= 1;
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                return is_wanted(name, entry);
            }
            if k < tops && enters(name, entry) {
                directories.push([&directory, name, b"/"].concat());
            }
            false
        }));
    }
    found
}

pub(super) fn is_open(summary: &Summary, path: &[u8]) -> bool {
    summary.by_path.values().any(|file| file.path == path)
}

/// Adds the closed journals of the rewritten files that `detail` has saved.
pub(in crate::checkpoint) fn save_journals(
    view: &View,
    summary: &Summary,
    to: &mut Writer<'_>,
    detail: &mut Detail,
) -> Result<()> {
    let saved = BTreeSet::from_iter(detail.saved.iter().map(|one| one.path.clone()));
    for file in &detail.open {
        if file.used() != Use::Rewritten || !saved.contains(&file.path) {
            continue;
        }
        for path in JOURNALS.map(|ending| [&file.path, ending].concat()) {
            if let Ok((found, Some(journal))) = view.look(&path)
                && !is_open(summary, &path)
            {
                save(
                    view,
                    to,
                    &mut detail.saved,
                    &path,
                    &found,
                    Some((&journal, found.bytes)),
                )?;
            }
        }
    }
    Ok(())
}

/// Adds the unfinished files in the directories of the program.
pub(in crate::checkpoint) fn save_unfinished(
    view: &View,
    summary: &Summary,
    to: &mut Writer<'_>,
    detail: &mut Detail,
) -> Result<()> {
    let mut paths = view.run(directories_of(summary, detail), |layout, tops| {
        Ok(find(
            layout,
            tops,
            (MAX_DIRECTORIES, MAX_ENTRIES),
            |_, directory| is_recent(directory),
            |name, file| is_unfinished(name) && is_recent(file),
        ))
    })?;
    paths
        .retain(|path| !is_open(summary, path) && detail.saved.iter().all(|one| one.path != *path));
    let writers = Writers::default();
    let mut room = MAX_BYTES;
    for path in paths.into_iter().take(MAX_FILES) {
        if let Ok((found, Some(file))) = view.look(&path)
            && found.uid == view.worker.user.uid
            && found.bytes <= room
            && writers.of(&path, found.ino).is_empty()
        {
            room -= found.bytes;
            save(
                view,
                to,
                &mut detail.saved,
                &path,
                &found,
                Some((&file, found.bytes)),
            )?;
            detail.unfinished.push(Open {
                path,
                used: Use::Extended.into(),
                ino: found.ino,
                born_ns: found.born_ns,
                bytes: found.bytes,
                modified_ns: found.modified_ns,
                hash: hash(Some(&file), found.bytes),
                ..Open::default()
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_finished() {
        let of = |name: &str| is_unfinished(name.as_bytes());
        assert!(["x.tmp", "tmpa1_b", "x_tmp7", "x.part"].into_iter().all(of));
        assert!(!["page.tmpl", "wtmp", "/tmp/x"].into_iter().any(of));
    }
}
