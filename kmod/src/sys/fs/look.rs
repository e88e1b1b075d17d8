// SPDX-License-Identifier: GPL-2.0-only

//! Tells as which kind the target of a move could create an open file.

use super::file::Held;
use super::own::Own;
use crate::image::OwnKind;
use crate::linux::{POLLERR, POLLHUP};
use crate::sys::c;
use crate::sys::compat::DCACHE_NFSFS_RENAMED;
use crate::sys::prelude::*;
use core::ptr::null_mut;

/// What the kernel knows of any open file.
struct Basics {
    inode: *mut c::inode,
    /// Of the inode, and of the open file.
    mode: u32,
    access: u32,
    magic: u32,
    links: u32,
    bytes: u64,
    is_unlinked: bool,
    /// An NFS client gives a deleted file that is still open another name, and deletes it when it is closed.
    is_renamed: bool,
    is_nameless: bool,
    is_segment: bool,
    shows_segment: bool,
    is_attached: bool,
    is_huge: bool,
}

impl Held {
    fn basics(&self) -> Basics {
        let f = self.raw();
        // SAFETY: The file is referenced, and keeps its inode and its dentry.
        unsafe {
            let (inode, dentry) = ((*f).f_inode, self.vfs_path().dentry);
            Basics {
                inode,
                mode: (*inode).i_mode.into(),
                access: (*f).f_mode,
                magic: (*(*inode).i_sb).s_magic as u32,
                links: self.links(),
                bytes: self.cached_size(),
                is_unlinked: c::d_unlinked(dentry) != 0,
                is_renamed: (*dentry).d_flags & DCACHE_NFSFS_RENAMED != 0,
                is_nameless: c::ssi_is_nameless(f),
                is_segment: c::ssi_is_cluster_memory(inode),
                shows_segment: !c::ssi_segment_behind(f).is_null(),
                is_attached: c::ssi_is_attached(f),
                is_huge: c::is_file_hugepages(f),
            }
        }
    }

    /// Whether its opener was root, or had the IDs and at least the capabilities that `task` has now.
    pub fn was_opened_like(&self, task: &crate::sys::task::TaskRef) -> bool {
        let _rcu = kernel::sync::rcu::read_lock();
        // SAFETY: The file keeps its credentials, and RCU those of the task.
        unsafe {
            let then = (*self.raw()).f_cred;
            let now = (&raw const (*task.as_ptr()).real_cred).read_volatile();
            let ids = |of: *const c::cred| {
                [
                    (*of).euid.val,
                    (*of).suid.val,
                    (*of).egid.val,
                    (*of).sgid.val,
                ]
            };
            (*then).euid.val == 0
                || ids(then) == ids(now)
                    && (*now).cap_permitted.val & !(*then).cap_permitted.val == 0
        }
    }

    /// The effective UID with which it was opened.
    pub fn opened_as(&self) -> u32 {
        // SAFETY: The file is referenced, and keeps its credentials.
        unsafe { (*(*self.raw()).f_cred).euid.val }
    }

    /// The properties that decide whether a family can own the file.
    #[inline(never)]
    pub fn own(&self) -> Own {
        let (b, mut o) = (self.basics(), Own::default());
        // SAFETY: The file is referenced.
        unsafe {
            o.key = c::ssi_own_key(self.raw().cast());
            o.uses = self.references() as u32;
            o.owner = c::from_kuid_munged(&raw mut c::init_user_ns, (*b.inode).i_uid);
        }
        if let Some((kind, files)) = self.own_kind(&b, &mut o) {
            (o.kind, o.files) = (kind as u32, files);
        }
        o
    }

