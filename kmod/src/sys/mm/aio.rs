// SPDX-License-Identifier: GPL-2.0-only

//! Contexts for asynchronous I/O: io_setup(2).

use super::caller::Caller;
use super::Memory;
use crate::image::AioContext;
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

/// A context of a process.
pub struct Context {
    /// What an image has of it.
    pub state: AioContext,
    /// The file of its ring, as [`super::Vma::file_key`].
    pub file_key: u64,
    /// Whether requests are under way. That is certain only while the process stands still.
    pub is_busy: bool,
    /// Whether a request waits for an event that may never come: `IOCB_CMD_POLL`.
    pub waits: bool,
}

impl Memory {
    /// Its contexts, also those whose rings are not mapped.
    pub fn aio_contexts(&self) -> impl Iterator<Item = Context> + '_ {
        let mut next = 0;
        core::iter::from_fn(move || {
            let (mut state, mut usage) = (AioContext::default(), c::ssi_aio_use::default());
            // SAFETY: The memory is referenced.
            let index = unsafe { c::ssi_aio_next(self.raw(), next, &mut state, &mut usage) };
            next = u32::try_from(index).ok()?.saturating_add(1);
            Some(Context {
                state,
                file_key: usage.file_key,
                is_busy: usage.is_busy,
                waits: usage.waits,
            })
        })
    }
}

impl Caller {
    /// Gives the new context with this index the positions of an old one.
    ///
    /// # Errors
    /// `EBADMSG` when they do not fit; `EBUSY` when it has been used.
    pub fn resume_aio(&self, index: u32, old: &AioContext) -> Result {
        // SAFETY: The caller has memory. The C side checks the numbers.
        to_result(unsafe { c::ssi_aio_resume(index, old) })
    }
}
