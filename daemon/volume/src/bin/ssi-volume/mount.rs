// SPDX-License-Identifier: MIT OR Apache-2.0

//! The mount point of a volume: what is mounted there, who uses it, and whether the server answers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use serde::Deserialize;
use unum_volume::{DIRECTORY, RESTRICTIONS, Record};

use crate::machine::output;

/// A new server ends its grace period when all clients have called. An idle one would do that only once a minute.
const ASK_EVERY: Duration = Duration::from_secs(2);
const ANSWER_IN: Duration = Duration::from_secs(20);
/// Of NFS and CephFS.
const MAGICS: [i64; 2] = [0x6969, 0x00c3_6400];
const MAX_NAMED: usize = 20;
const LOCAL: [&str; 7] = ["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs"];

#[derive(Deserialize)]
struct Mounted {
    target: String,
    source: Option<String>,
    fstype: String,
    /// The directory of the file system that it shows.
    fsroot: String,
    #[serde(rename = "maj:min")]
    device: String,
    #[serde(rename = "vfs-options")]
    options: String,
}

/// The mounts that a process sees.
fn table(pid: u32) -> Result<Vec<Mounted>> {
    let mut all: serde_json::Value = output(
        "60",
        &[
            "findmnt",
            "--json",
            "--list",
            "--output=TARGET,SOURCE,FSTYPE,FSROOT,MAJ:MIN,VFS-OPTIONS",
            &format!("--task={pid}"),
        ],
    )?
    .parse()?;
    Ok(serde_json::from_value(all["filesystems"].take())?)
}

pub fn is_mounted(record: &Record) -> Result<bool> {
    let is_same =
        |source: &String| source.trim_end_matches('/') == record.what().trim_end_matches('/');
    Ok(table(std::process::id())?.iter().any(|m| {
        m.target == record.mount
            && (m.fstype == "ceph" && record.source.is_some()
                || m.source.as_ref().is_some_and(is_same))
    }))
}

/// The mount that has this path.
fn above<'a>(all: &'a [Mounted], path: &Path) -> Option<&'a Mounted> {
    let all = all.iter().filter(|m| path.starts_with(&m.target));
    all.max_by_key(|m| m.target.len())
}

fn is_mount_that(path: &Path, is: impl Fn(&Mounted) -> bool) -> Result<bool> {
    let all = table(std::process::id())?;
    Ok(above(&all, path).is_some_and(|m| Path::new(&m.target) == path && is(m)))
}

pub fn is_local_mount(path: &Path) -> Result<bool> {
    is_mount_that(path, |m| LOCAL.contains(&m.fstype.as_str()))
}

pub fn is_read_only_mount(path: &str) -> Result<bool> {
    is_mount_that(path.as_ref(), |m| m.options.starts_with("ro"))
}

/// Those of [`RESTRICTIONS`] that hold for this path.
pub fn restrictions(path: &str) -> Result<BTreeSet<String>> {
    let all = table(std::process::id())?;
    let options = above(&all, path.as_ref()).map_or("", |m| &m.options);
    let found = options.split(',').filter(|one| RESTRICTIONS.contains(one));
    Ok(found.map(str::to_owned).collect())
}

/// The kernel's name for the block device that has this path.
pub fn device_name(path: &Path) -> Option<String> {
    let file = statx(CWD, path, AtFlags::empty(), StatxFlags::empty()).ok()?;
    let link = format!(
        "/sys/dev/block/{}:{}",
        file.stx_dev_major, file.stx_dev_minor
    );
    Some(fs::read_link(link).ok()?.file_name()?.to_str()?.to_owned())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    all.map(|entry| entry.path())
}

fn processes() -> impl Iterator<Item = (u32, PathBuf)> {
    entries(Path::new("/proc"))
        .filter_map(|dir| Some((dir.file_name()?.to_str()?.parse().ok()?, dir)))
}

/// What is written through a bind mount, as in a container, would not reach the volume. `above` is the mount that has `path`.
fn must_have_one_name(path: &Path, above: &Mounted) -> Result<()> {
    let root = Path::new(&above.fsroot).join(path.strip_prefix(&above.target)?);
    let spaces = BTreeMap::from_iter(
        processes().filter_map(|(pid, dir)| Some((dir.join("ns/mnt").read_link().ok()?, pid))),
    );
    for pid in spaces.into_values() {
        for m in table(pid).unwrap_or_default() {
            if let Ok(below) = Path::new(&m.fsroot).strip_prefix(&root)
                && m.device == above.device
                && path.join(below) != Path::new(&m.target)
                && !Path::new(&m.target).starts_with(DIRECTORY)
            {
                bail!(
                    "{} is in use: process {pid} has it, or a part, mounted on {}",
                    path.display(),
                    m.target.escape_debug()
                );
            }
        }
    }
    Ok(())
}

/// No mount shows the volume at another place. Such a one would outlive its removal.
pub fn must_not_be_bound(record: &Record) -> Result<()> {
    let all = table(std::process::id())?;
    let path = Path::new(&record.mount);
    let own = above(&all, path).filter(|m| m.target == record.mount && m.fstype.starts_with("nfs"));
    own.filter(|_| record.source.is_none())
        .map_or(Ok(()), |own| must_have_one_name(path, own))
}

