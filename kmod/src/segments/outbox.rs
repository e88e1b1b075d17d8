// SPDX-License-Identifier: GPL-2.0-only

//! Collects messages about the pages of a segment, so that many share one frame.

use crate::dsm::page::Message;
use crate::dsm::wire::{Pages, Record, PAGE_BYTES};
use crate::link::{self, Urgency};
use crate::proto::id::NodeId;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::segment::Folio;
use crate::sys::prelude::*;

/// Size from which on a frame is sent. The receiver can use its pages while the next one is on its way.
const FRAME_BYTES: usize = 30 * PAGE_BYTES;
/// Room for a long frame. The kernel rounds it up to a power of two, and fills all of it with zeros.
const LONG_BYTES: usize = FRAME_BYTES + 2 * PAGE_BYTES;

/// The frame that is being written.
pub(super) struct Outbox {
    head: Pages,
    frame: Option<(NodeId, KVVec<u8>)>,
    /// Whether its messages are [`Message::Save`].
    saves: bool,
    has_failed: bool,
}

impl Outbox {
    pub(super) fn new(head: Pages) -> Self {
        Self {
            head,
            frame: None,
            saves: false,
            has_failed: false,
        }
    }

    /// Adds a message, and the contents of its page unless they are all zero.
    pub(super) fn add(
        &mut self,
        to: NodeId,
        page: u64,
        message: Message,
        contents: Option<Folio<'_>>,
    ) {
        // The pages that are saved together have one frame for themselves, so that all arrive or none.
        let saves = matches!(message, Message::Save { .. });
        let is_over =
            |frame: &(NodeId, KVVec<u8>)| frame.0 != to || !saves && frame.1.len() >= FRAME_BYTES;
        if core::mem::replace(&mut self.saves, saves) != saves
            || self.frame.as_ref().is_some_and(is_over)
        {
            self.flush();
        }
        let (_, frame) = self.frame.get_or_insert((to, KVVec::new()));
        let head = if frame.is_empty() {
            wire::bytes(&self.head)
        } else {
            &[]
        };
        let record = Record::new(page, message, contents.is_some());
        let mut write = || -> Result {
            // A frame with a second page will be a long one. Otherwise it would be copied each time it grows.
            let is_long = frame.len() > PAGE_BYTES && contents.is_some();
            let room = match is_long {
                true => LONG_BYTES.saturating_sub(frame.len()),
                false => {
                    let page = contents.as_ref().map_or(0, |_| PAGE_BYTES);
                    head.len()
                        .saturating_add(size_of::<Record>())
                        .saturating_add(page)
                }
            };
            frame.reserve(room, GFP_KERNEL)?;
            frame.extend_from_slice(head, GFP_KERNEL)?;
            frame.extend_from_slice(wire::bytes(&record), GFP_KERNEL)?;
            contents
                .as_ref()
                .map_or(Ok(()), |folio| folio.append_to(frame))
        };
        self.has_failed |= write().is_err();
    }

    /// Nothing is sent after a message that was lost, because the protocol relies on their order.
    fn flush(&mut self) {
        if let Some((to, frame)) = self.frame.take().filter(|_| !self.has_failed) {
            self.has_failed =
                link::send(to, Class::Memory, Kind::SegmentPages, frame, Urgency::Now).is_err();
        }
    }

    /// Sends the rest. Returns whether all messages are on their way.
    pub(super) fn finish(mut self) -> bool {
        self.flush();
        !self.has_failed
    }
}
