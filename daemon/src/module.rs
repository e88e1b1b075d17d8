// SPDX-License-Identifier: MIT OR Apache-2.0

//! The interface to the kernel module: each command of [`ssi::proto::uapi`] as a function, and each event as a value.

use std::fmt::Debug;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{
    self, Attr, Attrs, Cmd, Device, FileId, FileMark, ProcRecord, Reason, Writer,
};
use ssi::proto::wire::Class;
use tokio::sync::{Semaphore, mpsc};
use unum_api::failure::{Failure, Refusal};
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

use crate::base::next_kernel::how_to_get_module;
pub use crate::module::events::Event;
pub(crate) use crate::module::events::event;
use crate::module::events::{listen, refusal};
pub use crate::module::lease::Lease;
use crate::module::netlink::{Events, Family};

/// Time limit for an answer of the module.
const ANSWER_IN: Duration = Duration::from_secs(20);
/// Maximum number of concurrent requests. Further requests wait. Requests that hold the cluster together have a limit
/// of their own.
const MAX_REQUESTS: usize = 16;
/// How often the module is asked about a process whose memory is locked.
const MAX_EXAMINATIONS: usize = 8;
/// Maximum number of events in the queue. It is far larger than the number of links and migrations at any time. If the
/// queue is full, the reader waits, and the kernel reports lost events.
const MAX_EVENTS: usize = 256;
/// Maximum number of records that are read from the module: one for each PID of this node, and as many guests.
const MAX_RECORDS: usize = 1 << 18;
/// Size of the buffer for the attributes of a request.
const REQUEST_BYTES: usize = 2 * uapi::MAX_VALUE_BYTES + 1024;

/// The reason why a request to the module failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The module is not loaded.
    #[error("the module ssi is not loaded: {}", how_to_get_module())]
    NotLoaded(netlink::Error),
    /// The module speaks a version of the netlink protocol that this daemon does not.
    #[error(
        "the module speaks version {module} of the netlink protocol, this daemon version {daemon}: update the older one"
    )]
    Version {
        /// Version of the module.
        module: u32,
        /// Version of the daemon.
        daemon: u32,
    },
    /// The module refuses to make this machine the given node.
    #[error("the module refused node number {node}: {why}")]
    Join {
        /// The node.
        node: NodeId,
        /// The reason.
        why: &'static str,
    },
    /// A request failed.
    #[error("{command:?}: {source}")]
    Request {
        /// The command of the request.
        command: Cmd,
        /// The reason.
        source: netlink::Error,
    },
    /// A request or its answer violates the protocol.
    #[error("{command:?}: invalid message: {what:?}")]
    Protocol {
        /// The command of the request.
        command: Cmd,
        /// What is wrong.
        what: uapi::Error,
    },
    /// The module refused the request for this process.
    #[error("{0}")]
    Refused(Refusal),
    /// The module has more records of processes than a node can have processes.
    #[error("more than {} processes have moved to or from this node", MAX_RECORDS)]
    TooMany,
    /// The module did not answer in time.
    #[error("{0:?}: no answer")]
    Timeout(Cmd),
}

impl Error {
    /// The error number that the module returned, if any.
    pub fn errno(&self) -> Option<i32> {
        match self {
            Error::Request {
                source: netlink::Error::Errno(e),
                ..
            } => e.raw_os_error(),
            _ => None,
        }
    }
}

/// Sends requests to the module. [`Family`] is the real implementation; tests use others.
pub trait Channel: Send + Sync + Debug {
    /// Sends a request and returns the attributes of the answer. Blocks.
    ///
    /// # Errors
    /// See [`Family::request`].
    fn request(&self, cmd: Cmd, attributes: Vec<u8>) -> Result<Vec<u8>, netlink::Error>;
}

impl Channel for Family {
    fn request(&self, cmd: Cmd, attributes: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        Family::request(self, cmd as u8, attributes)
    }
}

