// SPDX-License-Identifier: MIT OR Apache-2.0

//! After a boot, the parked programs are built some at a time, and then begin to run together. So none of them finds that
//! another has gone, or takes its lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::base::turns::Turn;
use crate::checkpoint::error::Result;
use crate::checkpoint::lock;

/// The barrier opens when so many images wait. Each takes a thread of this daemon, and three of the module.
const MAX_WAITING: usize = 320;
/// How often a program that waits gives a sign of life.
const PULSE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct State {
    /// The images for which the others wait.
    awaited: BTreeSet<String>,
    /// The images that are being built, with their turns.
    building: BTreeMap<String, [Turn; 2]>,
    /// How many are built, and have not been told to run.
    waiting: usize,
    /// Whether cron and logins wait, too.
    delays_logins: bool,
    /// How many wait for the service manager of the machine.
    in_systemd: usize,
    /// Why the last attempt for each image has failed.
    failures: BTreeMap<String, String>,
    /// Why no attempt begins.
    held: Option<String>,
}

/// It is open unless images are awaited.
#[derive(Debug, Default)]
pub(in crate::checkpoint) struct Barrier {
    state: Mutex<State>,
    changed: Condvar,
}

impl Barrier {
    /// Says whether cron and logins wait, too.
    pub(super) fn delay_logins(&self, they_wait: bool) {
        lock(&self.state).delays_logins = they_wait;
    }

    /// Says why no attempt begins, or that they do.
    pub(super) fn hold(&self, why: Option<String>) {
        lock(&self.state).held = why;
    }

    pub(super) fn held(&self) -> Option<String> {
        lock(&self.state).held.clone()
    }

    pub(super) fn delays_logins(&self) -> bool {
        lock(&self.state).delays_logins
    }

    /// Has all wait for these images. With none, it opens.
    pub(super) fn expect(&self, ids: impl IntoIterator<Item = String>) {
        lock(&self.state).awaited = ids.into_iter().collect();
        self.changed.notify_all();
    }

    /// The number of images that are awaited.
    pub(super) fn awaited(&self) -> usize {
        lock(&self.state).awaited.len()
    }

    /// The number of images that are built, and wait.
    pub(super) fn waiting(&self) -> usize {
        lock(&self.state).waiting
    }

    /// Does work that, if it `counts`, is progress although it reads no page: it waits for the service manager of the machine.
    pub(in crate::checkpoint) fn with_systemd<T>(
        &self,
        counts: bool,
        work: impl FnOnce() -> T,
    ) -> T {
        lock(&self.state).in_systemd += usize::from(counts);
        let done = work();
        lock(&self.state).in_systemd -= usize::from(counts);
        done
    }

    /// Whether such work is under way.
    pub(super) fn waits_for_systemd(&self) -> bool {
        lock(&self.state).in_systemd != 0
    }

    /// An attempt begins. It has its turns until the program is built.
    pub(super) fn begin(&self, id: &str, turns: [Turn; 2]) {
        lock(&self.state).building.insert(id.to_owned(), turns);
    }

    /// An attempt has ended. `is_awaited` says whether the others go on waiting for the next one.
    pub(in crate::checkpoint) fn end(&self, id: &str, is_awaited: bool) {
        let mut state = lock(&self.state);
        state.building.remove(id);
        if !is_awaited && state.awaited.remove(id) && state.awaited.is_empty() {
            self.changed.notify_all();
        }
    }

    pub(super) fn note_failure(&self, id: &str, why: String) {
        lock(&self.state).failures.insert(id.to_owned(), why);
    }

    /// Why the last attempt for an image has failed, if one has.
    pub(super) fn failure(&self, id: &str) -> Option<String> {
        lock(&self.state).failures.get(id).cloned()
    }

    /// A program is built. If an attempt has begun for it, this blocks until the barrier opens or `pulse` fails.
    pub(in crate::checkpoint) fn wait(
        &self,
        id: &str,
        mut pulse: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        if !lock(&self.state).building.contains_key(id) {
            return Ok(());
        }
        self.end(id, false);
        let mut state = lock(&self.state);
        state.waiting += 1;
        if state.waiting >= MAX_WAITING {
            state.awaited.clear();
            self.changed.notify_all();
        }
        let mut result = Ok(());
        while result.is_ok() && !state.awaited.is_empty() {
            drop(state);
            result = pulse();
            let is_shut = |state: &mut State| result.is_ok() && !state.awaited.is_empty();
            let waited = self
                .changed
                .wait_timeout_while(lock(&self.state), PULSE, is_shut);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        state.waiting -= 1;
        result
    }
}
