// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells the store from any other directory at its path, such as a bare mount point. Blocks.
//!
//! A store gets a file with a random identity when it is first written to. The state directory has a record of that identity, and of the
//! file system on which it was seen. Without a record for its path, a directory is the store unless systemd knows of a missing mount.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use serde::{Deserialize, Serialize};

use super::{Store, is_id, make_directory, names_in, replace};
use crate::base::{command, random};
use crate::checkpoint::error::Missing;
use crate::checkpoint::lock;
use crate::transport::messages::checkpoint::Purpose;

/// The file in the store.
const IDENTITY: &str = "identity";
/// The file beside the state, and its format.
const RECORD: &str = "store.json";
const FORMAT: u32 = 1;
/// The file beside that with the process IDs of the images.
const IDS: &str = "store.ids";
/// The empty file beside that which exists while the store has parked programs.
const PARKED: &str = "store.parked";
const MAX_LINKS: u32 = 40;

/// A directory at the path of the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Seen {
    format: u32,
    directory: String,
    identity: Option<String>,
    /// The mount point and the ID of its file system.
    mount: String,
    file_system: u64,
}

/// A path without symbolic links, of which the end need not exist.
fn resolved(path: &Path, links: u32) -> PathBuf {
    let of_part = |above: &Path| {
        let real = above.canonicalize().ok().or_else(|| {
            let target = above.parent()?.join(above.read_link().ok()?);
            Some(resolved(&target, links.checked_sub(1)?))
        })?;
        Some(PathBuf::from_iter(
            real.iter().chain(path.strip_prefix(above).ok()?),
        ))
    };
    let found = path.ancestors().find_map(of_part);
    found.unwrap_or_else(|| path.to_owned())
}

impl Seen {
    fn now(directory: &Path) -> io::Result<Self> {
        let identity = match fs::read(directory.join(IDENTITY)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            bytes => Some(String::from_utf8_lossy(&bytes?).trim().to_owned()),
        };
        let (real, mounts) = (resolved(directory, MAX_LINKS), unum_api::mounts::own()?);
        let places = mounts.iter().map(unum_api::mounts::Mounted::place);
        let mount = places.filter(|place| real.starts_with(place)).max();
        let disk = real.ancestors().find_map(|path| statvfs(path).ok());
        Ok(Self {
            format: FORMAT,
            directory: directory.to_string_lossy().into_owned(),
            identity,
            mount: mount.unwrap_or(&real).to_string_lossy().into_owned(),
            file_system: disk.map_or(0, |disk| disk.filesystem_id()),
        })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice::<Self>(bytes).ok();
        parsed.filter(|seen| seen.format == FORMAT)
    }

    /// Whether another directory may take the place of this one. On the same file system, the store has been deleted, and is not late.
    fn admits(&self, now: &Self) -> bool {
        let is_same_disk = (&self.mount, self.file_system) == (&now.mount, now.file_system);
        let is_same_store = match self.identity {
            Some(_) => self.identity == now.identity,
            None => Path::new(&now.mount).starts_with(&self.mount),
        };
        self.directory != now.directory || is_same_disk || is_same_store
    }

    /// The properties of the mount units that would cover this directory, and are not mounted. `None` if systemd is too busy to answer.
    fn missing_mounts(&self) -> Option<Vec<String>> {
        let real = resolved(Path::new(&self.directory), MAX_LINKS);
        let mut below = Vec::from_iter(real.ancestors().filter_map(Path::to_str));
        below.retain(|path| path.len() > self.mount.len());
        if below.is_empty() || !Path::new("/run/systemd/system").exists() {
            return Some(Vec::new());
        }
        let show = ["5", "systemctl", "show", "-pLoadState,Where,Job,After"];
        let text = command::output(show.into_iter().chain(below)).ok()?;
        let text = String::from_utf8_lossy(&text);
        let units = text.split("\n\n");
        let known = units.filter(|unit| property(unit, "LoadState=") == "loaded");
        (!text.is_empty()).then(|| known.map(str::to_owned).collect())
    }
}

fn property<'a>(unit: &'a str, name: &str) -> &'a str {
    let value = unit.lines().find_map(|line| line.strip_prefix(name));
    value.unwrap_or_default()
}

/// Checks that a directory is the store, and keeps the record in `records` up to date.
fn recognize(records: &Path, directory: &Path, will_write: bool) -> io::Result<()> {
    let (record, mut now) = (records.join(RECORD), Seen::now(directory)?);
    let last = fs::read(&record).ok().and_then(|bytes| Seen::parse(&bytes));
    let missing = |why: String| {
        let text = format!("the store of images is not at {}: {why}", now.directory);
        Err(io::Error::other(Missing(text)))
    };
    if last.as_ref() != Some(&now) {
        // A store that was copied to a new disk has left its identity below the mount point.
        let units = now.missing_mounts();
        if let Some(unit) = units.iter().flatten().next() {
            return missing(format!("{} is not mounted", property(unit, "Where=")));
        } else if units.is_none() && last.as_ref().is_some_and(|last| last.mount != now.mount) {
            return missing("systemd does not say whether its disk is mounted".to_owned());
        } else if last.as_ref().is_some_and(|last| !last.admits(&now)) {
            let record = record.display();
            return missing(format!(
                "mount its disk, or run `rm {record}` to make this directory the store"
            ));
        }
    }
    if now.identity.is_none() && (will_write || names_in(directory).iter().any(|name| is_id(name)))
    {
        // A full or read-only disk must not keep programs from resuming.
        now.identity = random::number().map(|n| format!("{n:016x}")).filter(|new| {
            let made = make_directory(directory);
            made.and_then(|()| replace(directory, IDENTITY, new.as_bytes()))
                .is_ok()
        });
    }
    if last.as_ref() != Some(&now) {
        let bytes = serde_json::to_vec(&now)?;
        let made = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(records);
        if let Err(e) = made.and_then(|()| replace(records, RECORD, &bytes)) {
            tracing::warn!("cannot write {}: {e}", record.display());
        }
    }
    Ok(())
}

