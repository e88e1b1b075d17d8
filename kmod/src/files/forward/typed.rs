// SPDX-License-Identifier: GPL-2.0-only

//! The input of a terminal of any node, for a read that already has some bytes. A new read would wait for `VMIN` more.

use super::guest::Proxy;
use super::request::OnSignal;
use crate::files::kinds::FIONREAD;
use crate::linux::{POLLIN, TCGETS2};
use crate::proto::file::{FileKind, Op, What};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task;

/// The kernel reads a terminal in pieces of this size, and waits only for the first one.
pub const PIECE_BYTES: u64 = 64;
/// Offsets in a `struct termios2`.
const LOCAL_FLAGS_AT: usize = 12;
const VTIME_AT: usize = 22;
const VMIN_AT: usize = 23;
const ICANON: u8 = 2;
const NS_PER_MS: u64 = 1_000_000;

/// A terminal that is not in canonical mode.
pub struct Typed {
    file: Held,
    /// `VMIN`.
    least: u64,
    /// `VTIME`: the longest pause between two bytes, or 0.
    pause_ms: u64,
}

fn ask<const N: usize>(proxy: &Proxy, cmd: u32) -> Result<[u8; N]> {
    let fill = |o: &mut Op| o.arg.set(cmd.into());
    let answer = proxy.ask(None, OnSignal::Restart, fill, &[], What::Ioctl)?;
    answer.data().try_into().map_err(|_| EIO)
}

impl Typed {
    /// The terminal with this descriptor of the caller.
    ///
    /// # Errors
    /// `ENOTTY` for other files; those of ioctl(2).
    pub fn of(fd: u32) -> Result<Self> {
        let file = Held::of_caller(fd).ok_or(EBADF)?;
        let settings = match file.forwarded::<Proxy>() {
            Some(proxy) if proxy.kind.number() == FileKind::Tty => ask(&proxy, TCGETS2)?,
            // Only a terminal may be asked for its settings.
            _ => file.unread().and_then(|_| file.termios())?,
        };
        if settings[LOCAL_FLAGS_AT] & ICANON != 0 {
            return Err(ENOTTY);
        }
        Ok(Self {
            file,
            least: settings[VMIN_AT].into(),
            pause_ms: u64::from(settings[VTIME_AT]).saturating_mul(100),
        })
    }

    /// Whether a read with so many bytes waits for more.
    pub fn waits_after(&self, done: u64) -> bool {
        done < self.least.min(PIECE_BYTES)
    }

    /// How many bytes a read with `done` bytes takes next; 0 if it ends.
    ///
    /// # Errors
    /// `ERESTARTSYS`; those of ioctl(2).
    pub fn next_bytes(&self, done: u64) -> Result<u64> {
        let end_ns = task::now_ns().saturating_add(self.pause_ms.saturating_mul(NS_PER_MS));
        let most = match self.least {
            ..=PIECE_BYTES => u64::MAX,
            _ => PIECE_BYTES.saturating_sub(done),
        };
        loop {
            let unread = match self.file.forwarded::<Proxy>() {
                Some(proxy) => u32::from_le_bytes(ask(&proxy, FIONREAD)?),
                None => self.file.unread()?,
            };
            match end_ns.saturating_sub(task::now_ns()) / NS_PER_MS {
                _ if unread != 0 || !self.waits_after(done) => return Ok(most.min(unread.into())),
                // Without VTIME, poll(2) would wait for VMIN bytes, too.
                _ if self.pause_ms == 0 => return Ok(1),
                0 => return Ok(0),
                left_ms => self.file.wait_at_most(POLLIN, left_ms as u32)?,
            }
        }
    }
}
