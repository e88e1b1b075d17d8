// SPDX-License-Identifier: MIT OR Apache-2.0

//! Checks open files, a lock, a pipe, and what epoll watches.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::mem::MaybeUninit;

use anyhow::{Result, ensure};
use rustix::event::{EventfdFlags, Timespec, epoll, eventfd};
use rustix::fs::{OFlags, fcntl_getfl};

use crate::waiting::Check;

fn create(name: &str) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(name)
}

pub(crate) fn prepare() -> Result<Check> {
    let mut data = create("data")?;
    data.write_all(b"0123456789")?;
    data.seek(SeekFrom::Start(4))?;
    let mut duplicate = data.try_clone()?;
    let mut rival = File::open("data")?;
    data.lock()?;
    let mut log = File::options().append(true).create_new(true).open("log")?;
    log.write_all(b"before")?;
    let mut deleted = create("deleted")?;
    deleted.write_all(b"nameless")?;
    fs::remove_file("deleted")?;
    let (from_pipe, mut to_pipe) = io::pipe()?;
    to_pipe.write_all(b"unread")?;
    let mut counter = File::from(eventfd(7, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?);
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    epoll::add(
        &poll,
        &counter,
        epoll::EventData::new_u64(42),
        epoll::EventFlags::IN,
    )?;

    Ok(Box::new(move || {
        ensure!(data.stream_position()? == 4, "a file has another offset");
        duplicate.write_all(b"x")?;
        ensure!(
            data.stream_position()? == 5,
            "two descriptors no longer share their offset"
        );
        ensure!(
            io::read_to_string(&mut rival)? == "0123x56789",
            "a file has another content"
        );
        ensure!(rival.try_lock().is_err(), "a lock is gone");
        let appends = fcntl_getfl(&log)?.contains(OFlags::APPEND);
        ensure!(appends && log.metadata()?.len() == 6, "a log has changed");
        deleted.rewind()?;
        ensure!(
            io::read_to_string(deleted)? == "nameless",
            "a deleted file has changed"
        );
        drop(to_pipe);
        ensure!(
            io::read_to_string(from_pipe)? == "unread",
            "a pipe has other data"
        );
        let mut events = [MaybeUninit::uninit(); 2];
        let second = Timespec {
            tv_sec: 1,
            tv_nsec: 0,
        };
        let (events, _) = epoll::wait(&poll, &mut events, Some(&second))?;
        ensure!(
            events.iter().map(|e| { e.data }.u64()).eq([42]),
            "epoll reports other events"
        );
        let mut count = [0; 8];
        counter.read_exact(&mut count)?;
        ensure!(
            u64::from_ne_bytes(count) == 7,
            "an eventfd has another count"
        );
        Ok(())
    }))
}
