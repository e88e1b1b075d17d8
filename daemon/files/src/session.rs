// SPDX-License-Identifier: MIT OR Apache-2.0

//! The FIDs of one client, and its requests about them.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::io::Errno;
use serde_json::json;
use unum_api::access::MAX_TOKEN_BYTES;
use unum_api::value::Value;

use crate::daemon::{Daemon, Yield};
use crate::error::{Result, line};
use crate::file::{self, File, value};
use crate::lock;
use crate::place::{Place, joined};
use crate::user::{ATTACHES, FIDS, FILES, NOBODY, Share, User};
use crate::wire::{Act, Body, Flags, NONE};

const V9FS_MAGIC: u64 = 0x0102_1997;
const BLOCK_BYTES: u64 = 64 << 10;
const YEAR_2000_S: u64 = 946_684_800;

/// Who is at the other end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    /// The kernel, for the mount of this server.
    Mount,
    Local(u32),
    Remote,
}

struct Open {
    file: Box<dyn File>,
    flags: Flags,
    _share: Option<Share>,
}

struct Fid {
    user: Arc<User>,
    place: Mutex<Place>,
    /// Its requests take turns.
    open: Mutex<Option<Open>>,
    _share: Share,
}

pub struct Session {
    peer: Peer,
    socket: PathBuf,
    /// The token that came before the first message.
    token: Option<String>,
    /// Longest message.
    pub bytes: usize,
    is_linux: AtomicBool,
    fids: Mutex<HashMap<u32, Arc<Fid>>>,
}

impl Session {
    pub fn new(peer: Peer, socket: PathBuf, token: Option<String>, bytes: usize) -> Self {
        Self {
            peer,
            socket,
            token,
            bytes,
            is_linux: false.into(),
            fids: Mutex::default(),
        }
    }

    fn add(&self, number: u32, user: &Arc<User>, place: Place) -> Result<()> {
        let mut fids = lock(&self.fids);
        // Linux forgets the FID of a thread that is killed twice, and gives it to the next user.
        if fids.contains_key(&number) && self.peer != Peer::Mount {
            return Err(Errno::BADF.into());
        }
        let new = Fid {
            user: Arc::clone(user),
            place: place.into(),
            open: None.into(),
            _share: FIDS.take(user.uid, 1)?,
        };
        let _old = fids.insert(number, Arc::new(new));
        drop(fids);
        Ok(())
    }

    /// Only root and its mount are believed when they name a user. A `tree` that is no path is a token.
    pub fn attach(
        &self,
        fid: u32,
        name: &str,
        tree: &str,
        uid: u32,
        before_wait: Yield,
    ) -> Result<Body> {
        // Linux begins each mount in this way.
        self.is_linux
            .fetch_or((name, uid) == ("nobody", NONE), Ordering::Relaxed);
        let token = (!tree.is_empty() && !tree.starts_with('/'))
            .then(|| tree.to_owned())
            .or(self.token.clone());
        let uid = match self.peer {
            _ if tree.len() > MAX_TOKEN_BYTES => return Err(Errno::ACCESS.into()),
            Peer::Mount | Peer::Local(0) if uid != NONE => uid,
            Peer::Mount | Peer::Local(0) if name != "root" => NOBODY,
            Peer::Local(own) if uid == own || uid == NONE => own,
            Peer::Remote if token.is_some() => NOBODY,
            _ => return Err(Errno::ACCESS.into()),
        };
        let (is_remote, is_of_mount, reads_on) = (
            self.peer == Peer::Remote,
            self.peer == Peer::Mount,
            self.is_linux.load(Ordering::Relaxed),
        );
        let user = Arc::new(User {
            socket: self.socket.clone(),
            uid,
            token,
            is_remote,
            is_of_mount,
            reads_on,
            _share: (!is_of_mount).then(|| ATTACHES.take(uid, 1)).transpose()?,
            ..User::default()
        });
        if user.token.is_some() {
            Daemon::new(&user, before_wait).order("Capabilities", json!({}))?;
        }
        self.add(fid, &user, Place::Root)
            .map(|()| Place::Root.qid())
    }

    pub fn on(&self, number: u32, act: Act, before_wait: Yield) -> Result<Body> {
        let fid = match act {
            Act::Clunk | Act::Remove => lock(&self.fids).remove(&number),
            _ => lock(&self.fids).get(&number).cloned(),
        };
        let fid = fid.ok_or(Errno::BADF)?;
        let done = self.act(&mut Daemon::new(&fid.user, before_wait), number, &fid, act);
        if let Some(e) = done.as_ref().err().filter(|e| !e.text.is_empty()) {
            *lock(&fid.user.last_error) = line(&e.text);
        }
        done
    }

