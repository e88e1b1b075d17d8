// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The format of the messages about one page.

use super::{MAX_BYTES, PAGE64, PAGE_BYTES};
use crate::dsm::nodes::Nodes;
use crate::dsm::page::Message;
use crate::formats::unaligned;
use crate::proto::id::NodeId;
use crate::proto::wire::{split, Error};
use zerocopy::little_endian::{U16, U32, U64};

unaligned! {
    /// A [`Message`]. The contents of the page follow if it has data, unless they are all zero.
    #[derive(Default)]
    pub struct Record {
        page: U64,
        version: U64,
        stamp: U64,
        sharers: U32,
        writers: U32,
        node: U16,
        kind: u8,
        is_followed_by_page: u8,
    }
}

/// A message in a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Received<'a> {
    /// The number of its page.
    pub page: u64,
    /// The message.
    pub message: Message,
    /// The contents of the page. A message that has data without them stands for zeros.
    pub data: Option<&'a [u8]>,
}

impl Record {
    /// The record of a message.
    pub fn new(page: u64, message: Message, is_followed_by_page: bool) -> Self {
        let mut r = Self {
            page: page.into(),
            is_followed_by_page: is_followed_by_page.into(),
            ..Self::default()
        };
        let (kind, version) = match message {
            Message::Request { node, writes } => {
                r.node.set(node.get());
                (if writes { 2 } else { 1 }, 0)
            }
            Message::Copy { version, stamp } => {
                r.stamp.set(stamp);
                (3, version)
            }
            Message::Grant {
                version,
                stamp,
                sharers,
                writers,
                has_data,
            } => {
                r.stamp.set(stamp);
                r.sharers.set(sharers.bits());
                r.writers.set(writers.bits());
                (if has_data { 5 } else { 4 }, version)
            }
            Message::Invalidate { version } => (6, version),
            Message::Invalidated => (7, 0),
            Message::Lost => (8, 0),
            Message::Save { version } => (9, version),
            Message::Saved { is_kept } => (if is_kept { 11 } else { 10 }, 0),
        };
        r.kind = kind;
        r.version.set(version);
        r
    }

    /// Takes the first message off these bytes.
    ///
    /// # Errors
    /// [`Error::Length`], [`Error::Kind`], [`Error::Value`].
    pub fn take<'a>(bytes: &mut &'a [u8]) -> Result<Received<'a>, Error> {
        let (r, rest) = split::<Self>(bytes)?;
        let (page, version, stamp) = (r.page.get(), r.version.get(), r.stamp.get());
        let message = match r.kind {
            1 | 2 => Message::Request {
                node: NodeId::new(r.node.get()).ok_or(Error::Value)?,
                writes: r.kind == 2,
            },
            3 => Message::Copy { version, stamp },
            4 | 5 => Message::Grant {
                version,
                stamp,
                sharers: Nodes::from_bits(r.sharers.get()),
                writers: Nodes::from_bits(r.writers.get()),
                has_data: r.kind == 5,
            },
            6 => Message::Invalidate { version },
            7 => Message::Invalidated,
            8 => Message::Lost,
            9 => Message::Save { version },
            10 | 11 => Message::Saved {
                is_kept: r.kind == 11,
            },
            _ => return Err(Error::Kind),
        };
        let has_page = r.is_followed_by_page != 0;
        if page >= MAX_BYTES / PAGE64 || has_page && !message.has_data() {
            return Err(Error::Value);
        }
        let length = if has_page { PAGE_BYTES } else { 0 };
        let (data, rest) = rest.split_at_checked(length).ok_or(Error::Length)?;
        *bytes = rest;
        Ok(Received {
            page,
            message,
            data: has_page.then_some(data),
        })
    }
}
