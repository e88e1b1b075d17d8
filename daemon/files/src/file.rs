// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files.

mod control;
pub mod copy;
mod events;
mod held;
mod port;
mod text;
pub mod value;

use rustix::io::Errno;

use crate::daemon::Daemon;
use crate::error::Result;
use crate::place::Place;
use crate::user::{BYTES, Share};
use crate::wire::Flags;

pub trait File: Send {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>>;

    fn write(&mut self, _: &mut Daemon, _offset: u64, _data: &[u8]) -> Result<()> {
        Err(Errno::INVAL.into())
    }

    fn resize(&mut self, _: &mut Daemon, _length: u64) -> Result<()> {
        Ok(())
    }

    fn sync(&mut self, _: &mut Daemon) -> Result<()> {
        Ok(())
    }

    fn close(&mut self, daemon: &mut Daemon) -> Result<()> {
        self.sync(daemon)
    }
}

pub fn open(daemon: &mut Daemon, place: &Place, flags: Flags) -> Result<Box<dyn File>> {
    Ok(match place {
        _ if flags.writes() && place.is_directory() => return Err(Errno::ISDIR.into()),
        _ if flags.writes() && place.mode() & 0o222 == 0 => return Err(Errno::ACCESS.into()),
        _ if place.is_directory() => Box::new(Directory(place.clone(), Vec::new(), None)),
        Place::Lock(name) => Box::new(held::Held::acquire(daemon, name, flags)?),
        Place::Value(name) => Box::new(value::Value::open(daemon, name, flags, false)?),
        Place::Port(name) => Box::new(port::Port::new(name, flags)),
        Place::Events => Box::new(events::Events::open(daemon, flags)?),
        _ => Box::new(text::Text(place.clone(), None)),
    })
}

/// Bytes of a file from the offset `start` on. They count as their user's.
#[derive(Default)]
struct Buffer {
    start: u64,
    bytes: Vec<u8>,
    _share: Option<Share>,
}

impl Buffer {
    fn new(daemon: &Daemon, start: u64, bytes: Vec<u8>) -> Result<Self> {
        Ok(Self {
            start,
            _share: Some(BYTES.take(daemon.user.uid, bytes.len())?),
            bytes,
        })
    }

    fn end(&self) -> u64 {
        self.start.saturating_add(self.bytes.len() as u64)
    }

    fn part(&self, offset: u64, count: usize) -> Vec<u8> {
        let rest = usize::try_from(offset.saturating_sub(self.start))
            .ok()
            .and_then(|at| self.bytes.get(at..))
            .unwrap_or_default();
        rest[..count.min(rest.len())].to_vec()
    }
}

/// With its entries as they were at the first read. An offset counts entries.
struct Directory(Place, Vec<Vec<u8>>, Option<Share>);

impl File for Directory {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>> {
        const DT_DIR: u8 = 4;
        const DT_REG: u8 = 8;
        if offset == 0 || self.2.is_none() {
            let entry = |((name, place), next): ((String, Place), u64)| {
                place
                    .qid()
                    .number(8, next)
                    .bytes(&[if place.is_directory() { DT_DIR } else { DT_REG }])
                    .text(&name)
                    .0
            };
            let all = Vec::from_iter(self.0.list(daemon)?.into_iter().zip(1..).map(entry));
            self.2 = Some(BYTES.take(daemon.user.uid, all.iter().map(Vec::capacity).sum())?);
            self.1 = all;
        }
        let mut part = Vec::new();
        for entry in self.1.iter().skip(offset.try_into().unwrap_or(usize::MAX)) {
            match part.len() + entry.len() <= count {
                true => part.extend(entry),
                false if part.is_empty() => return Err(Errno::INVAL.into()),
                false => break,
            }
        }
        Ok(part)
    }
}
