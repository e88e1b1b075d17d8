// SPDX-License-Identifier: GPL-2.0-only

//! A session that does without its home *keeps* its terminal. The relay then collects what programs print, and a viewer fetches
//! that and types through ssid: see [`crate::proto::attach`].
//!
//! Lock order: `unseen`, then `state`.

use super::{relays, Relay, PRINT_MS};
use crate::image::{fixed, Terminal};
use crate::process::processes;
use crate::proto::attach::{Exchange, Position, MAX_TEXT_BYTES};
use crate::proto::process::Notice;
use crate::proto::uapi::MAX_VALUE_BYTES;
use crate::proto::wire;
use crate::sys::prelude::*;
use crate::sys::sync::work;
use crate::sys::task;
use core::sync::atomic::Ordering;
use zerocopy::IntoBytes;

/// With more output than this, its older half is dropped.
const MAX_UNSEEN_BYTES: usize = 128 * 1024;
/// With more than this, programs wait for their viewer. The rest is room for what the terminal itself holds at a move.
const AHEAD_BYTES: usize = 2 * MAX_TEXT_BYTES;
/// A viewer that has been silent for so long holds up no program.
const WATCHES_NS: u64 = 5_000_000_000;
const PAUSE_MS: u32 = 10;

/// The output that no viewer has confirmed.
#[derive(Default)]
pub struct Unseen {
    at: Position,
    text: KVVec<u8>,
    watched_until_ns: u64,
}

impl Unseen {
    /// Reads the body of its record in an image.
    ///
    /// # Errors
    /// `EBADMSG`, `ENOMEM`.
    pub fn parse(body: &[u8]) -> Result<Self> {
        let (at, text) = fixed::<Position>(body).map_err(|_| EBADMSG)?;
        let mut unseen = Self {
            at,
            ..Self::default()
        };
        unseen.add(text)?;
        if at.viewer != 0 {
            unseen.watch();
        }
        Ok(unseen)
    }

    /// The position, and at most so much of the text.
    fn encode(&self, max: usize) -> Result<KVVec<u8>> {
        let mut bytes = KVVec::new();
        bytes.extend_from_slice(self.at.as_bytes(), GFP_KERNEL)?;
        bytes.extend_from_slice(self.text.get(..max).unwrap_or(&self.text), GFP_KERNEL)?;
        Ok(bytes)
    }

    fn add(&mut self, text: &[u8]) -> Result {
        if self.text.len().saturating_add(text.len()) > MAX_UNSEEN_BYTES {
            self.drop_first(self.text.len().saturating_sub(MAX_UNSEEN_BYTES / 2));
        }
        Ok(self.text.extend_from_slice(text, GFP_KERNEL)?)
    }

    fn drop_first(&mut self, bytes: usize) {
        let bytes = bytes.min(self.text.len());
        self.text.copy_within(bytes.., 0);
        self.text.truncate(self.text.len().saturating_sub(bytes));
        self.at.shown = self.at.shown.wrapping_add(bytes as u64);
    }

    fn watch(&mut self) {
        self.watched_until_ns = task::now_ns().saturating_add(WATCHES_NS);
    }

    /// Whether there is a viewer that has yet to fetch more than so many bytes.
    fn is_behind(&self, bytes: usize) -> bool {
        self.text.len() > bytes && task::now_ns() < self.watched_until_ns
    }
}

/// The process that this frame names may do without its home now.
pub fn after_detach(frame: &[u8]) {
    let notice = wire::split::<Notice>(frame).ok();
    if let Some(relay) = notice.and_then(|(v, _)| relays::get(v.pid.get().into())) {
        relay.keep_if_detached();
    }
}

/// The value of [`Attr::Terminals`](crate::proto::uapi::Attr) for a user.
///
/// # Errors
/// `ENOMEM`.
pub fn list(uid: u32) -> Result<KVVec<u8>> {
    let mut all = KVVec::new();
    for (_, r) in relays::all() {
        let one = [r.leader, r.device().uid, r.is_kept().into()];
        let fits = all.len().saturating_add(size_of_val(&one)) <= MAX_VALUE_BYTES;
        if r.admits(uid) && r.has_session() && fits {
            all.extend_from_slice(one.as_bytes(), GFP_KERNEL)?;
        }
    }
    Ok(all)
}

