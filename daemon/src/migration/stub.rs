// SPDX-License-Identifier: MIT OR Apache-2.0

//! Stubs: the new processes that become guests, from their start until they are reaped.
//!
//! Where systemd limits users, a stub starts in the scope of the user whose process it becomes: see [`user_scope`].
//!
//! A guest is a child of this daemon, which therefore has to reap it when it ends. [`reap`] does that for all children,
//! even unknown ones: a guest may create processes with `CLONE_PARENT`.

use std::collections::HashSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use rustix::fs::{SealFlags, fcntl_add_seals};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::base::oom;
use crate::migration::logins;
use crate::migration::pid_cursor::KeptIds;
use crate::migration::sessions::GuestMounts;
use crate::migration::user_scope::{self, Creator, UserScope};
use crate::process::proc;
use crate::sys::{self, Within};

/// The stub program, built from `stub/stub.rs`.
const IMAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/stub"));
/// The token of a stub that is a keeper.
const KEEPER: u64 = 0;
/// How long the stub of a stored process waits for its scope. After a boot, systemd is busy.
const SCOPE_FOR_STORED_IN: Duration = Duration::from_secs(50);
/// Ended children are also looked for this often, in case a signal was missed.
const REAP_EVERY: Duration = Duration::from_secs(30);
/// Children that are reaped without a pause. A guest can start children of this daemon (`CLONE_PARENT`), and must not keep
/// it busy.
const MAX_REAPED: usize = 64;
/// The pause after that.
const REAP_PAUSE: Duration = Duration::from_millis(10);

