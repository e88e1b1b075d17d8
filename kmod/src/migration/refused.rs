// SPDX-License-Identifier: GPL-2.0-only

//! Why the target has refused a migration.

use crate::capture::Refusal;
use crate::proto::migration::Step;
use crate::proto::uapi::Reason;
use crate::sys::prelude::*;
use kernel::str::{BStr, CString};

/// Converts the target's errno, the number of the step that failed, and the path with which it failed to the reason that the
/// user gets.
pub(super) fn refused(errno: u32, step: u64, path: &[u8]) -> Refusal {
    let is = |e: &Error| e.to_errno().unsigned_abs() == errno;
    if [ENOENT, ENOTDIR].iter().any(is) {
        // A directory, a device or a mapped file that existed a moment ago.
        return Refusal::named(Reason::MissingPath, 0, path);
    }
    if is(&crate::segments::room::NO_ROOM) {
        return Refusal::no_room_for_segments();
    }
    if is(&ENOLCK) && !path.is_empty() {
        let text = CString::try_from_fmt(fmt!("it cannot lock {}", BStr::from_bytes(path)));
        let text = text.as_ref().map_or(path, |text| text.to_bytes());
        return Refusal::named(Reason::TargetRefused, errno.into(), text);
    }
    if is(&EPERM) && path == b"io_uring" {
        let text = b"it does not let this user have io_uring";
        return Refusal::named(Reason::TargetRefused, errno.into(), text);
    }
    if is(&EPERM) {
        return Refusal::new(Reason::Rights);
    }
    if is(&EACCES) {
        return Refusal::named(Reason::Forbidden, 0, path);
    }
    if is(&ESTALE) && !path.is_empty() {
        let text = CString::try_from_fmt(fmt!("{} differs there", BStr::from_bytes(path)));
        let text = text.as_ref().map_or(path, |text| text.to_bytes());
        return Refusal::named(Reason::TargetRefused, errno.into(), text);
    }
    if is(&EEXIST) && !path.is_empty() {
        // That of a file in `/dev/shm` comes without its first character. A System V object has no path.
        let top = if path.starts_with(b"dev/") { "/" } else { "" };
        let text = CString::try_from_fmt(fmt!("it has {top}{} already", BStr::from_bytes(path)));
        let text = text.as_ref().map_or(path, |text| text.to_bytes());
        return Refusal::named(Reason::TargetRefused, errno.into(), text);
    }
    if is(&EADDRNOTAVAIL) {
        let text = CString::try_from_fmt(fmt!("it cannot listen on {}", BStr::from_bytes(path)));
        let text = text.as_ref().map_or(path, |text| text.to_bytes());
        return Refusal::named(Reason::TargetRefused, errno.into(), text);
    }
    if is(&EADDRINUSE) {
        let port = BStr::from_bytes(if path.is_empty() { b"a port" } else { path });
        let text = CString::try_from_fmt(fmt!("it cannot bind {port}"));
        let text = text.as_ref().map_or(path, |text| text.to_bytes());
        return Refusal::named(Reason::TargetRefused, errno.into(), text);
    }
    let what = Step::failed(step);
    Refusal::named(Reason::TargetRefused, errno.into(), what.as_bytes())
}
