// SPDX-License-Identifier: MIT OR Apache-2.0

//! What must hold for each member of a family, and not only for its root.

use ssi::proto::uapi::Reason;
use tokio::task::spawn_blocking;
use unum_api::failure::Failure;

use crate::base::accounts::Owner;
use crate::migration::sandbox;
use crate::process::proc;

/// The accounts of all these processes, with their names on this node. The root is the first process.
///
/// # Errors
/// When the root does not exist, a member acts as another user or has mounts of its own, or a directory service does not answer.
pub async fn owner(pids: Vec<u32>) -> Result<Owner, Failure> {
    let found = spawn_blocking(move || check(&pids)).await;
    let owner = found.map_err(|e| Failure::Unavailable(e.to_string()))??;
    owner.named_here().await.map_err(Failure::Unavailable)
}

/// Like [`owner`], without the names. Blocks.
fn check(pids: &[u32]) -> Result<Owner, Failure> {
    let root = pids.first().copied().unwrap_or_default();
    let mut all = proc::owner(root).ok_or(Failure::NoProcess(root))?;
    for &pid in pids.iter().skip(1) {
        let Some(one) = proc::owner(pid).filter(|_| proc::is_alive(pid)) else {
            continue;
        };
        if !one.uids.iter().all(|uid| all.uids.contains(uid)) {
            let text = format!("process {pid}, it belongs to another user");
            return Err(Failure::refused(Reason::Rights, text));
        }
        all.gids.extend(one.gids);
        all.groups.extend(one.groups);
        for ids in [&mut all.gids, &mut all.groups] {
            ids.sort_unstable();
            ids.dedup();
        }
    }
    if let Some((pid, path)) = sandbox::find(pids) {
        let path = path.escape_ascii();
        let text = format!("process {pid}, its mounts differ from the machine's at {path}");
        return Err(Failure::refused(Reason::Namespace, text));
    }
    Ok(all)
}
