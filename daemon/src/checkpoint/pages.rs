// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves pages to and from their file on a second thread, so that the disk works while others are hashed.
//!
//! Long runs bypass the page cache, which would clear and copy each page, and take memory from programs.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};

use memmap2::{Advice, MmapMut};
use ssi::proto::pages::PAGE_BYTES;
use ssi::proto::tape::{BUFFER_PAGES, BUFFERS};

use crate::module::tape::Tape;

/// In place of a slot, for a page that is not to be written.
pub(super) const SKIP: u32 = u32::MAX;
/// Shorter runs, as increments leave them, need the kernel to read ahead and to merge writes.
const DIRECT_PAGES: usize = 64;

/// Pages, and the numbers of their slots.
pub(super) struct Batch {
    pub(super) slots: Vec<u32>,
    /// Aligned for direct I/O. The module may still write to its pages when it is dropped, so it is not on the heap.
    pub(super) buffer: MmapMut,
    /// Its place among the buffers of a tape.
    pub(super) number: Option<u32>,
}

/// A tape, its end for the module, and its buffers.
pub(super) fn new_tape() -> io::Result<(Tape, OwnedFd, [Batch; BUFFERS])> {
    let new = |number| {
        Batch::new().map(|batch| Batch {
            number: Some(number),
            ..batch
        })
    };
    let all = [new(0)?, new(1)?, new(2)?];
    let (tape, theirs) = Tape::new(
        all.each_ref()
            .map(|batch| batch.buffer.as_ptr().expose_provenance()),
    )?;
    Ok((tape, theirs, all))
}

impl Batch {
    pub(super) fn new() -> io::Result<Self> {
        let buffer = MmapMut::map_anon(BUFFER_PAGES * PAGE_BYTES)?;
        // A fork copies pinned pages at once.
        buffer.advise(Advice::DontFork)?;
        Ok(Self {
            slots: Vec::new(),
            buffer,
            number: None,
        })
    }

    /// How many more pages fit.
    pub(super) fn room(&self) -> usize {
        BUFFER_PAGES - self.slots.len()
    }

    /// A page for each slot.
    pub(super) fn data(&mut self) -> &mut [u8] {
        &mut self.buffer[..self.slots.len() * PAGE_BYTES]
    }

    /// Adds a page, for which there must be room.
    pub(super) fn push(&mut self, slot: u32, page: &[u8]) {
        let at = self.slots.len() * PAGE_BYTES;
        self.slots.push(slot);
        self.data()[at..].copy_from_slice(page);
    }

    fn transfer(&mut self, how: Transfer, cached: &File, direct: Option<&File>) -> io::Result<()> {
        let (slots, mut left) = (self.slots.clone(), self.data());
        for run in slots.chunk_by(|a, b| *b != SKIP && a.checked_add(1) == Some(*b)) {
            let (part, rest) = left.split_at_mut(run.len() * PAGE_BYTES);
            left = rest;
            if run == [SKIP] {
                continue;
            }
            let at = u64::from(run[0]) * PAGE_BYTES as u64;
            let file = direct.filter(|_| run.len() >= DIRECT_PAGES);
            match how(file.unwrap_or(cached), part, at) {
                // The blocks of this disk are larger than a page.
                Err(e) if e.kind() == io::ErrorKind::InvalidInput => how(cached, part, at)?,
                result => result?,
            }
        }
        Ok(())
    }
}

type Transfer = fn(&File, &mut [u8], u64) -> io::Result<()>;

/// The thread. It has at most one batch, and takes none after an error.
pub(super) struct Worker {
    thread: Option<(Sender<Batch>, JoinHandle<()>)>,
    done: Receiver<io::Result<Batch>>,
    is_busy: bool,
}

impl Worker {
    pub(super) fn reading(path: &Path) -> io::Result<Self> {
        Self::start(path, File::options().read(true), File::read_exact_at)
    }

    pub(super) fn writing(path: &Path) -> io::Result<Self> {
        Self::start(path, File::options().write(true), |file, data, at| {
            file.write_all_at(data, at)
        })
    }

    fn start(path: &Path, options: &mut OpenOptions, how: Transfer) -> io::Result<Self> {
        let cached = options.open(path)?;
        let direct = options.custom_flags(libc::O_DIRECT).open(path).ok();
        let ((to, batches), (back, done)) = (channel::<Batch>(), channel());
        let thread = Builder::new().name("image".into()).spawn(move || {
            for mut batch in batches {
                match batch.transfer(how, &cached, direct.as_ref()) {
                    Ok(()) => drop(back.send(Ok(batch))),
                    Err(e) => return drop(back.send(Err(e))),
                }
            }
        })?;
        Ok(Self {
            thread: Some((to, thread)),
            done,
            is_busy: false,
        })
    }

    /// Waits for the last batch, if there is one.
    pub(super) fn wait(&mut self) -> io::Result<Option<Batch>> {
        if !self.is_busy {
            return Ok(None);
        }
        let batch = self
            .done
            .recv()
            .map_err(|_| io::Error::other("the disk has failed before"))??;
        self.is_busy = false;
        Ok(Some(batch))
    }

    /// Begins with a batch, after [`Self::wait`].
    pub(super) fn begin(&mut self, batch: Batch) {
        self.is_busy = true;
        // If the thread has ended, the next wait fails.
        drop(self.thread.as_ref().map(|(to, _)| to.send(batch)));
    }

    /// Afterwards it does not touch the file any more.
    pub(super) fn stop(&mut self) {
        if let Some((to, thread)) = self.thread.take() {
            drop(to);
            drop(thread.join());
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_is_never_forgotten() {
        let (mut worker, mut batch) = (
            Worker::writing("/dev/full".as_ref()).unwrap(),
            Batch::new().unwrap(),
        );
        batch.push(0, &[1; PAGE_BYTES]);
        worker.begin(batch);
        assert_eq!(
            worker.wait().err().unwrap().kind(),
            io::ErrorKind::StorageFull
        );
        worker.begin(Batch::new().unwrap());
        (0..2).for_each(|_| assert!(worker.wait().is_err()));
    }
}
