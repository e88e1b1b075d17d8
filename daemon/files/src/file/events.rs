// SPDX-License-Identifier: MIT OR Apache-2.0

//! The latest events and all later ones, one line of JSON for each.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use serde_json::json;
use unum_api::EventsReply;
use unum_api::varlink::Client;

use super::{Buffer, File};
use crate::daemon::{Daemon, TICK};
use crate::error::Result;
use crate::place::Place;
use crate::user::{HELD, Share};
use crate::waiter::{Deputy, READS};
use crate::wire::Flags;

/// A shell reads ahead, and seeks back.
const KEPT_BYTES: u64 = 16 << 10;
/// Less than the shortest message of Linux holds, so that a full answer means a full buffer.
const PART_BYTES: usize = 4000;
/// Longest wait for a daemon that restarts.
const BACK_IN: Duration = Duration::from_secs(60);

pub(super) struct Events {
    client: Client,
    waits: bool,
    buffer: Buffer,
    /// The time stamp of the last event of each node. A new connection repeats earlier ones.
    known: BTreeMap<u32, Vec<u64>>,
    /// The offset at which the kernel will read on within the same system call.
    short_at: Option<u64>,
    deputy: Deputy,
    /// Since when `ssid` has been away. The reads of a deputy are shorter than that.
    lost: Option<Instant>,
    _share: Share,
}

impl Events {
    pub(super) fn open(daemon: &mut Daemon, flags: Flags) -> Result<Self> {
        let (_share, mut client) = (
            HELD.take(daemon.user.uid, 1)?,
            daemon.begin("Events", json!({}))?,
        );
        let first = daemon.next(&mut client)?.0;
        let mut new = Self {
            client,
            waits: !flags.has(Flags::NONBLOCK),
            buffer: Buffer::default(),
            known: BTreeMap::new(),
            short_at: None,
            deputy: Deputy::default(),
            lost: None,
            _share,
        };
        new.add(daemon, first).map(|()| new)
    }

    fn reconnect(&mut self, daemon: &mut Daemon) {
        if let Ok(client) = daemon.begin("Events", json!({})) {
            self.client = client;
        }
    }

    fn add(&mut self, daemon: &Daemon, reply: EventsReply) -> Result<()> {
        let start = self
            .buffer
            .end()
            .saturating_sub(KEPT_BYTES)
            .max(self.buffer.start);
        let mut bytes = self.buffer.part(start, usize::MAX);
        for event in reply.events {
            let (stamp, last) = (
                Vec::from_iter(event.hlc.split('.').flat_map(str::parse)),
                self.known.entry(event.node).or_default(),
            );
            if stamp > *last || event.node == 0 && self.buffer.end() == 0 {
                *last = stamp.max(last.clone());
                bytes.extend(format!("{}\n", json!(event)).bytes());
            }
        }
        Buffer::new(daemon, start, bytes).map(|buffer| self.buffer = buffer)
    }
}

impl File for Events {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>> {
        if self.short_at.take() == Some(offset) || count == 0 {
            return Ok(Vec::new());
        }
        if !(self.buffer.start..=self.buffer.end()).contains(&offset) {
            return Err(Errno::SPIPE.into());
        }
        daemon.watch(READS, Place::Events.ino(), Some(&self.deputy));
        // `ssid` may have come back since the last read.
        if self.lost.is_some_and(|since| since.elapsed() >= BACK_IN) {
            self.reconnect(daemon);
        }
        while offset == self.buffer.end() {
            let polled = daemon.poll(&mut self.client);
            self.lost.take_if(|_| polled.is_ok());
            match polled {
                Ok(Some((reply, true))) => self.add(daemon, reply)?,
                Ok(_) if !self.waits => return Err(Errno::AGAIN.into()),
                Ok(_) => {}
                Err(e)
                    if e.is_passing()
                        && self.lost.get_or_insert_with(Instant::now).elapsed() < BACK_IN =>
                {
                    daemon.pause(TICK)?;
                    self.reconnect(daemon);
                }
                Err(e) => {
                    // The call may have ended, and the next read would wait for ever.
                    if !e.text.is_empty() {
                        self.buffer = Buffer {
                            start: u64::MAX,
                            ..Buffer::default()
                        };
                    }
                    return Err(e);
                }
            }
        }

        let part = self.buffer.part(offset, count.min(PART_BYTES));
        self.short_at =
            (daemon.user.reads_on && part.len() < count).then_some(offset + part.len() as u64);
        Ok(part)
    }
}
