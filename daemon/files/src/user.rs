// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whom a FID belongs to, and his share of this server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use unum_api::varlink::Client;

use crate::error::{Error, Result};
use crate::lock;

/// The clients of other machines are this user.
pub const NOBODY: u32 = 65534;
/// A change of groups counts after this time.
const FRESH_FOR: Duration = Duration::from_secs(3);
/// All users together may have so many times what one may. Root is always served.
const ALL_USERS: usize = 16;

/// The most that one user may have of something.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit(usize, &'static str);

pub const CONNECTIONS: Limit = Limit(32, "connections");
pub const ATTACHES: Limit = Limit(256, "attached trees");
pub const FIDS: Limit = Limit(8192, "FIDs");
pub const FILES: Limit = Limit(1024, "open files");
/// Each takes one of his 64 connections to the daemon.
pub const HELD: Limit = Limit(32, "open locks and event streams");
pub const CALLS: Limit = Limit(256, "requests under way");
pub const BYTES: Limit = Limit(16 << 20, "bytes in open files");

/// By UID, and for all.
static USED: Mutex<BTreeMap<(Limit, Option<u32>), usize>> = Mutex::new(BTreeMap::new());

pub fn is_any_open() -> bool {
    let used = lock(&USED);
    // The lock of a closed file may still have to be released.
    used.contains_key(&(FILES, None)) || used.contains_key(&(HELD, None))
}

/// Is given back when it is dropped.
pub struct Share(Limit, u32, usize);

impl Limit {
    pub fn take(self, uid: u32, amount: usize) -> Result<Share> {
        let uid = unum_api::subordinate::charged(uid);
        let mut used = lock(&USED);
        let with = |key| used.get(&(self, key)).unwrap_or(&0) + amount;
        let (own, all) = (with(Some(uid)), with(None));
        if own > self.0 {
            return Err(Error::new(
                Errno::MFILE,
                format!("a user has at most {} {}", self.0, self.1),
            ));
        }
        if all > ALL_USERS * self.0 && uid != 0 {
            return Err(Error::new(
                Errno::NFILE,
                format!("all users together have too many {}", self.1),
            ));
        }
        used.extend([((self, Some(uid)), own), ((self, None), all)]);
        Ok(Share(self, uid, amount))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut used = lock(&USED);
        for key in [(self.0, Some(self.1)), (self.0, None)] {
            let left = used.remove(&key).unwrap_or(0) - self.2;
            used.extend((left != 0).then_some((key, left)));
        }
    }
}

/// Somebody who has attached.
#[derive(Default)]
pub struct User {
    /// That of the daemon.
    pub socket: PathBuf,
    pub uid: u32,
    pub token: Option<String>,
    pub is_remote: bool,
    /// Whether his requests come from processes of this machine, through the mount.
    pub is_of_mount: bool,
    /// Whether his client is that of Linux, which reads on until its buffer is full or it gets nothing.
    pub reads_on: bool,
    pub _share: Option<Share>,
    pub last_error: Mutex<String>,
    /// The values that he is creating, and with a `/` at their end, his directories that have no value yet.
    pub fresh: Mutex<BTreeSet<String>>,
    pub groups: Mutex<Option<(Instant, Arc<[Gid]>)>>,
}

impl User {
    /// 9P names only a UID, so those of his account count.
    fn groups(&self) -> Result<Arc<[Gid]>> {
        let mut known = lock(&self.groups);
        if let Some((_, groups)) = known.as_ref().filter(|known| known.0.elapsed() < FRESH_FOR) {
            return Ok(Arc::clone(groups));
        }
        let said = Command::new("timeout")
            .args(["3", "id", "-G", &format!("+{}", self.uid)])
            .stdin(Stdio::null())
            .output()?
            .stdout;
        let groups = String::from_utf8_lossy(&said)
            .split_whitespace()
            .flat_map(str::parse)
            .map(Gid::from_raw)
            .collect();
        Ok(Arc::clone(&known.insert((Instant::now(), groups)).1))
    }

    /// Connects as this user. The real and saved UID of the thread stay, so he cannot signal or trace it.
    pub fn connect(&self, with_groups: bool, timeout: Duration) -> Result<Client> {
        if geteuid().as_raw() == self.uid {
            return Ok(Client::connect(&self.socket, Some(timeout))?);
        }
        let groups = if with_groups && !self.is_remote {
            self.groups()?
        } else {
            Arc::default()
        };
        set_thread_groups(&groups)?;
        set_thread_res_gid(None, Gid::from_raw(NOBODY), None)?;
        set_thread_res_uid(None, Uid::from_raw(self.uid), None)?;
        let client = Client::connect(&self.socket, Some(timeout));
        set_thread_res_uid(None, Uid::ROOT, None)?;
        set_thread_res_gid(None, Gid::ROOT, None)?;
        set_thread_groups(&[])?;
        Ok(client?)
    }
}
