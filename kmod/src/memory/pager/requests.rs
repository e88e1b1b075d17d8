// SPDX-License-Identifier: GPL-2.0-only

//! The requests of a pager for pages that a thread needs now.

use super::{Found, Pager};
use crate::base::clock::in_ms;
use crate::base::params;
use crate::base::stat::{self, Counter};
use crate::proto::pages::{PageRequest, MAX_ASKED};
use crate::proto::prefetch::AGAIN_MS;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::PAGE64;
use crate::sys::numbers::Length;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::task;
use core::ops::Range;
use zerocopy::little_endian::{U32, U64};

/// How long a fault waits for the installer to catch up, ms. Then it gets its page, because it may hold a lock that the
/// installer needs.
const BACKLOG_MS: u32 = 100;

impl Pager {
    /// Requests pages by their numbers. Returns false, after a pause, if that cannot be sent.
    fn ask(&self, pages: &Range<u64>) -> bool {
        if pages.is_empty() {
            return true;
        }
        let count = pages.length();
        stat::add(Counter::PagesRequested, count as i64);
        let waited_ns = core::mem::take(&mut self.inner.lock().waited_ns);
        let r = PageRequest {
            token: U64::new(self.token),
            addr: U64::new(pages.start.saturating_mul(PAGE64)),
            count: U32::new(count as u32),
            waited_us: U32::new(u32::try_from(waited_ns / 1000).unwrap_or(u32::MAX)),
        };
        let said = crate::link::say(
            self.source,
            Class::Memory,
            Kind::PageRequest,
            wire::bytes(&r),
        );
        if said.is_err() {
            self.inner.lock().prefetch.forget();
            self.inner.lock().fetching.1 = 0;
            task::sleep_ms(10);
        }
        said.is_ok()
    }

    /// Requests the page at `addr`, in a mapping that ends at `end`. Waits until its state is known, or a signal arrives.
    pub(in crate::memory) fn request(&self, addr: u64, end: u64, interruptible: bool) {
        let (began_ns, page) = (task::now_ns(), addr / PAGE64);
        let is_known = || !matches!(self.lookup(addr), Found::Absent);
        let has_room = || !self.inner.lock().backlog.is_full();
        let _ = self
            .wait
            .wait(Until::Kill, BACKLOG_MS, || has_room() || is_known());
        let most = if has_room() { params::prefetch() } else { 1 };
        let pages = {
            let mut i = self.inner.lock();
            let absent = i.arrived.gap(addr..end).filter(|gap| gap.start == addr);
            absent.map_or(0..0, |gap| {
                i.prefetch
                    .fault(page..gap.end / PAGE64, most.into(), began_ns)
            })
        };
        if !self.ask(&pages) {
            return;
        }
        let until = if interruptible {
            Until::Signal
        } else {
            Until::Kill
        };
        let woken = self.wait.wait(until, AGAIN_MS, is_known);
        let waited_ns = task::now_ns().saturating_sub(began_ns);
        let mut i = self.inner.lock();
        i.waited_ns = i.waited_ns.saturating_add(waited_ns);
        if woken == Woken::Ready && pages.contains(&page) {
            i.prefetch.answered(waited_ns);
        }
    }

    /// Whether no page will be put into this range any more.
    pub fn is_settled(&self, range: &Range<u64>) -> bool {
        let i = self.inner.lock();
        let is_idle = || {
            i.kept
                .next(range.start)
                .is_none_or(|(kept, _)| kept.start >= range.end)
        };
        i.arrived.finished_to(range.start) >= range.end || i.complete && is_idle()
    }

    /// Requests the pages of a range, and waits until it is settled. Returns false after a signal, or if no pages come.
    pub fn fetch(&self, range: &Range<u64>) -> bool {
        let is_over = || !self.is_filling();
        while !self.is_settled(range) {
            let (step, gap) = {
                let i = self.inner.lock();
                let start = i.arrived.finished_to(range.start);
                let step = start
                    ..range
                        .end
                        .min(start.saturating_add(const { MAX_ASKED as u64 * PAGE64 }));
                match i.complete {
                    true => (range.clone(), None),
                    false => (step.clone(), i.arrived.gap(step)),
                }
            };
            let pages = gap.map_or(0..0, |gap| gap.start / PAGE64..step.end.div_ceil(PAGE64));
            // Frequent signals must not cause a request each.
            let (began_ns, mut i) = (task::now_ns(), self.inner.lock());
            let is_asked = i.fetching.0.contains(&pages.start) && began_ns < i.fetching.1;
            let step = match is_asked {
                true => step.start..step.end.min(i.fetching.0.end.saturating_mul(PAGE64)),
                false => {
                    i.fetching = (pages.clone(), in_ms(AGAIN_MS));
                    step
                }
            };
            drop(i);
            let is_done = || is_over() || self.is_settled(&step);
            let goes_on = (is_asked || self.ask(&pages))
                && self.wait.wait(Until::Signal, AGAIN_MS, is_done) == Woken::Ready;
            let (waited_ns, mut i) = (task::now_ns().saturating_sub(began_ns), self.inner.lock());
            i.waited_ns = i.waited_ns.saturating_add(waited_ns);
            drop(i);
            if !goes_on || is_over() {
                return false;
            }
        }
        true
    }
}
