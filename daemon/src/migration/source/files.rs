// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files that the processes of a migration have mapped or only read. The target compares them with its own files, and gets a
//! copy of each one that it lacks.

use std::collections::HashSet;
use std::fs::{self, File, Metadata};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::stat::{major, minor};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use prost::Message;
use ssi::proto::account_cache;
use ssi::proto::uapi::{FileId, MAX_READ_BYTES};

use crate::migration::file_hashes::{FileHashes, Reading, Sha256, open_regular};
use crate::migration::intent::Medium;
use crate::migration::same_file::{Servers, copy_bytes};
use crate::migration::state::Selection;
use crate::migration::tree_user;
use crate::module::segments;
use crate::process::proc::{self, DELETED};
use crate::transport::messages;
use crate::worker::{Lost, Worker};

/// Total size of the files in one request. Leaves space for the rest of the message.
const MAX_NAMED_BYTES: usize = messages::MAX_MESSAGE_BYTES - 64 * 1024;
/// A larger file of a file server gets no hash for a live move. Both nodes would have to fetch all of it, and the libraries of
/// PyTorch have gigabytes. The target recognises it by its inode.
const MAX_SERVED_BYTES: u64 = 32 << 20;

/// A regular file of one of the processes.
struct Used {
    id: FileId,
    /// Its link in `/proc`.
    link: PathBuf,
    /// The path that it has, or had last.
    path: Vec<u8>,
    is_deleted: bool,
    /// Whether a file of the target can take its place.
    may_be_equal: bool,
    metadata: Metadata,
}

impl Used {
    /// Without an `id`, the file has that of stat(2).
    fn at(link: PathBuf, id: Option<FileId>) -> Option<Self> {
        let shown = fs::read_link(&link).ok()?.into_os_string().into_vec();
        if !shown.starts_with(b"/") || account_cache::invalid(&shown).is_some() {
            return None;
        }
        let metadata = fs::metadata(&link).ok().filter(Metadata::is_file)?;
        Some(Self {
            id: id.unwrap_or(FileId {
                major: u32::try_from(major(metadata.dev())).ok()?.into(),
                minor: u32::try_from(minor(metadata.dev())).ok()?.into(),
                ino: metadata.ino().into(),
            }),
            link,
            path: shown.strip_suffix(DELETED).unwrap_or(&shown).to_vec(),
            is_deleted: shown.ends_with(DELETED),
            may_be_equal: !shown.starts_with(b"/memfd:") && !proc::is_deleted_on_nfs(&shown),
            metadata,
        })
    }

    fn device(&self) -> (u64, u64) {
        (self.id.major.get().into(), self.id.minor.get().into())
    }

    fn is_in_memory(&self) -> bool {
        statfs(&self.link).is_ok_and(|fs| fs.filesystem_type() == TMPFS_MAGIC)
    }

    /// The hash and the length of the file, if the user may read it. Its process runs, so the link may lead to another file by now.
    fn content(&self, reading: &mut Reading<'_>, worker: &Worker) -> Option<(Sha256, u64)> {
        let handle = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(&self.link)
            .ok()?;
        let (found, file) = worker
            .try_keep(OwnedFd::from(handle), |handle| open_regular(&handle.into()))
            .ok()?;
        let file =
            file.filter(|_| (found.dev, found.ino) == (self.metadata.dev(), self.metadata.ino()))?;
        Some((reading.hash(&file, &found).ok()?, found.bytes))
    }

    fn describe(
        self,
        reading: &mut Reading<'_>,
        servers: &Servers,
        worker: Option<&Worker>,
        to: Medium,
    ) -> (FileId, messages::File) {
        let identity = servers.identity(self.device(), &self.metadata.clone().into());
        let identity = identity.filter(|_| !self.is_deleted && self.may_be_equal);
        let is_known =
            to == Medium::Node && identity.is_some() && self.metadata.len() > MAX_SERVED_BYTES;
        let content = worker
            .filter(|_| self.may_be_equal && !is_known)
            .and_then(|worker| self.content(reading, worker));
        let file = messages::File {
            identity: identity.filter(|_| content.is_none()),
            path: self.path,
            sha256: content.map(|c| c.0.to_vec()).unwrap_or_default(),
            size: content.map_or(self.metadata.len(), |c| c.1),
            copy_bytes: copy_bytes(&self.link, &self.metadata),
            owner: Some(self.metadata.uid()),
        };
        let mut id = self.id;
        if self.is_deleted {
            id.major |= FileId::DELETED;
        }
        (id, file)
    }
}

fn numbers(id: FileId) -> (u32, u32, u64) {
    (id.major.get(), id.minor.get(), id.ino.get())
}

