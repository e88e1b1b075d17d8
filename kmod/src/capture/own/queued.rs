// SPDX-License-Identifier: GPL-2.0-only

//! Files that wait in the unix sockets of the processes (`SCM_RIGHTS`).
//!
//! They count like descriptors if the socket moves, and the socket moves only if all of them do. So the search first assumes
//! that all such sockets move, and is repeated without those for which that was wrong.

use super::{Found, Judged, Names, Open, Refusal};
use crate::files::can_be_received;
use crate::files::own::Part;
use crate::image::{OwnKind, QueuedFile, MAX_QUEUED_FILES};
use crate::proto::file::MAX_PATH_BYTES;
use crate::proto::uapi::Reason;
use crate::sys::fs::file::{Facts, Held};
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;
use zerocopy::IntoBytes;

/// Maximum number of searches.
pub(super) const ROUNDS: u32 = 8;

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
    staying: RBTree<usize, ()>,
    /// The files in the others.
    waiting: KVVec<Waiting>,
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
        self.staying.get(&file.identity()).is_some()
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
        let (open, mut next) = (found.len(), 0usize);
        while let Some(f) = found.get(next) {
            next = next.saturating_add(1);
            let (socket, pid, fd, stays) = (f.file.identity(), f.pid, f.fd, self.stays(&f.file));
            let files = match f.file.queued(false) {
                Err(e) if e == EBUSY || e == EOPNOTSUPP => return Err(refusal(pid, fd)),
                queued => queued?.files,
            };
            for file in files {
                // An image has the Landlock rights only of files with a descriptor.
                if file.is_restricted() {
                    let why = b"a queued file that Landlock restricts";
                    return Err(Refusal::named(Reason::Confined, 0, why).of_member(pid));
                }
                if stays {
                    if file.has_queued_files() || !can_be_received(file, pid)? {
                        return Err(refusal(pid, fd));
                    }
                    continue;
                }
                if self.waiting.len() >= MAX_QUEUED_FILES {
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
                    known.descriptors = known.descriptors.saturating_add(1);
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
        if self.waiting.is_empty() {
            return Ok(true);
        }
        let mut moving = RBTree::<usize, &Open>::new();
        for o in open {
            moving.try_create_and_insert(o.file.identity(), o, GFP_KERNEL)?;
        }
        let mut all_move = true;
        for w in &self.waiting {
            let moves = moving
                .get(&w.socket)
                .is_some_and(|o| o.kind == OwnKind::Socket)
                && moving.get(&w.file).is_some_and(|o| can_wait(o, w.is_open));
            if !moves {
                self.staying
                    .try_create_and_insert(w.socket, (), GFP_KERNEL)?;
                all_move = false;
            }
        }
        Ok(all_move)
    }
}

/// Passes each message of a socket in which files wait to `part`: the number of its files, their records and its data. The
/// messages of a stream are not joined, because its reader gets the files with the first byte of their message.
#[inline(never)]
pub(super) fn write_queue(socket: &Held, names: &Names, part: Part<'_>) -> Result {
    let queued = socket.queued(true)?;
    let (mut files, mut data) = (queued.files.iter(), queued.data.as_slice());
    for message in &queued.messages {
        let mut body = KVVec::<u8>::new();
        for file in files.by_ref().take(message.files as usize) {
            let record = QueuedFile {
                number: names.find(file).ok_or(EOPNOTSUPP)?,
                flags: file.flags(),
                pos: facts_of(file)?.pos,
            };
            body.extend_from_slice(record.as_bytes(), GFP_KERNEL)?;
        }
        let (bytes, rest) = data
            .split_at_checked(message.bytes as usize)
            .ok_or(EINVAL)?;
        body.extend_from_slice(bytes, GFP_KERNEL)?;
        part(message.files.into(), &body)?;
        data = rest;
    }
    Ok(())
}
