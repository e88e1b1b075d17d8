// SPDX-License-Identifier: MIT OR Apache-2.0

//! Looks at all files of a directory that is about to be copied or shared.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use rustix::fs::{AtFlags, CWD, FileType, IFlags, Statx, StatxFlags, lgetxattr, statx};
use rustix::io::Errno;
use unum_volume::{COPY_ON_PARTITION, Owners};

use crate::job::Control;

pub const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];
/// At the top of a partition, these belong to the file system or to Unum.
pub const NOT_COPIED: [&str; 3] = ["aquota.user", "aquota.group", COPY_ON_PARTITION];
/// The flags of chattr(1) that are kept. statx(2) has the same bits for them.
const KEPT: IFlags = IFlags::IMMUTABLE
    .union(IFlags::APPEND)
    .union(IFlags::NODUMP);

#[derive(Default)]
pub struct Survey {
    pub bytes: u64,
    pub files: u64,
    pub with_acl: u64,
    pub owners: Owners,
    /// The files with flags, relative to the top.
    pub flagged: Vec<(PathBuf, IFlags)>,
    /// The file that has changed last, and the second of that. Times in the future are of a clock that was wrong.
    pub newest: Option<(i64, PathBuf)>,
}

fn look(path: &Path) -> rustix::io::Result<Statx> {
    statx(
        CWD,
        path,
        AtFlags::SYMLINK_NOFOLLOW,
        StatxFlags::BASIC_STATS,
    )
}

fn flags(file: &Statx) -> IFlags {
    let bits = file.stx_attributes.bits() & u64::from(KEPT.bits());
    IFlags::from_bits_truncate(bits.try_into().unwrap_or(0))
}

pub fn now_s() -> i64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.as_secs().cast_signed()
}

/// The entries of a directory can be renamed.
pub fn must_be_movable(directory: &Path) -> Result<()> {
    let entries = fs::read_dir(directory)?.flatten();
    for entry in entries.filter(|entry| !is_left_out(&entry.file_name())) {
        let path = entry.path();
        ensure!(
            !flags(&look(&path)?).intersects(IFlags::IMMUTABLE | IFlags::APPEND),
            "{path:?} cannot be set aside: run `chattr -ia` on it"
        );
    }
    Ok(())
}

fn is_left_out(name: &OsStr) -> bool {
    NOT_COPIED.iter().any(|one| name == *one)
}

impl Survey {
    /// A directory that does not exist is empty. Files that go meanwhile are left out.
    pub fn of(top: &Path, control: &Control) -> Result<Self> {
        let (mut survey, mut linked) = (Self::default(), BTreeSet::new());
        let (mut todo, mut device) = (vec![top.to_owned()], None);
        let mut buffer = vec![0; 1 << 16];
        while let Some(path) = todo.pop() {
            control.go_on()?;
            let file = match look(&path) {
                Err(Errno::NOENT) => continue,
                file => file.map_err(|e| anyhow!("{e}, so it cannot read {path:?}"))?,
            };
            let own = (file.stx_dev_major, file.stx_dev_minor);
            ensure!(
                *device.get_or_insert(own) == own,
                "{} has subvolumes or mounts, such as {path:?}",
                top.display()
            );
            let kind = FileType::from_raw_mode(file.stx_mode.into());
            if kind.is_dir() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                let entries = entries.filter(|one| path != top || !is_left_out(&one.file_name()));
                todo.extend(entries.map(|entry| entry.path()));
            } else if file.stx_nlink > 1 && !linked.insert(file.stx_ino) {
                continue;
            }
            survey.count(&file, &path, &mut buffer);
            // Links inherit flags from their directories, but nothing can set theirs.
            if (kind.is_dir() || kind.is_file()) && !flags(&file).is_empty() {
                let name = path.strip_prefix(top)?.to_owned();
                survey.flagged.push((name, flags(&file)));
            }
        }
        Ok(survey)
    }

    fn count(&mut self, file: &Statx, path: &Path, buffer: &mut [u8]) {
        self.files += 1;
        self.bytes += file.stx_blocks * 512;
        self.owners.users.insert(file.stx_uid);
        self.owners.groups.insert(file.stx_gid);
        let mut has_acl = false;
        for name in ACLS {
            if let Ok(length) = lgetxattr(path, name, &mut *buffer) {
                has_acl = true;
                add_named(&mut self.owners, &buffer[..length]);
            }
        }
        self.with_acl += u64::from(has_acl);
        let changed = file.stx_ctime.tv_sec;
        if self.newest.as_ref().is_none_or(|one| changed > one.0) && changed < now_s() + 60 {
            self.newest = Some((changed, path.to_owned()));
        }
    }
}

/// An ACL has a version of four bytes, and entries of a tag, the rights and an ID.
fn add_named(owners: &mut Owners, acl: &[u8]) {
    const USER: u8 = 2;
    const GROUP: u8 = 8;
    for &[tag, _, _, _, ref id @ ..] in acl.get(4..).unwrap_or_default().as_chunks::<8>().0 {
        match tag {
            USER => owners.users.insert(u32::from_le_bytes(*id)),
            GROUP => owners.groups.insert(u32::from_le_bytes(*id)),
            _ => false,
        };
    }
}