/// Whether the file behind a link in `/proc` was opened for reading only. The link has these permissions.
fn is_only_read(link: &Path) -> bool {
    let access = |link: Metadata| link.mode() & (libc::S_IRUSR | libc::S_IWUSR);
    fs::symlink_metadata(link).is_ok_and(|link| access(link) == libc::S_IRUSR)
}

/// The file of a mapping, unless it is shared memory.
fn mapped(pid: u32, mapping: &proc::Mapped, segments: Option<(u64, u64)>) -> Option<Used> {
    let file = Used::at(proc::mapping(pid, &mapping.range), Some(mapping.id))?;
    let is_shared =
        segments == Some(file.device()) || mapping.is_shared && !is_only_read(&file.link);
    (!is_shared).then_some(file)
}

/// The files of this node that a process has open for reading.
fn only_read(pid: u32) -> impl Iterator<Item = Used> {
    let directory = proc::living(pid);
    crate::process::ties::file_descriptors(pid)
        .into_iter()
        .filter_map(move |fd| {
            let link = directory.join(format!("fd/{fd}"));
            is_only_read(&link).then_some(())?;
            let about = fs::read_to_string(directory.join(format!("fdinfo/{fd}"))).ok()?;
            (!about.contains("ssi-node:")).then(|| Used::at(link, None))?
        })
}

fn used_by(pids: &[u32], for_good: bool, servers: &Servers) -> Vec<Used> {
    let (mut all, mut known) = (Vec::new(), HashSet::new());
    let segments = segments::device();
    for &pid in pids {
        let mappings = proc::mapped_with_deleted(pid).unwrap_or_default();
        for mapping in &mappings {
            if !known.contains(&numbers(mapping.id))
                && let Some(file) = mapped(pid, mapping, segments)
            {
                known.insert(numbers(file.id));
                all.push(file);
            }
        }
        // The rule of the module, as far as /proc shows it. A copy goes along in each move.
        all.extend(only_read(pid).filter(|file| {
            let data = file.metadata.blocks().saturating_mul(512);
            let is_local = !servers.has(file.device()) && segments != Some(file.device());
            is_local
                && (for_good || file.metadata.nlink() == 0 && file.is_in_memory())
                && (1..=MAX_READ_BYTES).contains(&data.min(file.metadata.len()))
                && known.insert(numbers(file.id))
        }));
    }
    all
}

/// Describes the files of which the target may need a copy. Returns `None` if the files of others are being read for too long, or
/// a file server does not answer.
pub(super) async fn mapped_files(
    file_hashes: &Arc<FileHashes>,
    selection: Selection,
) -> Option<Result<Vec<(FileId, messages::File)>, Lost>> {
    let job = move |reading: &mut Reading<'_>| {
        let pids = selection.processes();
        let servers = Servers::now();
        let user = pids.first().and_then(|pid| tree_user::of(*pid));
        let worker = user.map(|user| reading.worker(user));
        let mut used = used_by(&pids, !selection.intent.forwards, &servers);
        // Not all may get a hash. Those of a file server can do without.
        used.sort_by_key(|file| (servers.has(file.device()), file.metadata.len()));
        let (mut all, mut named, mut rest) = (Vec::new(), 0, 0_u64);
        for file in used {
            if named < MAX_NAMED_BYTES && all.len() + 1 < messages::MAX_FILES {
                let (id, file) =
                    file.describe(reading, &servers, worker.as_ref(), selection.intent.to);
                named += file.encoded_len() + 4;
                all.push((id, file));
            } else {
                rest = rest.saturating_add(copy_bytes(&file.link, &file.metadata));
            }
        }
        // Those that do not fit are copied. They count as one file that no target has.
        if let Some(&(id, _)) = all.first().filter(|_| rest != 0) {
            let others = messages::File {
                path: b"/".to_vec(),
                copy_bytes: rest,
                ..messages::File::default()
            };
            all.push((id, others));
        }
        worker
            .map_or(Ok(()), |worker| worker.must_be_alive())
            .map(|()| all)
    };
    file_hashes.job(job).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_the_file_that_was_seen_is_hashed_and_only_if_its_user_may_read_it() {
        let dir = tempfile::tempdir().unwrap();
        let [seen, other, link] = ["seen", "other", "link"].map(|name| dir.path().join(name));
        let write = |path, mode| {
            fs::write(path, "data").unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let user = Worker::new(crate::sys::FileUser::without_groups(65534));
        let hashes = FileHashes::default();
        write(&seen, 0o644);
        symlink(&seen, &link).unwrap();
        let used = Used::at(link.clone(), None).unwrap();
        let is_hashed = || used.content(&mut hashes.reading(), &user).is_some();
        assert!(is_hashed());
        write(&seen, 0o600);
        assert!(!is_hashed());
        write(&other, 0o644);
        fs::remove_file(&link).unwrap();
        symlink(&other, &link).unwrap();
        assert!(!is_hashed());
    }
}
