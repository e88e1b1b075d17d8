// SPDX-License-Identifier: MIT OR Apache-2.0

//! Process trees in which sudo, su or a set-user-ID program has given members to other users. Who may use sudo on one node must not
//! become root on another. So only an administrator moves such a tree, and only to a node on which its user may use sudo, too.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{Reason, STATE_GUEST};
use tokio::task::spawn_blocking;
use unum_api::failure::Failure;

use crate::base::accounts::{self, Kind, among};
use crate::base::command;
use crate::base::guest_policy::Policy;
use crate::migration::layout::Layout;
use crate::migration::plan::paths;
use crate::migration::{directories, shared_mounts, tree_user};
use crate::module::Kmod;
use crate::process::idle_login::SHELLS;
use crate::process::{mounts, proc, ties, wrappers};
use crate::sys::FileUser;
use crate::this_node::blocking;
use crate::transport::messages::MAX_DIRS;
use crate::transport::messages::plan::{OpenFile, OtherUsers, WorkingDirectory};
use crate::worker::Worker;

/// The code with which `sudoers` refuses a tree.
pub const SUDOERS: &str = "sudoers";
const SUDO: &str = "/usr/bin/sudo";

/// The `loginuid` of a process that comes from no login.
const NO_LOGIN: u32 = u32::MAX;

/// Whether a member with these user IDs belongs to another user than the first process.
pub fn differs(uids: &[u32], first: &[u32]) -> bool {
    uids.first().is_some_and(|real| Some(real) != first.first())
        || !uids.iter().all(|uid| first.contains(uid))
}

/// Those of these processes that belong to the user of the first one. Blocks.
pub fn without(pids: &[u32]) -> Vec<u32> {
    let first = pids
        .first()
        .map(|pid| tree_user::uids(*pid))
        .unwrap_or_default();
    pids.iter()
        .copied()
        .filter(|pid| !differs(&proc::acts_as(*pid), &first) && wrappers::child_of(*pid).is_none())
        .collect()
}

/// Adds such a member of the tree of `root`, which acts as `uids`. Blocks.
///
/// # Errors
/// When it has to stay.
pub fn add(
    all: &mut OtherUsers,
    root: u32,
    pid: u32,
    uids: &[u32],
    is_parked: bool,
) -> Result<(), Failure> {
    let no = |why: String| Err(Failure::of_member(Reason::Rights, pid, &why));
    // The whole tree arrives in the slice of one user.
    let slice = |pid| {
        Some(
            proc::cgroup(pid)
                .strip_prefix("/user.slice/")?
                .split('/')
                .next()?
                .to_owned(),
        )
    };
    if let Some(own) = slice(pid).filter(|own| Some(own) != slice(root).as_ref()) {
        return no(format!("it would leave the limits of {own}"));
    }
    if let Some(path) = uids
        .contains(&0)
        .then(|| written_system_file(pid, is_parked))
        .flatten()
    {
        return no(format!("it writes to {} as root", path.escape_ascii()));
    }
    all.uids.extend(uids);
    all.uids.sort_unstable();
    all.uids.dedup();
    if let Some((user, path)) = proc::effective_file_user(pid).zip(proc::working_directory(pid)) {
        let one = WorkingDirectory {
            path,
            fsuid: user.uid,
            fsgid: user.gid,
            groups: user.groups,
        };
        if !all.directories.contains(&one) && all.directories.len() < MAX_DIRS {
            all.directories.push(one);
        }
    }
    let is_shell = !is_parked && SHELLS.contains(&proc::comm(pid).as_str());
    all.shells.extend(is_shell.then_some(pid));
    Ok(())
}

/// Adds the members of a tree of root that come from the login of another user, as after `sudo tmux`. This is for drains, in which
/// no administrator has chosen the tree.
///
/// # Errors
/// When one of them has to stay.
pub async fn with_logins(
    mut all: Option<OtherUsers>,
    pids: Vec<u32>,
    is_parked: bool,
) -> Result<Option<OtherUsers>, Failure> {
    let look = move || {
        let is_roots = |pid: &&u32| tree_user::uids(**pid).first() == Some(&0);
        let Some(&root) = pids.first().filter(is_roots) else {
            return Ok(all);
        };
        for &pid in pids.iter().filter(is_roots) {
            let login = std::fs::read_to_string(proc::directory(pid).join("loginuid"));
            let login = login.unwrap_or_default().parse().unwrap_or(NO_LOGIN);
            if login != 0 && login != NO_LOGIN {
                let all = all.get_or_insert_default();
                add(all, root, pid, &[0], is_parked)?;
                if !all.logins.contains(&login) {
                    all.logins.push(login);
                }
            }
        }
        Ok(all)
    };
    blocking(look).await?
}