/// A stub could not be started.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The module's device cannot be opened.
    #[error("cannot open {path}")]
    Device {
        /// Its path.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Another process has this number.
    #[error("process {0} exists on this node")]
    Taken(u32),
    /// The kernel refused to create the process.
    #[error("cannot start a process as {pid}")]
    Clone {
        /// The requested process number.
        pid: u32,
        /// Why.
        source: io::Error,
    },
    /// The user has as many processes on this node as systemd allows him.
    #[error("{unit} has reached its limit of processes and threads (TasksMax={max})")]
    Full {
        /// The unit with the limit.
        unit: String,
        /// The limit.
        max: u64,
    },
    /// The process would stand still, because an administrator has frozen all processes of its user.
    #[error("{0} is frozen")]
    Frozen(String),
    /// A stored process would run without the limits of its user.
    #[error("systemd does not take it into {0}")]
    NoScope(String, #[source] io::Error),
}

/// A stub that is to be started.
#[derive(Clone, Debug)]
pub struct NewStub {
    /// Its process number.
    pub pid: u32,
    /// The real user ID of the process that is to arrive.
    pub uid: u32,
    /// Whether this node is the home of the process.
    pub is_home: bool,
    /// Whether the process comes from an image. Then it waits longer for its scope, and does not do without that.
    pub is_stored: bool,
    /// The migration for which it offers itself to the module.
    pub token: u64,
    /// The thread IDs that it reserves, if it is a keeper.
    pub threads: Vec<u32>,
    /// Sets its clocks, in the format of `/proc/PID/timens_offsets`.
    pub clocks: String,
    /// The mounts of its cluster session.
    pub mounts: Option<GuestMounts>,
    /// The network namespace with its own address.
    pub network: Option<Arc<OwnedFd>>,
}

/// Starts stubs, and keeps track of those that have not been reaped.
#[derive(Debug)]
pub struct Stubs {
    /// What the keepers reserve.
    pub kept: KeptIds,
    image: OwnedFd,
    device: PathBuf,
    living: Mutex<HashSet<u32>>,
    scopes: Option<tokio::sync::Mutex<Creator>>,
}

/// Creates a file in memory that contains the stub program.
///
/// # Errors
/// When the kernel refuses.
pub fn image() -> io::Result<OwnedFd> {
    let fd = memfd_create("stub", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?;
    let mut file = File::from(fd);
    file.write_all(IMAGE)?;
    // It runs as root, and a guest that has come without its program can open it as `/proc/self/exe`.
    fcntl_add_seals(
        &file,
        SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL,
    )?;
    Ok(file.into())
}

/// Whether `pid` is a keeper that an earlier run of this daemon has started.
pub fn is_left_keeper(pid: u32) -> bool {
    proc::comm(pid) == "ssi-keeper"
        && proc::parent(pid) == Some(1)
        && proc::uids(pid).first() == Some(&0)
}

impl Stubs {
    /// Prepares to start stubs. Each stub gets `device` as an open file.
    ///
    /// # Errors
    /// When the program cannot be written into a file in memory.
    pub fn new(device: impl Into<PathBuf>) -> io::Result<Self> {
        Ok(Self {
            kept: KeptIds::default(),
            image: image()?,
            device: device.into(),
            living: Mutex::default(),
            scopes: None,
        })
    }

    /// From now on stubs start in the scopes of their users, if systemd limits users on this machine.
    pub fn in_user_scopes(self) -> Self {
        Self {
            scopes: Some(tokio::sync::Mutex::default()),
            ..self
        }
    }

    fn living(&self) -> std::sync::MutexGuard<'_, HashSet<u32>> {
        self.living.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a stub.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn start(self: &Arc<Self>, new: &NewStub) -> Result<(), Error> {
        let scopes = self.scopes.as_ref();
        let Some(scopes) = scopes.filter(|_| user_scope::users_are_limited()) else {
            return self.start_in(None, new).await.map(drop);
        };
        let scope = UserScope {
            uid: new.uid,
            is_home: new.is_home,
        };
        if self.start_in(Some(scope), new).await? {
            return Ok(());
        }
        // The process may listen in `/run/user/UID`, so the session comes first.
        logins::keep(new.uid).await;
        let created = self.start_in_new(scope, scopes, new);
        match new.is_stored {
            true => timeout(SCOPE_FOR_STORED_IN, created)
                .await
                .unwrap_or_else(|e| Err(Error::NoScope(scope.slice(), e.into()))),
            false => created.await,
        }
    }

    /// Starts a stub, and creates its scope around it.
    async fn start_in_new(
        self: &Arc<Self>,
        scope: UserScope,
        scopes: &tokio::sync::Mutex<Creator>,
        new: &NewStub,
    ) -> Result<(), Error> {
        let mut creator = scopes.lock().await;
        // Another arrival may have created the scope meanwhile.
        if self.start_in(Some(scope), new).await? {
            return Ok(());
        }
        // systemd would take the stub into the scope in spite of this limit.
        if let Some((unit, max)) = scope.full() {
            return Err(Error::Full { unit, max });
        }
        self.start_in(None, new).await?;
        if new.is_stored {
            let created = scope.create(&scope.cgroup(), Vec::new(), new.pid).await;
            return created.map_err(|e| Error::NoScope(scope.slice(), io::Error::other(e)));
        }
        creator.create(scope, new.pid).await;
        Ok(())
    }

    /// Starts a keeper: a process that does nothing, and has the number `pid` until it is killed. It runs in the cgroup of this
    /// daemon, and soon has `threads` with those of these IDs that are free.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn keep(self: &Arc<Self>, pid: u32, threads: &[u32]) -> Result<(), Error> {
        let keeper = NewStub {
            pid,
            uid: 0,
            is_home: true,
            is_stored: false,
            token: KEEPER,
            threads: threads.to_vec(),
            clocks: "monotonic 0 0\n".to_owned(),
            mounts: None,
            network: None,
        };
        self.start_in(None, &keeper).await.map(drop)
    }

    /// Starts a stub in a scope, or else in the cgroup of this daemon. Returns false if the scope does not exist.
    async fn start_in(
        self: &Arc<Self>,
        scope: Option<UserScope>,
        new: &NewStub,
    ) -> Result<bool, Error> {
        let (stubs, pid, new) = (Arc::clone(self), new.pid, new.clone());
        tokio::task::spawn_blocking(move || stubs.spawn(scope, &new))
            .await
            .unwrap_or_else(|e| {
                let source = io::Error::other(e);
                Err(Error::Clone { pid, source })
            })
    }

    /// Like [`Stubs::start_in`], on this thread.
    fn spawn(&self, scope: Option<UserScope>, new: &NewStub) -> Result<bool, Error> {
        let pid = new.pid;
        let mut cgroup = None;
        if let Some(scope) = scope {
            if let Some(unit) = scope.frozen() {
                return Err(Error::Frozen(unit));
            }
            cgroup = scope
                .open()
                .map_err(|source| Error::Clone { pid, source })?;
            if cgroup.is_none() {
                return Ok(false);
            }
        }
        let device = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&self.device)
            .map_err(|source| Error::Device {
                path: self.device.clone(),
                source,
            })?;
        // Inserted before the process exists, so that it cannot be reaped before it is known. The lock is not held
        // during the start: on a busy node a start takes long, and reaping must not wait for it.
        if !self.living().insert(pid) {
            return Err(Error::Taken(pid));
        }
        let mut numbers = vec![new.token.to_string()];
        numbers.extend(new.threads.iter().map(u32::to_string));
        let started = sys::spawn_as(
            pid,
            self.image.as_fd(),
            device.as_fd(),
            match new.token {
                // systemd does not wait for a process of root with such a name when the machine goes down.
                KEEPER => "@ssi-keeper",
                _ => "ssi-stub",
            },
            &numbers.join(","),
            &new.clocks,
            Within {
                cgroup: cgroup.as_ref().map(AsFd::as_fd),
                mounts: new.mounts.as_ref().map(|m| m.namespace().as_fd()),
                network: new.network.as_ref().map(AsFd::as_fd),
            },
        );
        let Err(source) = started else {
            // Killing a keeper would free its PID, and hardly any memory.
            if new.token != KEEPER {
                oom::expose(pid).map_err(|source| Error::Clone { pid, source })?;
            }
            return Ok(true);
        };
        self.living().remove(&pid);
        match (source.raw_os_error(), scope) {
            (Some(libc::EEXIST), _) => Err(Error::Taken(pid)),
            (Some(libc::EAGAIN), Some(scope)) => Err(match scope.full() {
                Some((unit, max)) => Error::Full { unit, max },
                None => Error::Clone { pid, source },
            }),
            (_, Some(_)) if user_scope::has_ended(&source) => Ok(false),
            _ => Err(Error::Clone { pid, source }),
        }
    }

    /// Whether `pid` is a stub, a guest that was one, or a keeper, and has not been reaped yet.
    pub fn has(&self, pid: u32) -> bool {
        let is_own = self.living().contains(&pid);
        is_own || is_left_keeper(pid)
    }

    /// Reaps children that have ended, at most [`MAX_REAPED`]. Returns whether there may be more.
    fn reap_ended(&self) -> bool {
        for _ in 0..MAX_REAPED {
            match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::__WALL)) {
                Ok(WaitStatus::StillAlive) | Err(nix::errno::Errno::ECHILD) => {
                    return false;
                }
                Ok(status) => {
                    let Some(pid) = status.pid().and_then(|p| u32::try_from(p.as_raw()).ok())
                    else {
                        return false;
                    };
                    let known = self.living().remove(&pid);
                    tracing::debug!(pid, known, "child ended: {status:?}");
                }
                // `nix` does not know this status. The child was reaped anyway.
                Err(nix::errno::Errno::EINVAL) => {}
                Err(e) => {
                    tracing::warn!("cannot reap children: {e}");
                    return false;
                }
            }
        }
        true
    }
}

