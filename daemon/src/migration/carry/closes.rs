// SPDX-License-Identifier: MIT OR Apache-2.0

//! Notices that a file has been open for writing. Nothing else tells of a store through a mapping that is gone again.

use std::collections::HashMap;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;

use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};

use super::places::{Found, Id};
use crate::worker::marshal;

/// Watched files of one user.
const MAX_WATCHED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Closes {
    inotify: Option<OwnedFd>,
    watched: HashMap<i32, Id>,
}

marshal!(Closes { inotify, watched });

impl Closes {
    /// Returns whether the file is watched now.
    pub(super) fn watch(&mut self, file: &Found, id: Id) -> bool {
        if self.inotify.is_none() {
            self.inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        }
        let Some(fd) = &self.inotify else {
            return false;
        };
        // Before Linux 6.13, a write in the same tick as the last one changes no time.
        let once = WatchFlags::CLOSE_WRITE | WatchFlags::MODIFY | WatchFlags::ONESHOT;
        self.watched.len() < MAX_WATCHED
            && inotify::add_watch(fd, file.path(), once)
                .map(|number| self.watched.insert(number, id))
                .is_ok()
    }

    /// The files that a writer has changed or closed. They are not watched any more.
    pub(super) fn take(&mut self) -> Vec<Id> {
        let (mut closed, mut buffer) = (Vec::new(), [MaybeUninit::uninit(); 1024]);
        if let Some(fd) = &self.inotify {
            let mut events = Reader::new(fd, &mut buffer);
            while let Ok(event) = events.next() {
                closed.extend(self.watched.remove(&event.wd()));
            }
        }
        closed
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_write_counts_while_its_file_stays_open() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let found = Found::of(file.as_file().try_clone().unwrap()).unwrap();
        let mut closes = Closes::default();
        assert!(closes.watch(&found, Id::default()));
        assert!(closes.take().is_empty());
        file.write_all(b"x").unwrap();
        assert_eq!(closes.take(), [Id::default()]);
    }
}
