// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssid`, `ssictl` and `ssi-session` know of cluster sessions.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ssi::dsm::wire::MOUNT_POINT;

/// The program that creates sessions. It needs more rights than its users.
pub const SESSION: &str = "/usr/libexec/ssi-session";
/// The source of the view on `/proc` in `mountinfo`, by which a session is recognized.
pub const SOURCE: &str = "unum";
/// A link to the directory in which sessions have their `/tmp` and `/var/tmp`. `ssid` creates it if its configuration names
/// such a directory.
pub const COMMON_TMP: &str = "/run/ssid/common-tmp";
/// The parts of that directory, and where a session has them.
pub const COMMON_DIRECTORIES: [(&str, &str); 2] = [("tmp", "/tmp"), ("var-tmp", "/var/tmp")];

/// Whether this machine has mounted the file system that sessions have on `/dev/shm`, on [`MOUNT_POINT`].
pub fn has_common_shm() -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let place = Path::new(MOUNT_POINT);
    device(place).is_some_and(|own| place.parent().and_then(device) != Some(own))
}