impl Store {
    /// Checks that the store is at its path, and reads its heads if it has just appeared.
    pub(super) fn look(&self, will_write: bool) -> io::Result<()> {
        let _alone = lock(&self.looking);
        let found = self.records.as_ref().map_or(Ok(()), |records| {
            recognize(records, &self.settings.directory, will_write)
        });
        let heads = (found.is_ok() && !self.is_there()).then(|| self.read_heads());
        let mut state = lock(&self.state);
        state.is_there = found.is_ok();
        if let Some(heads) = heads {
            state.heads = heads;
        }
        found
    }

    pub(in crate::checkpoint) fn must_be_there(&self) -> io::Result<()> {
        self.look(false)
    }

    /// The same, but trusts the last look if that has found it.
    pub(super) fn must_have_appeared(&self) -> io::Result<()> {
        match self.is_there() {
            true => Ok(()),
            false => self.look(false),
        }
    }

    /// What the last look has found. Does not block.
    pub(in crate::checkpoint) fn is_there(&self) -> bool {
        lock(&self.state).is_there
    }

    /// Waits while systemd may be about to mount the disk of the store. Returns whether the store is there.
    pub(in crate::checkpoint) fn await_mount(&self, longest: Duration, has_network: bool) -> bool {
        let is_coming = |unit: &String| {
            !property(unit, "Job=").is_empty()
                && (has_network || !property(unit, "After=").contains("network-online.target"))
        };
        let until = Instant::now() + longest;
        while !self.is_there() {
            let now = Seen::now(&self.settings.directory);
            let waits = Instant::now() < until
                && now.is_ok_and(|now| {
                    let units = now.missing_mounts();
                    units.is_none_or(|units| units.iter().any(is_coming))
                });
            if waits {
                std::thread::sleep(Duration::from_millis(500));
            }
            if self.look(false).is_err() && !waits {
                return false;
            }
        }
        true
    }

    /// Notes what a boot must know while the store is late: the encoded process IDs of the images, and whether programs are parked.
    pub(in crate::checkpoint) fn remember(&self, ids: &[u8]) {
        let Some(records) = &self.records else { return };
        // A park must not wait for this disk, and its shutdown syncs the files.
        if self.remembered_ids() != ids {
            let _ = fs::write(records.join(IDS), ids);
        }
        let mut heads = self.heads().into_iter();
        let _ = match heads.any(|head| head.purpose() == Purpose::Parked && head.trouble.is_empty())
        {
            true => fs::write(records.join(PARKED), ""),
            false => fs::remove_file(records.join(PARKED)),
        };
    }

    /// Whether the store is missing, and had parked programs when it was last seen.
    pub(in crate::checkpoint) fn is_awaited(&self) -> bool {
        let has_parked = |records: &PathBuf| records.join(PARKED).exists();
        !self.is_there() && self.records.as_ref().is_some_and(has_parked)
    }

    pub(in crate::checkpoint) fn remembered_ids(&self) -> Vec<u8> {
        let read = |records: &PathBuf| fs::read(records.join(IDS)).ok();
        self.records.as_ref().and_then(read).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &str = include_str!("../recorded/store-1.json");

    #[test]
    fn a_record_of_format_1_admits_its_store_and_what_an_administrator_has_chosen() {
        let last = Seen::parse(RECORDED.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&last).unwrap(), RECORDED.trim());
        let seen = |directory: &str, identity: Option<&str>, mount: &str, file_system| Seen {
            format: FORMAT,
            directory: directory.into(),
            identity: identity.map(str::to_owned),
            mount: mount.into(),
            file_system,
        };
        let (path, own) = ("/data/images", last.identity.as_deref());
        let unused = seen(path, None, "/data", 7);
        for (what, last, now, admits) in [
            ("bare", &last, seen(path, None, "/", 1), false),
            ("other disk", &last, seen(path, None, "/data", 8), false),
            ("other store", &last, seen(path, Some("1"), "/", 1), false),
            ("copied", &last, seen(path, own, path, 8), true),
            ("deleted", &last, seen(path, None, "/data", 7), true),
            ("configured", &last, seen("/srv", None, "/", 1), true),
            ("unused, bare", &unused, seen(path, None, "/", 1), false),
            ("unused, new disk", &unused, seen(path, None, path, 8), true),
        ] {
            assert_eq!(last.admits(&now), admits, "{what}");
        }
    }

    #[test]
    fn a_link_into_a_missing_disk_is_followed() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("data/images", top.join("link")).unwrap();
        let found = resolved(&top.join("link/more"), MAX_LINKS);
        assert_eq!(found, top.join("data/images/more"));
    }
}
