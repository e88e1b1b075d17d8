// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads files without their holes, which cost their owner nothing and may have terabytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::chunk;
use crate::checkpoint::error::{Result, about_file};

/// How many zeros beyond the allocated size of a file are read, if its file system does not tell where the holes are.
const MAX_HIDDEN_BYTES: u64 = 16 << 30;

/// Calls `each` with the offset and contents of the parts among the first `bytes` of a file that are not all zeros. Changes the
/// position of `file`. `path` names it in errors.
pub(super) fn each_part(
    path: &[u8],
    file: &File,
    bytes: u64,
    mut each: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    let failed = |e: io::Error| about_file(path, e);
    let allocated = file
        .metadata()
        .map_err(failed)?
        .blocks()
        .saturating_mul(512);
    let mut zeros_left = allocated.saturating_add(MAX_HIDDEN_BYTES);
    let mut buffer = vec![0; chunk(bytes)];
    let mut at = 0;
    while at < bytes {
        match seek(file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            data => at = at.max(data.unwrap_or(at)),
        }
        let hole = seek(file, SeekFrom::Hole(at)).ok().filter(|end| *end > at);
        let end = hole.map_or(bytes, |end| end.min(bytes));
        while at < end {
            let part = &mut buffer[..chunk(end - at)];
            file.read_exact_at(part, at).map_err(failed)?;
            if part.iter().any(|b| *b != 0) {
                each(at, part)?;
            } else {
                zeros_left = zeros_left.checked_sub(part.len() as u64).ok_or_else(|| {
                    about_file(path, "it has huge holes, which its file system cannot skip")
                })?;
            }
            at += part.len() as u64;
        }
    }
    if file.metadata().map_err(failed)?.len() < bytes {
        return Err(about_file(path, "it has just been truncated: try again"));
    }
    Ok(())
}
