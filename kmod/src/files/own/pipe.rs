// SPDX-License-Identifier: GPL-2.0-only

//! Anonymous pipes.

use super::{Creator, Kind, Part};
use crate::image::OwnData;
use crate::linux::F_SETPIPE_SZ;
use crate::proto::file::flag;
use crate::puppet::{Expect, Syscall};
use crate::sys::fs::attributes::PipeBuffer;
use crate::sys::fs::file::{user_read, Held};
use crate::sys::mm::PAGE;
use crate::sys::nr;
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

/// Number of bytes in one record.
const PART_BYTES: usize = 256 * 1024;

pub(super) struct Pipe;

/// Adds the data as a buffer of its own. A write of a whole page always begins one.
fn add_buffer(write: &Held, shape: u32, data: &[u8]) -> Result {
    let buffer = PipeBuffer {
        offset: shape & 0xffff,
        bytes: data.len() as u32,
        flags: shape >> 16,
    };
    let (mut page, from) = (KVec::of_zeros(PAGE)?, buffer.offset as usize);
    let place = page
        .get_mut(from..from.saturating_add(data.len()))
        .filter(|place| !place.is_empty());
    place.ok_or(EBADMSG)?.copy_from_slice(data);
    write.write(&page, -1, 0)?;
    write.trim_pipe(&buffer)
}

impl Kind for Pipe {
    fn contents(&self, end: &Held, _bytes: u64, part: Part<'_>) -> Result {
        // Only the end for reading has contents.
        if end.own().end != 0 {
            return Ok(());
        }
        let contents = end.peek()?;
        // A pipe is full when all its buffers are in use, however little they contain. Only splice(2) makes larger ones.
        let small = end
            .pipe_buffers()
            .map(|b| b.bytes as usize)
            .filter(|n| *n <= PAGE);
        if small.sum::<usize>() != contents.len() {
            return contents
                .chunks(PART_BYTES)
                .try_for_each(|bytes| part(0, bytes));
        }
        let mut rest = contents.as_slice();
        for b in end.pipe_buffers().filter(|b| b.bytes != 0) {
            let (bytes, later) = rest.split_at_checked(b.bytes as usize).ok_or(E2BIG)?;
            let offset = b.offset.min((PAGE as u32).saturating_sub(b.bytes));
            part(OwnData::BUFFER | u64::from(b.flags << 16 | offset), bytes)?;
            rest = later;
        }
        Ok(())
    }

    fn create(&self, by: &Creator<'_>, bytes: u64, _state: &[u8]) -> Result<KVec<Held>> {
        let puppet = by.puppet;
        let s = puppet.scratch();
        puppet.call(Syscall::new(nr::PIPE2, &[s, 0]))?;
        let [read, write] = puppet.ask(move || {
            let mut fds = [0u32; 2];
            user_read(fds.as_mut_bytes(), s)?;
            Ok(fds)
        })?;
        // A user may have less than the capacity that a pipe had elsewhere. It must have room for the contents, or writing
        // to it would wait.
        let resize = Syscall::new(nr::FCNTL, &[read.into(), F_SETPIPE_SZ, bytes]);
        let capacity = puppet.call(resize.expecting(Expect::Anything))?;
        if let Some(c) = &by.creds {
            // The user of the process may open the pipe again through /proc.
            let owner = [read.into(), c.fsuid.into(), c.fsgid.into()];
            puppet.call(Syscall::new(nr::FCHOWN, &owner).expecting(Expect::Anything))?;
        }
        let ends = puppet.ask(move || {
            let mut ends = KVec::with_capacity(2, GFP_KERNEL)?;
            ends.push(Held::remove(read)?, GFP_KERNEL)?;
            ends.push(Held::remove(write)?, GFP_KERNEL)?;
            Ok(ends)
        })?;
        if capacity < bytes || capacity > i64::MAX as u64 {
            return Err(EPERM);
        }
        Ok(ends)
    }

    fn fill(&self, end: &Held, other: Option<&Held>, offset: u64, data: &[u8]) -> Result {
        let write = other.ok_or(EBADMSG)?;
        // Its descriptors bring their own flags.
        write.set_flags(flag::NONBLOCK, flag::NONBLOCK);
        if offset & OwnData::BUFFER != 0 {
            return add_buffer(write, offset as u32, data);
        }
        let room = end.own().bytes.saturating_sub(end.pipe_bytes()?.into());
        if data.len() as u64 > room {
            return Err(EBADMSG);
        }
        let mut rest = data;
        while !rest.is_empty() {
            match write.write(rest, -1, 0)? {
                0 => return Err(EIO),
                n => rest = rest.get(n..).unwrap_or_default(),
            }
        }
        Ok(())
    }
}