    /// Fills in what only some kinds have. Returns [`Own::kind`] and [`Own::files`], unless there are none or they are filled in.
    fn own_kind(&self, b: &Basics, o: &mut Own) -> Option<(OwnKind, u32)> {
        let (f, format, is_path) = (
            self.raw(),
            b.mode & c::S_IFMT,
            b.access & c::FMODE_PATH != 0,
        );
        let (is_regular, is_shared) = (format == c::S_IFREG, self.has_shared_name());
        // SAFETY: The file is referenced.
        let files = |is_shared| unsafe { c::ssi_files_of(f, is_shared) };
        // SAFETY: As above.
        let is_remote_pidfd = unsafe { super::pidfd::remote(f) }
            .inspect(|pid| o.process = *pid)
            .is_some();
        let kind = if format == c::S_IFIFO {
            return self.pipe_kind(b, o);
        } else if b.magic == super::queue::MAGIC {
            // SAFETY: The file keeps its dentry. The name has a reference to that, too.
            let files = unsafe { c::d_count(self.vfs_path().dentry) }.wrapping_sub(b.links);
            return self.queue_limits().map(|_| (OwnKind::Queue, files));
        } else if b.is_segment && !is_path {
            OwnKind::ClusterMemory
        } else if b.shows_segment && !b.is_segment {
            o.segment = self.inode().ino as u32;
            OwnKind::Attachment
        } else if b.is_attached {
            (o.bytes, o.segment) = (b.bytes, self.inode().ino as u32);
            // The segment itself has one.
            return Some((OwnKind::Segment, files(false).wrapping_sub(1)));
        } else if is_regular
            && (b.is_nameless && b.access & (c::FMODE_READ | c::FMODE_WRITE) != 0
                || is_shared && b.access & c::FMODE_READ != 0)
            && !b.is_huge
        {
            (o.on_disk, o.bytes) = ((!self.is_in_memory()).into(), b.bytes);
            // btrfs has references to the inode while it writes to the disk.
            let users = match o.on_disk != 0 && self.allows_nameless() && !self.is_mapped() {
                true => self.opens().saturating_add(b.links),
                false => files(is_shared),
            };
            return Some((OwnKind::Memory, users));
        } else if is_remote_pidfd {
            OwnKind::Process
        } else if b.magic == c::ANON_INODE_FS_MAGIC {
            self.anonymous_kind()?
        } else if b.magic == c::PID_FS_MAGIC {
            // SAFETY: Such an inode keeps its PID, if it has one.
            unsafe {
                let pid = (*b.inode).i_private.cast::<c::pid>();
                if !pid.is_null() && c::pid_has_task(pid, c::PIDTYPE_PID) {
                    o.process = c::pid_nr(pid) as u32;
                }
            }
            OwnKind::Process
        } else if is_regular && b.magic == c::PROC_SUPER_MAGIC {
            OwnKind::Proc
        } else if (is_regular || format == c::S_IFLNK) && self.is_reopenable(b) {
            o.writers = if is_path { 0 } else { self.writers() };
            OwnKind::Path
        } else {
            // SAFETY: The file is referenced, and of the kind that each function needs.
            unsafe {
                if format == c::S_IFSOCK {
                    c::ssi_socket_look(f, o);
                } else if format == c::S_IFCHR && c::ssi_terminal_key_of(f) != 0 {
                    c::ssi_terminal_own(f, o);
                }
            }
            return None;
        };
        Some((kind, 1))
    }

    /// How often its inode is open for writing on this node.
    pub fn writers(&self) -> u32 {
        // SAFETY: The file keeps its inode.
        unsafe { c::atomic_read(&raw const (*self.raw_inode()).i_writecount) }.max(0) as u32
    }

    /// Whether its file system is that of `/proc` or `/sys`.
    pub fn is_of_kernel(&self) -> bool {
        [c::PROC_SUPER_MAGIC, c::SYSFS_MAGIC].contains(&self.magic())
    }

    /// Whether it belongs to a cgroup.
    pub fn is_of_cgroup(&self) -> bool {
        self.magic() == c::CGROUP2_SUPER_MAGIC
    }

