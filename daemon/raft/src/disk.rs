// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files of records that survive a power failure at any point of a write.
//!
//! A file consists of [`MAGIC`] and records. Each record has a header and JSON data. The header contains the length of
//! the data, a checksum of the length, and a checksum of the data. A new file is written under a temporary name and
//! then renamed, so it has all of its first records or does not exist. Later records are appended.
//!
//! An incomplete last record was never acknowledged, so it is ignored. The same holds for a record with a sector of
//! zeros, and for everything after it, because a sync writes all sectors. Any other mismatch means that the file is
//! damaged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

#[cfg(test)]
pub mod faulty;

/// First bytes of a file.
const MAGIC: &[u8; 8] = b"unumlog2";
/// Length of a record's header.
const HEADER_BYTES: usize = 12;
/// A disk writes this many bytes completely or not at all.
const SECTOR_BYTES: usize = 512;
/// Maximum length of a record.
const MAX_RECORD_BYTES: usize = 16 << 20;
/// Maximum length of a file.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// A file of the replicated log cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error("cannot {what} {path}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// Error of the system call.
        source: io::Error,
    },
    /// The content of the file is not what was written.
    #[error(
        "{path} is damaged at byte {at}: {why}; this node cannot go on, and must not without that file: see \"A node does not start\" in repair.md"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Position of the first damaged record.
        at: u64,
        /// What is wrong with the record.
        why: &'static str,
    },
    /// The file has an intact record that this release does not know.
    #[error(
        "{path} was written by a newer release of Unum, and this one cannot read it; nothing was changed: install the newer release again"
    )]
    Newer {
        /// The file.
        path: PathBuf,
    },
    /// A file is missing that must exist.
    #[error(
        "{path} is missing; this node cannot go on, and must not without that file: see \"A node does not start\" in repair.md"
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The directory belongs to another node.
    #[error("{path} was written by node {node}")]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The node.
        node: u16,
    },
    /// A record exceeds the maximum length.
    #[error("a record of {bytes} bytes is too long for {path}")]
    TooLong {
        /// The file.
        path: PathBuf,
        /// Length of the record.
        bytes: usize,
    },
    /// An earlier write has failed, so it is unknown what is on the disk.
    #[error("an earlier write to {path} failed: restart the daemon")]
    Failed {
        /// The file.
        path: PathBuf,
    },
}

impl From<Error> for io::Error {
    fn from(e: Error) -> Self {
        Self::other(format!("{:#}", anyhow::Error::from(e)))
    }
}

/// For `map_err`: adds the operation and the path to an I/O error.
pub fn failed<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |source| Error::Io {
        what,
        path: path.to_owned(),
        source,
    }
}

/// Lookup table for CRC-32C (Castagnoli, 1993).
static BYTES: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256_u32 {
        let (mut crc, mut bit) = (byte, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
            bit += 1;
        }
        table[byte as usize] = crc;
        byte += 1;
    }
    table
};

fn crc(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |crc: u32, byte| {
        let [low, ..] = crc.to_le_bytes();
        (crc >> 8) ^ BYTES[usize::from(low ^ byte)]
    })
}

/// Whether `bytes` have the checksum `stored`.
fn fits(bytes: &[u8], stored: [u8; 4]) -> bool {
    #[cfg(test)]
    if faulty::CHECKS_ARE_SKIPPED.get() {
        return true;
    }
    crc(bytes) == u32::from_le_bytes(stored)
}

/// Appends a record to `out`. `path` is the file that it is meant for.
///
/// # Errors
/// When the record is too long.
pub fn seal<T: Serialize>(record: &T, path: &Path, out: &mut Vec<u8>) -> Result<(), Error> {
    let json = serde_json::to_vec(record).map_err(|e| failed("write", path)(e.into()))?;
    let length = u32::try_from(json.len())
        .ok()
        .filter(|_| json.len() <= MAX_RECORD_BYTES)
        .ok_or_else(|| Error::TooLong {
            path: path.to_owned(),
            bytes: json.len(),
        })?
        .to_le_bytes();
    out.extend_from_slice(&length);
    out.extend_from_slice(&crc(&length).to_le_bytes());
    out.extend_from_slice(&crc(&json).to_le_bytes());
    out.extend_from_slice(&json);
    Ok(())
}

