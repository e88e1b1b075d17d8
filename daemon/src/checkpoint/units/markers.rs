// SPDX-License-Identifier: MIT OR Apache-2.0

//! A *marker* is a drop-in for a parked service that the boot would start. It has the service wait for the resume.
//!
//! If the service starts anew nevertheless, that start removes the marker. Its image is outdated then, and never resumes.
//!
//! The manager of a user cannot wait for a unit of the machine. So it skips the start while programs are being resumed.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::Unit;
use crate::process::unit_file::write_or_remove;

const NAME: &str = "zz-ssid-parked.conf";
/// How the name begins for a service of a user. Their UID follows.
const OF_USER: &str = "zz-ssid-parked-";

fn path(directory: &Path, unit: &Unit) -> PathBuf {
    directory.join(match unit.user {
        Some(uid) => format!("user/{}.d/{OF_USER}{uid}.conf", unit.name),
        None => format!("system/{}.d/{NAME}", unit.name),
    })
}

fn first_line(unit: &Unit) -> String {
    let main = unit.main;
    format!(
        "# Process {main} of this service is parked. Its resume or the next start removes this file.\n"
    )
}

/// Writes it below the `directory` with the units of systemd, so that it outlasts a loss of power.
pub(super) fn write(directory: &Path, unit: &Unit) -> io::Result<()> {
    let (path, top) = (path(directory, unit), directory.display());
    let settings = match unit.user {
        // The managers of all users read it.
        Some(uid) => format!(
            "[Service]\nExecCondition=+/usr/bin/test %U != {uid} -o ! -e /run/ssid/resuming\n"
        ),
        None => format!(
            "[Unit]\nAfter=ssid-resume.service\n[Service]\nExecStartPre=+-/bin/rm -f {top}/system/%n.d/{NAME}\n"
        ),
    };
    write_or_remove((path.clone(), first_line(unit) + &settings))?;
    let mut levels = path.ancestors().take(3);
    levels.try_for_each(|level| File::open(level)?.sync_all())
}

pub(super) fn exists(directory: &Path, unit: &Unit) -> bool {
    fs::read_to_string(path(directory, unit)).is_ok_and(|text| text.starts_with(&first_line(unit)))
}

pub(super) fn remove(directory: &Path, unit: &Unit) {
    if exists(directory, unit) {
        drop(write_or_remove((path(directory, unit), String::new())));
    }
}

/// Removes the markers of users' services that are not `awaited`. A loss of power may have left them, and no start removes them.
pub(super) fn sweep(directory: &Path, awaited: impl Fn() -> BTreeSet<(Option<u32>, String)>) {
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let key = |path: &Path| {
        let uid = path.file_stem()?.to_str()?.strip_prefix(OF_USER)?;
        let unit = path.parent()?.file_stem()?.to_str()?;
        Some((Some(uid.parse().ok()?), unit.to_owned()))
    };
    let awaited = LazyCell::new(awaited);
    for file in entries(directory.join("user")).flat_map(|one| entries(one.path())) {
        if key(&file.path()).is_some_and(|key| !awaited.contains(&key)) {
            drop(write_or_remove((file.path(), String::new())));
        }
    }
}