    /// For a file that has no inode of its own. The kernel gives it such a name, and user space cannot.
    fn anonymous_kind(&self) -> Option<OwnKind> {
        // SAFETY: The file keeps its dentry, which is never renamed.
        let name = unsafe { CStr::from_char_ptr(c::ssi_dentry_name(self.vfs_path().dentry)) };
        match name.to_bytes() {
            b"[eventfd]" => Some(OwnKind::Event),
            b"[timerfd]" => Some(OwnKind::Timer),
            b"[signalfd]" => Some(OwnKind::Signals),
            b"[io_uring]" => (!self.has_mode(c::FMODE_PATH)).then_some(OwnKind::Ring),
            b"[eventpoll]" => Some(OwnKind::Epoll),
            // SAFETY: The file is referenced.
            _ => unsafe { c::ssi_is_inotify(self.raw()) }.then_some(OwnKind::Inotify),
        }
    }

    /// Whether another node can open the file by its path as well.
    fn is_reopenable(&self, b: &Basics) -> bool {
        if b.is_nameless || self.object().is_some() {
            return false;
        }
        // It only stands for the path.
        if b.access & c::FMODE_PATH != 0 {
            return !b.is_unlinked && !b.is_renamed;
        }
        let allows = |access: u32, bit: u32| b.access & access == 0 || b.mode & bit != 0;
        // SAFETY: The file is referenced.
        let locks = unsafe { c::ssi_locks_of(self.raw(), null_mut()) };
        self.is_regular()
            && allows(c::FMODE_READ, 0o400)
            && allows(c::FMODE_WRITE, 0o200)
            && locks & (c::SSI_LOCKED_ASYNC | c::SSI_LOCKED_LEASE) == 0
    }

    /// For a pipe: whether its other end was open, and is closed now.
    pub fn has_closed_end(&self) -> bool {
        self.poll() & (POLLHUP | POLLERR) != 0
    }

    /// For a named pipe: whether it has had no writer since this file was opened.
    pub fn awaits_first_writer(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_pipe_awaits_writer(self.raw()) }
    }

    /// For a named pipe that is read: from now on, only writers that open it later count as ones that have left.
    pub fn forget_writers(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_pipe_forget_writers(self.raw()) }
    }

    /// For a FIFO. Neither a proxy nor a file with `O_PATH` has a pipe.
    fn pipe_kind(&self, b: &Basics, o: &mut Own) -> Option<(OwnKind, u32)> {
        // SAFETY: The file is a referenced FIFO.
        let (pipe, data) = unsafe { (c::ssi_fifo_pipe(self.raw()), (*self.raw()).private_data) };
        // Packets would be lost: they are not among the contents.
        if pipe.is_null() || pipe != data.cast() || self.flags() & c::O_DIRECT != 0 {
            return None;
        }
        // SAFETY: The file has this pipe open.
        let (readers, writers, files, slots) = unsafe {
            (
                (*pipe).readers,
                (*pipe).writers,
                (*pipe).files,
                (*pipe).max_usage,
            )
        };
        let is_anonymous = b.magic == c::PIPEFS_MAGIC;
        let is_deleted = b.is_unlinked && b.links == 0 || b.is_renamed;
        if !is_anonymous && !is_deleted {
            // The target opens it in both ways, and can hide that from only one reader that waits for its first writer.
            let is_waiting = (readers == 0 || writers == 0) && !self.has_closed_end();
            if is_waiting && files > 1 || b.is_unlinked || b.mode & 0o600 != 0o600 {
                return None;
            }
            o.has_name = 1;
            // SAFETY: As above.
            unsafe {
                o.has_data = (!c::pipe_is_empty(pipe)).into();
                o.opens = (*pipe).r_counter.wrapping_add((*pipe).w_counter);
            }
        }
        // SAFETY: Only the address is used.
        o.pair = unsafe { c::ssi_own_key(b.inode.cast()) };
        o.bytes = u64::from(slots).saturating_mul(crate::sys::mm::PAGE64);
        if is_anonymous && readers <= 1 && writers <= 1 && readers.saturating_add(writers) == files
        {
            o.end = (b.access & c::FMODE_WRITE != 0).into();
            return Some((OwnKind::Pipe, files));
        }
        Some((OwnKind::Fifo, files))
    }
}