/// Whether some sector of `bytes` was never written, so that it contains only zeros. `at` is the position of `bytes` in
/// the file. A valid record never has that many zeros: the zeros in its header stand next to other bytes.
fn is_torn(bytes: &[u8], at: usize) -> bool {
    let (first, rest) = bytes.split_at(bytes.len().min(SECTOR_BYTES - at % SECTOR_BYTES));
    let mut sectors = [first].into_iter().chain(rest.chunks(SECTOR_BYTES));
    sectors.any(|sector| !sector.is_empty() && sector.iter().all(|b| *b == 0))
}

/// The next record in `bytes`, and its length including the header. None at the end of the complete records. `at` is
/// the position of `bytes` in the file.
fn next(bytes: &[u8], at: usize) -> Result<Option<(&[u8], usize)>, &'static str> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    // The file system reserved space for a write that never happened.
    if bytes.iter().all(|b| *b == 0) {
        return Ok(None);
    }
    let [l0, l1, l2, l3, h0, h1, h2, h3, c0, c1, c2, c3] = *header;
    let length = [l0, l1, l2, l3];
    if !fits(&length, [h0, h1, h2, h3]) {
        // If only the first byte of the header is in a sector, that byte may be zero in a valid
        // record.
        return match is_torn(header, at) && !(at + 1).is_multiple_of(SECTOR_BYTES) {
            true => Ok(None),
            false => Err("the checksum of a length does not match"),
        };
    }
    let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
    if length > MAX_RECORD_BYTES {
        return Err("a record is too long");
    }
    let Some(json) = rest.get(..length) else {
        return Ok(None);
    };
    if !fits(json, [c0, c1, c2, c3]) {
        return match is_torn(json, at + HEADER_BYTES) {
            true => Ok(None),
            false => Err("the checksum of a record does not match"),
        };
    }
    Ok(Some((json, HEADER_BYTES + length)))
}

/// Reads all records of a file, and returns them with the length of the valid part. None if the file does not exist.
///
/// # Errors
/// When the file cannot be read or is damaged.
pub fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<(Vec<T>, u64)>, Error> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Ok(file) => file
            .take(MAX_FILE_BYTES + 1)
            .read_to_end(&mut bytes)
            .map_err(failed("read", path))?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(failed("read", path)(e)),
    };
    let damaged = |at: usize, why| Error::Damaged {
        path: path.to_owned(),
        at: at as u64,
        why,
    };
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(damaged(0, "it is too long"));
    }
    let Some(mut rest) = bytes.strip_prefix(MAGIC) else {
        return Err(damaged(0, "it does not begin with the right bytes"));
    };
    let (mut records, mut at) = (Vec::new(), MAGIC.len());
    while let Some((json, length)) = next(rest, at).map_err(|why| damaged(at, why))? {
        let record = serde_json::from_slice(json);
        records.push(
            record.map_err(|_| match serde_json::from_slice::<IgnoredAny>(json) {
                Ok(_) => Error::Newer {
                    path: path.to_owned(),
                },
                Err(_) => damaged(at, "a record has invalid content"),
            })?,
        );
        rest = rest.get(length..).unwrap_or_default();
        at += length;
    }
    Ok(Some((records, at as u64)))
}

/// Appends encoded records to the file `path`. If `sync` is set, they are on the disk when this returns.
///
/// # Errors
/// When they cannot be written. It is then unknown which of them are on the disk.
pub fn append(file: &mut File, path: &Path, sealed: &[u8], sync: bool) -> Result<(), Error> {
    let mut write = || -> io::Result<()> {
        #[cfg(test)]
        faulty::strike(file, path, sealed)?;
        file.write_all(sealed)?;
        if sync {
            file.sync_data()?;
        }
        #[cfg(test)]
        faulty::appended(path, sealed, sync);
        Ok(())
    };
    write().map_err(failed("write", path))
}

