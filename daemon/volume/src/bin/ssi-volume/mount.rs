// SPDX-License-Identifier: MIT OR Apache-2.0

//! The mount point of a volume: what is mounted there, who uses it, and whether the server answers.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde::Deserialize;
use unum_volume::Record;

use crate::machine::output;

/// A new server ends its grace period when all clients have called. An idle one would do that only once a minute.
const ASK_EVERY: Duration = Duration::from_secs(2);
const ANSWER_IN: Duration = Duration::from_secs(20);
/// Of NFS and CephFS.
const MAGICS: [i64; 2] = [0x6969, 0x00c3_6400];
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
}

/// The mounts that a process sees.
fn table(pid: u32) -> Result<Vec<Mounted>> {
    let mut all: serde_json::Value = output(
        "60",
        &[
            "findmnt",
            "--json",
            "--list",
            "--output=TARGET,SOURCE,FSTYPE,FSROOT,MAJ:MIN",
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

/// It is on a local disk, has no mounts below it, and nobody uses it.
pub fn must_be_free(path: &str) -> Result<()> {
    let all = table(std::process::id())?;
    let above = all
        .iter()
        .filter(|m| Path::new(path).starts_with(&m.target))
        .max_by_key(|m| m.target.len());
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
        uses.then(|| {
            format!(
                "{pid} {}",
                fs::read_to_string(dir.join("comm"))
                    .unwrap_or_default()
                    .trim()
                    .escape_debug()
            )
        })
    };
    let users = Vec::from_iter(processes().filter_map(user).take(5));
    ensure!(
        users.is_empty(),
        "{path} is in use by {}: end these processes, or have them `cd /`",
        users.join(", ")
    );
    Ok(())
}

/// The size in bytes, and the hundredths that are used.
type Usage = (u64, u64);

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
                    (
                        fs.f_blocks * fs.f_bsize.unsigned_abs(),
                        100_u64.saturating_sub(fs.f_bavail * 100 / fs.f_blocks.max(1)),
                    )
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
