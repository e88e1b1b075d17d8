// SPDX-License-Identifier: GPL-2.0-only

//! Pushes the pages that were not requested, at a pace that leaves room for those that are.

use super::read::END;
use super::Source;
use crate::link::Urgency;
use crate::memory::lull::Patience;
use crate::proto::wire::Class;
use crate::sys::mm::PAGE;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use core::sync::atomic::Ordering::Relaxed;
use kernel::sync::Arc;

/// How long a process that has just moved may request pages before others are pushed, ms.
const BEGINNING_MS: u32 = 100;
/// The longest pause before a source looks again whether the target wants pages, ms.
const BUSY_MS: u32 = 32;

impl Source {
    /// Whether the next pages would only be in the way at the target.
    fn must_pause(&self) -> bool {
        !self.over() && self.kin.paused.load(Relaxed) > 0
    }

    /// Pushes at full speed from now on, because somebody waits for the last page.
    pub fn hurry(&self) {
        self.state.lock().demand.hurry();
    }

    /// Starts to send all pages, unless they are being sent already.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn start_push(self: &Arc<Self>) -> Result {
        if core::mem::replace(&mut self.state.lock().pushing, true) {
            return Ok(());
        }
        let me = self.clone();
        work::spawn_in(Queue::Pushed(self.user), move || {
            me.begin_round();
            loop {
                match me.push() {
                    Err(e) if e == EFAULT => return me.lost(),
                    // The reason is most likely a lack of memory; if the target is dead, the source ends soon.
                    Err(_) if !me.over() => task::sleep_ms(100),
                    _ => return,
                }
            }
        })
        .inspect_err(|_| self.state.lock().pushing = false)
    }

    fn begin_round(&self) {
        let _turn = self.kin.turn.lock();
        let mut s = self.state.lock();
        s.round = s.round.saturating_add(1);
        s.pushed_huge = None;
        let _sent = (s.round > 1).then(|| core::mem::take(&mut s.sent));
        drop(s);
    }

    /// Waits until the next frame may be pushed. Returns how many pages it may have, or nothing if the source has ended.
    pub(super) fn await_room(&self) -> Result<Option<usize>> {
        loop {
            let mut pause_ms = 1u32;
            while self.must_pause() {
                task::sleep_ms(pause_ms);
                pause_ms = pause_ms.saturating_add(1).min(BUSY_MS);
            }
            let pace = self.state.lock().demand.pace(task::now_ns());
            let room = self.sink.await_room(pace)?;
            let mut patience = self.state.lock().patience;
            patience.give_way();
            self.state.lock().patience = patience;
            if self.over() || room.is_some() {
                return Ok(room.filter(|_| !self.over()).map(|bytes| bytes / PAGE));
            }
        }
    }

    /// Sends all pages that were not sent yet, and then the end markers. Requests from the target go first.
    fn push(&self) -> Result {
        self.state.lock().demand.begin(task::now_ns());
        task::sleep_ms(BEGINNING_MS);
        self.state.lock().patience = Patience::from_now();
        let mut at = 0;
        while at < END {
            let Some(pages) = self.await_room()? else {
                return Ok(());
            };
            at = self.send_some(at..END, pages, Class::Bulk, Urgency::Bulk)?;
        }
        let n = {
            let mut s = self.state.lock();
            // The target may find that it needs all pages once more.
            s.pushing = false;
            s.ends = s.ends.saturating_add(1);
            s.ends
        };
        let ended = self.sink.end(n);
        if ended.is_err() && core::mem::replace(&mut self.state.lock().pushing, true) {
            // All pages are being sent again already.
            return Ok(());
        }
        ended
    }
}
