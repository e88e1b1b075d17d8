// SPDX-License-Identifier: GPL-2.0-only

//! Files of epoll_create(2). The files that one watches are entered when the processes have all their files, because an entry
//! belongs to a file and to its descriptor.

use super::{created, only, Creator, Kind};
use crate::image::{fdinfo, EpollEntry};
use crate::puppet::Syscall;
use crate::sys::fs::file::Held;
use crate::sys::fs::own::Inode;
use crate::sys::nr;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

/// Maximum length of the text that describes the entries, each of which has about 100 bytes.
const MAX_TEXT_BYTES: usize = 256 << 20;

/// Maximum number of entries whose descriptors were closed. For each of them, all files with the same inode are looked at.
const MAX_CLOSED: usize = 1024;

pub(super) struct Epoll;

impl Kind for Epoll {
    fn create(&self, by: &Creator<'_>, _bytes: u64, _state: &[u8]) -> Result<KVec<Held>> {
        let create = || only(created(by.puppet, Syscall::new(nr::EPOLL_CREATE1, &[0]))?);
        if by.is_for_other {
            // That user could signal the task meanwhile.
            return create();
        }
        // Its watches count for its creator. Those of root must not run out.
        match by.as_user(create) {
            Err(e) if e == EPERM => create(),
            made => made,
        }
    }
}

/// The open files of some processes.
pub struct Descriptors {
    /// By PID and descriptor.
    pub all: RBTree<(u32, u32), Held>,
    /// PIDs, inodes and descriptors.
    inodes: RBTree<(u32, Inode, u32), ()>,
    /// In how many entries of epoll files each file is.
    watchers: RBTree<usize, u32>,
}

impl Descriptors {
    /// Wraps the open files of some processes, by PID and descriptor.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(all: RBTree<(u32, u32), Held>) -> Result<Self> {
        let mut inodes = RBTree::new();
        let mut watchers = RBTree::new();
        for ((pid, fd), file) in all.iter() {
            if watchers.get(&file.identity()).is_none() {
                watchers.try_create_and_insert(file.identity(), file.watchers(), GFP_KERNEL)?;
            }
            inodes.try_create_and_insert((*pid, file.inode(), *fd), (), GFP_KERNEL)?;
        }
        Ok(Self {
            all,
            inodes,
            watchers,
        })
    }

    /// The only file of a process with this inode for which `is_it` holds, and a descriptor of it.
    fn only(&self, pid: u32, inode: Inode, is_it: impl Fn(&Held) -> bool) -> Option<(&Held, u32)> {
        let mut found: Option<(&Held, u32)> = None;
        let mut from = 0;
        while let Some(cursor) = self.inodes.cursor_lower_bound(&(pid, inode, from)) {
            let (owner, this, fd) = *cursor.current().0;
            if (owner, this) != (pid, inode) {
                break;
            }
            from = fd.checked_add(1)?;
            let file = self.all.get(&(pid, fd))?;
            match found {
                _ if !is_it(file) => {}
                None => found = Some((file, fd)),
                Some((first, _)) if first.identity() == file.identity() => {}
                Some(_) => return None,
            }
        }
        found
    }
}

/// The entries of an epoll file. `holders` are the processes that have it open, each with its descriptor.
///
/// The kernel shows the number of the descriptor with which a file was entered, but that may have another file now. It sorts
/// the entries by the address of the file, and each file knows in how many entries it is. So a file that has the right
/// inode, the right place in the order and enough entries is the right one.
///
/// # Errors
/// `EOPNOTSUPP` when a file was entered with a descriptor that was closed, and it is not clear which file it was; `E2BIG`;
/// `ENOMEM`.
pub fn entries_of(
    epoll: &Held,
    holders: &[(u32, u32)],
    descriptors: &Descriptors,
) -> Result<KVVec<EpollEntry>> {
    let text = epoll.text(MAX_TEXT_BYTES)?;
    let mut entries = KVVec::new();
    let mut last = (0, 0);
    let (mut same, mut closed) = (0u32, 0usize);
    for w in fdinfo::epoll_entries(&text) {
        let w = w.ok_or(EOPNOTSUPP)?;
        let inode = Inode {
            ino: w.ino,
            dev: w.dev,
        };
        let is_same = |file: &Held| {
            let place = (file.identity(), w.fd);
            let known = if file.identity() == last.0 { same } else { 0 };
            let watchers = descriptors.watchers.get(&file.identity());
            file.inode() == inode && place > last && watchers.is_some_and(|n| *n > known)
        };
        let found = holders.iter().find_map(|&(pid, epoll)| {
            let file = descriptors.all.get(&(pid, w.fd)).filter(|f| is_same(f))?;
            Some((pid, epoll, file, w.fd))
        });
        closed = closed.saturating_add(usize::from(found.is_none()));
        if closed > MAX_CLOSED {
            return Err(EOPNOTSUPP);
        }
        let found = found.or_else(|| {
            // The descriptor was closed, and the file is open with another one.
            holders.iter().find_map(|&(pid, epoll)| {
                let (file, fd) = descriptors.only(pid, inode, is_same)?;
                Some((pid, epoll, file, fd))
            })
        });
        let (pid, epoll, file, fd) = found.ok_or(EOPNOTSUPP)?;
        let file = file.identity();
        same = if file == last.0 {
            same.saturating_add(1)
        } else {
            1
        };
        last = (file, w.fd);
        let entry = EpollEntry {
            pid,
            epoll,
            fd: w.fd,
            file: fd,
            events: w.events,
            reported: 0,
            data: w.data,
        };
        entries.push(entry, GFP_KERNEL)?;
    }
    Ok(entries)
}
