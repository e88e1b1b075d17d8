// SPDX-License-Identifier: MIT OR Apache-2.0

//! The working and open directories of processes that move. Their target must have them under the same paths.

use std::time::Duration;

use ssi::proto::uapi::Reason;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use unum_api::failure::Failure;

use crate::migration::layout::Layout;
use crate::migration::sandbox;
use crate::migration::sessions::GuestMounts;
use crate::process::{proc, ties};
use crate::sys::FileUser;
use crate::transport::messages::{self, Directories};
use crate::worker::Worker;

/// Longest path that is accepted.
const MAX_PATH_BYTES: usize = 4096;
/// How long the answer to a question may take.
const LOOK_IN: Duration = Duration::from_secs(3);

/// Threads that look for directories. A file server that does not answer keeps them.
static LOOKS: Semaphore = Semaphore::const_new(4);

/// Those processes whose paths mean the same to this daemon.
fn outside(pids: &[u32]) -> impl Iterator<Item = u32> {
    pids.iter()
        .copied()
        .filter(|pid| !sandbox::is_made_by_user(*pid))
}

/// The working directories of these processes, as far as a request has room for them. Blocks.
pub fn working(pids: &[u32]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for path in outside(pids).filter_map(proc::working_directory) {
        if !all.contains(&path) && all.len() < messages::MAX_DIRS {
            all.push(path);
        }
    }
    all
}

/// The directories that these processes have open, except those of processes and of a user's session, which a move creates. Blocks.
pub fn open(pids: &[u32]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for open in outside(pids).flat_map(ties::files_here) {
        let path = proc::path(&open.name);
        let is_created = path.starts_with("/proc") || path.starts_with("/run/user");
        let is_new =
            all.len() < messages::MAX_DIRS && is_path(&open.name) && !all.contains(&open.name);
        // The dot spares other files a stat(2), for which NFS would write them back.
        if is_new && !is_created && open.link.join(".").is_dir() {
            all.extend(proc::name_of(&open.link));
        }
    }
    all
}

/// Whether a peer may name this path.
pub fn is_path(path: &[u8]) -> bool {
    path.starts_with(b"/") && path.len() <= MAX_PATH_BYTES && !path.contains(&0)
}

/// Checks the directories that a peer has named.
///
/// # Errors
/// When there are too many, or one is no absolute path.
pub fn check(paths: &[Vec<u8>]) -> Result<(), Failure> {
    let wrong = |what: &str| Err(Failure::refused(Reason::TargetRefused, what));
    if paths.len() > messages::MAX_DIRS {
        return wrong("too many files");
    }
    if !paths.iter().all(|path| is_path(path)) {
        return wrong("a path is not valid");
    }
    Ok(())
}

/// Looks for directories with the rights of a worker, so that its user learns nothing about those of others. Blocks.
///
/// # Errors
/// Names the first one that does not exist.
pub fn must_exist(worker: &Worker, layout: &Layout, paths: &[Vec<u8>]) -> Result<(), Failure> {
    let missing = worker.call((layout.clone(), paths.to_vec()), |(layout, paths)| {
        paths.into_iter().find(|path| !layout.place(path).is_dir())
    })?;
    missing.map_or(Ok(()), |path| {
        Err(Failure::refused(
            Reason::MissingPath,
            String::from_utf8_lossy(&path),
        ))
    })
}

/// Looks for the directories of a process that only asks whether it could come. What is not known in time is left to the move.
///
/// # Errors
/// Names the first one that it would not find.
pub async fn look_for(needed: Directories, mounts: Option<GuestMounts>) -> Result<(), Failure> {
    let look = async move {
        let permit = LOOKS.acquire().await.ok()?;
        let look = move || {
            let _permit = permit;
            check(&needed.paths)?;
            let worker = Worker::new(FileUser {
                uid: needed.fsuid,
                gid: needed.fsgid,
                groups: needed.groups,
            });
            must_exist(
                &worker,
                &GuestMounts::layout(mounts.as_ref()),
                &needed.paths,
            )
        };
        spawn_blocking(look).await.ok()
    };
    let found = timeout(LOOK_IN, look).await;
    found.ok().flatten().unwrap_or(Ok(()))
}
