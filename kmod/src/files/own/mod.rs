// SPDX-License-Identifier: GPL-2.0-only

//! Files that only the processes use that move together. The target of the migration creates them anew, once for all of
//! them. Each kind has a file here.

mod alias;
mod as_user;
mod attachment;
mod attributes;
mod cluster_memory;
mod copy;
mod deleted;
mod epoll;
mod equal;
mod event;
mod fifo;
mod inet;
mod inotify;
mod journal;
mod listener;
mod log;
mod memory;
mod named;
mod nameless;
mod node_file;
mod object;
mod options;
mod path;
mod pipe;
mod proc;
mod process;
mod queue;
mod reset;
mod ring;
mod segment;
mod signals;
mod socket;
mod task_file;
mod terminal;
mod timer;

pub use alias::aliasing;
pub use attachment::{memory_in, Attaching};
pub use attributes::{set_attribute, Attributes};
pub use copy::next_to_copy;
pub use deleted::deleted_state;
pub use epoll::{entries_of, Descriptors};
pub use inotify::{has_same_events, watch_again, watched_by, watcher_state};
pub use journal::JOURNAL_SOCKET;
pub use log::{is_idle_log, is_to_syslog, log_of};
pub use memory::{next_data, shared_name_in};
pub use nameless::keeps_place;
pub use object::Object;
pub use proc::{process_of, TaskPath};
pub use queue::queue_state;
pub use segment::for_each_segment;
pub use socket::states_in as sockets_in;

use crate::image::{Creds, OwnKind};
use crate::proto::uapi::FileMark;
use crate::puppet::{Puppet, Syscall};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// Maximum number of bytes that wait in a socket. They are in the image.
pub const MAX_BYTES: usize = 32 << 20;

/// The ends of a file, without those that were closed. Most files have only the first.
pub type Ends<'a> = [Option<&'a Held>; 2];

/// Gets a part of the contents of a file, and where it belongs.
pub type Part<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result;

/// Who creates files at the target.
pub struct Creator<'a> {
    /// A task that will be one of the processes.
    pub puppet: &'a Arc<Puppet>,
    /// The credentials of the process, if the task does not have them yet.
    pub creds: Option<Creds>,
    /// Whether they are those of another member than the one that the task will be.
    pub is_for_other: bool,
    /// Whether a path may lead through symbolic links. With these, one user could choose what the rights of another open.
    pub follows_links: bool,
    /// Its supplementary groups that count here.
    pub groups: &'a [u32],
    /// The files of this node whose contents are equal to those of its own files.
    pub marks: &'a [FileMark],
    /// Finds a file that was created before, by its number.
    pub earlier: &'a dyn Fn(u64) -> Option<Held>,
}

/// A function that opens a path with the flags of open(2).
type Opening = fn(&[u8], u32) -> Result<Held>;

impl Creator<'_> {
    fn opening(&self) -> Opening {
        match self.follows_links {
            true => Held::open,
            false => Held::open_without_links,
        }
    }
}

/// One kind of file that the target creates anew.
pub trait Kind: Send + Sync {
    /// The state that an image has, beside the contents. The puppet is stopped, and has such a file open.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when it cannot be carried; `ENOMEM`.
    fn state(&self, _ends: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        Ok(KVec::new())
    }

    /// Passes what can be read from `end` to `part`, and leaves it there. `bytes` is the size of the file.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when it cannot be carried; `E2BIG`; `ENOMEM`; the errors of `part`.
    fn contents(&self, _end: &Held, _bytes: u64, _part: Part<'_>) -> Result {
        Ok(())
    }

