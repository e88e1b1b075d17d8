// SPDX-License-Identifier: MIT OR Apache-2.0

//! The last resort of a restart: the descriptors of a file or directory that cannot be opened again fail from now on.

use std::collections::BTreeSet;

use ssi::image::{Attribute, FileLock, Kind, OwnFile, fixed};
use ssi::proto::file::{self, File, FileKind, Files, can, file_bytes, flag};
use zerocopy::{FromZeros, IntoBytes};

use super::error::Result;
use super::records::{DEAD_MODE, Summary};

/// The files and directories that a restart does without.
pub(super) struct Dead<'a> {
    pub paths: &'a BTreeSet<Vec<u8>>,
    /// The directories of which only the descriptors die that are in a listing.
    pub listings: &'a BTreeSet<Vec<u8>>,
    pub summary: &'a Summary,
}

impl Dead<'_> {
    /// The path of the file with this number, if it is one of them.
    fn path_of(&self, number: u64) -> Option<&[u8]> {
        let open = self.summary.by_path.get(&u32::try_from(number).ok()?)?;
        self.paths.get(&open.path).map(Vec::as_slice)
    }

    /// Whether a record would have the module open, lock, change or delete one of the files.
    pub(super) fn omits(&self, kind: Kind, body: &[u8]) -> Result<bool> {
        let number = match kind {
            Kind::OwnFile => fixed::<OwnFile>(body)?.0.number.into(),
            Kind::Lock => fixed::<FileLock>(body)?.0.number.into(),
            Kind::Attribute => fixed::<Attribute>(body)?.0.number.into(),
            Kind::Deleted => fixed::<u64>(body)?.0,
            _ => return Ok(false),
        };
        Ok(self.path_of(number).is_some())
    }

    /// Turns them, in a table of descriptors, into forwarded files whose home is lost.
    pub(super) fn replace(&self, table: &[u8]) -> Result<Vec<u8>> {
        let files = Files::parse(table)?;
        let mut new = table[..size_of::<file::Head>()].to_vec();
        for (old, name) in files.files() {
            let is_listing = old.pos.get() != 0 && self.listings.contains(name);
            let dead = match old.file_kind() {
                Some(FileKind::Own) => self.path_of(old.id.get()),
                Some(FileKind::Directory) if is_listing || self.paths.contains(name) => Some(name),
                Some(FileKind::Directory | FileKind::Regular) if self.summary.is_needless(name) => {
                    Some(name)
                }
                _ => None,
            };
            let (file, name) = dead.map_or((*old, name), |path| (lost(old, path), path));
            let end = new.len() + file_bytes(name.len());
            new.extend([file.as_bytes(), name].concat());
            new.resize(end, 0);
        }
        new.extend(files.fds().as_bytes());
        Ok(new)
    }
}

fn lost(old: &File, path: &[u8]) -> File {
    File {
        kind: (FileKind::Regular as u16).into(),
        can: u16::try_from(can::ALL & !can::LOCKED).unwrap_or(0).into(),
        flags: (old.flags.get() & (flag::ACCMODE | flag::LARGE)).into(),
        mode: DEAD_MODE.into(),
        home: old.home,
        path_bytes: u16::try_from(path.len()).unwrap_or(0).into(),
        ..File::new_zeroed()
    }
}