/// Durably replaces the file `path` by a new one with the given encoded records. Returns the new file, open for
/// appending, and its length.
///
/// # Errors
/// When it cannot be written. Afterwards `path` is either the old file or the new one.
pub fn replace(path: &Path, sealed: &[u8]) -> Result<(File, u64), Error> {
    let new = path.with_extension("new");
    let write = || -> io::Result<File> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&new)?;
        #[cfg(test)]
        faulty::strike(&mut file, &new, sealed)?;
        file.write_all(MAGIC)?;
        file.write_all(sealed)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        if let Some(dir) = path.parent() {
            File::open(dir)?.sync_all()?;
        }
        #[cfg(test)]
        faulty::replaced(path);
        Ok(file)
    };
    let file = write().map_err(failed("write", path))?;
    Ok((file, (MAGIC.len() + sealed.len()) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(records: &[String]) -> Vec<u8> {
        let mut out = Vec::new();
        for record in records {
            seal(record, Path::new("x"), &mut out).unwrap();
        }
        out
    }

    #[test]
    fn the_checksum_is_the_known_one() {
        assert_eq!(crc(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn a_cut_loses_the_cut_record_and_a_flipped_bit_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let records: Vec<String> = (0..4).map(|i| format!("record {i}")).collect();
        let lengths: Vec<usize> = (0..=4)
            .map(|n| MAGIC.len() + sealed(&records[..n]).len())
            .collect();
        assert!(load::<String>(&path).unwrap().is_none());
        replace(&path, &sealed(&records)).unwrap();
        let whole = fs::read(&path).unwrap();
        for cut in MAGIC.len()..=whole.len() {
            fs::write(&path, &whole[..cut]).unwrap();
            let (found, bytes) = load::<String>(&path).unwrap().unwrap();
            let n = lengths.iter().filter(|l| **l <= cut).count() - 1;
            assert_eq!(found, records[..n], "cut at {cut}");
            assert_eq!(bytes, lengths[n] as u64);
        }
        for cut in 0..MAGIC.len() {
            fs::write(&path, &whole[..cut]).unwrap();
            assert!(load::<String>(&path).is_err());
        }
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, &bytes).unwrap();
            let e = load::<String>(&path).unwrap_err().to_string();
            assert!(e.contains(path.to_str().unwrap()), "{e}");
        }
        let mut bytes = whole.clone();
        bytes.extend([0; 100]);
        fs::write(&path, &bytes).unwrap();
        assert_eq!(load::<String>(&path).unwrap().unwrap().0, records);
    }

    #[test]
    fn a_record_of_a_newer_release_is_no_damage_and_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        replace(&path, &sealed(&["known".to_owned()])).unwrap();
        let whole = fs::read(&path).unwrap();
        let e = load::<u64>(&path).unwrap_err();
        assert!(matches!(e, Error::Newer { .. }), "{e}");
        assert_eq!(fs::read(&path).unwrap(), whole);
    }

    /// What a power failure may leave of the last write, if the file already has its new length.
    #[test]
    fn a_record_of_which_only_some_sectors_were_written_was_never_there() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let record = |i: usize| format!("{i}").repeat(300 + 100 * i);
        let records: Vec<String> = (1..=4).map(record).collect();
        replace(&path, &sealed(&records)).unwrap();
        let whole = fs::read(&path).unwrap();
        // The first two records were synced. The others belong to one write.
        let synced = MAGIC.len() + sealed(&records[..2]).len();
        let sectors = (synced / SECTOR_BYTES..).map(|n| (n * SECTOR_BYTES).max(synced));
        let sectors: Vec<usize> = sectors.take_while(|at| *at < whole.len()).collect();
        assert!(sectors.len() > 3);
        for missing in 1..1 << sectors.len() {
            let mut bytes = whole.clone();
            for (i, from) in sectors.iter().enumerate() {
                let to = (from / SECTOR_BYTES + 1) * SECTOR_BYTES;
                if missing >> i & 1 == 1 {
                    bytes[*from..to.min(whole.len())].fill(0);
                }
            }
            fs::write(&path, &bytes).unwrap();
            let found = load::<String>(&path).unwrap().unwrap().0;
            assert!(
                found.len() < 4 && records.starts_with(&found),
                "{missing:b}"
            );
            assert!(found.len() >= 2, "{missing:b}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("log");
            fs::write(&path, [MAGIC.as_slice(), &bytes].concat()).unwrap();
            let _ = load::<String>(&path);
        }
    }
}
