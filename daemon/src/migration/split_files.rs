// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the files of which a move for good would lose later writes. Everything here blocks.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;

use ssi::proto::local_files::is_local;
use unum_api::failure::Failure;

use crate::process::mounts::{self, Mounted};
use crate::process::ties::Open;
use crate::process::{proc, writers};

/// The code with which such a move is refused.
pub const SPLIT_FILE: &str = "split-file";

/// The files that these processes have open for writing, and that are wanted, each with its mount.
fn written(pids: &[u32], is_wanted: impl Fn(&Open) -> bool) -> Vec<(Open, Option<Mounted>)> {
    let mut all = Vec::new();
    for &pid in pids {
        let table = std::cell::LazyCell::new(|| [mounts::of(pid), mounts::of(1)].concat());
        for open in writers::written_by(pid).into_iter().filter(&is_wanted) {
            let mount = table.iter().find(|mount| mount.id == open.mount).cloned();
            all.push((open, mount));
        }
    }
    all
}

/// The paths of the files on NFS to which these processes append. Touches none of them.
pub fn logs_on_nfs(pids: &[u32]) -> BTreeSet<String> {
    let all = written(pids, |open| open.flags & libc::O_APPEND != 0).into_iter();
    all.filter(|(_, mount)| mount.as_ref().is_some_and(|m| m.fs_type.starts_with("nfs")))
        .map(|(open, _)| String::from_utf8_lossy(&open.name).into_owned())
        .collect()
}

/// Why the target could not open its copy of a temporary file of the user `uid` in place of this one.
fn obstacle(open: &Open, uid: u32) -> Option<&'static str> {
    let file = open.link.metadata().ok();
    let file = file.filter(|file| file.is_file() && file.uid() == uid && file.nlink() > 0)?;
    let reads = open.flags & libc::O_ACCMODE == libc::O_RDWR;
    let needed = if reads { 0o600 } else { 0o200 };
    if open.name.ends_with(proc::DELETED) {
        Some("has another name now")
    } else if file.mode() & needed != needed && !(reads && open.name.starts_with(b"/dev/shm/")) {
        Some("its owner may not open like that again")
    } else {
        None
    }
}

/// Refuses processes with a temporary file whose name would be copied while their descriptor stays. Their later writes would succeed,
/// and never show under that name.
///
/// # Errors
/// [`SPLIT_FILE`].
pub fn must_reopen_temporary(pids: &[u32]) -> Result<(), Failure> {
    let Some(user) = pids.first().and_then(|pid| proc::file_user(*pid)) else {
        return Ok(());
    };
    let mut all = written(pids, |open| is_local(&open.name));
    all.retain(|(_, mount)| !mount.as_ref().is_some_and(Mounted::is_shared));
    let found = all
        .iter()
        .find_map(|(open, _)| Some((open, obstacle(open, user.uid)?)));
    found.map_or(Ok(()), |(open, why)| {
        let text = format!(
            "it writes to {}, which {why}, so a copy would miss its later writes: try again when it has closed that file",
            String::from_utf8_lossy(&open.name).escape_debug()
        );
        Err(Failure::declined(SPLIT_FILE, text))
    })
}