    /// Creates a file with this size and state. Returns its ends.
    ///
    /// # Errors
    /// `EBADMSG` when the image is invalid; the errors of creating it.
    fn create(&self, by: &Creator<'_>, bytes: u64, state: &[u8]) -> Result<KVec<Held>>;

    /// Puts a part of the contents where it can be read from `end`. `other` is the other end.
    ///
    /// # Errors
    /// `EBADMSG` when the image is invalid; the errors of writing.
    fn fill(&self, _end: &Held, _other: Option<&Held>, _offset: u64, _data: &[u8]) -> Result {
        Err(EBADMSG)
    }

    /// Called when all contents are there.
    ///
    /// # Errors
    /// `EBADMSG` when the image is invalid.
    fn complete(&self, _ends: &[Held], _state: &[u8]) -> Result {
        Ok(())
    }
}

/// What distinguishes files of this kind.
pub fn of(kind: OwnKind) -> &'static dyn Kind {
    match kind {
        OwnKind::Memory => &memory::Memory,
        OwnKind::Pipe => &pipe::Pipe,
        OwnKind::Fifo => &fifo::Fifo,
        OwnKind::Event => &event::Event,
        OwnKind::Timer => &timer::Timer,
        OwnKind::Signals => &signals::Signals,
        OwnKind::Epoll => &epoll::Epoll,
        OwnKind::Inotify => &inotify::Watcher,
        OwnKind::Socket => &socket::Socket,
        OwnKind::Listener => &listener::Listener,
        OwnKind::Named => &named::Named,
        OwnKind::TaskFile => &task_file::TaskFile,
        OwnKind::Journal => &journal::Journal,
        OwnKind::Inet => &inet::Inet,
        OwnKind::Process => &process::Process,
        OwnKind::Terminal => &terminal::Terminal,
        OwnKind::Path => &path::Path,
        OwnKind::Copy => &copy::SealedCopy,
        OwnKind::Equal => &equal::Equal,
        OwnKind::Reset => &reset::Reset,
        OwnKind::Log => &log::Log,
        OwnKind::Again => &memory::Again,
        OwnKind::ClusterMemory => &cluster_memory::ClusterMemory,
        OwnKind::Attachment => &attachment::Attachment,
        OwnKind::Proc => &proc::Proc,
        OwnKind::Ring => &ring::Ring,
        OwnKind::NodeFile => &node_file::NodeFile,
        OwnKind::Deleted => &deleted::Deleted,
        OwnKind::Queue => &queue::Queue,
        OwnKind::Segment => &segment::Segment,
    }
}

/// The path by which the target opens a file of this kind with this state. It is empty for a file that is created.
pub fn path_in(kind: u32, state: &[u8]) -> &[u8] {
    match OwnKind::from_u32(kind) {
        Some(OwnKind::ClusterMemory) => cluster_memory::name_in(state),
        Some(OwnKind::Path | OwnKind::Fifo) => path::name_in(state),
        Some(OwnKind::Equal | OwnKind::NodeFile) => equal::name_in(state),
        Some(OwnKind::Deleted) => deleted::name_in(state),
        Some(OwnKind::Listener | OwnKind::Named) => listener::name_in(state),
        Some(OwnKind::Memory) => memory::shared_name_in(state).unwrap_or_default(),
        Some(OwnKind::Ring) => b"io_uring",
        Some(OwnKind::Queue) => queue::parts(state).map_or(&[], |parts| parts.1),
        _ => &[],
    }
}

/// The text of a file whose state the kernel shows only there.
const MAX_TEXT_BYTES: usize = 4096;

/// Has a puppet make a system call that returns a descriptor, and takes the file.
fn created(puppet: &Arc<Puppet>, call: Syscall) -> Result<Held> {
    let fd = puppet.call(call)? as u32;
    puppet.ask(move || Held::remove(fd))
}

/// The only end of a file.
fn only(file: Held) -> Result<KVec<Held>> {
    let mut ends = KVec::with_capacity(1, GFP_KERNEL)?;
    ends.push(file, GFP_KERNEL)?;
    Ok(ends)
}

/// The bytes of a state.
fn bytes_of(state: &(impl zerocopy::IntoBytes + zerocopy::Immutable)) -> Result<KVec<u8>> {
    let mut v = KVec::new();
    v.extend_from_slice(state.as_bytes(), GFP_KERNEL)?;
    Ok(v)
}

/// A state from an image. A later version may append fields.
fn state_in<T: zerocopy::FromBytes>(state: &[u8]) -> Result<T> {
    T::read_from_prefix(state).map(|s| s.0).map_err(|_| EBADMSG)
}
