// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds closed logs that a power cut has left with zero bytes at their end.
//!
//! ext4 commits the new length of a file before the lines that were added to its last block. A restarted program would append
//! behind the zeros, which spoils its next line.

use std::collections::BTreeSet;

use super::View;
use super::closed::{MAX_DIRECTORIES, changed_s, find};
use super::compare::split;
use super::plan::Occasion;
use super::view::locate;
use crate::checkpoint::format::Open;
use crate::process::writers::Writers;

const OF_TEXT: &str = "log out err txt csv tsv json jsonl ndjson";
const BLOCK_BYTES: u16 = 4096;
const MAX_ENTRIES: usize = 1 << 16;
/// An image gets its time after the disks were synced, which may take so long.
const SYNC_S: i64 = 300;

/// The length of the whole lines of text in a block, if only zeros follow them. A single zero may be the end of a C string.
fn text_before_zeros(block: &[u8]) -> Option<usize> {
    let (text, rest) = block.split_at(block.iter().position(|b| *b == 0)?);
    let is_text = text
        .iter()
        .all(|b| *b >= b' ' || b"\x08\t\n\r\x1b".contains(b));
    (is_text && text.ends_with(b"\n") && rest.len() > 1 && rest.iter().all(|b| *b == 0))
        .then_some(text.len())
}

/// Whether a file with this path and so much text is a log. Sound files end with zeros, too: a black picture, or the number 10.
fn is_log(path: &[u8], text_bytes: u64) -> bool {
    let mut endings = split(path).1.split(|b| *b == b'.').skip(1).peekable();
    endings.peek().is_none() && text_bytes > 8
        || endings
            .last()
            .is_some_and(|last| OF_TEXT.split(' ').any(|one| one.as_bytes() == last))
}

fn torn_log(view: &View, path: Vec<u8>, at: &Occasion) -> Option<Open> {
    let (found, file) = view.look(&path).ok()?;
    let file = file.filter(|_| {
        found.uid == view.worker.user.uid && found.nlink == 1 && found.modified_ns < at.boot_ns
    })?;
    let size = u64::from(BLOCK_BYTES);
    let read = |from: u64| {
        file.read(from, usize::try_from((found.bytes - from).min(size)).ok()?)
            .ok()
    };
    let last = found.bytes.checked_sub(1)? / size * size;
    let text = text_before_zeros(&read(last)?)?;
    // A tar archive also ends like this.
    (is_log(&path, last + text as u64) && (last == 0 || !read(0)?.contains(&0))).then(|| Open {
        path,
        ino: found.ino,
        bytes: last + text as u64,
        modified_ns: found.modified_ns,
        ..Open::default()
    })
}

/// The logs in and directly below these directories that were torn after the checkpoint, with their sound lengths.
pub(super) fn torn_logs(view: &View, tops: BTreeSet<Vec<u8>>, at: &Occasion) -> Vec<Open> {
    let since_s = (at.made_ms / 1000).cast_signed() - SYNC_S;
    let changed = view.run((tops, since_s), |layout, (mut tops, since_s)| {
        tops.retain(|top| {
            let kind = locate(layout, top).and_then(|place| Ok(rustix::fs::statfs(place)?.f_type));
            kind.is_ok_and(|kind| kind == libc::EXT4_SUPER_MAGIC)
        });
        Ok(find(
            layout,
            tops,
            (MAX_DIRECTORIES, MAX_ENTRIES),
            |name, directory| !name.starts_with(b".") && changed_s(directory).is_some(),
            |_, file| changed_s(file) >= Some(since_s),
        ))
    });
    let writers = Writers::default();
    changed
        .unwrap_or_default()
        .into_iter()
        .filter(|path| !at.accepts(path))
        .filter_map(|path| torn_log(view, path, at))
        .filter(|log| writers.of(&log.path, log.ino).is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pictures_and_numbers_are_no_logs() {
        assert!(is_log(b"/a/run.1.csv", 2) && is_log(b"/a.b/results", 9));
        assert!(!is_log(b"/a/mask.pgm", 13) && !is_log(b"/a/count", 1));
    }

    #[test]
    fn only_zeros_behind_whole_lines_are_a_tear() {
        assert_eq!(text_before_zeros(b"1\n2\n\0\0\0"), Some(4));
        for sound in ["1\n", "1\n\0", "1\0\0", "\0\0", "1\n\0\0x", "a\0\n\0\0"] {
            assert_eq!(text_before_zeros(sound.as_bytes()), None, "{sound:?}");
        }
    }
}
