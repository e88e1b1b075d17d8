// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts arriving processes into a cgroup with their limits. Blocks.
//!
//! A node has one cgroup for each origin, so processes that arrive one by one share their limits again. It has its old path if
//! possible, because runtimes read their limits there.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Mutex, PoisonError};

use ssi::proto::uapi::Reason;
use unum_api::failure::{Cause, Failure, Refusal};

use super::create::{create, is_unit, join, properties, remove_unused};
use super::time::TIME_LEFT;
use super::{MAX_CGROUPS, has_too_many_tasks, limits_of, mark_of, name, origin_of, read};
use crate::base::{command, oom};
use crate::migration::user_scope::{UserScope, users_are_limited};
use crate::process::cgroup_limits::{Limits, directory};
use crate::process::proc;
use crate::process::service::Unit;
use crate::transport::messages::plan::{Cgroup, Origin};

/// Checks what another node has sent.
pub(crate) fn check(all: &[Cgroup]) -> Result<(), Failure> {
    let is_path = |path: &str| {
        path.is_empty()
            || path.starts_with('/')
                && path.len() <= 4096
                && !path.split('/').any(|name| name == "..")
    };
    let is_valid = |Cgroup { origin, limits, .. }: &Cgroup| {
        is_path(&origin.path)
            && is_path(&origin.leaf)
            && Path::new(&origin.leaf).starts_with(&origin.path)
            && properties(limits).is_some()
    };
    match all.len() <= MAX_CGROUPS && all.iter().all(is_valid) {
        true => Ok(()),
        false => Err(Failure::refused(
            Reason::Confined,
            "it has limits that this node does not know".to_owned(),
        )),
    }
}

/// Keeps parked processes from running without a limit that they had.
pub(crate) fn must_shed_none(all: &[Cgroup]) -> Result<(), Failure> {
    let waiting = all.iter().filter(|group| group.needs_force);
    let refusal = |what| {
        let text = format!("it cannot get {what} again; an administrator's --force does without");
        Failure::Refused(Refusal {
            cause: Cause::Limits,
            ..Refusal::new(Reason::Confined, text)
        })
    };
    let first = waiting.flat_map(|group| &group.lost).next();
    first.map_or(Ok(()), |what| Err(refusal(what)))
}

/// Whether a cgroup exists, and is not about to be removed.
fn is_in_use(cgroup: &str) -> bool {
    let events = read(cgroup, "cgroup.events");
    events.contains("populated 1")
        || !events.is_empty() && !is_unit(cgroup) && mark_of(cgroup).is_none()
}

/// Whether an administrator may have set something for a user on this node.
fn has_settings(scope: UserScope) -> bool {
    let show = [
        "10",
        "systemctl",
        "show",
        "-p",
        "FragmentPath,DropInPaths",
        "user.slice",
        &scope.slice(),
    ];
    let files = String::from_utf8(command::output(show).unwrap_or_default()).unwrap_or_default();
    files.is_empty()
        || ["/etc/", "/run/", "/usr/local/"]
            .iter()
            .any(|top| files.contains(top))
}

/// Whether a cgroup is a scope that belongs neither to logind nor to this daemon, and has the name of its unit.
fn is_plain_scope(cgroup: &str) -> bool {
    is_unit(cgroup)
        && cgroup.strip_suffix(".scope").is_some()
        && !cgroup.contains("/_")
        && Unit::of_cgroup(cgroup) == Unit::Other
}

/// Whether a job may have this cgroup here. A guest must not get around the settings for its user.
fn may_create(cgroup: &str, scope: UserScope) -> bool {
    let Some((above, _)) = cgroup.rsplit_once('/').filter(|_| !is_in_use(cgroup)) else {
        return false;
    };
    if !users_are_limited() {
        return above.is_empty();
    }
    is_plain_scope(cgroup)
        && (Path::new(above).starts_with(format!("/user.slice/{}", scope.slice()))
            || scope.is_home
            || above == "/system.slice" && !has_settings(scope))
}

/// The cgroup for a job that cannot have its old path.
fn substitute(origin: &Origin, scope: UserScope) -> String {
    let cgroup = scope.cgroup_for_job(origin.id);
    if users_are_limited() {
        cgroup
    } else {
        format!("/{}", name(&cgroup))
    }
}

/// Whether the cgroup `origin`, or a copy with its path, is on this node.
fn is_here(origin: &Origin) -> bool {
    origin_of(&origin.path, "").is_some_and(|here| here.id == origin.id) && is_in_use(&origin.path)
}

/// The cgroup that the processes from `origin` get here. It may not exist.
pub(crate) fn destination(origin: &Origin, scope: UserScope) -> String {
    let (Origin { path, leaf, .. }, substitute) = (origin, substitute(origin, scope));
    if is_here(origin) {
        match is_in_use(leaf) || is_plain_scope(leaf) {
            true => leaf.clone(),
            false => format!("{path}/{}", name(&substitute)),
        }
    } else if path == leaf && !is_in_use(&substitute) && may_create(path, scope) {
        path.clone()
    } else {
        substitute
    }
}

