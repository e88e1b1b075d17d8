// SPDX-License-Identifier: GPL-2.0-only

//! Finds the pages that have not changed since they were written ahead.
//!
//! They were read from a fork that never runs. A write would have given the process a copy, so a page that both still map is
//! unchanged. Unlike soft-dirty bits, that is no state which a program can reset, or needs for itself.

use super::frame::Frame;
use super::Source;
use crate::proto::tape::Omitted;
use crate::sys::mm::entry::Size;
use crate::sys::mm::oom::{OomProbe, Spare};
use crate::sys::mm::weak::WeakMemory;
use crate::sys::mm::{DataPage, Memory};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::work;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use kernel::sync::Arc;

/// How often the lock of a memory is tried before its pages are given up on. Each pause is a millisecond.
const LOCK_TRIES: u32 = 100;

table! {
    /// Baselines by their tokens.
    baselines: Baseline
}

/// The anonymous memory of such a fork. It gives way before the kernel would kill any process for memory.
pub struct Baseline {
    token: u64,
    memory: WeakMemory,
    is_freed: AtomicBool,
    _probe: OomProbe,
}

impl Baseline {
    /// Registers a memory, which the caller keeps until the result is dropped.
    ///
    /// # Errors
    /// `EEXIST`, `ENOMEM`; those of [`OomProbe::new`].
    pub fn register(token: u64, memory: &Memory) -> Result<impl Sized> {
        let this = Self {
            token,
            memory: WeakMemory::of(memory),
            is_freed: AtomicBool::new(false),
            _probe: OomProbe::new::<Self>()?,
        };
        baselines::insert(token, Arc::new(this, GFP_KERNEL)?)?;
        Ok(kernel::types::ScopeGuard::new(move || {
            baselines::remove(token);
        }))
    }

    /// Whether the one with this token exists, and has its pages.
    pub fn is_whole(token: u64) -> bool {
        baselines::peek(token, |one| !one.is_freed.load(SeqCst)) == Some(true)
    }

    /// What a frame says about the pages that it has left out, if there are any.
    pub(super) fn omitted(&self, frame: &Frame) -> Option<Omitted> {
        (frame.omitted != 0).then(|| Omitted {
            fork: self.token.into(),
            pages: frame.omitted.into(),
        })
    }
}

impl Spare for Baseline {
    fn exists() -> bool {
        baselines::keys().any(Self::is_whole)
    }

    fn free() {
        for (_, one) in baselines::all().filter(|(_, one)| !one.is_freed.swap(true, SeqCst)) {
            one.memory.with(|memory| {
                // Only the kernel's own threads lock it for writing, and briefly. But the caller may be one of them.
                for _ in 0..LOCK_TRIES {
                    if let Some(locked) = memory.try_lock_read() {
                        return locked.discard_all();
                    }
                    work::sleep(1);
                }
            });
        }
    }
}

impl Source {
    /// From now on, frames omit the pages that its process shares with the baseline of this token.
    pub fn compare_with(&self, token: u64) {
        if let Some(baseline) = baselines::get(token) {
            self.baseline.populate(baseline);
        }
    }

    /// A bit for each of these pages from `addr` on that the baseline has, too.
    #[inline(never)]
    pub(super) fn unchanged(&self, addr: u64, pages: &[Option<DataPage>], size: Size) -> u32 {
        let look = |memory: &Memory| memory.lock_read().maps(addr, pages, size);
        let bits = self.baseline.as_ref().and_then(|b| b.memory.with(look));
        bits.unwrap_or(0)
    }
}
