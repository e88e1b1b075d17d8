// SPDX-License-Identifier: MIT OR Apache-2.0

//! The last step of a suspend or a park: a program whose image is on the disk stands still until it is ended.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use ssi::proto::uapi::Cmd;
use ssi::proto::wire::Kind;
use unum_api::failure::Failure;

use super::Images;
use super::connections::open_gate;
use super::error::{Error, Result, unavailable};
use super::store::Claim;
use crate::module::tape::Tape;
use crate::module::{self, Event};
use crate::process::proc;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// Has an empty file for each image whose program stands still.
const MARKS: &str = "/run/ssid/frozen";

/// Notes that the program of an image would run on if this daemon died.
pub(super) fn mark(id: &str) {
    let _ = fs::create_dir_all(MARKS).and_then(|()| fs::write(Path::new(MARKS).join(id), ""));
}

/// Whether a daemon that has ended has left the program of an image standing still.
pub(super) fn is_marked(id: &str) -> bool {
    Path::new(MARKS).join(id).exists()
}

/// Whether it has left any.
pub(super) fn has_marks() -> bool {
    fs::read_dir(MARKS).is_ok_and(|mut all| all.next().is_some())
}

/// The images whose programs the last daemon has left standing still.
pub(super) fn take_marks() -> BTreeSet<String> {
    let all = fs::read_dir(MARKS).into_iter().flatten().flatten();
    let taken = all.filter(|entry| fs::remove_file(entry.path()).is_ok());
    taken
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// How long the processes stood still, if this is the last frame of their tape.
pub(super) fn outcome((kind, payload): (Kind, &[u8])) -> Result<u64> {
    match module::event(Cmd::Migrated as u8, payload) {
        Ok(Some(Event::Migrated { outcome, .. })) if kind == Kind::Ended => {
            tracing::debug!("stored: {outcome:?}");
            Ok(outcome.map_err(Failure::Refused)?.committed_us.get())
        }
        _ => Err(unavailable("the module has sent an unexpected frame")),
    }
}

/// A program that stands still with its image on the disk. If this daemon dies, it runs on, and the next daemon finds its image outdated.
pub(super) struct Frozen {
    pub tape: Arc<Tape>,
    pub claim: Claim,
    pub pids: BTreeSet<u32>,
    /// Whether the module has heard what becomes of the program.
    pub is_decided: bool,
}

impl Frozen {
    /// Has the module go on waiting. Does not block.
    pub(super) fn postpone(&self) {
        let _ = self.tape.write(Kind::Working, &[], &[]);
    }

    /// Checks that no other process has changed what the image has, such as the events of an inotify file. After an error, the
    /// program runs on and has no image. Returns nothing if it was killed meanwhile. Blocks.
    pub(super) fn confirm(self, images: &Images, head: &Head) -> Result<Option<Self>> {
        let _ = self.tape.write(Kind::Ready, &[], &[]);
        let error = match self.tape.read(&mut Vec::new()) {
            Ok((Kind::Ready, _)) => return Ok(Some(self)),
            Ok(last) => outcome(last).err(),
            Err(e) => Some(e.into()),
        };
        let error = error.unwrap_or_else(|| unavailable("the module has given up"));
        self.give_up(images, head, error).map(|()| None)
    }

    /// Ends the program, and notes in `head` how long it has stood still. Without `is_confirmed`, the module first checks as for
    /// [`Self::confirm`]. In a park, the end of one program must not count as such a change for the next. Blocks.
    pub(super) fn end(
        mut self,
        images: &Images,
        head: &mut Head,
        is_confirmed: bool,
    ) -> Result<()> {
        let ended = images.end_protections(head).and_then(|()| {
            self.commit(is_confirmed);
            outcome(self.tape.read(&mut Vec::new())?)
        });
        match ended {
            Ok(stopped_us) => head.stopped_us = stopped_us,
            Err(e) => {
                return self
                    .give_up(images, head, e)
                    .inspect_err(|_| images.continue_protections(head));
            }
        }
        images.drop_superseded(head, &self.pids);
        Ok(())
    }

    fn commit(&mut self, is_confirmed: bool) {
        self.decide();
        // If the module has given up, its last frame says why.
        let _ = self
            .tape
            .write(Kind::Commit, &[1][..is_confirmed.into()], &[]);
    }

    fn decide(&mut self) {
        self.is_decided = true;
        let _ = fs::remove_file(Path::new(MARKS).join(&self.claim.id));
    }

    /// Lets the program run on, removes its image, and returns the error.
    fn give_up(mut self, images: &Images, head: &Head, error: Error) -> Result<()> {
        self.tape.cut();
        // If it was killed while it waited for the others, the image is all that is left of it.
        let is_gone =
            head.purpose() == Purpose::Parked && !self.pids.iter().any(|pid| proc::is_alive(*pid));
        if !is_gone {
            open_gate(&images.store, &head.id);
            drop(self.claim.remove());
        }
        self.decide();
        is_gone.then_some(()).ok_or(error)
    }
}

impl Drop for Frozen {
    /// A park that has given up on a program no longer waits for it. Its image will be resumed, so it must not run on.
    fn drop(&mut self) {
        if !self.is_decided {
            self.commit(true);
        }
    }
}
