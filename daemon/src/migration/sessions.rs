// SPDX-License-Identifier: MIT OR Apache-2.0

//! Cluster sessions of guests. A process of a cluster session sees all nodes in `/proc`, and may share `/tmp`, `/var/tmp`
//! and `/dev/shm` with all nodes. Both remain so wherever it runs: a guest gets the mounts of a session of its host.
//!
//! Sessions have a common `/tmp` if the configuration names a directory for it. The program that creates sessions finds it by
//! a link, which exists while that is so.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};

use ssi::dsm::wire::FILE_SYSTEM;
use unum_api::bindings::Change;
use unum_api::session::{COMMON_TMP, SESSION, SOURCE, has_common_shm};

use crate::base::files::remove;
use crate::migration::layout::Layout;
use crate::migration::shared_mounts;
use crate::process::mounts;
use crate::process::proc;
use crate::sys::FileUser;
use crate::transport::messages;

/// Longest time in which a session is created.
const LONGEST: &str = "20";
/// What the first process of a session does: it says that the session exists, and ends with its input.
const WAIT: &str = "echo $$; exec cat";

/// The session of a family, as other nodes hear of it. `None` if no member is in one. If they are in different ones, that with a
/// common `/tmp` counts. Blocks, for long if a file server does not answer.
pub fn of(pids: &[u32]) -> Option<messages::Session> {
    let all = pids.iter().filter_map(|pid| of_process(*pid));
    all.max_by_key(|session| {
        (
            session.bindings.len(),
            session.tmp.is_some(),
            session.common_shm,
        )
    })
}

fn of_process(pid: u32) -> Option<messages::Session> {
    let all = mounts::of(pid);
    let on_proc = all.iter().rfind(|m| m.path == b"/proc")?;
    let on_shm = all.iter().rfind(|m| m.path == b"/dev/shm");
    let has = |option: &str| on_proc.options.split(',').any(|o| o == option);
    (on_proc.source == SOURCE.as_bytes()).then(|| messages::Session {
        kernel_threads: has("kthreads"),
        sums: has("sums"),
        tmp: common_tmp(pid, &all),
        bindings: super::bindings::encoded(pid),
        common_shm: on_shm.is_some_and(|m| m.fs_type == FILE_SYSTEM),
    })
}

/// What is mounted on `/tmp`, if all nodes can have that.
fn common_tmp(pid: u32, all: &[mounts::Mounted]) -> Option<messages::Mount> {
    let on_tmp = all.iter().rfind(|m| m.path == b"/tmp")?;
    let top = fs::metadata(proc::living(pid).join("root/tmp")).ok()?;
    shared_mounts::is_shared(on_tmp).then(|| shared_mounts::described(on_tmp, top.ino()))
}

/// Sets the directory in which sessions have their `/tmp` and `/var/tmp` from now on. `None` gives them those of the machine.
///
/// # Errors
/// When the link cannot be changed.
pub fn set_common_tmp(directory: Option<&Path>) -> io::Result<()> {
    let link = Path::new(COMMON_TMP);
    if fs::read_link(link).ok().as_deref() == directory {
        return Ok(());
    }
    remove(link)?;
    directory.map_or(Ok(()), |to| symlink(to, link))
}

/// The mounts of one kind of session.
#[derive(Debug)]
struct Mounts {
    namespace: OwnedFd,
    /// Its root directory.
    root: Arc<File>,
    /// The places of its bindings.
    bound: Vec<PathBuf>,
    tmp: Option<messages::Mount>,
}

/// What tells sessions apart.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Kind {
    kernel_threads: bool,
    sums: bool,
    common_shm: bool,
    /// The directory with its `/tmp`.
    common: Option<PathBuf>,
    /// The options of the machine's `/proc`. They tell which processes users see.
    options: String,
    /// The shared file systems that would not appear in an earlier session, because the mount below them is private.
    unpropagated: Vec<Vec<u8>>,
}

/// The sessions that guests of this node use. They are created when they are needed for the first time.
#[derive(Debug, Default)]
pub struct Sessions {
    known: Mutex<HashMap<Kind, Arc<Mounts>>>,
}

/// The mounts that a guest gets.
#[derive(Clone, Debug)]
pub struct GuestMounts {
    mounts: Arc<Mounts>,
    common: Option<PathBuf>,
}

impl GuestMounts {
    /// Those of a process in a hardened unit, which may have temporary directories of its own. Blocks.
    ///
    /// # Errors
    /// When it has ended.
    pub fn of_unit(pid: u32) -> io::Result<Self> {
        let id = |path: PathBuf| fs::metadata(path).map(|top| (top.dev(), top.ino())).ok();
        let is_own =
            |name: &&str| id(proc::living(pid).join(format!("root{name}"))) != id(name.into());
        let mounts = Arc::new(Mounts {
            namespace: File::open(proc::living(pid).join("ns/mnt"))?.into(),
            root: Arc::new(File::open(proc::living(pid).join("root"))?),
            bound: ["/tmp", "/var/tmp"]
                .into_iter()
                .filter(is_own)
                .map(PathBuf::from)
                .collect(),
            tmp: None,
        });
        Ok(Self {
            mounts,
            common: None,
        })
    }