/// Reaps children for as long as the daemon runs.
///
/// # Errors
/// When the daemon cannot listen for SIGCHLD.
pub async fn reap(stubs: Arc<Stubs>) -> io::Result<()> {
    let mut ended = signal(SignalKind::child())?;
    loop {
        // Look for ended children after a signal and after a timeout alike.
        let _ = tokio::time::timeout(REAP_EVERY, ended.recv()).await;
        while stubs.reap_ended() {
            tokio::time::sleep(REAP_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_is_a_small_static_program_far_from_others() {
        assert_eq!(&IMAGE[..4], b"\x7fELF");
        assert_eq!(u16::from_le_bytes([IMAGE[16], IMAGE[17]]), 2, "ET_EXEC");
        let entry = u64::from_le_bytes(IMAGE[24..32].try_into().unwrap());
        assert_eq!(entry >> 20, 0x1b5_0000_0000 >> 20);
        assert!(IMAGE.len() < 16 * 1024);
    }

    #[test]
    fn nobody_can_change_the_image() {
        let image = image().unwrap();
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&image));
        let mut again = File::options().write(true).open(&path).unwrap();
        assert!(
            again.write(b"#!").is_err()
                && again.set_len(0).is_err()
                && again.set_len(1 << 20).is_err()
        );
        assert_eq!(std::fs::read(path).unwrap(), IMAGE);
    }

    #[test]
    fn a_missing_device_is_named() {
        let stubs = Stubs::new("/nonexistent/ssi").unwrap();
        let new = NewStub {
            is_stored: false,
            pid: 1,
            uid: 0,
            is_home: false,
            token: 1,
            threads: Vec::new(),
            clocks: String::new(),
            mounts: None,
            network: None,
        };
        let e = stubs.spawn(None, &new).unwrap_err();
        assert_eq!(e.to_string(), "cannot open /nonexistent/ssi");
    }
}
