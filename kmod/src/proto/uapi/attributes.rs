// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The attributes of a netlink message. The module and ssid use the same writer and reader.

use super::Attr;
use crate::proto::id::NodeId;
use zerocopy::IntoBytes;

/// Why a message could not be read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// An attribute is cut short, or its length is wrong for its kind.
    Malformed,
    /// A required attribute is missing.
    Missing(Attr),
    /// No room left in the buffer.
    Full,
}

/// Length of an attribute's header.
const HEADER_BYTES: usize = 4;
/// Maximum size of a value that [`Writer`] writes.
pub const MAX_VALUE_BYTES: usize = 32 * 1024;

/// Writes attributes into a buffer.
#[derive(Debug)]
pub struct Writer<'a> {
    buf: &'a mut [u8],
    len: usize,
}

impl<'a> Writer<'a> {
    /// Starts at the beginning of `buf`.
    pub fn new(buf: &'a mut [u8]) -> Self {
        Self { buf, len: 0 }
    }

    /// Appends one attribute.
    ///
    /// # Errors
    /// [`Error::Full`] when the buffer has no room or the value is longer than
    /// [`MAX_VALUE_BYTES`]; what was written before stays.
    pub fn bytes(&mut self, attr: Attr, value: &[u8]) -> Result<(), Error> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(Error::Full);
        }
        let total = HEADER_BYTES.saturating_add(value.len());
        let end = self.len.saturating_add(total.next_multiple_of(4));
        let mut room = self.buf.get_mut(self.len..end).ok_or(Error::Full)?;
        for part in [[total as u16, attr as u16].as_bytes(), value] {
            let to;
            (to, room) = room.split_at_mut_checked(part.len()).ok_or(Error::Full)?;
            to.copy_from_slice(part);
        }
        room.fill(0);
        self.len = end;
        Ok(())
    }

    /// Appends a `u32` attribute.
    ///
    /// # Errors
    /// The errors of [`Writer::bytes`].
    pub fn u32(&mut self, attr: Attr, value: u32) -> Result<(), Error> {
        self.bytes(attr, &value.to_ne_bytes())
    }

    /// Appends a `u64` attribute.
    ///
    /// # Errors
    /// The errors of [`Writer::bytes`].
    pub fn u64(&mut self, attr: Attr, value: u64) -> Result<(), Error> {
        self.bytes(attr, &value.to_ne_bytes())
    }

    /// The attributes that were written.
    pub fn finish(self) -> &'a [u8] {
        self.buf.get(..self.len).unwrap_or_default()
    }
}

/// Reads the attributes of one message. Unknown attributes are ignored.
#[derive(Clone, Copy, Debug)]
pub struct Attrs<'a>(&'a [u8]);

impl<'a> Attrs<'a> {
    /// Checks that `payload` is a well-formed list of attributes.
    ///
    /// # Errors
    /// [`Error::Malformed`] when an attribute is cut short.
    pub fn parse(payload: &'a [u8]) -> Result<Self, Error> {
        let mut rest = payload;
        while !rest.is_empty() {
            let (_, _, next) = Self::split(rest).ok_or(Error::Malformed)?;
            rest = next;
        }
        Ok(Self(payload))
    }

    /// Splits off the first attribute of `b`: its type, its value, and the bytes after it.
    fn split(b: &'a [u8]) -> Option<(u16, &'a [u8], &'a [u8])> {
        let len = usize::from(u16::from_ne_bytes(b.get(..2)?.try_into().ok()?));
        // The two high bits are netlink's own flags (nested, byte order).
        let kind = u16::from_ne_bytes(b.get(2..4)?.try_into().ok()?) & 0x3fff;
        let value = b.get(HEADER_BYTES..len)?;
        let rest = b.get(len.next_multiple_of(4)..).unwrap_or(&[]);
        Some((kind, value, rest))
    }

    /// The value of `attr`, if present. If it is there twice, the first one counts.
    pub fn get(&self, attr: Attr) -> Option<&'a [u8]> {
        let mut rest = self.0;
        while let Some((kind, value, next)) = Self::split(rest) {
            if kind == attr as u16 {
                return Some(value);
            }
            rest = next;
        }
        None
    }

    /// The value of `attr`.
    ///
    /// # Errors
    /// [`Error::Missing`] when it is absent.
    pub fn bytes(&self, attr: Attr) -> Result<&'a [u8], Error> {
        self.get(attr).ok_or(Error::Missing(attr))
    }

    /// The `u32` value of `attr`.
    ///
    /// # Errors
    /// [`Error::Missing`], or [`Error::Malformed`] when it has another length.
    pub fn u32(&self, attr: Attr) -> Result<u32, Error> {
        Ok(u32::from_ne_bytes(
            self.bytes(attr)?.try_into().map_err(|_| Error::Malformed)?,
        ))
    }

    /// The `u64` value of `attr`.
    ///
    /// # Errors
    /// [`Error::Missing`], or [`Error::Malformed`] when it has another length.
    pub fn u64(&self, attr: Attr) -> Result<u64, Error> {
        Ok(u64::from_ne_bytes(
            self.bytes(attr)?.try_into().map_err(|_| Error::Malformed)?,
        ))
    }

    /// The node ID in `attr`.
    ///
    /// # Errors
    /// The errors of [`Attrs::u32`]; also [`Error::Malformed`] for an invalid node ID.
    pub fn node(&self, attr: Attr) -> Result<NodeId, Error> {
        u16::try_from(self.u32(attr)?)
            .ok()
            .and_then(NodeId::new)
            .ok_or(Error::Malformed)
    }
}