/// It is on a local disk, has no mounts below it, and nobody uses it.
pub fn must_be_free(path: &str) -> Result<()> {
    let all = table(std::process::id())?;
    let above = above(&all, path.as_ref());
    let below = all
        .iter()
        .find(|m| m.target != path && Path::new(&m.target).starts_with(path));
    if let Some(m) = above
        .filter(|m| !LOCAL.contains(&m.fstype.as_str()))
        .or(below)
    {
        bail!("{path} is in use: {} is mounted on {}", m.fstype, m.target);
    }
    above.map_or(Ok(()), |above| must_have_one_name(Path::new(path), above))?;
    must_be_unused(path)
}

/// Reads only names, so a dead server does not hold it up.
pub fn must_be_unused(path: &str) -> Result<()> {
    let user = |(pid, dir): (u32, PathBuf)| {
        let mut links = entries(&dir.join("fd")).chain([dir.join("cwd")]);
        let maps = || {
            String::from_utf8_lossy(&fs::read(dir.join("maps")).unwrap_or_default())
                .contains(&format!("  {path}/"))
        };
        let uses =
            links.any(|link| link.read_link().is_ok_and(|file| file.starts_with(path))) || maps();
        uses.then(|| label(pid, &dir))
    };
    let users = Vec::from_iter(processes().filter_map(user).take(5));
    ensure!(
        users.is_empty(),
        "{path} is in use by {}: end these processes, or have them `cd /`",
        users.join(", ")
    );
    Ok(())
}

fn label(pid: u32, dir: &Path) -> String {
    let name = fs::read_to_string(dir.join("comm")).unwrap_or_default();
    format!("{pid} {}", name.trim().escape_debug())
}

/// Whether the server still has the file behind this link of `/proc`, and no name for it.
fn is_unlinked(pid: u32, link: &Path) -> bool {
    let (how, what) = (AtFlags::STATX_FORCE_SYNC, StatxFlags::NLINK);
    let descriptor = || {
        let number = link.file_name()?.to_str()?.parse().ok()?;
        let process = pidfd_open(Pid::from_raw(pid.cast_signed())?, PidfdFlags::empty()).ok()?;
        pidfd_getfd(process, number, PidfdGetfdFlags::empty()).ok()
    };
    match statx(CWD, link, how, what) {
        Ok(file) => file.stx_nlink == 0,
        // No path leads to a file that is known to have no name. A descriptor tells that from one that is lost already.
        Err(Errno::STALE) => {
            descriptor().is_none_or(|file| statx(file, "", how | AtFlags::EMPTY_PATH, what).is_ok())
        }
        Err(_) => false,
    }
}

/// Names the first few processes with a file below `path` that another node has deleted or replaced. Only nfsd keeps such a file.
pub fn unlinked(path: &str) -> Vec<String> {
    let (mut verdicts, mut found) = (BTreeMap::new(), Vec::new());
    for (pid, dir) in processes() {
        let mut links = entries(&dir.join("fd")).chain(entries(&dir.join("map_files")));
        let lost = links.find_map(|link| {
            let name = link
                .read_link()
                .ok()
                .filter(|name| name.starts_with(path))?;
            let is_lost = match statx(CWD, &link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO) {
                Ok(file) => *verdicts
                    .entry(file.stx_ino)
                    .or_insert_with(|| is_unlinked(pid, &link)),
                Err(_) => is_unlinked(pid, &link),
            };
            is_lost.then_some(name)
        });
        found.extend(lost.map(|name| {
            let name = name.to_string_lossy();
            let name = String::from_iter(name.trim_end_matches(" (deleted)").chars().take(200));
            format!(
                "{} would lose {name:?}, which it has open, and which was deleted or replaced",
                label(pid, &dir)
            )
        }));
    }
    if found.len() > MAX_NAMED {
        let more = found.split_off(MAX_NAMED).len();
        found.push(format!("{more} more processes would lose such files"));
    }
    found
}

/// The bytes and the inodes, each with the hundredths that are used.
type Usage = [(u64, u64); 2];

/// Asks the server again and again.
pub struct Probe(Arc<Mutex<Option<(Instant, Usage)>>>);

impl Probe {
    pub fn start(path: String) -> Self {
        let probe = Self(Arc::default());
        let last = Arc::clone(&probe.0);
        thread::spawn(move || {
            loop {
                let found = rustix::fs::statfs(&path)
                    .ok()
                    .filter(|fs| MAGICS.contains(&fs.f_type));
                let usage = found.map(|fs| {
                    let used = |free: u64, all: u64| {
                        100_u64.saturating_sub(free.saturating_mul(100) / all.max(1))
                    };
                    [
                        (
                            fs.f_blocks * fs.f_bsize.unsigned_abs(),
                            used(fs.f_bavail, fs.f_blocks),
                        ),
                        (fs.f_files, used(fs.f_ffree, fs.f_files)),
                    ]
                });
                if let Ok(mut last) = last.lock() {
                    *last = usage.map(|usage| (Instant::now(), usage));
                }
                thread::sleep(ASK_EVERY);
            }
        });
        probe
    }

    /// Nothing unless the volume is mounted, and answers.
    pub fn usage(&self) -> Option<Usage> {
        self.0
            .lock()
            .ok()?
            .filter(|last| last.0.elapsed() < ANSWER_IN)
            .map(|last| last.1)
    }
}
