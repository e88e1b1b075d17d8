// SPDX-License-Identifier: GPL-2.0-only

//! The module's end of a [tape](crate::proto::tape). For a family that comes from a disk, the source is this node itself.

use crate::base::bytes::joined;
use crate::base::clock::in_ms;
use crate::linux::{POLLIN, POLLOUT};
use crate::proto::process::Notice;
use crate::proto::runs::data_and_tail;
use crate::proto::tape::{
    take_frame, Head, Omitted, Sizes, BUFFERS, BUFFER_PAGES, FULL_LIST_BYTES, OMITS, SILENCE_MS,
};
use crate::proto::wire::{self, Kind, MAX_PAYLOAD_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::mm::{pinned::Pinned, PAGE};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::task;
use kernel::sync::{new_mutex, Arc, Mutex};
use zerocopy::little_endian::U32;
use zerocopy::{FromZeros, IntoBytes};

table! {
    /// The tapes of arrivals, by their tokens and by those of their pagers.
    playing: Tape
}

/// A socket that does not block, and the buffers of ssid. Its drop sleeps.
#[pin_data]
pub struct Tape {
    socket: Held,
    /// Whether an arrival gets back the connections for which the [gate](super::gate) is shut.
    pub is_same_machine: bool,
    #[pin]
    batches: Mutex<Batches>,
}

#[derive(Default)]
struct Batches {
    buffers: KVec<Pinned>,
    /// How many were sent.
    sent: usize,
    /// The payload of the next one, and the number of pages in its buffer.
    list: KVVec<u8>,
    pages: usize,
}

impl Tape {
    /// # Errors
    /// `EBADF` unless this is a socket of the caller; `EAGAIN`, `EFAULT` unless that names his buffers; `ENOMEM`.
    pub fn of_caller(fd: u32, is_same_machine: bool) -> Result<Arc<Self>> {
        let socket = Held::of_caller(fd)
            .filter(|file| file.as_socket().is_some())
            .ok_or(EBADF)?;
        let (mut addresses, mut batches) = ([0_u64; BUFFERS], Batches::default());
        socket.read(addresses.as_mut_bytes(), -1)?;
        for addr in addresses {
            batches
                .buffers
                .push(Pinned::of_caller(addr, BUFFER_PAGES)?, GFP_KERNEL)?;
        }
        Arc::pin_init(
            pin_init!(Self { socket, is_same_machine, batches <- new_mutex!(batches) }),
            GFP_KERNEL,
        )
    }

    /// Lets go of the buffers when all pages have passed. Hundreds of tapes may wait for their commits together.
    pub fn drop_buffers(&self) {
        self.batches.lock().buffers.clear();
    }

    fn send(&self, bytes: &[u8]) -> Result<usize> {
        self.socket
            .as_socket()
            .ok_or(EBADF)?
            .send(&[], &mut [], bytes, 0)
    }

    fn wait(&self, events: u32) -> Result {
        let end_ns = in_ms(SILENCE_MS - 1000);
        self.socket.wait_at_most(events, SILENCE_MS)?;
        (task::now_ns() < end_ns).then_some(()).ok_or(ETIMEDOUT)
    }

    /// Writes a frame. Only one task may do that.
    ///
    /// # Errors
    /// When ssid has closed its end, or does not read.
    pub fn write(&self, kind: Kind, payload: &[u8]) -> Result {
        let mut batches = self.batches.lock();
        if kind == Kind::PageRuns {
            return self.add(&mut batches, data_and_tail(payload)?, &[]);
        }
        self.flush(&mut batches)?;
        self.put(kind, payload)
    }

    /// Writes the data and the tail of a frame of pages, of which some are omitted.
    ///
    /// # Errors
    /// Those of [`Self::write`].
    pub fn write_without(&self, frame: (&[u8], &[u8]), omitted: &Omitted) -> Result {
        self.add(&mut self.batches.lock(), frame, omitted.as_bytes())
    }

    fn add(&self, b: &mut Batches, (data, tail): (&[u8], &[u8]), omitted: &[u8]) -> Result {
        let mark = if omitted.is_empty() { 0 } else { OMITS };
        let sizes = Sizes::new(data.len() | mark, tail.len().saturating_add(omitted.len()));
        let pages = data.len() / PAGE;
        if b.pages.saturating_add(pages) > BUFFER_PAGES || b.list.len() >= FULL_LIST_BYTES {
            self.flush(b)?;
        }
        let number = b.sent % BUFFERS;
        let most = size_of::<(U32, Sizes, Omitted)>().saturating_add(tail.len());
        b.list.reserve(most, GFP_KERNEL)?;
        if b.list.is_empty() {
            if b.sent >= BUFFERS && self.read(&mut KVVec::new())?.0 != Kind::Batch {
                return Err(EPROTO);
            }
            b.list
                .extend_from_slice(U32::new(number as u32).as_bytes(), GFP_KERNEL)?;
        }
        b.buffers.get_mut(number).ok_or(EIO)?.write(b.pages, data);
        b.pages = b.pages.saturating_add(pages);
        for part in [sizes.as_bytes(), tail, omitted] {
            b.list.extend_from_slice(part, GFP_KERNEL)?;
        }
        Ok(())
    }

    fn flush(&self, b: &mut Batches) -> Result {
        if b.list.is_empty() {
            return Ok(());
        }
        (b.sent, b.pages) = (b.sent.checked_add(1).ok_or(EOVERFLOW)?, 0);
        self.put(Kind::Batch, &core::mem::take(&mut b.list))
    }

    /// Passes on the data and the tail of each frame in a batch that was read, and gives its buffer back.
    ///
    /// # Errors
    /// Those of `each` and of [`Self::write`]; `EPROTO`.
    pub fn unpack(&self, batch: &[u8], each: impl Fn(&[u8], &[u8]) -> Result) -> Result {
        let (number, mut list) = wire::split::<U32>(batch)?;
        let batches = self.batches.lock();
        let mut buffer = batches
            .buffers
            .get(number.get() as usize)
            .ok_or(EPROTO)?
            .bytes();
        while !list.is_empty() {
            let frame = take_frame(&mut buffer, &mut list)?;
            each(frame.data, frame.tail)?;
        }
        loop {
            match self.say(Kind::Batch, Notice::new(0, 0).as_bytes()) {
                Err(e) if e == ENOBUFS => self.wait(POLLOUT)?,
                said => return said,
            }
        }
    }

    /// Sends a frame that is so small that the socket takes all of it or nothing. Any task may do that.
    fn say(&self, kind: Kind, payload: &[u8]) -> Result {
        let frame: KVec<u8> = joined(&[head(kind, payload).as_bytes(), payload])?;
        match self.send(&frame) {
            Err(e) if e == EAGAIN => Err(ENOBUFS),
            sent => sent.map(drop),
        }
    }

    fn put(&self, kind: Kind, payload: &[u8]) -> Result {
        for mut left in [head(kind, payload).as_bytes(), payload] {
            while !left.is_empty() {
                match self.send(left) {
                    Err(e) if e == EAGAIN => self.wait(POLLOUT)?,
                    sent => left = left.get(sent?..).ok_or(EIO)?,
                }
            }
        }
        Ok(())
    }

    fn fill(&self, mut left: &mut [u8]) -> Result {
        while !left.is_empty() {
            match self.socket.read(left, -1) {
                Err(e) if e == EAGAIN => self.wait(POLLIN)?,
                Ok(0) => return Err(ENOTCONN),
                read => left = left.get_mut(read?..).ok_or(EIO)?,
            }
        }
        Ok(())
    }

    /// Reads the next frame into a buffer, which only grows.
    ///
    /// # Errors
    /// When ssid has closed its end, or is silent; `EPROTO`.
    pub fn read<'a>(&self, buffer: &'a mut KVVec<u8>) -> Result<(Kind, &'a [u8])> {
        let mut head = Head::new_zeroed();
        self.fill(head.as_mut_bytes())?;
        let (kind, bytes) = (
            Kind::from_u16(head.kind.get() as u16),
            head.bytes.get() as usize,
        );
        let kind = kind.filter(|_| bytes <= MAX_PAYLOAD_BYTES).ok_or(EPROTO)?;
        if buffer.len() < bytes {
            *buffer = KVVec::of_zeros(bytes)?;
        }
        let payload = buffer.get_mut(..bytes).ok_or(EIO)?;
        self.fill(payload)?;
        Ok((kind, payload))
    }
}

fn head(kind: Kind, payload: &[u8]) -> Head {
    Head {
        kind: (kind as u32).into(),
        bytes: (payload.len() as u32).into(),
    }
}

/// The tape for a frame of an arrival, which begins with its token.
pub(super) fn of_frame(payload: &[u8]) -> Option<Arc<Tape>> {
    playing::get(u64::from_le_bytes(*payload.first_chunk()?))
}

/// Sends such a frame.
pub(super) fn send(kind: Kind, payload: &[u8]) -> Result {
    of_frame(payload).ok_or(ENOTCONN)?.say(kind, payload)
}
