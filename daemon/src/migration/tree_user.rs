// SPDX-License-Identifier: MIT OR Apache-2.0

//! As whom this daemon touches the files of a process tree: as the real user of its first process. Anybody can start `su`, and
//! choose its directory and its descriptors, so the rights of a set-user-ID program never count.

use ssi::image::NO_GROUP;

use crate::base::accounts;
use crate::process::{proc, wrappers};
use crate::sys::FileUser;
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::OtherUsers;

/// The real user of a process that [acts as](proc::acts_as) `uids`, if it has rights that he lacks.
pub fn raised(uids: &[u32]) -> Option<u32> {
    let real = *uids.first()?;
    (real != 0 && uids.iter().any(|uid| *uid != real)).then_some(real)
}

/// The UIDs that the first process of a tree [acts as](proc::acts_as). A wrapper counts as a set-user-ID program of its user. Blocks.
pub fn uids(pid: u32) -> Vec<u32> {
    let user = wrappers::user_of(pid).into_iter();
    user.chain(proc::acts_as(pid)).collect()
}

/// The rights of an account. It has no groups if it cannot be looked up. Blocks.
pub fn account(uid: u32) -> FileUser {
    let groups = accounts::groups_of(&format!("+{uid}"));
    let gid = groups.first().copied().unwrap_or(NO_GROUP);
    FileUser { uid, gid, groups }
}

/// The user of the tree whose first process is `pid`. A program like sudo has changed its groups. Blocks.
pub fn of(pid: u32) -> Option<FileUser> {
    raised(&uids(pid))
        .map(account)
        .or_else(|| proc::file_user(pid))
}

/// The user of the tree in a request. Release 0.3.0 names root there for `su`. Blocks.
pub fn of_request(request: &Prepare) -> FileUser {
    let uids = match &request.owner {
        Some(owner) if request.uids.is_empty() => &owner.uids,
        _ => &request.uids,
    };
    raised(uids).map_or_else(
        || FileUser {
            uid: request.fsuid,
            gid: request.fsgid,
            groups: request.groups.clone(),
        },
        account,
    )
}

/// Fits a request to a module that opens files with the rights of a set-user-ID first process. That process counts as one of
/// another user then, so only users who may become root on the target get there.
pub fn guard_older_module(request: &mut Prepare) {
    if raised(&request.uids).is_some() {
        let needs = request.needs.get_or_insert_default();
        needs.others.get_or_insert_with(OtherUsers::default);
    }
}
