// SPDX-License-Identifier: MIT OR Apache-2.0

//! The bindings of a cluster session go along with its processes: the target makes them again, with the rights of their user.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, makedev, statx};
use ssi::proto::uapi::{Device, Reason};
use unum_api::bindings::{self, Binding, Source};
use unum_api::failure::Failure;

use crate::migration::sandbox;
use crate::process::mounts;
use crate::process::{proc, ties};
use crate::worker::Worker;

/// Those of a process, in the form that is the same on all nodes.
pub fn of(pid: u32) -> Vec<Binding> {
    // In a sandbox, the user decides what that path leads to.
    if sandbox::is_made_by_user(pid) {
        return Vec::new();
    }
    let all = bindings::below(&proc::living(pid).join("root"));
    all.into_iter()
        .map(|one| Binding {
            mark: Vec::new(),
            ..one
        })
        .collect()
}

/// The same for a message. It is empty if there are none.
pub fn encoded(pid: u32) -> Vec<u8> {
    Some(of(pid))
        .filter(|all| !all.is_empty())
        .and_then(|all| serde_json::to_vec(&all).ok())
        .unwrap_or_default()
}

pub(super) fn refused(text: impl Into<String>) -> Failure {
    Failure::refused(Reason::Namespace, text)
}

/// The bindings of these processes, if all have the same ones, and another node can have them. Blocks.
pub(super) fn common(pids: &[u32]) -> Result<Vec<Binding>, Failure> {
    let machine = proc::mount_namespace(1);
    let apart = pids
        .iter()
        .filter(|pid| proc::mount_namespace(**pid) != machine && !sandbox::is_made_by_user(**pid));
    for &pid in apart {
        if let Some(path) = misleading(pid) {
            return Err(Failure::of_member(
                Reason::Namespace,
                pid,
                &format!("{} is no longer the directory that it uses", path.display()),
            ));
        }
    }
    let mut seen = HashSet::from([None]);
    let mut others = pids
        .iter()
        .copied()
        .filter(|pid| seen.insert(proc::mount_namespace(*pid)) && !sandbox::is_made_by_user(*pid));
    let Some(first) = others.next() else {
        return Ok(Vec::new());
    };
    let all = of(first);
    if let Some(pid) = others.find(|pid| of(*pid) != all && proc::is_alive(*pid)) {
        return Err(Failure::of_member(
            Reason::Namespace,
            pid,
            &format!("it has other bindings than {first}"),
        ));
    }
    match all
        .iter()
        .find_map(|one| Some((&one.target, one.local_part()?)))
    {
        Some((target, part)) => Err(refused(format!(
            "its binding on {} shows {}, which is on no shared file system",
            target.display(),
            part.display()
        ))),
        None => Ok(all),
    }
}

/// A directory moves as its path. Finds one that was covered or unbound since it was opened, or a binding that was renamed.
fn misleading(pid: u32) -> Option<PathBuf> {
    let (own, table) = (proc::living(pid), mounts::of(pid));
    let (all, cwd) = (bindings::below(&own.join("root")), own.join("cwd"));
    let look = |path: &Path| statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok();
    let has_bound = own.join("root").join(bindings::LIST).exists();
    let fds = if has_bound {
        ties::file_descriptors(pid)
    } else {
        Vec::new()
    };
    let mut links = fds
        .iter()
        .map(|fd| own.join(format!("fd/{fd}")))
        .chain([cwd.clone()]);

    let covered = links.find_map(|link| {
        let (found, path) = (look(&link)?, fs::read_link(&link).ok()?);
        let above = all
            .iter()
            .filter(|one| path.starts_with(&one.target))
            .map(|one| &one.target)
            .max();
        let is_reached = match above {
            Some(place) => table.iter().rfind(|m| m.place() == *place)?.id == found.stx_mnt_id,
            None => {
                let has =
                    |table: &[mounts::Mounted]| table.iter().any(|m| m.id == found.stx_mnt_id);
                // A descriptor may be older than the session.
                table.is_empty() || has(&table) || link != cwd && has(&mounts::of(1))
            }
        };
        (!is_reached
            && FileType::from_raw_mode(found.stx_mode.into()).is_dir()
            && found.stx_nlink != 0)
            .then_some(path)
    });
    let worker = LazyCell::new(|| proc::file_user(pid).map(Worker::new));
    let is_other = |one: &Binding| {
        let root = OwnedFd::from(File::open(own.join("root")).ok()?);
        let below = one.target.strip_prefix("/").ok()?.to_owned();
        let top = worker.as_ref()?.call((root, below), |(root, below)| {
            let top = statx(&root, below, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
            Some(vec![
                makedev(top.stx_dev_major, top.stx_dev_minor),
                top.stx_ino,
            ])
        });
        // A binding that cannot be checked does not go along.
        top.map_or(Some(true), |top| Some(!one.mark.starts_with(&top?)))
    };
    covered.or_else(|| {
        Some(
            all.iter()
                .find(|one| one.source != Source::Lent && is_other(one) == Some(true))?
                .target
                .clone(),
        )
    })
}

/// The file systems that a process has imported. A target that admits it has them in the same places.
pub fn imported(pid: u32) -> Vec<Device> {
    let imports = of(pid)
        .into_iter()
        .filter(|one| matches!(one.source, Source::Import(..)));
    imports
        .filter_map(|one| {
            Some(
                mounts::of(pid)
                    .iter()
                    .rfind(|m| proc::path(&m.path) == one.target)?
                    .device,
            )
        })
        .collect()
}