    /// The mount namespace.
    pub fn namespace(&self) -> &OwnedFd {
        &self.mounts.namespace
    }

    /// Where a worker finds the paths of a guest that has these mounts, or else those of the machine.
    pub fn layout(guest: Option<&Self>) -> Layout {
        guest.map_or_else(Layout::default, |Self { mounts, common }| Layout {
            own: (!mounts.bound.is_empty())
                .then(|| (Arc::clone(&mounts.root), mounts.bound.clone())),
            common: common.clone(),
        })
    }
}

impl Sessions {
    /// The mounts for a guest that comes from `session`. Blocks while they are created.
    ///
    /// # Errors
    /// Says why there can be no such session on this node.
    pub fn mounts(
        &self,
        session: &messages::Session,
        user: &FileUser,
    ) -> Result<GuestMounts, String> {
        let common = session.tmp.as_ref().map(|_| fs::read_link(COMMON_TMP));
        let common = common
            .transpose()
            .map_err(|_| "its sessions have no common /tmp (common_tmp in ssid.toml)".to_owned())?;
        if session.common_shm && !has_common_shm() {
            return Err(
                "its sessions have no common /dev/shm (common_shm in ssid.toml)".to_owned(),
            );
        }
        let all = mounts::of(1);
        let is_private = |id| all.iter().any(|m| m.id == id && !m.propagates);
        let late = all
            .iter()
            .filter(|m| shared_mounts::is_shared(m) && is_private(m.parent));
        let unpropagated = late.map(|m| m.path.clone()).collect();
        let on_proc = all.into_iter().rfind(|m| m.path == b"/proc");
        let kind = Kind {
            kernel_threads: session.kernel_threads,
            sums: session.sums,
            common_shm: session.common_shm,
            common: common.clone(),
            options: on_proc.map(|m| m.options).unwrap_or_default(),
            unpropagated,
        };
        let is_right = |mounts: &Mounts| session.tmp.is_none() || mounts.tmp == session.tmp;
        let make = || {
            let new = create(session, common.is_some(), user);
            let new = new.map_err(|e| format!("cannot create a cluster session: {e}"))?;
            // The file system may not be mounted yet.
            let why = "its sessions have another common /tmp (common_tmp in ssid.toml)";
            is_right(&new).then(|| Arc::new(new)).ok_or(why.to_owned())
        };
        if !session.bindings.is_empty() {
            return Ok(GuestMounts {
                mounts: make()?,
                common,
            });
        }
        // While one is created, others that need it wait here, instead of creating it again.
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let mounts = match known.get(&kind).filter(|mounts| is_right(mounts)) {
            Some(mounts) => Arc::clone(mounts),
            None => {
                let new = make()?;
                // Those with an earlier configuration are not needed any more.
                known.retain(|k, _| {
                    k.options == kind.options
                        && k.unpropagated == kind.unpropagated
                        && (k.common.is_none() || k.common == common)
                });
                known.insert(kind, Arc::clone(&new));
                new
            }
        };
        Ok(GuestMounts { mounts, common })
    }
}

/// Creates a session with a process that ends at once, and keeps its mounts.
fn create(
    session: &messages::Session,
    has_common_tmp: bool,
    user: &FileUser,
) -> io::Result<Mounts> {
    let mut command = crate::base::oom::exposed("timeout");
    command.args([LONGEST, SESSION]);
    for (is_wanted, option) in [
        (session.kernel_threads, "--kernel-threads"),
        (session.sums, "--sums"),
        (!has_common_tmp, "--own-tmp"),
        (!session.common_shm, "--own-shm"),
    ] {
        if is_wanted {
            command.arg(option);
        }
    }
    if !session.bindings.is_empty() {
        let change = Change::Repeat(
            user.uid,
            user.gid,
            user.groups.clone(),
            serde_json::from_slice(&session.bindings)?,
        );
        command.args(["--private", "--change", &serde_json::to_string(&change)?]);
    }
    let mut first = command
        .args(["--", "/bin/sh", "-c", WAIT])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // It ends when this is dropped. The daemon reaps all its children in one place.
    let _input = first.stdin.take();
    let mut line = String::new();
    if let Some(output) = first.stdout.take() {
        BufReader::new(output).read_line(&mut line)?;
    }
    let Ok(pid) = line.trim().parse::<u32>() else {
        first
            .stderr
            .take()
            .map(|said| said.take(1024).read_to_string(&mut line))
            .transpose()?;
        return Err(io::Error::other(
            line.lines().last().unwrap_or("ssi-session has failed"),
        ));
    };
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?.into();
    let root = Arc::new(File::open(format!("/proc/{pid}/root"))?);

    Ok(Mounts {
        namespace,
        root,
        bound: super::bindings::of(pid)
            .into_iter()
            .map(|one| one.target)
            .collect(),
        tmp: common_tmp(pid, &mounts::of(pid)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_in_no_session() {
        assert_eq!(of(&[std::process::id()]), None);
    }
}