/// A handle to the module.
#[derive(Clone, Debug)]
pub struct Kmod {
    channel: Arc<dyn Channel>,
    requests: Arc<Semaphore>,
    vital: Arc<Semaphore>,
    version: u32,
    oldest_wire: u32,
    newest_wire: u32,
    lanes: u32,
}

type Fill<'a> = &'a (dyn Fn(&mut Writer<'_>) -> Result<(), uapi::Error> + Sync);

impl Kmod {
    /// Connects to the module, subscribes to its events, and makes this machine the node `node`. `lease` counts only if
    /// the module has none from an earlier run.
    ///
    /// # Errors
    /// [`Error::NotLoaded`], [`Error::Version`], and errors of the module.
    pub async fn open(node: NodeId, lease: Lease) -> Result<(Self, mpsc::Receiver<Event>), Error> {
        let (mut module, receiver) = Self::subscribe()?;
        module.hello(node, lease).await?;
        Ok((module, receiver))
    }

    pub(crate) fn subscribe() -> Result<(Self, mpsc::Receiver<Event>), Error> {
        let (family, group) = Family::resolve(uapi::FAMILY, uapi::EVENTS, uapi::VERSION, ANSWER_IN)
            .map_err(Error::NotLoaded)?;
        let events = Events::join(&family, group).map_err(Error::NotLoaded)?;
        let (sender, receiver) = mpsc::channel(MAX_EVENTS);
        std::thread::Builder::new()
            .name("ssi-events".to_owned())
            .spawn(move || listen(events, &sender))
            .map_err(|e| Error::NotLoaded(netlink::Error::Socket(e)))?;
        Ok((Self::with(Arc::new(family)), receiver))
    }

    /// Uses another channel, for tests.
    pub fn with(channel: Arc<dyn Channel>) -> Self {
        Self {
            channel,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            vital: Arc::new(Semaphore::new(MAX_REQUESTS)),
            version: uapi::VERSION.into(),
            oldest_wire: 0,
            newest_wire: 0,
            lanes: 1,
        }
    }

    async fn call(&self, command: Cmd, fill: Fill<'_>) -> Result<Vec<u8>, Error> {
        self.call_with(command, fill, ()).await
    }

    /// Like [`Kmod::call`], but keeps `keep` alive until the module has answered.
    async fn call_with(
        &self,
        command: Cmd,
        fill: Fill<'_>,
        keep: impl Send + 'static,
    ) -> Result<Vec<u8>, Error> {
        let mut buffer = vec![0; REQUEST_BYTES];
        let mut writer = Writer::new(&mut buffer);
        fill(&mut writer).map_err(|what| Error::Protocol { command, what })?;
        let length = writer.finish().len();
        buffer.truncate(length);
        let answer_in = 2 * ANSWER_IN + descriptors::extra_time(command, &buffer);

        // A request about a process may have to wait for that process, so it must not block the
        // others.
        let room = match command {
            Cmd::Hello | Cmd::Link | Cmd::PeerDead | Cmd::Cancel | Cmd::Lease | Cmd::Proceed => {
                &self.vital
            }
            _ => &self.requests,
        };
        let places = u32::from(!crate::base::priority::is_urgent());
        let permit = tokio::time::timeout(ANSWER_IN, Arc::clone(room).acquire_many_owned(places));
        let permit = permit.await.map_err(|_| Error::Timeout(command))?;
        let channel = Arc::clone(&self.channel);
        let task = tokio::task::spawn_blocking(move || {
            let answer = channel.request(command, buffer);
            drop((permit, keep));
            answer
        });
        match tokio::time::timeout(answer_in, task).await {
            Ok(Ok(answer)) => answer.map_err(|source| Error::Request { command, source }),
            Ok(Err(_)) | Err(_) => Err(Error::Timeout(command)),
        }
    }

    /// Hands a connected socket over to the module as a link. `wire` is the version that both modules speak.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn link(
        &self,
        peer: NodeId,
        class: Class,
        wire: u32,
        socket: OwnedFd,
    ) -> Result<(), Error> {
        let fd = socket.as_raw_fd().cast_unsigned();
        self.call_with(
            Cmd::Link,
            &|w| {
                w.u32(Attr::Peer, u32::from(peer.get()))?;
                w.u32(Attr::Class, class as u32)?;
                w.u32(Attr::Wire, wire)?;
                w.u32(Attr::Fd, fd)
            },
            socket,
        )
        .await
        .map(drop)
    }

    /// Tells the module that a peer is dead.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn peer_dead(&self, peer: NodeId) -> Result<(), Error> {
        self.call(Cmd::PeerDead, &|w| w.u32(Attr::Peer, u32::from(peer.get())))
            .await
            .map(drop)
    }

    /// Starts a migration. Its end is reported as [`Event::Migrated`]. `manner` are attributes without a value,
    /// such as [`Attr::LeaveChildren`]. `files` have the same contents at the target, and `devices` are mounted there, too.
    ///
    /// # Errors
    /// [`Error::Refused`] and the rest of [`Error`].
    pub async fn migrate(
        &self,
        (pid, companions): (u32, &[u32]),
        to: NodeId,
        token: u64,
        (files, forwarded): (&[FileId], &[FileId]),
        devices: &[Device],
        manner: &[Attr],
    ) -> Result<(), Error> {
        let answer = self
            .call(Cmd::Migrate, &|w| {
                w.bytes(Attr::Companions, companions.as_bytes())?;
                for attr in manner {
                    w.bytes(*attr, &[])?;
                }
                w.u32(Attr::Pid, pid)?;
                w.u32(Attr::Peer, u32::from(to.get()))?;
                w.u64(Attr::Token, token)?;
                w.bytes(Attr::Files, files.as_bytes())?;
                w.bytes(Attr::Forwarded, forwarded.as_bytes())?;
                w.bytes(Attr::Devices, devices.as_bytes())
            })
            .await?;
        verdict(Cmd::Migrate, &answer)
    }

    /// Answers [`Event::Paused`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn proceed(&self, token: u64, findings: &[(Attr, Vec<u8>)]) -> Result<(), Error> {
        self.call(Cmd::Proceed, &|w| {
            w.u64(Attr::Token, token)?;
            findings
                .iter()
                .try_for_each(|(attr, value)| w.bytes(*attr, value))
        })
        .await
        .map(drop)
    }

    /// Checks whether a process on this node can move, to the node `to` if given. `manner` is that of
    /// [`Kmod::migrate`]. `devices` are the file systems that other nodes may have mounted, too.
    ///
    /// # Errors
    /// [`Error::Refused`] and the rest of [`Error`].
    pub async fn why(
        &self,
        (pid, companions, omitted): (u32, &[u32], &[u32]),
        to: Option<NodeId>,
        manner: &[Attr],
        devices: &[Device],
    ) -> Result<(), Error> {
        self.examine(&|w| {
            w.bytes(Attr::Omitted, omitted.as_bytes())?;
            w.bytes(Attr::Companions, companions.as_bytes())?;
            w.bytes(Attr::Devices, devices.as_bytes())?;
            for attr in manner {
                w.bytes(*attr, &[])?;
            }
            if let Some(to) = to {
                w.u32(Attr::Peer, u32::from(to.get()))?;
            }
            w.u32(Attr::Pid, pid)
        })
        .await
        .map(drop)
    }

    /// Sends [`Cmd::Why`], and returns the answer unless it is a refusal. The module waits only a second for the lock of a memory,
    /// which a large program holds for longer in a fork. That must not decide whether the program survives.
    async fn examine(&self, fill: Fill<'_>) -> Result<Vec<u8>, Error> {
        let mut attempts = 1..MAX_EXAMINATIONS;
        loop {
            let answer = self.call(Cmd::Why, fill).await?;
            match verdict(Cmd::Why, &answer) {
                Err(Error::Refused(r))
                    if r.reason == Reason::Unreachable && attempts.next().is_some() => {}
                judged => return judged.map(|()| answer),
            }
        }
    }

    /// Allows the process `pid` to arrive from `from` under `token`. `uids` are the user IDs that it may have. `groups`
    /// are the supplementary groups that count on this node; all do if there is no list. `marks` lists the local files that are equal to the files it has mapped, at most [`uapi::MAX_MARKS`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn expect(
        &self,
        token: u64,
        (pid, companions, from): (u32, &[u32], NodeId),
        (uids, gids, groups): (&[u32], &[u32], Option<&[u32]>),
        marks: &[FileMark],
        memory_first: bool,
    ) -> Result<(), Error> {
        self.call(Cmd::Expect, &|w| {
            if memory_first {
                w.bytes(Attr::MemoryFirst, &[])?;
            }
            w.bytes(Attr::Companions, companions.as_bytes())?;
            w.u64(Attr::Token, token)?;
            w.u32(Attr::Pid, pid)?;
            w.u32(Attr::Peer, u32::from(from.get()))?;
            w.bytes(Attr::Uids, uids.as_bytes())?;
            w.bytes(Attr::Gids, gids.as_bytes())?;
            if let Some(groups) = groups {
                w.bytes(Attr::Groups, groups.as_bytes())?;
            }
            w.bytes(Attr::Marks, marks.as_bytes())
        })
        .await
        .map(drop)
    }

    /// Sets the user IDs that belong to other people on `peer` than on this node.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn strangers(&self, peer: NodeId, uids: &[u32]) -> Result<(), Error> {
        self.call(Cmd::Strangers, &|w| {
            w.u32(Attr::Peer, u32::from(peer.get()))?;
            w.bytes(Attr::Uids, uids.as_bytes())
        })
        .await
        .map(drop)
    }

    /// Has a process of this node that is away do without this node: its deputies end, and it lives on when this node goes
    /// down. Returns false while that is not yet so: this must be repeated then.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn detach(&self, pid: u32) -> Result<bool, Error> {
        let asked = self.call(Cmd::Detach, &|w| w.u32(Attr::Pid, pid)).await;
        match asked {
            Ok(_) => Ok(true),
            // Without a link, the module knows only later whether its host has the process for good.
            Err(e)
                if matches!(
                    e.errno(),
                    Some(libc::EBUSY | libc::EINPROGRESS | libc::ENOTCONN | libc::ENOBUFS)
                ) =>
            {
                Ok(false)
            }
            Err(e) => Err(e),
        }
    }

    /// Like [`Kmod::detach`], for a whole family at once, whose root is the first of `members`.
    ///
    /// # Errors
    /// `EBUSY` when the family needs this node; see [`Error`].
    pub async fn detach_untied(&self, members: &[u32]) -> Result<bool, Error> {
        let members: Vec<u8> = members.iter().flat_map(|pid| pid.to_le_bytes()).collect();
        let asked = self
            .call(Cmd::DetachUntied, &|w| w.bytes(Attr::Members, &members))
            .await;
        match asked {
            Ok(_) => Ok(true),
            Err(e) if e.errno() == Some(libc::EINPROGRESS) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// Reports that a child of this daemon has the number `pid` of a process that does without this node and runs on `host`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn keep(&self, pid: u32, host: NodeId, comm: &str) -> Result<(), Error> {
        self.call(Cmd::Keep, &|w| {
            w.u32(Attr::Pid, pid)?;
            w.u32(Attr::Peer, u32::from(host.get()))?;
            w.bytes(Attr::Text, comm.as_bytes())
        })
        .await
        .map(drop)
    }

    /// Ends the keeper of a process, because the process comes home `from` a node, or else because it has ended.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn unkeep(&self, pid: u32, from: Option<NodeId>) -> Result<(), Error> {
        self.call(Cmd::Unkeep, &|w| {
            if let Some(from) = from {
                w.u32(Attr::Peer, u32::from(from.get()))?;
            }
            w.u32(Attr::Pid, pid)
        })
        .await
        .map(drop)
    }

    /// Cancels a migration that this node was preparing to receive.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn cancel(&self, token: u64) -> Result<(), Error> {
        self.call(Cmd::Cancel, &|w| w.u64(Attr::Token, token))
            .await
            .map(drop)
    }

    /// The counters of the module with their names.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn stats(&self) -> Result<Vec<(&'static str, u64)>, Error> {
        let command = Cmd::Stat;
        let answer = self.call(command, &|_| Ok(())).await?;
        let values = Attrs::parse(&answer)
            .and_then(|a| a.bytes(Attr::Stats))
            .map_err(|what| Error::Protocol { command, what })?;
        let values = values.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        Ok(uapi::STATS.into_iter().zip(values).collect())
    }

    /// The records of [`Attr::Fates`], if the module tells them.
    pub async fn fates(&self) -> Option<Vec<[u32; 3]>> {
        let answer = self
            .call(Cmd::Stat, &|w| w.bytes(Attr::Fates, &[]))
            .await
            .ok()?;
        let bytes = Attrs::parse(&answer).ok()?.get(Attr::Fates)?;
        let all = <[[U32; 3]]>::ref_from_bytes(bytes).ok()?;
        Some(all.iter().map(|one| one.map(U32::get)).collect())
    }

    /// All processes that are away, that are guests, or that are moving.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn processes(&self) -> Result<Vec<ProcRecord>, Error> {
        let mut all: Vec<ProcRecord> = Vec::new();
        while all.len() <= MAX_RECORDS {
            let last = all.last().map_or(0, |r| r.pid.get());
            let more = self.processes_above(last, uapi::MAX_PROCS).await?;
            if more.is_empty() {
                return Ok(all);
            }
            all.extend(more);
        }
        Err(Error::TooMany)
    }

    /// The record of a process if it is away, a guest, or moving.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn process(&self, pid: u32) -> Result<Option<ProcRecord>, Error> {
        let above = self.processes_above(pid.saturating_sub(1), 1).await?;
        Ok(above.into_iter().find(|r| r.pid.get() == pid))
    }

    /// The next records with PIDs above `pid`, in ascending order; at most `most`.
    async fn processes_above(&self, pid: u32, most: usize) -> Result<Vec<ProcRecord>, Error> {
        let command = Cmd::Ps;
        let answer = self
            .call(command, &|w| {
                w.u32(Attr::Pid, pid)?;
                w.u32(Attr::Most, u32::try_from(most).unwrap_or(u32::MAX))
            })
            .await?;
        let wrong = |what| Error::Protocol { command, what };
        let attrs = Attrs::parse(&answer).map_err(wrong)?;
        let records = attrs.get(Attr::Procs).unwrap_or_default();
        let records =
            <[ProcRecord]>::ref_from_bytes(records).map_err(|_| wrong(uapi::Error::Malformed))?;
        // Records that are not in ascending order are ignored, so that the caller's loop always
        // ends.
        let mut last = pid;
        Ok(records
            .iter()
            .filter(|r| {
                let before = last;
                last = last.max(r.pid.get());
                last > before
            })
            .copied()
            .collect())
    }
}

fn verdict(command: Cmd, answer: &[u8]) -> Result<(), Error> {
    let attrs = Attrs::parse(answer).map_err(|what| Error::Protocol { command, what })?;
    refusal(attrs).map_or(Ok(()), |r| Err(Error::Refused(r)))
}

/// Maximum number of processes that are listed for one node.
pub const MAX_PROCESSES: usize = 8192;

/// Converts an error of the module for the user who made the request.
pub fn failure(pid: u32, e: Error) -> Failure {
    match e {
        Error::Refused(r) if r.reason == Reason::NoProcess => Failure::NoProcess(pid),
        Error::Refused(r) => Failure::Refused(r),
        e if e.errno() == Some(libc::ESRCH) => Failure::NoProcess(pid),
        e => Failure::Unavailable(format!("{:#}", anyhow::Error::from(e))),
    }
}

pub mod descriptors;
pub(crate) mod events;
pub mod forecast;
pub mod gate;
mod hello;
mod lease;
pub mod netlink;
pub mod segments;
pub mod starts;
pub mod tape;
mod terminals;
#[cfg(test)]
mod tests;
pub mod transfers;
