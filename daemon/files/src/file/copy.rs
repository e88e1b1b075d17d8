// SPDX-License-Identifier: MIT OR Apache-2.0

//! The permissions that root sees on values, and so gives to their copies in a backup.
//!
//! The kernel checks them for all users for as long as root has the file in use. So they admit the administrators, and everybody if a
//! rule lets others write.

use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::json;
use unum_api::access::RulesReply;

use crate::daemon::Daemon;
use crate::lock;
use crate::place::Place;

const FRESH_FOR: Duration = Duration::from_secs(3);
/// Longest wait for the rules. `ls -l /ssi` must work without a quorum.
const RULES_IN: Duration = Duration::from_secs(1);

/// The last answer of [`only_writers`], and its time.
static KNOWN: Mutex<Option<(Instant, Option<u64>)>> = Mutex::new(None);

/// The GID of the administrators, unless a rule lets others write.
fn only_writers(daemon: &mut Daemon) -> Option<u64> {
    let deadline = daemon.deadline.replace(Instant::now() + RULES_IN);
    let rules = daemon.ask::<RulesReply>("Rules", json!({}));
    daemon.deadline = deadline;
    if rules.is_ok_and(|all| all.rules.iter().any(|r| r.allow && r.action == "write")) {
        return None;
    }
    let mut getent = Command::new("timeout");
    getent
        .args(["3", "getent", "group", "ssi"])
        .stdin(Stdio::null());
    let entry = getent.output().map(|said| said.stdout).unwrap_or_default();
    let entry = String::from_utf8_lossy(&entry);
    let gid = entry.split(':').nth(2).and_then(|gid| gid.parse().ok());
    Some(gid.unwrap_or(0))
}

/// The mode and the group of a file, as the user of a request sees them.
pub fn permissions(daemon: &mut Daemon, place: &Place) -> (u64, u64) {
    let is_value = matches!(place, Place::Value(_) | Place::Values(_));
    if !is_value || daemon.user.uid != 0 || !daemon.user.is_of_mount {
        return (place.mode(), 0);
    }
    let fresh = lock(&KNOWN).filter(|known| known.0.elapsed() < FRESH_FOR);
    let known = fresh.unwrap_or_else(|| {
        let gid = only_writers(daemon);
        *lock(&KNOWN).insert((Instant::now(), gid))
    });
    known
        .1
        .map_or((place.mode(), 0), |gid| (place.mode() & !0o002, gid))
}
