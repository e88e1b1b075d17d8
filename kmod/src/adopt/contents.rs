// SPDX-License-Identifier: GPL-2.0-only

//! The contents of large files in memory, which the target requests from the source part by part.

use crate::link;
use crate::proto::id::NodeId;
use crate::proto::migration::Contents;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, WaitQueue};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// How long the source may take for one part, ms.
const PART_MS: u32 = 30_000;

/// The requests of one migration. Only one is open at a time.
#[pin_data]
pub struct Requests {
    token: u64,
    from: NodeId,
    #[pin]
    state: SpinLock<State>,
    #[pin]
    changed: WaitQueue,
}

#[derive(Default)]
struct State {
    answer: Option<(Contents, KVVec<u8>)>,
    is_cancelled: bool,
}

impl Requests {
    /// For the migration `token`, whose source is `from`.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(token: u64, from: NodeId) -> Result<Arc<Self>> {
        Arc::pin_init(
            pin_init!(Self {
                token,
                from,
                state <- new_spinlock!(State::default()),
                changed <- WaitQueue::new(),
            }),
            GFP_KERNEL,
        )
    }

    /// Handles an answer of the source.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn answered(&self, head: &Contents, data: &[u8]) -> Result {
        let mut copy = KVVec::new();
        copy.extend_from_slice(data, GFP_KERNEL)?;
        let old = self.state.lock().answer.replace((*head, copy));
        drop(old);
        self.changed.wake();
        Ok(())
    }

    /// The migration has failed: ends the wait for an answer.
    pub fn cancel(&self) {
        self.state.lock().is_cancelled = true;
        self.changed.wake();
    }

    fn ask(&self, number: u32, offset: u64) -> Result {
        let head = Contents::new(self.token, number, offset);
        link::say(
            self.from,
            Class::Control,
            Kind::ContentsAsk,
            wire::bytes(&head),
        )
    }

    fn answer(&self) -> Result<(Contents, KVVec<u8>)> {
        let _ = self.changed.wait(Until::Kill, PART_MS, || {
            let s = self.state.lock();
            s.answer.is_some() || s.is_cancelled
        });
        let mut s = self.state.lock();
        if s.is_cancelled {
            return Err(ECANCELED);
        }
        s.answer.take().ok_or(ETIMEDOUT)
    }

    /// Passes the first `bytes` of a file to `part`, without its holes. The source reads the next part meanwhile.
    ///
    /// # Errors
    /// `ECANCELED`; `ETIMEDOUT`; `EBADMSG` when the source sends something else; the errors of `part`.
    pub(super) fn fetch(
        &self,
        number: u32,
        bytes: u64,
        mut part: impl FnMut(u64, KVVec<u8>) -> Result,
    ) -> Result {
        let mut next = 0;
        self.ask(number, next)?;
        loop {
            let (head, mut data) = self.answer()?;
            let offset = head.offset.get();
            if head.number.get() != number || offset < next {
                return Err(EBADMSG);
            }
            data.truncate(bytes.saturating_sub(offset) as usize);
            if data.is_empty() {
                return Ok(());
            }
            next = offset.checked_add(data.len() as u64).ok_or(EBADMSG)?;
            self.ask(number, next)?;
            part(offset, data)?;
        }
    }
}