/// A local file of root that a process has open for writing. A program like dpkg would do the rest of its work on another machine.
/// A parked one stays on its machine, so only a lock counts: another dpkg could run before it resumes.
fn written_system_file(pid: u32, is_parked: bool) -> Option<Vec<u8>> {
    let table = mounts::of(pid);
    // These only pass their standard streams on to their command, which is judged by itself.
    let passes_on = ["sudo", "su", "runuser"].contains(&proc::comm(pid).as_str());
    let is_it = |open: &ties::Open| {
        !(passes_on && open.fd <= 2)
            && (open.has_lock || !is_parked)
            && open.flags & libc::O_ACCMODE != libc::O_RDONLY
            && table
                .iter()
                .any(|m| m.id == open.mount && !shared_mounts::is_shared(m))
            && open
                .link
                .metadata()
                .is_ok_and(|f| f.is_file() && f.uid() == 0 && f.nlink() != 0)
    };
    ties::files_here(pid)
        .into_iter()
        .find(is_it)
        .map(|open| open.name)
}

/// Checks whether the node `own` takes such a tree of the user `uid`. That holds for its home, too: it may have used sudo elsewhere.
///
/// # Errors
/// `not-hosted`.
pub async fn admit(own: NodeId, policy: &Policy, uid: u32) -> Result<(), Failure> {
    if uid == 0 {
        return Ok(());
    }
    let names = spawn_blocking(move || crate::base::standing::groups(uid))
        .await
        .unwrap_or_default();
    if policy.sudo_groups.iter().any(|group| names.contains(group)) {
        return Ok(());
    }
    let groups = policy.sudo_groups.join(", ");
    let text = format!(
        "{own}: it has processes of other users, and user {uid} is in none of the sudo_groups there ({groups})"
    );
    Err(Failure::refused(Reason::NotHosted, text))
}

/// Checks that sudo on the node `own` would give the user `uid` a shell of root. A node without sudo has only its groups.
///
/// # Errors
/// [`SUDOERS`].
pub async fn ask_sudoers(own: NodeId, uid: u32) -> Result<(), Failure> {
    let allows = move || {
        if uid == 0 || !std::path::Path::new(SUDO).exists() {
            return true;
        }
        let name = accounts::names(Kind::User, &[uid]).ok();
        // sudo prints the command only if it is allowed.
        let ask = |name: String| {
            command::output(["30", SUDO, "-nl", "-U", &name, "-u", "root", "/bin/sh"]).ok()
        };
        let said = name.and_then(|mut names| names.remove(&uid)).and_then(ask);
        said.is_some_and(|said| said.ends_with(b"/sh\n"))
    };
    blocking(allows).await?.then_some(()).ok_or_else(|| {
        let text = format!(
            "{own}: it has processes of other users, and sudo there would give user {uid} no shell of root"
        );
        Failure::declined(SUDOERS, text)
    })
}

/// Looks for their directories as the module will: root also tries as the user `first`. Blocks.
///
/// # Errors
/// Names one that they would not find.
pub fn must_reach(
    others: &OtherUsers,
    first: &Worker,
    counting: Option<&[u32]>,
    layout: &Layout,
) -> Result<(), Failure> {
    for one in others.directories.iter().take(MAX_DIRS) {
        let paths = std::slice::from_ref(&one.path);
        directories::check(paths)?;
        let reach = |uid, groups| {
            let gid = one.fsgid;
            directories::must_exist(&first.as_user(FileUser { uid, gid, groups }), layout, paths)
        };
        match reach(one.fsuid, among(one.groups.clone(), counting)) {
            Err(_) if one.fsuid == 0 => reach(first.user.uid, first.user.groups.clone()),
            reached => reached,
        }?;
    }
    Ok(())
}

/// Clears `unopened` for those of the `open` files that one of these members can open, and may have opened. Blocks.
///
/// # Errors
/// When a worker is lost.
pub fn try_files(
    others: &OtherUsers,
    first: &Worker,
    open: &[OpenFile],
    unopened: &mut [bool],
    counting: Option<&[u32]>,
    layout: &Layout,
) -> Result<(), Failure> {
    for one in others.directories.iter().take(MAX_DIRS) {
        if !unopened.contains(&true) {
            break;
        }
        let worker = first.as_user(FileUser {
            uid: one.fsuid,
            gid: one.fsgid,
            groups: among(one.groups.clone(), counting),
        });
        for (fails, still) in unopened
            .iter_mut()
            .zip(paths::unopened(&worker, layout, open)?)
        {
            *fails &= still;
        }
    }
    Ok(())
}

/// Tells those who type into these shells, if they have arrived, on which machine a `reboot` would act now.
pub async fn announce(own: NodeId, module: &Kmod, shells: Vec<u32>) {
    let mut terminals = BTreeSet::new();
    for pid in shells {
        let record = module.process(pid).await;
        if record.is_ok_and(|r| r.map_or(own.allocates(pid), |r| r.state.get() == STATE_GUEST)) {
            terminals.extend(proc::terminal(pid));
        }
    }
    let text = format!(
        "\r\nunum: this shell has moved. Its commands now run on {} ({own}).\r\n",
        unum_api::host::name()
    );
    for path in terminals {
        let terminal = File::options()
            .write(true)
            .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY)
            .open(&path);
        if let Err(e) = terminal.and_then(|mut t| t.write_all(text.as_bytes())) {
            tracing::warn!(path, "cannot tell a shell that it has moved: {e}");
        }
    }
}
