// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the memory of parked programs that run again. Each image has a thread for that, which blocks.
//!
//! A program first gets the pages that it had written last, and at any time those on which it faults. The rest follows while the disk
//! has no fault to answer. Until then its image is the only copy of these pages, so a mark in `/run` keeps it, and tells the next daemon.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ssi::proto::wire::Kind;
use zerocopy::IntoBytes;

use super::Playing;
use super::paging::{Paging, end_process};
use crate::checkpoint::error::{Error, Result, unavailable};
use crate::checkpoint::pages::new_tape;
use crate::checkpoint::reader::{Opened, Reader};
use crate::checkpoint::records::list;
use crate::checkpoint::store::{FILLING, is_filling};
use crate::checkpoint::{Images, lock, wait};
use crate::migration::plan::capacity::Unread;
use crate::module::failure;
use crate::transport::messages::checkpoint::Head;

/// An image with less memory is read before its program runs. That takes no longer than its faults would.
const LEAST_BYTES: u64 = 16 << 20;
/// Of how many images the rest is read at a time, the smallest first.
const AT_ONCE: usize = 2;
/// After a fault, the disk is kept free for the next one for this time. But no step of the rest waits longer than the second.
const QUIET: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// The pause before another round, or another tape.
const AGAIN: Duration = Duration::from_secs(1);
/// A wait for the end of a fill ends when no page was read for this time.
const STALLED: Duration = Duration::from_mins(1);

/// Shares the disk among the images.
#[derive(Debug, Default)]
pub(in crate::checkpoint) struct Queue {
    /// The sizes and IDs of those that want to read their rest.
    waiting: Mutex<BTreeSet<(u64, String)>>,
    faulted: Mutex<Option<Instant>>,
}

impl Queue {
    /// Answers faults until the image may read some of its rest.
    fn await_turn(&self, key: &(u64, String), paging: &mut Paging) -> Result<()> {
        let began = Instant::now();
        while !paging.is_done() {
            let faulted = {
                let mut faulted = lock(&self.faulted);
                *faulted = paging.faulted.max(*faulted);
                faulted.filter(|_| began.elapsed() < QUIET.1)
            };
            let mut waiting = lock(&self.waiting);
            let pause = match waiting.range(..key).count() {
                _ if paging.is_held_up() => {
                    waiting.remove(key);
                    AGAIN
                }
                before => {
                    waiting.insert(key.clone());
                    match before < AT_ONCE {
                        true => faulted
                            .map_or(Duration::ZERO, |at| QUIET.0.saturating_sub(at.elapsed())),
                        false => QUIET.0 * u32::try_from(before).unwrap_or(u32::MAX),
                    }
                }
            };
            drop(waiting);
            if pause.is_zero() {
                break;
            }
            paging.serve_within(pause)?;
        }
        Ok(())
    }
}

/// The mark of an image whose pages are read after the commit. It has the tokens of the pagers.
pub(in crate::checkpoint) struct Mark {
    id: String,
    tokens: Vec<u64>,
    unread: Option<Unread>,
}

impl Mark {
    /// Marks an image, if that is worth it.
    pub(in crate::checkpoint) fn set(image: &Reader<'_>, members: &[u64]) -> Option<Self> {
        let this = (image.frames.bytes >= LEAST_BYTES).then(|| Self {
            id: image.claim.id.clone(),
            tokens: [members, &[image.detail.request.token]].concat(),
            unread: Some(Unread::new(image.detail.request.pid)),
        })?;
        fs::create_dir_all(FILLING).ok()?;
        fs::write(this.path(), this.tokens.as_bytes()).ok()?;
        Some(this)
    }

    fn path(&self) -> PathBuf {
        Path::new(FILLING).join(&self.id)
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.path());
    }
}

/// The IDs of the marked images.
pub(in crate::checkpoint) fn filling() -> Vec<String> {
    let all = fs::read_dir(FILLING).into_iter().flatten().flatten();
    all.filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

impl Playing<'_> {
    /// Brings the pages of processes that may run now.
    pub(in crate::checkpoint) fn fill_lazily(self, images: &Arc<Images>, mark: Mark) {
        images.spawn_fill(mark, Some((self.paging, self.image.detail.first_recent)));
    }
}

impl Images {
    /// Goes on with the images that the last daemon has marked.
    pub(in crate::checkpoint) fn continue_fills(self: &Arc<Self>) {
        for id in filling() {
            if let Ok(bytes) = fs::read(Path::new(FILLING).join(&id)) {
                let tokens = list(&bytes).collect();
                let mark = Mark {
                    unread: self.store.head(&id).map(|head| Unread::new(head.pid)),
                    id,
                    tokens,
                };
                self.spawn_fill(mark, None);
            }
        }
    }