/// Puts the process `pid` into the [`destination`] of `group`, which must have room for `more` tasks. Returns that cgroup.
pub(crate) fn enter(group: &Cgroup, scope: UserScope, pid: u32, more: usize) -> io::Result<String> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    remove_unused();
    let origin = &group.origin;
    let cgroup = destination(origin, scope);
    if is_in_use(&cgroup) {
        join(&cgroup, pid)?;
    } else if cgroup != origin.path && is_here(origin) {
        create(&cgroup, &Limits::new(), origin, scope, pid)?;
    } else {
        return match create(&cgroup, &group.limits, origin, scope, pid) {
            Ok(()) => Ok(cgroup),
            // systemd may have a unit with that name in another slice, or one that has failed.
            Err(_) if cgroup == origin.path => enter_substitute(group, scope, pid),
            Err(e) => Err(e),
        };
    }
    if read(&cgroup, "cgroup.freeze").trim() == "1" {
        return Err(io::Error::other("it is frozen"));
    }
    // The kernel checks this limit only in a fork.
    if has_too_many_tasks(&cgroup, more) {
        return Err(io::Error::other("it has reached its TasksMax"));
    }
    Ok(cgroup)
}

/// Puts the process `pid` into a scope of this daemon with the limits of `group`. Returns its cgroup.
pub(crate) fn enter_substitute(group: &Cgroup, scope: UserScope, pid: u32) -> io::Result<String> {
    let cgroup = substitute(&group.origin, scope);
    match is_in_use(&cgroup) {
        true => join(&cgroup, pid)?,
        false => create(&cgroup, &group.limits, &group.origin, scope, pid)?,
    }
    Ok(cgroup)
}

/// Says how `cgroup` differs for the processes of `group`.
pub(crate) fn difference(group: &Cgroup, cgroup: &str) -> Option<String> {
    let (old, new) = (name(&group.present), cgroup.escape_debug());
    let limits = limits_of(cgroup);
    let differs = |(file, value): &(&String, &String)| {
        *file != TIME_LEFT && limits.get(*file) != Some(*value)
    };
    match group
        .limits
        .iter()
        .find(differs)
        .filter(|_| is_in_use(cgroup))
    {
        Some((file, _)) => Some(format!(
            "it runs in {new}, whose {file} differs from that of {old}"
        )),
        None => (cgroup != group.present && cgroup != group.origin.leaf)
            .then(|| format!("it keeps the limits of {old}, but in {new}")),
    }
}

/// The members of trees with several cgroups. The module forks them from one stub, so they enter their cgroups afterwards.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// The cgroup for each, or `None` for that of its stub.
    cgroups: BTreeMap<u32, Option<String>>,
    /// A scope exists only while it has a process. These end when they are dropped, with their input.
    placeholders: Vec<Child>,
}

impl Members {
    /// Prepares for the members of `group`, and returns their cgroup.
    pub(crate) fn expect(
        &mut self,
        group: &Cgroup,
        scope: UserScope,
    ) -> io::Result<Option<String>> {
        let mut cgroup = None;
        if !group.limits.is_empty() && !group.members.is_empty() {
            let placeholder = oom::exposed("cat")
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()?;
            cgroup = Some(enter(
                group,
                scope,
                placeholder.id(),
                group.members.len() - 1,
            )?);
            self.placeholders.push(placeholder);
        }
        self.cgroups
            .extend(group.members.iter().map(|pid| (*pid, cgroup.clone())));
        Ok(cgroup)
    }

    /// Moves those below `roots` into their cgroups. One that was forked after the survey follows its parent.
    pub(crate) fn place(mut self, roots: &[u32]) -> io::Result<()> {
        let mut result = Ok(());
        // The second round finds those that were forked during the first.
        for pid in roots
            .iter()
            .chain(roots)
            .flat_map(|root| proc::family(*root))
        {
            let cgroup = self
                .cgroups
                .get(&pid)
                .or_else(|| self.cgroups.get(&proc::parent(pid)?))
                .cloned()
                .flatten();
            if let Some(Err(e)) = cgroup.as_ref().map(|cgroup| join(cgroup, pid))
                && proc::is_alive(pid)
            {
                result = Err(e);
            }
            self.cgroups.insert(pid, cgroup);
        }
        result
    }
}

/// The name of the file `path`, if it is one of `cgroup`.
pub(crate) fn file_in(cgroup: &str, path: &[u8]) -> Option<String> {
    let path = proc::path(path);
    (path.parent()? == directory(cgroup)).then_some(path.file_name()?.to_str()?.to_owned())
}
