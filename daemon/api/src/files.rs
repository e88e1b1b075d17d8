// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssid` and `ssi-files` know of the cluster as files.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::{fs, io};

/// Where the tree is mounted.
pub const MOUNT_POINT: &str = "/ssi";
/// The source of that mount.
pub const SOURCE: &str = "unum";
/// The socket for the 9P clients of this machine. It lies beside that of the daemon, like the next two.
pub const LOCAL: &str = "9p";
/// The socket to which the daemon passes the clients of other machines.
pub const REMOTE: &str = "9p-remote";
/// The socket by which the daemon notices the end of the server.
pub const WATCH: &str = "9p-watch";

/// Removes the socket that an earlier run has left. Its path is configured, so it may name somebody's file.
///
/// # Errors
/// When something is still there.
pub fn remove_socket(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.file_type().is_socket() => fs::remove_file(path),
        Ok(_) => Err(io::Error::other(format!(
            "{} exists, and is no socket",
            path.display()
        ))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
    }
}
