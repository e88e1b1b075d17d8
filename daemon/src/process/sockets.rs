// SPDX-License-Identifier: MIT OR Apache-2.0

//! Borrows sockets from the processes of users.
//!
//! To close any other file can take as long as its user likes, because it waits for his FUSE server. So only what `/proc` shows as a
//! socket is taken. If the process has exchanged the descriptor meanwhile, a thread of its own closes that file.

use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::socket::{getsockopt, sockopt::SockType};
use unum_api::subordinate::charged;

use super::proc;
use crate::sys;

/// While so many files of a user are being closed, none of his sockets is taken.
const MAX_CLOSING: usize = 8;

/// The user of each file that is being closed.
fn closing() -> MutexGuard<'static, Vec<u32>> {
    static USERS: Mutex<Vec<u32>> = Mutex::new(Vec::new());
    USERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A process whose sockets are wanted.
#[derive(Debug)]
pub struct Holder {
    pid: u32,
    uid: u32,
    pidfd: sys::Pidfd,
}

impl Holder {
    /// `None` if the process has ended.
    pub fn open(pid: u32) -> Option<Self> {
        Some(Self {
            pid,
            pidfd: sys::pidfd(pid).ok()?,
            uid: charged(*proc::uids(pid).first()?),
        })
    }

    /// A duplicate of its descriptor `fd`, if that is a socket.
    pub fn socket(&self, fd: u32) -> Option<OwnedFd> {
        let link = std::fs::read_link(proc::directory(self.pid).join(format!("fd/{fd}"))).ok()?;
        if !link.to_str()?.starts_with("socket:[")
            || closing().iter().filter(|uid| **uid == self.uid).count() >= MAX_CLOSING
        {
            return None;
        }
        let file = sys::file_of(&self.pidfd, fd).ok()?;
        if getsockopt(&file, SockType).is_err() {
            self.discard(file);
            return None;
        }
        Some(file)
    }

    /// Closes one of its files without waiting. The last close of a TCP socket may linger, too.
    pub fn discard(&self, file: OwnedFd) {
        let uid = self.uid;
        closing().push(uid);
        tokio::task::spawn_blocking(move || {
            drop(file);
            let mut users = closing();
            if let Some(at) = users.iter().position(|one| *one == uid) {
                users.swap_remove(at);
            }
        });
    }
}
