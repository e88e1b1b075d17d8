// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whether a file of the target can take the place of one of the source, and how much memory a copy needs otherwise.

use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::stat::{major, minor};
use nix::unistd::{Whence, lseek};
use ssi::proto::uapi::{FileMark, MAX_COPIED_BYTES, Reason};
use unum_api::failure::Failure;

use crate::migration::file_hashes::{Reading, mark_of, open_regular};
use crate::migration::layout::Layout;
use crate::migration::shared_mounts;
use crate::process::mounts::{self, Mounted};
use crate::transport::messages::{self, FileIdentity};
use crate::worker::{Status, Worker};

/// By how much two clients may disagree about when a file was changed. One with a delegation of NFS uses its own clock.
const SLACK_S: u64 = 300;
/// Number of holes that are looked for in one file. The rest of it counts as data.
const MAX_HOLES: usize = 4096;

/// The file systems of this node that other machines can have mounted, too.
#[derive(Debug)]
pub struct Servers(Vec<Mounted>);

impl Servers {
    /// Blocks for a moment.
    pub fn now() -> Self {
        let all = mounts::of(1).into_iter();
        Self(all.filter(shared_mounts::is_shared).collect())
    }

    fn find(&self, device: (u64, u64)) -> Option<&Mounted> {
        let mut all = self.0.iter();
        all.find(|m| device == (m.device.major.get().into(), m.device.minor.get().into()))
    }

    /// Whether one of them has these major and minor numbers.
    pub fn has(&self, device: (u64, u64)) -> bool {
        self.find(device).is_some()
    }

    /// What identifies a file on all machines, if it is on one of them.
    pub fn identity(&self, device: (u64, u64), file: &Status) -> Option<FileIdentity> {
        // The mounts of one device may name several directories of the server.
        let mut parts = self.find(device)?.source.split(|b| *b == b'/');
        Some(FileIdentity {
            server: parts.find(|part| !part.is_empty())?.to_vec(),
            ino: file.ino,
            modified_s: file.modified_s(),
        })
    }
}

/// Does not wait for the owner of a lease.
fn open(path: &Path) -> Option<File> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_NONBLOCK);
    options.open(path).ok()
}

/// Identifies the file with the path of `file` for the module, if the user of the worker may read it and it can take the place of
/// `file`. Blocks.
pub fn equal_to(
    reading: &mut Reading<'_>,
    worker: &Worker,
    layout: &Layout,
    file: &messages::File,
) -> Option<FileMark> {
    let wanted = (layout.clone(), file.path.clone(), file.owner);
    let opened = worker.try_keep(wanted, |(layout, path, owner)| {
        let handle = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(layout.place(&path))?;
        // Whoever owns it can change the running program.
        let uid = handle.metadata()?.uid();
        match uid == 0 || owner.is_none_or(|owner| owner == uid) {
            true => open_regular(&handle),
            false => Err(ErrorKind::PermissionDenied.into()),
        }
    });
    let (here, opened) = opened.ok().filter(|found| found.0.bytes == file.size)?;
    if let Some(theirs) = &file.identity {
        let ours = Servers::now().identity((major(here.dev), minor(here.dev)), &here)?;
        let is_same = (&ours.server, ours.ino) == (&theirs.server, theirs.ino)
            && ours.modified_s.abs_diff(theirs.modified_s) <= SLACK_S;
        return is_same.then(|| mark_of(&here));
    }
    let opened = opened.filter(|_| !file.sha256.is_empty())?;
    (reading.hash(&opened, &here).ok()?[..] == file.sha256[..]).then(|| mark_of(&here))
}

/// The memory for the copies of those `files` that have no mark.
///
/// # Errors
/// When that is more than the module copies.
pub fn copied_bytes(files: &[messages::File], marks: &[Option<FileMark>]) -> Result<u64, Failure> {
    let copied = || {
        files
            .iter()
            .zip(marks)
            .filter(|f| f.1.is_none())
            .map(|f| f.0)
    };
    let bytes = copied().map(|f| f.copy_bytes).fold(0, u64::saturating_add);
    match copied().max_by_key(|f| f.copy_bytes) {
        Some(largest) if bytes > MAX_COPIED_BYTES => {
            let path = String::from_utf8_lossy(&largest.path);
            Err(Failure::refused(
                Reason::TooLarge,
                format!("the target would need a copy of {path}"),
            ))
        }
        // A source of protocol 13 names only the sizes.
        _ => Ok(copied()
            .filter(|f| f.owner.is_none())
            .map(|f| f.size)
            .fold(bytes, u64::saturating_add)),
    }
}

/// The size of a regular file without its holes. Its blocks do not tell that, because it may be compressed. Blocks.
pub fn copy_bytes(path: &Path, metadata: &Metadata) -> u64 {
    let size = metadata.len();
    // A segment reports blocks for its holes, too.
    let may_have_holes = metadata.blocks().saturating_mul(512) < size || size > MAX_COPIED_BYTES;
    let Some(file) = may_have_holes.then(|| open(path)).flatten() else {
        return size;
    };
    let (mut data, mut at) = (0, 0);
    for _ in 0..MAX_HOLES {
        let start = lseek(&file, at, Whence::SeekData);
        match start.and_then(|start| Ok((start, lseek(&file, start, Whence::SeekHole)?))) {
            Ok((start, end)) => (data, at) = (data + end.abs_diff(start), end),
            Err(Errno::ENXIO) => return data,
            Err(_) => break,
        }
    }
    data + size.saturating_sub(at.cast_unsigned())
}
