// SPDX-License-Identifier: MIT OR Apache-2.0

//! A *marker* is a drop-in for a parked service that the boot would start. It has the service wait for the resume.
//!
//! If the service starts anew nevertheless, that start removes the marker. Its image is outdated then, and never resumes.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::Unit;
use crate::process::unit_file::write_or_remove;

const NAME: &str = "zz-ssid-parked.conf";

fn path(directory: &Path, unit: &Unit) -> PathBuf {
    directory.join(format!("system/{}.d/{NAME}", unit.name))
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
    let settings = format!(
        "[Unit]\nAfter=ssid-resume.service\n[Service]\nExecStartPre=+-/bin/rm -f {top}/system/%n.d/{NAME}\n"
    );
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
