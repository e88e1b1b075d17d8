// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of a stored program. They are found with its mounts, by a worker of its user. Everything here blocks.

pub(super) mod appenders;
pub(super) mod aside;
pub(super) mod cgroup;
pub(super) mod closed;
pub(super) mod common;
mod compare;
mod draft;
mod foreign;
mod large;
pub(super) mod mount_points;
pub(super) mod note;
mod origins;
mod outsiders;
mod pinned;
pub(super) mod plan;
pub(super) mod rehearsal;
pub(super) mod repeats;
pub(super) mod restore;
pub(super) mod rights;
pub(super) mod rotation;
pub(super) mod rules;
pub(super) mod saved;
mod sparse;
mod torn;
mod view;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use twox_hash::XxHash3_128;

pub(super) use self::view::View;
use crate::worker::Remote;

/// Larger files are not copied unasked, and [`hash`] reads only their two ends.
const MAX_BYTES: u64 = 256 << 20;
/// What SQLite and others append to the name of a database. With the journal of another version, it would be corrupt.
const JOURNALS: [&[u8]; 4] = [b"-journal", b"-wal", b"-shm", b".wal"];
const CHUNK_BYTES: usize = 128 << 10;

/// The path of the database whose journal has this path, if it is named like one.
fn database_of(path: &[u8]) -> Option<&[u8]> {
    JOURNALS.iter().find_map(|end| path.strip_suffix(*end))
}

/// Whether `--accept` names a path, or a directory above it.
fn is_accepted(accepted: &[String], path: &Path) -> bool {
    accepted.iter().any(|above| path.starts_with(above))
}

/// The hash of the first `bytes` of a file. Empty if they cannot be read.
fn hash(file: Option<&Remote<File>>, bytes: u64) -> Vec<u8> {
    file.and_then(|file| file.call(bytes, hash_here).ok())
        .unwrap_or_default()
}

fn hash_here(file: &mut File, bytes: u64) -> Vec<u8> {
    const END: u64 = 1 << 20;
    let parts = if bytes > MAX_BYTES {
        [0..END, bytes - END..bytes]
    } else {
        [0..bytes, 0..0]
    };
    let (mut sum, mut buffer) = (XxHash3_128::new(), vec![0; chunk(bytes)]);
    for at in parts.into_iter().flat_map(|part| part.step_by(CHUNK_BYTES)) {
        let part = &mut buffer[..chunk(bytes - at)];
        if file.read_exact_at(part, at).is_err() {
            return Vec::new();
        }
        sum.write(part);
    }
    sum.finish_128().to_le_bytes().to_vec()
}

/// How much of these bytes is read at once.
fn chunk(left: u64) -> usize {
    usize::try_from(left).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES))
}
