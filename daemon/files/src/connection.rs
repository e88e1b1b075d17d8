// SPDX-License-Identifier: MIT OR Apache-2.0

//! The messages of one client. One thread reads and answers them. Before a request waits, its thread starts another one that reads on.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use unum_api::access::MAX_TOKEN_BYTES;

use crate::error::Result;
use crate::lock;
use crate::session::{Peer, Session};
use crate::user::{CONNECTIONS, Share};
use crate::wire::{self, Body, HEAD_BYTES, MAX_BYTES, MIN_BYTES, Request, VERSION};

/// Another machine must have shown its token by then.
const ATTACH_IN: Duration = Duration::from_secs(15);
const WRITE_IN: Duration = Duration::from_secs(30);
const TFLUSH: u8 = 108;
/// Of one request.
const MAX_FLUSHES: usize = 16;

struct Connection {
    stream: UnixStream,
    peer: Peer,
    socket: PathBuf,
    input: Mutex<Input>,
    /// The tags of the requests under way, with those of their flushes. Answers are written under this lock.
    pending: Mutex<HashMap<u16, Vec<u16>>>,
    has_attached: AtomicBool,
    is_closed: AtomicBool,
    _share: Option<Share>,
}

struct Input {
    from: BufReader<UnixStream>,
    token: Option<String>,
    session: Option<Arc<Session>>,
}

impl Input {
    /// The type, tag and rest of the next message.
    fn next(&mut self) -> io::Result<(u8, u16, Vec<u8>)> {
        let mut head = [0; HEAD_BYTES];
        self.from.read_exact(&mut head)?;
        // No message is so long that its size is text.
        if self.session.is_none()
            && self.token.is_none()
            && head
                .iter()
                .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(b))
        {
            let mut line = head.to_vec();
            (&mut self.from)
                .take(MAX_TOKEN_BYTES as u64)
                .read_until(b'\n', &mut line)?;
            self.token = Some(String::from_utf8_lossy(&line).trim().to_owned());
            self.from.read_exact(&mut head)?;
        }
        let size = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        if !(HEAD_BYTES
            ..=self
                .session
                .as_ref()
                .map_or(MIN_BYTES, |session| session.bytes))
            .contains(&size)
        {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut body = vec![0; size - HEAD_BYTES];
        self.from.read_exact(&mut body)?;
        Ok((head[4], u16::from_le_bytes([head[5], head[6]]), body))
    }
}

/// Serves a client in the background, for the daemon with this socket.
pub fn serve(mut stream: UnixStream, peer: Peer, socket: &Path) -> io::Result<()> {
    let share = if let Peer::Local(uid) = peer {
        CONNECTIONS.take(uid, 1).map(Some)
    } else {
        Ok(None)
    };
    let Ok(_share) = share else {
        return stream.write_all(&wire::reply(0, u16::MAX, Err(Errno::MFILE)));
    };
    stream.set_write_timeout((peer != Peer::Mount).then_some(WRITE_IN))?;
    let input = Mutex::new(Input {
        from: BufReader::new(stream.try_clone()?),
        token: None,
        session: None,
    });
    let connection = Arc::new(Connection {
        stream,
        peer,
        socket: socket.to_owned(),
        input,
        pending: Mutex::default(),
        has_attached: false.into(),
        is_closed: false.into(),
        _share,
    });
    if peer == Peer::Remote {
        let stranger = Arc::downgrade(&connection);
        thread::Builder::new().spawn(move || {
            for second in 1.. {
                thread::sleep(Duration::from_secs(1));
                match stranger
                    .upgrade()
                    .filter(|one| !one.has_attached.load(Relaxed))
                {
                    Some(one) if second >= ATTACH_IN.as_secs() => return one.close(),
                    Some(_) => {}
                    None => return,
                }
            }
        })?;
    }
    connection.read_on()
}

