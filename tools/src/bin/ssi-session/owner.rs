// SPDX-License-Identifier: MIT OR Apache-2.0

//! Who may change the mounts of this namespace. Others can be in it, as after `sudo -u`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

const DIRECTORY: &str = "/run/ssid/sessions";

/// A link and its text. Later namespaces get the number in its name, so the links stay few. None gets the number in its text.
fn record(uid: u32) -> io::Result<(PathBuf, PathBuf)> {
    let namespace = fs::metadata("/proc/self/ns/mnt")?.ino();
    let unique = StatxFlags::from_bits_retain(nix::libc::STATX_MNT_ID_UNIQUE);
    let root = statx(CWD, "/", AtFlags::empty(), unique)?.stx_mnt_id;
    Ok((
        Path::new(DIRECTORY).join(namespace.to_string()),
        format!("{root} {uid}").into(),
    ))
}

pub fn set(uid: u32) -> io::Result<()> {
    let (link, text) = record(uid)?;
    let _ = DirBuilder::new().mode(0o700).create(DIRECTORY);
    let _ = fs::remove_file(&link);
    symlink(text, link)
}

pub fn set_by_login() -> io::Result<()> {
    set(fs::read_to_string("/proc/self/loginuid")?
        .trim()
        .parse()
        .map_err(io::Error::other)?)
}

pub fn is(uid: u32) -> bool {
    record(uid).is_ok_and(|(link, text)| fs::read_link(link).is_ok_and(|found| found == text))
}
