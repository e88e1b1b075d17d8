// SPDX-License-Identifier: GPL-2.0-only

//! Files that wait in the unix sockets of the processes (`SCM_RIGHTS`).
//!
//! They count like descriptors if the socket moves, and the socket moves only if all of them do. So the search first assumes
//! that all such sockets move, and is repeated without those for which that was wrong.

use super::{Found, Judged, Open, OwnFiles, Refusal};
use crate::files::can_be_received;
use crate::files::own::Part;
use crate::image::{OwnKind, QueuedFile};
use crate::proto::file::MAX_PATH_BYTES;
use crate::proto::uapi::Reason;
use crate::sys::file::{Facts, Held};
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;
use zerocopy::IntoBytes;

/// Maximum number of searches.
pub(super) const ROUNDS: u32 = 8;
/// Maximum number of messages in a socket in which files wait.
const MAX_MESSAGES: u32 = 4096;
/// Maximum number of files that wait in all sockets.
const MAX_QUEUED: usize = 4096;

/// A file that waits in a socket, both by [`Held::identity`]. A reference would look like that of another process.
struct Waiting {
    socket: usize,
    file: usize,
    /// Whether the processes also have it open or mapped.
    is_open: bool,
}

/// The sockets in which files wait.
#[derive(Default)]
pub(super) struct Queues {
    /// Those that stay here, by [`Held::identity`].
    staying: KVVec<usize>,
    /// The files in the others.
    waiting: KVVec<Waiting>,
}

/// The files of all messages in a socket.
fn files_in(socket: &Held) -> Result<KVVec<Held>> {
    let mut all = KVVec::new();
    for index in 0..=MAX_MESSAGES {
        let Some((_, files)) = socket.queued(index, &mut [])? else {
            return Ok(all);
        };
        if all.len() + files.len() > MAX_QUEUED {
            break;
        }
        for file in files {
            all.push(file, GFP_KERNEL)?;
        }
    }
    Err(E2BIG)
}

fn facts_of(file: &Held) -> Result<Facts> {
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    Ok(file.look(None, &mut path)?.0)
}

/// Whether the target can restore all of a file without a descriptor of it.
fn can_wait(o: &Open, is_open: bool) -> bool {
    let is_simple = match o.kind {
        // Pages that follow the image are awaited only for files that are open or mapped.
        OwnKind::Memory => is_open || !o.is_large(),
        OwnKind::Pipe | OwnKind::Event | OwnKind::Timer | OwnKind::Signals => true,
        OwnKind::Socket | OwnKind::Process | OwnKind::Path => true,
        _ => false,
    };
    let signals = o.file.signals();
    let is_quiet = signals.owner == 0 && signals.signal == 0 && signals.is_async == 0;
    is_simple && is_quiet && facts_of(&o.file).is_ok_and(|f| f.locked == 0)
}

/// The refusal because of the socket that the process `pid` has open as `fd`.
fn refusal(pid: u32, fd: u32) -> Refusal {
    let why =
        b"unix socket with a queued descriptor that cannot move; let the program receive it first";
    Refusal {
        is_passing: true,
        ..Refusal::named(Reason::FileKind, fd.into(), why).of_member(pid)
    }
}

impl Queues {
    /// Whether this is a socket that stays because of the files in it.
    pub(super) fn stays(&self, file: &Held) -> bool {
        self.staying.contains(&file.identity())
    }

    /// Adds the files that wait in the sockets among `found`, also in sockets that wait themselves. `places` says where each
    /// file is in that list.
    ///
    /// # Errors
    /// [`Reason::FileKind`] when a file could not be received from a socket that stays; [`Reason::TooLarge`].
    #[inline(never)]
    pub(super) fn find(
        &mut self,
        found: &mut KVVec<Found>,
        places: &mut RBTree<usize, usize>,
    ) -> Judged<()> {
        self.waiting.clear();
        let (open, mut next) = (found.len(), 0);
        while let Some(f) = found.get(next) {
            next += 1;
            let (socket, pid, fd, stays) = (f.file.identity(), f.pid, f.fd, self.stays(&f.file));
            let files = match files_in(&f.file) {
                Err(e) if e == EBUSY || e == EOPNOTSUPP => return Err(refusal(pid, fd)),
                files => files?,
            };
            for file in files {
                if stays {
                    if file.has_queued_files() || !can_be_received(file, pid)? {
                        return Err(refusal(pid, fd));
                    }
                    continue;
                }
                if self.waiting.len() >= MAX_QUEUED {
                    return Err(E2BIG.into());
                }
                let place = places.get(&file.identity()).copied().unwrap_or(found.len());
                let one = Waiting {
                    socket,
                    file: file.identity(),
                    is_open: place < open,
                };
                self.waiting.push(one, GFP_KERNEL)?;
                if let Some(known) = found.get_mut(place) {
                    known.descriptors += 1;
                    continue;
                }
                places.try_create_and_insert(file.identity(), place, GFP_KERNEL)?;
                let one = Found {
                    file,
                    descriptors: 1,
                    fd,
                    pid,
                };
                found.push(one, GFP_KERNEL)?;
            }
        }
        Ok(())
    }

    /// Whether all those sockets move, with their files. Notes those that do not. `open` are the files that move.
    ///
    /// # Errors
    /// `ENOMEM`.
    #[inline(never)]
    pub(super) fn settle(&mut self, open: &[Open]) -> Result<bool> {
        let before = self.staying.len();
        let find = |identity: usize| open.iter().find(|o| o.file.identity() == identity);
        for w in &self.waiting {
            let moves = find(w.socket).is_some_and(|o| o.kind == OwnKind::Socket)
                && find(w.file).is_some_and(|o| can_wait(o, w.is_open));
            if !moves && !self.staying.contains(&w.socket) {
                self.staying.push(w.socket, GFP_KERNEL)?;
            }
        }
        Ok(self.staying.len() == before)
    }
}

impl OwnFiles {
    /// Passes each message of a socket in which files wait to `part`: the number of its files, their records and its data. The
    /// messages of a stream are not joined, because its reader gets the files with the first byte of their message.
    #[inline(never)]
    pub(super) fn write_queue(&self, socket: &Held, part: Part<'_>) -> Result {
        for index in 0..=MAX_MESSAGES {
            let Some((bytes, files)) = socket.queued(index, &mut [])? else {
                return Ok(());
            };
            let mut body = KVVec::<u8>::new();
            for file in &files {
                let is_it = |o: &&Open| o.file.identity() == file.identity();
                let record = QueuedFile {
                    number: self.open.iter().find(is_it).ok_or(EOPNOTSUPP)?.number,
                    flags: file.flags(),
                    pos: facts_of(file)?.pos,
                };
                body.extend_from_slice(record.as_bytes(), GFP_KERNEL)?;
            }
            let start = body.len();
            body.pad_to(start + bytes)?;
            let data = body.get_mut(start..).ok_or(EINVAL)?;
            socket.queued(index, data)?.ok_or(EOPNOTSUPP)?;
            part(files.len() as u64, &body)?;
        }
        Err(E2BIG)
    }
}