    /// Waits until no program lacks pages of an image, for as long as some are read.
    pub(in crate::checkpoint) fn await_fill(&self, id: &str) {
        let (mut moved_bytes, mut since) = (0, Instant::now());
        while is_filling(id) && since.elapsed() < STALLED {
            let now = self.store.moved_bytes.load(Relaxed);
            if std::mem::replace(&mut moved_bytes, now) != now {
                since = Instant::now();
            }
            sleep(Duration::from_millis(100));
        }
    }

    /// `begun` has the tape of the resume, and the first slot of the recent pages.
    fn spawn_fill(self: &Arc<Self>, mark: Mark, mut begun: Option<(Paging, u32)>) {
        let (this, runtime) = (Arc::clone(self), tokio::runtime::Handle::current());
        // If there is no thread, this daemon ends, and the next one finds the mark.
        std::thread::spawn(move || {
            let _entered = runtime.enter();
            let mut has_failed = false;
            // After a join, the images of the single server may still be at it.
            while is_filling(&mark.id) {
                let tape = begun
                    .take()
                    .map(Some)
                    .map_or_else(|| this.new_tape_for(&mark), Ok);
                let filled = tape.and_then(|tape| {
                    let Some((mut paging, first_recent)) = tape else {
                        return Ok(None);
                    };
                    let filled = this.fill(&mark.id, &mut paging, first_recent);
                    this.note_loss(&mark.id, paging.lost.take());
                    filled.map(|()| Some(paging))
                });
                match filled {
                    // The next resume of this image waits for the end of the tape, and may set the mark again.
                    Ok(tape) => {
                        drop((mark, tape));
                        return this.store.relieve_disk();
                    }
                    Err(e) if !std::mem::replace(&mut has_failed, true) => {
                        tracing::warn!(mark.id, "programs wait for their pages: {}", e.0);
                    }
                    Err(_) => {}
                }
                sleep(AGAIN);
            }
        });
    }

    /// Takes over the pagers of an image. If that is damaged, their processes are ended.
    fn new_tape_for(&self, mark: &Mark) -> Result<Option<(Paging, u32)>> {
        let head = self
            .store
            .head(&mark.id)
            .ok_or_else(|| unavailable("their image is not in the store"));
        let image = head.and_then(|head| Opened::new(&self.store, &mark.id, &head, |_, _| {}));
        if image.as_ref().is_err_and(|e| e.0.declined_as().is_none()) {
            return image.map(|_| None);
        }
        if let (Ok(image), Some(unread)) = (&image, &mark.unread) {
            let claim = unread.claim(image.frames.bytes);
            wait(self.here.incoming.reservations.keep(claim));
        }
        let (tape, theirs, buffers) = new_tape()?;
        wait(self.here.module.play(None, &mark.tokens, false, theirs))
            .map_err(|e| failure(0, e))?;
        match image {
            Ok(image) => {
                let mut paging = Paging::new(image, tape, buffers);
                paging.is_running = true;
                while paging.serve()? != Kind::Ready {}
                Ok(Some((paging, 0)))
            }
            Err(e) => {
                while tape.read(&mut Vec::new())?.0 != Kind::Ready {}
                mark.tokens
                    .iter()
                    .try_for_each(|token| end_process(&tape, *token))?;
                self.note_loss(&mark.id, Some(e));
                Ok(None)
            }
        }
    }

    fn fill(&self, id: &str, paging: &mut Paging, first_recent: u32) -> Result<()> {
        let (image, began) = (Arc::clone(&paging.image), Instant::now());
        paging.is_running = true;
        // If much has changed, it is read faster in the order of its addresses.
        let slots = image.frames.all.iter().map(|frame| frame.newest).max();
        if slots.is_some_and(|last| last.saturating_sub(first_recent) < first_recent / 4) {
            paging.send_newest(first_recent)?;
        }
        let key = (image.frames.bytes, id.to_owned());
        loop {
            paging.begin_round();
            let pushed = paging.push(|paging| self.fills.await_turn(&key, paging));
            lock(&self.fills.waiting).remove(&key);
            if pushed.and_then(|()| paging.end_round())? {
                tracing::info!(id, "the image is read, after {:.1?}", began.elapsed());
                return Ok(());
            }
            paging.serve_within(AGAIN)?;
        }
    }

    /// Tells the user of an image why processes were ended.
    fn note_loss(&self, id: &str, why: Option<Error>) {
        let Some((why, head)) = why.zip(self.store.head(id)) else {
            return;
        };
        let note = format!("a process was killed, because it lacked a page: {}", why.0);
        tracing::error!(id, "{} {}: {note}", head.pid, head.comm.escape_debug());
        self.record(head.uid, "Restart", id, &Err::<(), _>(why));
        self.note_resumed(&[Head {
            notes: vec![note],
            ..Head::clone(&head)
        }]);
    }
}
