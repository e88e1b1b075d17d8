// SPDX-License-Identifier: MIT OR Apache-2.0

//! What must hold for each member of a family, and not only for its root.

use ssi::proto::uapi::Reason;
use tokio::task::spawn_blocking;
use unum_api::failure::Failure;

use crate::base::accounts::Owner;
use crate::migration::{other_users, tree_user};
use crate::process::{anchor, proc};
use crate::transport::messages::plan::OtherUsers;

/// The accounts of all these processes, with their names on this node, and the members of other users, which only an
/// administrator may move. The root is the first process.
///
/// # Errors
/// When the root does not exist, a member has to stay, or a directory service does not answer.
pub async fn owner(
    pids: Vec<u32>,
    is_admin: bool,
    is_parked: bool,
) -> Result<(Owner, Option<OtherUsers>), Failure> {
    let found = spawn_blocking(move || check(&pids, is_admin, is_parked)).await;
    let (owner, others) = found.map_err(|e| Failure::Unavailable(e.to_string()))??;
    Ok((
        owner.named_here().await.map_err(Failure::Unavailable)?,
        others,
    ))
}

/// Like [`owner`], without the names. Blocks.
fn check(
    pids: &[u32],
    is_admin: bool,
    is_parked: bool,
) -> Result<(Owner, Option<OtherUsers>), Failure> {
    let root = pids.first().copied().unwrap_or_default();
    let mut all = proc::owner(root).ok_or(Failure::NoProcess(root))?;
    all.uids = tree_user::uids(root);
    if let Some(main) = anchor::main_of(root) {
        let text = format!("it only stands for process {main}: move that one");
        return Err(Failure::Unavailable(text));
    }
    // Its files are opened with the groups of its user, which sudo has given up.
    if let Some(user) = tree_user::raised(&all.uids).map(tree_user::account) {
        all.gids.push(user.gid);
        all.groups.extend(user.groups);
    }
    // Root's own sudo has opened /etc/sudoers with group 0, and has given that up.
    if all.uids.first() == Some(&0) && !all.gids.contains(&0) {
        all.gids.push(0);
    }
    let mut others: Option<OtherUsers> = None;
    for &pid in pids.iter().skip(1) {
        let Some(one) = proc::owner(pid).filter(|_| proc::is_alive(pid)) else {
            continue;
        };
        if other_users::differs(&tree_user::uids(pid), &all.uids) {
            if !is_admin {
                let text = "it belongs to another user, so only an administrator may move it";
                return Err(Failure::of_member(Reason::Rights, pid, text));
            }
            other_users::add(
                others.get_or_insert_default(),
                root,
                pid,
                &one.uids,
                is_parked,
            )?;
        }
        all.gids.extend(one.gids);
        all.groups.extend(one.groups);
        for ids in [&mut all.gids, &mut all.groups] {
            ids.sort_unstable();
            ids.dedup();
        }
    }
    all.uids.extend(others.iter().flat_map(|o| &o.uids));
    Ok((all, others))
}
