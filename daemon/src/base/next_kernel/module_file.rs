// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the build ID and the signature of a module. Of one that is not compressed, the megabytes of code are not read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{MemfdFlags, memfd_create};

use crate::base::command;

/// Longest table of sections, note or signature.
const MAX_PART_BYTES: u64 = 1 << 20;
/// Size of the header of an ELF file, and of that of a section.
const HEADER_BYTES: u8 = 64;
const SHT_NOTE: u64 = 7;
/// Type and name of the note with the build ID.
const BUILD_ID: &[u8] = b"\x03\0\0\0GNU\0";
/// A signed module ends with the signature, 8 bytes, the length of the signature, and this.
const SIGNED: &[u8] = b"~Module signature appended~\n";
const TRAILER_BYTES: u64 = 40;
/// The extensions of compressed modules, each with the program that DKMS has compressed it with.
const COMPRESSORS: [(&str, &str); 3] = [("xz", "xz"), ("zst", "zstd"), ("gz", "gzip")];
/// Longest module that is unpacked.
const MAX_MODULE_BYTES: u64 = 64 << 20;
/// So many unpacked modules are remembered.
const MAX_KNOWN: usize = 16;

/// What the file of a module says.
#[derive(Clone, Debug)]
pub(super) struct Module {
    pub build_id: Option<Vec<u8>>,
    pub signature: Option<Vec<u8>>,
}

/// The path, the inode and the time of change of a file.
type Version = (PathBuf, u64, [i64; 2]);

/// The compressed files that were read. Each status and each metric asks for them.
static KNOWN: Mutex<BTreeMap<Version, Module>> = Mutex::new(BTreeMap::new());

impl Module {
    fn of(file: &File) -> Self {
        Self {
            build_id: build_id(file),
            signature: signature(file),
        }
    }
}

/// None if the file cannot be read or unpacked.
pub(super) fn read(path: &Path) -> Option<Module> {
    let is_its = |one: &&(&str, &str)| path.extension().is_some_and(|found| found == one.0);
    let Some((_, program)) = COMPRESSORS.iter().find(is_its) else {
        return Some(Module::of(&File::open(path).ok()?));
    };
    let now = path.metadata().ok()?;
    let key = (path.to_owned(), now.ino(), [now.ctime(), now.ctime_nsec()]);
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(module) = known.get(&key) {
        return Some(module.clone());
    }
    let line = ["30", program, "-dc", path.to_str()?];
    let bytes = command::output_up_to(MAX_MODULE_BYTES, line).ok();
    let bytes = bytes.filter(|bytes| (1..MAX_MODULE_BYTES).contains(&(bytes.len() as u64)))?;
    let mut file = File::from(memfd_create("module", MemfdFlags::CLOEXEC).ok()?);
    file.write_all(&bytes).ok()?;
    if known.len() >= MAX_KNOWN {
        known.clear();
    }
    Some(known.entry(key).or_insert(Module::of(&file)).clone())
}

fn part(file: &File, at: u64, length: u64) -> Option<Vec<u8>> {
    let mut bytes = vec![
        0;
        usize::try_from(length)
            .ok()
            .filter(|_| length <= MAX_PART_BYTES)?
    ];
    file.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |n, b| n << 8 | u64::from(*b))
}

/// The note with the build ID, as sysfs shows it for a loaded module. Signing does not change it.
fn build_id(file: &File) -> Option<Vec<u8>> {
    let header = part(file, 0, HEADER_BYTES.into()).filter(|h| h.starts_with(b"\x7fELF"))?;
    let (at, count) = (
        little_endian(&header[40..48]),
        little_endian(&header[60..62]),
    );
    part(file, at, count * u64::from(HEADER_BYTES))?
        .chunks_exact(HEADER_BYTES.into())
        .filter(|section| little_endian(&section[4..8]) == SHT_NOTE)
        .filter_map(|note| {
            part(
                file,
                little_endian(&note[24..32]),
                little_endian(&note[32..40]),
            )
        })
        .find(|note| note.get(8..16) == Some(BUILD_ID))
}

/// The last signature, which is the one that the kernel checks: PKCS #7.
fn signature(file: &File) -> Option<Vec<u8>> {
    let end = file.metadata().ok()?.len().checked_sub(TRAILER_BYTES)?;
    let trailer = part(file, end, TRAILER_BYTES)?;
    let length = u32::from_be_bytes(*trailer.strip_suffix(SIGNED)?.last_chunk()?).into();
    part(file, end.checked_sub(length)?, length)
}

/// Whether a list of UEFI has the certificate that a signature names by its issuer and serial number.
pub(super) fn has_signer(list: &[u8], signature: &[u8]) -> bool {
    let names = |bytes: &[u8]| (0..signature.len()).any(|at| signature[at..].starts_with(bytes));
    // Each certificate is a DER sequence with two bytes of length.
    let starts = (0..list.len())
        .map(|at| &list[at..])
        .filter(|rest| rest.starts_with(b"\x30\x82"));
    starts
        .filter_map(|rest| x509_parser::parse_x509_certificate(rest).ok())
        .any(|(_, certificate)| {
            let (issuer, serial) = (certificate.issuer().as_raw(), certificate.raw_serial());
            u8::try_from(serial.len())
                .is_ok_and(|length| names(&[issuer, &[2, length], serial].concat()))
        })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn programs_have_different_build_ids() {
        let [one, two] = ["/bin/sh", "/bin/cat"].map(|file| read(Path::new(file))?.build_id);
        assert!(one.is_some() && two.is_some());
        assert_ne!(one, two);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(prop_oneof![9 => Just(0), 1 => any::<u8>()], 0..400)) {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, [b"\x7fELF", &bytes[..], SIGNED].concat()).unwrap();
            read(file.path());
            has_signer(&[b"\x30\x82", &bytes[..]].concat(), &bytes);
        }
    }
}
