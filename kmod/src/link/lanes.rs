// SPDX-License-Identifier: GPL-2.0-only

//! What the lanes to one peer have in common: their [`Flow`], and the sources that wait for it.

use crate::base::params;
use crate::procfs::text::Text;
use crate::proto::flow::{Flow, Pace};
use crate::proto::id::NodeId;
use crate::proto::wire::Class;
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::task;
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::{new_spinlock, SpinLock};

/// The connections for pushed pages to one peer. When the session ends, nothing is in flight, so all waits end.
#[pin_data]
pub struct Lanes {
    #[pin]
    flow: SpinLock<Flow>,
    /// Sources that wait for room at each pace. They take turns.
    #[pin]
    gentle: WaitQueue,
    #[pin]
    full: WaitQueue,
    /// Sources that wait to send an end marker.
    #[pin]
    ending: WaitQueue,
    /// Bytes that compression has saved.
    pub(super) saved: Atomic<u64>,
}

impl Lanes {
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self {
            flow <- new_spinlock!(Flow::default()),
            gentle <- WaitQueue::new(),
            full <- WaitQueue::new(),
            ending <- WaitQueue::new(),
            saved: Atomic::new(0),
        })
    }

    /// See [`Flow::update`].
    pub(super) fn update(&self, lane: usize, is_up: bool, in_flight: usize) {
        let mut flow = self.flow.lock();
        flow.update(lane, is_up, in_flight, task::now_ns());
        drop(flow);
        for pace in [Pace::Gentle, Pace::Full] {
            if self.flow.lock().has_room(pace) {
                self.line(pace).wake_one();
            }
        }
        self.ending.wake();
    }

    fn line(&self, pace: Pace) -> &WaitQueue {
        match pace {
            Pace::Gentle => &self.gentle,
            Pace::Full => &self.full,
        }
    }

    /// Waits for room for a frame, and returns whether there is some. The next source is woken when a frame is sent or
    /// acknowledged. So the timeout must be short, in case this one sends none.
    pub fn await_room(&self, pace: Pace, timeout_ms: u32) -> bool {
        let has_room = || self.flow.lock().has_room(pace);
        self.line(pace)
            .wait_in_line(Until::Kill, timeout_ms, has_room)
            == Woken::Ready
    }

    /// Waits until a frame of [`Class::Bulk`] would overtake none that was sent before this call.
    ///
    /// # Errors
    /// `EINTR` when the caller is being killed; `ETIMEDOUT`.
    pub fn await_order(&self, timeout_ms: u32) -> Result {
        let mark = self.flow.lock().mark();
        let is_past = || self.flow.lock().is_past(&mark);
        match self.ending.wait(Until::Kill, timeout_ms, is_past) {
            Woken::Ready => Ok(()),
            Woken::Signal => Err(EINTR),
            Woken::Timeout => Err(ETIMEDOUT),
        }
    }

    /// See [`Flow::next_lane`].
    pub fn next_lane(&self) -> Class {
        self.flow.lock().next_lane()
    }

    /// See [`Flow::frame_bytes`].
    pub fn frame_bytes(&self, pace: Pace) -> usize {
        self.flow.lock().frame_bytes(pace)
    }

    /// See [`Flow::in_flight`].
    pub fn in_flight(&self) -> usize {
        self.flow.lock().in_flight()
    }

    pub(super) fn compresses(&self) -> bool {
        params::compress() && self.flow.lock().compresses()
    }

    pub(super) fn describe(&self, peer: NodeId, text: &mut Text<'_>) {
        let (rate, trip_ns) = self.flow.lock().measured();
        let saved = self.saved.load(Relaxed);
        if rate != 0 || saved != 0 {
            text.line(format_args!(
                "link {peer} pushes: {rate} bytes/s, round trip {trip_ns} ns, {saved} bytes saved"
            ));
        }
    }
}
