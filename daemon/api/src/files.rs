// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssid` and `ssi-files` know of the cluster as files.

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
