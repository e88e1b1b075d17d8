// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads files without their holes, which cost their owner nothing and may have terabytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::chunk;
use crate::checkpoint::error::{Result, about_file};
use crate::worker::{Remote, marshal};

/// How many zeros beyond the allocated size of a file are read, if its file system does not tell where the holes are.
const MAX_HIDDEN_BYTES: u64 = 16 << 30;

/// How far a file has been read.
#[derive(Clone, Copy)]
struct Cursor {
    at: u64,
    /// The end of the data at `at`, if that is known.
    hole: u64,
    end: u64,
    zeros: u64,
}

marshal!(Cursor {
    at,
    hole,
    end,
    zeros
});

/// In a worker: reads the next part that is not all zeros. It ends at the new position, and is empty if there is none.
fn next_part(file: &mut File, mut cursor: Cursor) -> io::Result<(Cursor, Vec<u8>)> {
    let most_zeros = file
        .metadata()?
        .blocks()
        .saturating_mul(512)
        .saturating_add(MAX_HIDDEN_BYTES);
    let mut part = Vec::new();
    while cursor.at < cursor.end && part.is_empty() {
        if cursor.at >= cursor.hole {
            cursor.at = match seek(&*file, SeekFrom::Data(cursor.at)) {
                Err(Errno::NXIO) => cursor.end,
                data => data.unwrap_or(0).clamp(cursor.at, cursor.end),
            };
            let hole = seek(&*file, SeekFrom::Hole(cursor.at))
                .ok()
                .filter(|end| *end > cursor.at);
            cursor.hole = hole.map_or(cursor.end, |end| end.min(cursor.end));
        }
        part.resize(chunk(cursor.hole - cursor.at), 0);
        file.read_exact_at(&mut part, cursor.at)?;
        cursor.at += part.len() as u64;
        if part.iter().all(|b| *b == 0) {
            cursor.zeros += part.len() as u64;
            part.clear();
        }
        if cursor.zeros > most_zeros {
            return Err(io::Error::other(
                "it has huge holes, which its file system cannot skip",
            ));
        }
    }
    if cursor.at == cursor.end && file.metadata()?.len() < cursor.end {
        return Err(io::Error::other("it has just been truncated: try again"));
    }
    Ok((cursor, part))
}

/// Calls `each` with the offset and contents of the parts among the first `bytes` of a file that are not all zeros. `path` names
/// it in errors.
pub(super) fn each_part(
    path: &[u8],
    file: &Remote<File>,
    bytes: u64,
    mut each: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    let mut cursor = Cursor {
        at: 0,
        hole: 0,
        end: bytes,
        zeros: 0,
    };
    while cursor.at < bytes {
        let part;
        (cursor, part) = file
            .call(cursor, next_part)?
            .map_err(|e| about_file(path, e))?;
        if !part.is_empty() {
            each(cursor.at - part.len() as u64, &part)?;
        }
    }
    Ok(())
}
