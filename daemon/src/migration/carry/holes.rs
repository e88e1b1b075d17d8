// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the holes inside the chunks of a temporary file. A bit stands for each block of a chunk, the lowest for the first.

use std::fs::File;

use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;

use super::versions::CHUNK_BYTES;

const BLOCK_BYTES: usize = CHUNK_BYTES / u64::BITS as usize;

/// The bit and the offset of each block with only zeros, in the chunk that has `data` at `offset`.
fn zero_blocks(offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, u64)> {
    let blocks = data.chunks(BLOCK_BYTES).zip(0..u64::from(u64::BITS));
    let zeros = blocks.filter(|(block, _)| block.iter().all(|byte| *byte == 0));
    zeros.map(move |(_, k)| (1 << k, offset + k * BLOCK_BYTES as u64))
}

/// The holes in a chunk that has just been read.
pub(super) fn find(file: &File, offset: u64, data: &[u8]) -> u64 {
    let is_hole = |at| match seek(file, SeekFrom::Data(at)) {
        Ok(next) => next >= at + BLOCK_BYTES as u64,
        Err(e) => e == Errno::NXIO,
    };
    let holes = zero_blocks(offset, data).filter(|(_, at)| is_hole(*at));
    holes.map(|(bit, _)| bit).sum()
}

/// Makes these holes in a chunk that has just been written. A file system without holes keeps the zeros.
pub(super) fn punch(file: &File, offset: u64, data: &[u8], holes: u64) {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    for (_, at) in zero_blocks(offset, data).filter(|(bit, _)| holes & bit != 0) {
        let _ = fallocate(file, flags, at, BLOCK_BYTES as u64);
    }
}