impl Connection {
    fn close(&self) {
        self.is_closed.store(true, Relaxed);
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    fn read_on(self: &Arc<Self>) -> io::Result<()> {
        let this = Arc::clone(self);
        let read = move || {
            if let Some(Err(e)) =
                std::iter::repeat_with(|| this.one()).find(|reads| !matches!(reads, Ok(true)))
            {
                if e.kind() == io::ErrorKind::InvalidData {
                    let _ = this.answer(0, u16::MAX, Err(Errno::PROTO));
                }
                this.close();
            }
        };
        thread::Builder::new().spawn(read).map(drop)
    }

    /// A request that was flushed is answered too, before its flushes. So the client always learns what it has done.
    fn answer(
        &self,
        kind: u8,
        tag: u16,
        result: std::result::Result<Body, Errno>,
    ) -> io::Result<()> {
        let (mut pending, mut bytes) = (lock(&self.pending), wire::reply(kind, tag, result));
        bytes.extend(
            pending
                .remove(&tag)
                .into_iter()
                .flatten()
                .flat_map(|flush| wire::reply(TFLUSH, flush, Ok(Body::default()))),
        );
        (&self.stream).write_all(&bytes)
    }

    /// Serves one request. Returns whether this thread still reads.
    fn one(self: &Arc<Self>) -> io::Result<bool> {
        let (kind, tag, body) = lock(&self.input).next()?;
        let (request, session) = (wire::parse(kind, &body), lock(&self.input).session.clone());
        {
            let mut pending = lock(&self.pending);
            if let Ok(Request::Flush(old)) = request
                && let Some((_, flushes)) = pending
                    .iter_mut()
                    .find(|one| *one.0 == old || one.1.contains(&old))
            {
                flushes.push(tag);
                return if flushes.len() > MAX_FLUSHES {
                    Err(io::ErrorKind::InvalidData.into())
                } else {
                    Ok(true)
                };
            }
            if pending.insert(tag, Vec::new()).is_some() {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        let mut reads = true;
        let mut before_wait = || -> Result<()> {
            // A stranger has one request at a time.
            if reads && self.has_attached.load(Relaxed) {
                self.read_on()?;
                reads = false;
            }
            let is_wanted = !self.is_closed.load(Relaxed)
                && lock(&self.pending).get(&tag).is_some_and(Vec::is_empty);
            Ok(is_wanted.then_some(()).ok_or(Errno::INTR)?)
        };
        let result = match (request, session) {
            (Err(errno), _) => Err(errno.into()),
            (Ok(Request::Version(bytes, version)), _) => {
                self.version(bytes.min(MAX_BYTES), version)
            }
            (Ok(Request::Flush(_)), _) => Ok(Body::default()),
            (_, None) => Err(Errno::PROTO.into()),
            (
                Ok(Request::Attach {
                    fid,
                    name,
                    tree,
                    uid,
                }),
                Some(session),
            ) => session
                .attach(fid, name, tree, uid, &mut before_wait)
                .inspect(|_| self.has_attached.store(true, Relaxed)),
            (Ok(Request::On(fid, act)), Some(session)) => session.on(fid, act, &mut before_wait),
        };
        self.answer(kind, tag, result.map_err(|e| e.errno))
            .map(|()| reads)
    }

    /// Begins a session, and ends the files of an earlier one.
    fn version(&self, bytes: usize, version: &str) -> Result<Body> {
        if bytes < MIN_BYTES {
            return Err(Errno::MSGSIZE.into());
        }
        if lock(&self.pending).len() > 1 {
            return Err(Errno::BUSY.into());
        }
        let mut input = lock(&self.input);
        input.session = (version == VERSION).then(|| {
            Arc::new(Session::new(
                self.peer,
                self.socket.clone(),
                input.token.clone(),
                bytes,
            ))
        });
        Ok(Body::default()
            .number(4, bytes as u64)
            .text(if version == VERSION {
                VERSION
            } else {
                "unknown"
            }))
    }
}
