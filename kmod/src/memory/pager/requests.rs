// SPDX-License-Identifier: GPL-2.0-only

//! The requests of a pager for pages that a thread needs now.

use super::{Pager, Slot};
use crate::base::stat::{self, Counter};
use crate::proto::pages::PageRequest;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::PAGE;
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::task;
use kernel::rbtree::RBTreeNode;
use zerocopy::little_endian::{U32, U64};

/// Number of pages requested by a fault that does not follow another one. The pages after it are often needed next, and
/// all pages must be sent at some time.
const ALONG: u32 = 8;
/// How long a fault waits for the installer to catch up, ms. Then it gets its page, because it may hold a lock that the
/// installer needs.
const BACKLOG_MS: u32 = 100;

impl Pager {
    fn known(&self, addr: u64) -> bool {
        let i = self.inner.lock();
        i.dead || i.complete || !matches!(i.slot(addr), None | Some(Slot::Asked))
    }

    /// Chooses which pages to request for a fault at `addr`, in a mapping that ends at `end`, and marks them as
    /// requested. As long as faults come in order, it requests more pages each time, and does so before the last ones
    /// are here. Returns the first page and the number of pages. The number is 0 if the page was requested before and
    /// that is enough.
    fn ask(&self, addr: u64, end: u64) -> (u64, u64) {
        let page = PAGE as u64;
        let (first, window) = {
            let mut i = self.inner.lock();
            let near = i.expected.wrapping_sub(addr) <= u64::from(i.window / 2) * page;
            let (first, window) = match i.slot(addr) {
                None if addr == i.expected => (addr, i.window * 2),
                None => (addr, ALONG),
                Some(Slot::Asked) if near => (i.expected, i.window * 2),
                Some(_) => return (addr, 0),
            };
            i.window = match i.backlog.is_full() {
                true => 1,
                false => window.min(crate::base::params::prefetch()),
            };
            (
                first,
                u64::from(i.window).min(end.saturating_sub(first) / page),
            )
        };
        let mut n = 0;
        while n < window {
            let a = first + n * page;
            let Ok(node) = RBTreeNode::new(a, Slot::Asked, GFP_KERNEL) else {
                break;
            };
            let mut i = self.inner.lock();
            if i.slot(a).is_some() {
                break;
            }
            i.slots.insert(node);
            n += 1;
        }
        self.inner.lock().expected = first + n * page;
        (first, n)
    }

    /// No answer came: removes the marks, so that the next fault requests the pages again.
    fn unask(&self, addr: u64, count: u64) {
        for k in 0..count {
            let a = addr + k * PAGE as u64;
            let mut i = self.inner.lock();
            if matches!(i.slots.get(&a), Some(Slot::Asked)) {
                i.slots.remove(&a);
            }
        }
    }

    /// Requests the page at `addr`, in a mapping that ends at `end`. Waits until its state is known, or a signal arrives.
    pub(in crate::memory) fn request(&self, addr: u64, end: u64, interruptible: bool) {
        let began_ns = task::now_ns();
        let has_room = || !self.inner.lock().backlog.is_full();
        let _ = self.wait.wait(Until::Kill, BACKLOG_MS, has_room);
        let (first, count) = self.ask(addr, end);
        if count > 0 {
            stat::add(Counter::PagesRequested, count as i64);
            let waited_ns = core::mem::take(&mut self.inner.lock().waited_ns);
            let r = PageRequest {
                token: U64::new(self.token),
                addr: U64::new(first),
                count: U32::new(count as u32),
                waited_us: U32::new(u32::try_from(waited_ns / 1000).unwrap_or(u32::MAX)),
            };
            let (class, kind) = (Class::Memory, Kind::PageRequest);
            if crate::link::say(self.source, class, kind, wire::bytes(&r)).is_err() {
                self.unask(first, count);
                task::sleep_ms(10);
                return;
            }
        }
        let until = if interruptible {
            Until::Signal
        } else {
            Until::Kill
        };
        if self.wait.wait(until, 60_000, || self.known(addr)) == Woken::Timeout {
            self.unask(addr, 1);
        }
        self.inner.lock().waited_ns += task::now_ns().saturating_sub(began_ns);
    }
}
