// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files on this node, each under its hash. Blocks.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use aws_lc_rs::digest::{Context, SHA256};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use unum_api::hash::Hash;

use crate::migration::plan::parking_room::Reserve;
use crate::migration::shared_mounts::is_shared;
use crate::process::mounts::{self, Mounted};

pub(super) const PART_BYTES: usize = 512 << 10;
/// No more is left unsynced, so that an fsync of the replicated log does not wait long.
const UNSYNCED_BYTES: u64 = 64 << 20;
const MOUNTS: &str = "/proc/thread-self/mountinfo";
const UNCLAIMED: &str = "unclaimed";

/// Returns the hash and the length.
fn digest(
    mut from: impl Read,
    mut each: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<(Hash, u64)> {
    let (mut sum, mut buffer, mut total) = (Context::new(&SHA256), vec![0; PART_BYTES], 0);
    while let bytes @ 1.. = from.read(&mut buffer)? {
        sum.update(&buffer[..bytes]);
        each(&buffer[..bytes], total)?;
        total += bytes as u64;
    }
    let digits = String::from_iter(sum.finish().as_ref().iter().map(|b| format!("{b:02x}")));
    Ok((digits.parse().map_err(io::Error::other)?, total))
}

/// A twentieth of the disk stays free, and what parking needs.
fn must_have_room(directory: &Path, bytes: u64, reserve: &Reserve) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let free = disk
        .f_bavail
        .saturating_sub(disk.f_blocks / 20)
        .saturating_mul(disk.f_frsize);
    match free.saturating_sub(reserve.bytes(directory, free, bytes)) >= bytes {
        true => Ok(()),
        false => Err(io::ErrorKind::StorageFull.into()),
    }
}

/// Two nodes would take one file for two copies, and delete what the other keeps.
fn must_be_local(directory: &Path, all: &[Mounted]) -> io::Result<()> {
    let id = statx(CWD, directory, AtFlags::empty(), StatxFlags::MNT_ID)?.stx_mnt_id;
    // Anything may be behind FUSE.
    let may_be_shared = |m: &Mounted| is_shared(m) || m.fs_type.starts_with("fuse");
    match all.iter().any(|m| m.id == id && may_be_shared(m)) {
        true => Err(io::Error::other(
            "the directory of the store must be on a local disk",
        )),
        false => Ok(()),
    }
}

/// Keeps a file of which the cluster knows nothing. It was removed while this node was down, or a backup was restored.
/// It may be the last copy, so only the administrator deletes it.
pub(super) fn set_aside(directory: &Path, hash: Hash) -> io::Result<()> {
    let (aside, name) = (directory.join(UNCLAIMED), hash.to_string());
    tracing::warn!(
        "nobody owns the stored file {hash}: it goes to {}",
        aside.display()
    );
    fs::create_dir_all(&aside)?;
    File::open(directory.join(&name))?.set_modified(SystemTime::now())?;
    fs::rename(directory.join(&name), aside.join(name))
}

/// A file that is on the disk, and is deleted unless it gets its name.
pub(super) struct Received {
    path: PathBuf,
    pub(super) hash: Hash,
}

impl Received {
    pub(super) fn from(from: impl Read, bytes: u64, directory: &Path) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        must_be_local(directory, &mounts::parse(&fs::read(MOUNTS)?))?;
        let reserve = Reserve::default();
        must_have_room(directory, bytes, &reserve)?;
        let path = directory.join(format!(
            "new-{}-{:x}",
            std::process::id(),
            crate::base::random::number().unwrap_or(0)
        ));
        let (mut file, mut new) = (
            File::create_new(&path)?,
            Self {
                path,
                hash: Hash::default(),
            },
        );
        let (hash, length) = digest(from.take(bytes), |part, at| {
            if at / UNSYNCED_BYTES != (at + part.len() as u64) / UNSYNCED_BYTES {
                file.sync_data()?;
                must_have_room(directory, bytes - at, &reserve)?;
            }
            file.write_all(part)
        })?;
        if length != bytes {
            return Err(io::Error::other("the file has ended early"));
        }
        new.hash = hash;
        file.sync_all().map(|()| new)
    }

    pub(super) fn name(self) -> io::Result<File> {
        let file = File::open(&self.path)?;
        fs::rename(&self.path, self.path.with_file_name(self.hash.to_string()))?;
        self.path
            .ancestors()
            .skip(1)
            .take(3)
            .try_for_each(|above| File::open(above)?.sync_all())
            .map(|()| file)
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

/// Opens a file if it is whole, and notes its use.
pub(super) fn checked(directory: &Path, hash: Hash) -> Option<File> {
    let mut file = File::open(directory.join(hash.to_string())).ok()?;
    if !digest(&file, |_, _| Ok(())).is_ok_and(|found| found.0 == hash) {
        tracing::warn!("the stored file {hash} is damaged on this node");
        return None;
    }
    drop(file.set_modified(SystemTime::now()));
    file.rewind().ok().map(|()| file)
}

/// The files with their lengths, the last used first. Deletes what an earlier daemon has left unfinished.
pub(super) fn list(directory: &Path) -> Vec<(Hash, u64)> {
    let (own, mut all) = (format!("new-{}-", std::process::id()), Vec::new());
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let (Ok(hash), Ok(found)) = (name.parse(), entry.metadata()) {
            all.push((found.modified().ok(), (hash, found.len())));
        } else if name.starts_with("new-") && !name.starts_with(&own) {
            drop(fs::remove_file(entry.path()));
        }
    }
    all.sort_unstable();
    all.into_iter().rev().map(|one| one.1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_file_systems_are_not_local() {
        let is_local = |fs_type: &str| {
            let mut all = mounts::parse(&fs::read(MOUNTS).unwrap());
            for one in all.iter_mut().filter(|m| m.path == b"/proc") {
                one.fs_type = fs_type.into();
            }
            must_be_local("/proc/self".as_ref(), &all).is_ok()
        };
        assert!(is_local("ext4"));
        for fs_type in ["nfs4", "lustre", "gpfs", "virtiofs", "fuse.sshfs"] {
            assert!(!is_local(fs_type), "{fs_type}");
        }
    }
}
