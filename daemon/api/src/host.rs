// SPDX-License-Identifier: MIT OR Apache-2.0

//! What all programs of Unum need from the machine on which they run. Blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// The one line of a file below the `root` directory of a machine. It is empty if the file cannot be read.
pub(crate) fn line(root: &Path, path: &str) -> String {
    let text = fs::read_to_string(root.join(path)).unwrap_or_default();
    text.trim().to_owned()
}

/// As hostname(1) prints it.
pub fn name() -> String {
    line(Path::new("/"), "proc/sys/kernel/hostname")
}

/// The kernel's ID of this boot of the machine with this `root` directory.
pub fn boot(root: &Path) -> String {
    line(root, "proc/sys/kernel/random/boot_id")
}

/// Gives a file these contents in one step that outlives a power cut. Returns whether it had others.
///
/// # Errors
/// Those of the file system.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(false);
    }
    let new = path.with_added_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(path.with_file_name("."))?
        .sync_all()
        .map(|()| true)
}