/// Answers the request of a viewer. One that was replaced only learns that.
///
/// # Errors
/// `ESRCH` when the session has no kept terminal here; `EPERM` when that belongs to another user; `EBUSY` while it moves;
/// `EINVAL`, `ENOMEM`.
pub fn exchange(leader: u32, request: &[u8]) -> Result<KVVec<u8>> {
    let (asked, input) = fixed::<Exchange>(request).map_err(|_| EINVAL)?;
    let relay = relays::get(leader.into()).filter(|r| r.is_kept());
    let relay = relay.ok_or(ESRCH)?;
    if !relay.admits(asked.uid) {
        return Err(EPERM);
    }
    let mut unseen = relay.unseen.lock();
    if relay.is_paused() || !relay.state.lock().running[0] {
        return Err(EBUSY);
    }
    if asked.at.viewer == 0 {
        // Clients of JSON keep 53 bits.
        unseen.at.viewer = work::random_nonzero() >> 11 | 1;
        // Programs draw their screen again only if its size has changed.
        relay.resize(asked.rows, asked.columns.saturating_sub(1));
    } else if asked.at.viewer == unseen.at.viewer {
        let shown = asked.at.shown.saturating_sub(unseen.at.shown);
        unseen.drop_first(shown as usize);
        relay.resize(asked.rows, asked.columns);
        let taken = relay.master.write(unseen.at.new_input(&asked.at, input));
        unseen.at.typed = unseen.at.typed.wrapping_add(taken as u64);
    } else {
        let mut replaced = Unseen::default();
        replaced.at.viewer = asked.at.viewer ^ 1;
        return replaced.encode(0);
    }
    let has_more = || relay.master.has_text() || relay.is_printing.load(Ordering::SeqCst);
    if unseen.text.is_empty() && !relay.has_session() && !has_more() {
        return Err(ESRCH);
    }
    unseen.watch();
    unseen.encode(MAX_TEXT_BYTES)
}

impl Relay {
    /// Whether it has no terminal at home any more.
    pub fn is_kept(&self) -> bool {
        self.state.lock().home.is_none()
    }

    /// Lets go of the terminal at home if the session does without that node. Returns whether it is kept.
    pub(super) fn keep_if_detached(&self) -> bool {
        if processes::peek(self.leader.into(), |p| p.needs_home()) == Some(false) {
            self.keep();
        }
        self.is_kept()
    }

    pub(super) fn keep(&self) {
        self.master.never_wait();
        let (home, threads) = {
            let mut s = self.state.lock();
            (s.home.take(), s.threads.clone())
        };
        if home.is_some() {
            threads.iter().flatten().for_each(|t| t.interrupt());
        }
    }

    /// The body of its record in an image. It is kept and paused.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn kept_record(&self) -> Result<KVVec<u8>> {
        self.unseen.lock().encode(usize::MAX)
    }

    /// Collects output. Without memory it is lost, which is better than a hang-up.
    pub(super) fn collect(&self, text: &[u8]) {
        let _ = self.unseen.lock().add(text);
        while self.unseen.lock().is_behind(AHEAD_BYTES) && !self.is_paused() {
            work::sleep(PAUSE_MS);
        }
    }

    /// Gives a viewer the time to fetch the last output.
    pub(super) fn linger(&self) {
        for _ in (0..PRINT_MS / PAUSE_MS).take_while(|_| self.unseen.lock().is_behind(0)) {
            work::sleep(PAUSE_MS);
        }
    }

    fn admits(&self, uid: u32) -> bool {
        uid == 0 || uid == self.device().uid
    }

    /// A terminal loses its foreground process group when the leader of its session ends.
    fn has_session(&self) -> bool {
        self.tty.state().foreground != 0
    }

    fn resize(&self, rows: u16, columns: u16) {
        if rows != 0 && columns != 0 {
            self.tty.resize(&Terminal {
                rows,
                columns,
                ..Terminal::default()
            });
        }
    }
}
