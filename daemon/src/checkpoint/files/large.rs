// SPDX-License-Identifier: MIT OR Apache-2.0

//! The hash of all contents of a large file. It shows that the file is still the same after `chmod` or a backup has changed its inode.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{Duration, Instant};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use twox_hash::XxHash3_128;

use super::{CHUNK_BYTES, chunk};
use crate::worker::Remote;

/// The hash of the first `bytes` of a file. Empty if they cannot be read, or not within `patience`.
pub(super) fn whole_hash(file: Option<&Remote<File>>, bytes: u64, patience: Duration) -> Vec<u8> {
    let patience_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
    let hash = |file: &Remote<File>| {
        file.call((bytes, patience_ms), |file, (bytes, patience_ms)| {
            hash_here(file, bytes, Duration::from_millis(patience_ms)).unwrap_or_default()
        })
    };
    file.and_then(|file| hash(file).ok()).unwrap_or_default()
}

/// In a worker. Chunks of zeros are left out, so a hole costs no time, and a copy with other holes has the same hash.
fn hash_here(file: &File, bytes: u64, patience: Duration) -> Option<Vec<u8>> {
    let found = file.metadata().ok().filter(|found| found.len() >= bytes)?;
    let data_bytes = bytes.min(found.blocks().saturating_mul(512));
    let (begun, zeros) = (Instant::now(), vec![0; CHUNK_BYTES]);
    let (mut sum, mut buffer) = (XxHash3_128::new(), zeros.clone());
    let (mut at, mut read_bytes) = (0, 0);
    loop {
        at = match seek(file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => bytes,
            data => data.map_or(at, |data| at.max(data - data % CHUNK_BYTES as u64)),
        };
        if at >= bytes {
            return Some(sum.finish_128().to_le_bytes().to_vec());
        }
        let part = &mut buffer[..chunk(bytes - at)];
        file.read_exact_at(part, at).ok()?;
        if *part != zeros[..part.len()] {
            sum.write(&at.to_le_bytes());
            sum.write(part);
        }
        at += part.len() as u64;
        read_bytes += part.len() as u64;
        // The rate so far tells early that the time will not suffice.
        let spent = begun.elapsed();
        let needed_ms = spent.as_millis() * u128::from((data_bytes / read_bytes).max(1));
        if spent > patience / 10 && needed_ms > patience.as_millis() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_in_the_middle_counts_and_holes_do_not() {
        const BYTES: u64 = 3 << 20;
        let hash = |has_holes: bool, at: u64| {
            let file = tempfile::tempfile().unwrap();
            file.set_len(BYTES).unwrap();
            if !has_holes {
                file.write_all_at(&vec![0; 3 << 20], 0).unwrap();
            }
            file.write_all_at(b"x", at).unwrap();
            assert_eq!(hash_here(&file, BYTES + 1, Duration::MAX), None);
            hash_here(&file, BYTES, Duration::MAX).unwrap()
        };
        assert_eq!(hash(true, 1_500_000), hash(false, 1_500_000));
        let next_chunk = 1_500_000 + CHUNK_BYTES as u64;
        assert_ne!(hash(true, 1_500_000), hash(true, next_chunk));
    }
}