    fn act(&self, daemon: &mut Daemon, number: u32, fid: &Fid, act: Act) -> Result<Body> {
        let (place, body) = (lock(&fid.place).clone(), Body::default());
        match (act, &place) {
            (Act::Walk(new, names), _) => {
                let mut all: Vec<Place> = Vec::new();
                for name in &names {
                    match all.last().unwrap_or(&place).child(daemon, name) {
                        Err(e)
                            if !all.is_empty()
                                && [Errno::NOENT, Errno::NOTDIR].contains(&e.errno) =>
                        {
                            break;
                        }
                        next => all.push(next?),
                    }
                }
                let last = all.last().unwrap_or(&place).clone();
                match all.len() == names.len() {
                    true if new != number => self.add(new, &fid.user, last)?,
                    true if fid.turn(daemon)?.is_some() => return Err(Errno::BADF.into()),
                    true => *lock(&fid.place) = last,
                    false => {}
                }
                Ok(all
                    .iter()
                    .fold(body.number(2, all.len() as u64), |body, place| {
                        body.bytes(&place.qid().0)
                    }))
            }
            (Act::Open(flags), _) => fid.open(daemon, place, flags, false),
            (Act::Create(name, flags), Place::Values(prefix)) => {
                fid.open(daemon, Place::Value(joined(prefix, name)?), flags, true)
            }
            (Act::Create(name, flags), _) => place
                .child(daemon, name)
                .and_then(|place| fid.open(daemon, place, flags, false)),
            (Act::Read(..), _) if place.is_directory() => Err(Errno::ISDIR.into()),
            (Act::List(..), _) if !place.is_directory() => Err(Errno::NOTDIR.into()),
            (Act::Read(offset, count) | Act::List(offset, count), _) => {
                let mut open = fid.turn(daemon)?;
                let open = open
                    .as_mut()
                    .filter(|open| open.flags.reads())
                    .ok_or(Errno::BADF)?;
                Ok(body.data(&open.file.read(
                    daemon,
                    offset,
                    count.min(self.bytes - crate::wire::HEAD_BYTES - 4),
                )?))
            }
            (Act::Write(offset, data), _) => {
                let mut open = fid.turn(daemon)?;
                open.as_mut()
                    .filter(|open| open.flags.writes())
                    .ok_or(Errno::BADF)?
                    .file
                    .write(daemon, offset, data)?;
                Ok(body.number(4, data.len() as u64))
            }
            (Act::Stat, _) => stat(daemon, &place),
            (Act::Resize(Some(length)), Place::Value(name)) => match fid
                .turn(daemon)?
                .as_mut()
                .filter(|open| open.flags.writes())
            {
                Some(open) => open.file.resize(daemon, length).map(|()| body),
                None => value::truncate(daemon, name, length).map(|()| body),
            },
            (Act::Resize(_), _) => Ok(body),
            (Act::MakeDirectory(name), Place::Values(prefix)) => {
                let name = joined(prefix, name)?;
                // While he is in it, the kernel knows that name as a directory for all users.
                value::must_write(daemon, &format!("{name}/"))?;
                Ok(value::make_directory(daemon, name).qid())
            }
            (Act::MakeDirectory(_), _) => Err(Errno::PERM.into()),
            (Act::Unlink(name), _) => place
                .child(daemon, name)
                .and_then(|place| value::remove(daemon, &place))
                .map(|()| body),
            (Act::Remove, _) => value::remove(daemon, &place).map(|()| body),
            (Act::Sync, _) => fid
                .turn(daemon)?
                .as_mut()
                .ok_or(Errno::BADF)?
                .file
                .sync(daemon)
                .map(|()| body),
            // A request that still uses the file drops it.
            (Act::Clunk, _) => {
                let open = fid.open.try_lock().ok().and_then(|mut open| open.take());
                open.map_or(Ok(()), |mut open| open.file.close(daemon))
                    .map(|()| body)
            }
            // For flock(1). The open has taken the lock.
            (Act::Lock, Place::Lock(_)) => Ok(body.bytes(&[0])),
            (Act::Lock, _) => Err(Errno::NOLCK.into()),
            (Act::StatFs, _) => Ok(body
                .number(4, V9FS_MAGIC)
                .number(4, 4096)
                .bytes(&[0; 48])
                .number(4, 255)),
        }
    }
}

impl Fid {
    fn turn(&self, daemon: &mut Daemon) -> Result<MutexGuard<'_, Option<Open>>> {
        loop {
            if let Ok(open) = self.open.try_lock() {
                return Ok(open);
            }
            daemon.pause(Duration::from_millis(20))?;
        }
    }

    fn open(&self, daemon: &mut Daemon, place: Place, flags: Flags, is_new: bool) -> Result<Body> {
        let mut open = self.turn(daemon)?;
        if open.is_some() {
            return Err(Errno::BADF.into());
        }
        // That file tells of the limit.
        let _share = (place != Place::Error)
            .then(|| FILES.take(self.user.uid, 1))
            .transpose()?;
        let file = match &place {
            Place::Value(name) if is_new => {
                Box::new(value::Value::open(daemon, name, flags, true)?)
            }
            _ => file::open(daemon, &place, flags)?,
        };
        *open = Some(Open {
            file,
            flags,
            _share,
        });
        *lock(&self.place) = place.clone();
        Ok(place.qid().number(4, 0))
    }
}

/// No file has blocks, so no drain takes a copy of one along.
fn stat(daemon: &mut Daemon, place: &Place) -> Result<Body> {
    const BASIC: u64 = 0x7ff;
    let value = match place {
        Place::Value(name) => match value::get(daemon, name) {
            Err(e) if e.errno == Errno::ACCESS => Value::default(),
            found => found?,
        },
        _ => Value::default(),
    };
    let size = value.value.len() as u64;
    // tar fails if the time changes by itself, and rsync skips a new value of the same size if it does not change at all.
    let time = YEAR_2000_S.saturating_add(value.revision);
    let (mode, gid) = file::copy::permissions(daemon, place);
    let head = Body::default()
        .number(8, BASIC)
        .bytes(&place.qid().0)
        .number(4, mode);
    // Owner and group, links, device, size, block size, blocks, three times, and what is not valid.
    Ok([
        gid << 32,
        1,
        0,
        size,
        BLOCK_BYTES,
        0,
        time,
        0,
        time,
        0,
        time,
        0,
        0,
        0,
        0,
        0,
    ]
    .into_iter()
    .fold(head, |body, number| body.number(8, number)))
}
