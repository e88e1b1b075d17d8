// SPDX-License-Identifier: MIT OR Apache-2.0

//! Has the module build the processes of an image that was admitted, and lets them run. Blocks.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::mark_used;
use super::unused::Unused;
use crate::checkpoint::connections::open_gate;
use crate::checkpoint::error::{Error, Result, declined};
use crate::checkpoint::files::View;
use crate::checkpoint::pages::new_tape;
use crate::checkpoint::play::Playing;
use crate::checkpoint::play::lazy::Mark;
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::rewrite::Changes;
use crate::checkpoint::units::Units;
use crate::checkpoint::{Images, wait};
use crate::module::failure;
use crate::process::fate::Fate;
use crate::transport::messages::checkpoint::{Head, Purpose};

impl Images {
    /// The records as the module gets them.
    pub(super) fn records_for(
        image: &Reader<'_>,
        head: &Head,
        summary: &Summary,
        view: &View,
        changes: &Changes,
    ) -> Result<Vec<u8>> {
        let lookup = |path: &[u8], mask| {
            view.at(path, (mask, head.made_ms), |path, (mask, made_ms)| {
                crate::checkpoint::watches::Watched::at(path, mask, made_ms)
            })
            .ok()
        };
        view.trust(changes.apply(&image.records, summary, &lookup))
    }

    /// Starts units around processes that are built, while the module waits. Returns notes.
    fn start_units(
        &self,
        units: &Units,
        mut pulse: impl FnMut() -> Result<()>,
    ) -> Result<Vec<String>> {
        let (runtime, (sender, done)) = (tokio::runtime::Handle::current(), mpsc::channel());
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let _entered = runtime.enter();
                let start = || units.start(&self.units);
                drop(sender.send(self.barrier.with_systemd(units.are_roots(), start)));
            });
            loop {
                match done.recv_timeout(Duration::from_secs(2)) {
                    Err(mpsc::RecvTimeoutError::Timeout) => pulse()?,
                    done => return done.map_err(std::io::Error::other)?,
                }
            }
        })
    }

    /// Returns the first process, and notes.
    pub(super) fn start(
        self: &Arc<Self>,
        image: &Reader<'_>,
        head: &Head,
        (records, summary, changes): (&[u8], &Summary, &Changes),
        units: &Units,
        has_connections: bool,
    ) -> Result<(Option<Fate>, Vec<String>)> {
        let (tape, theirs, buffers) = new_tape()?;
        wait(self.here.module.play(
            Some(image.detail.request.token),
            &summary.tokens,
            has_connections,
            theirs,
        ))
        .map_err(|e| failure(head.pid, e))?;
        let mut playing = Playing::new(image, &changes.kept, tape, buffers);
        // That of an edge node is not in the store.
        let is_once = head.is_once() && self.store.head(&image.claim.id).is_some();
        let is_parked = is_once && head.purpose() == Purpose::Parked;
        let may_be_lazy = is_parked && self.here.module.shortens_parks();
        let lazily = may_be_lazy
            .then(|| Mark::set(image, &summary.tokens))
            .flatten();
        let built = playing.build(records).and_then(|()| {
            self.here
                .incoming
                .place_members(image.detail.request.token)?;
            units.place()?;
            lazily.as_ref().map_or_else(|| playing.fill(), |_| Ok(()))
        });
        // If the module names no file, a connection may be what it cannot build. So the next attempt does without them.
        built.inspect_err(|e| {
            if matches!(&e.0, Failure::Refused(r) if r.reason == Reason::TargetRefused) {
                open_gate(&self.store, &image.claim.id);
            }
        })?;
        if lazily.is_none() {
            wait(self.here.incoming.note_built(head.pid));
        }
        let notes = match units.needs_start() {
            true => self.start_units(units, || playing.postpone())?,
            false => Vec::new(),
        };
        self.barrier
            .wait(&head.id, || match self.is_shutting_down.load(SeqCst) {
                true => Err(declined("image-busy", "this machine shuts down")),
                false => playing.postpone(),
            })?;
        // It may end at once. But until the commit, the module may look for it on the node that ran it last.
        let early = Fate::of(head.pid);
        let unused = is_once.then(|| Unused::note(head));
        if is_once {
            image.claim.amend(|head| {
                head.was_parked = is_parked;
                mark_used(head);
            })?;
        }
        if is_parked {
            self.probation.begin(&image.claim.id, &image.records);
        }
        self.guard_logins(units.sessions());
        drop(unused);
        image.may_run.set(true);
        let committed = playing.commit();
        let may_run = |e: &Error| matches!(e.0, Failure::Unavailable(_));
        if let Some(mark) = lazily.filter(|_| committed.as_ref().err().is_none_or(may_run)) {
            playing.fill_lazily(self, mark);
        }
        open_gate(&self.store, &image.claim.id);
        committed.inspect_err(|e| {
            image.may_run.set(may_run(e));
            if is_once && !image.may_run.get() {
                drop(image.claim.publish(head.clone()));
            }
        })?;
        Ok((Fate::of(head.pid).or(early), notes))
    }
}
