// SPDX-License-Identifier: MIT OR Apache-2.0

//! The requests about stored and protected families, and this daemon's end of a [tape](ssi::proto::tape).

use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt::SndBufForce};
use ssi::proto::id::{NodeId, PID_BITS};
use ssi::proto::tape::{Afterwards, BUFFERS, Head, SILENCE_MS};
use ssi::proto::uapi::{self, Attr, Attrs, Cmd, Device, FileId};
use ssi::proto::wire::{Kind, MAX_PAYLOAD_BYTES};
use zerocopy::{FromBytes, FromZeros, IntoBytes};

use super::netlink::Family;
use super::{ANSWER_IN, Error, Kmod, verdict};

/// How far either side can be ahead.
const BUFFER_BYTES: usize = 2 << 20;

/// All its methods block, but for [`Tape::cut`].
#[derive(Debug)]
pub struct Tape(UnixStream);

/// A family that is to be stored.
#[derive(Clone, Copy, Debug)]
pub struct Storing<'a> {
    /// The roots of its trees.
    pub roots: &'a [u32],
    /// The members that a question leaves out, with their descendants.
    pub omitted: &'a [u32],
    /// This node.
    pub own: NodeId,
    /// Identifies its memory.
    pub token: u64,
    /// What becomes of it.
    pub afterwards: Afterwards,
    /// The mapped files that are named by their paths.
    pub files: &'a [FileId],
    /// The shared file systems.
    pub devices: &'a [Device],
    /// Whether the module asks for the names of its sockets.
    pub has_names: bool,
    /// Whether the image has the connections to other machines.
    pub is_same_machine: bool,
    /// Whether it may have the confinement of a unit.
    pub in_unit: bool,
}

impl Tape {
    /// Takes the addresses of its buffers, each of which is a mapping of its own. Also returns the end for the module.
    ///
    /// # Errors
    /// Those of the system calls.
    pub fn new(buffers: [usize; BUFFERS]) -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        let silence = Some(Duration::from_millis(SILENCE_MS.into()));
        ours.set_read_timeout(silence)?;
        ours.set_write_timeout(silence)?;
        theirs.set_nonblocking(true)?;
        for end in [&ours, &theirs] {
            setsockopt(end, SndBufForce, &BUFFER_BYTES)?;
        }
        (&ours).write_all(buffers.as_bytes())?;
        Ok((Self(ours), theirs.into()))
    }

    /// Writes a frame of two parts.
    ///
    /// # Errors
    /// When the module has closed its end, or does not read.
    pub fn write(&self, kind: Kind, first: &[u8], second: &[u8]) -> io::Result<()> {
        let bytes = u32::try_from(first.len() + second.len()).map_err(io::Error::other)?;
        let head = Head {
            kind: (kind as u32).into(),
            bytes: bytes.into(),
        };
        let mut left = &mut [head.as_bytes(), first, second].map(IoSlice::new)[..];
        while !left.is_empty() {
            match (&self.0).write_vectored(left) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                written => IoSlice::advance_slices(&mut left, written?),
            }
        }
        Ok(())
    }

    /// Reads a frame into a buffer, which only grows.
    ///
    /// # Errors
    /// When the module has closed its end, or is silent.
    pub fn read<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<(Kind, &'a [u8])> {
        let fill = |to: &mut [u8]| {
            (&self.0)
                .read_exact(to)
                .map_err(|_| io::Error::other("the module has given up"))
        };
        let mut head = Head::new_zeroed();
        fill(head.as_mut_bytes())?;
        let (kind, bytes) = (
            u16::try_from(head.kind.get()).ok().and_then(Kind::from_u16),
            head.bytes.get() as usize,
        );
        let kind = kind
            .filter(|_| bytes <= MAX_PAYLOAD_BYTES)
            .ok_or(io::ErrorKind::InvalidData)?;
        buffer.resize(buffer.len().max(bytes), 0);
        fill(&mut buffer[..bytes])?;
        Ok((kind, &buffer[..bytes]))
    }

    /// Whether a frame waits.
    pub fn has_frame(&self) -> bool {
        rustix::io::ioctl_fionread(&self.0) != Ok(0)
    }

    /// Waits at most so long for a frame, or for the end of the tape. Returns whether that has come.
    pub fn await_frame(&self, most: Duration) -> bool {
        let mut all = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        let ms = most.as_micros().div_ceil(1000);
        poll(
            &mut all,
            PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX),
        )
        .is_ok_and(|ready| ready != 0)
    }

    /// Has both sides give up.
    pub fn cut(&self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

impl Kmod {
    /// Connects to a module that can store families, without telling it anything.
    ///
    /// # Errors
    /// [`Error::NotLoaded`], [`Error::Version`].
    pub async fn for_images() -> Result<Self, Error> {
        let (family, _) = Family::resolve(uapi::FAMILY, uapi::EVENTS, uapi::VERSION, ANSWER_IN)
            .map_err(Error::NotLoaded)?;
        let this = Self::with(Arc::new(family));
        let (version, newest_wire) = this.ask_versions().await?;
        Ok(Self {
            version,
            newest_wire,
            ..this
        })
    }

    /// Gives a machine that is in no cluster a range of PIDs. Returns the node whose range that is.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn be_alone(&self) -> Result<NodeId, Error> {
        let command = Cmd::Hello;
        let answer = self
            .call(command, &|w| {
                w.u32(Attr::Version, self.version)?;
                w.u32(Attr::Node, NodeId::ALONE.get().into())?;
                w.bytes(Attr::Alone, &[])
            })
            .await?;
        Attrs::parse(&answer)
            .and_then(|a| a.node(Attr::Node))
            .map_err(|what| Error::Protocol { command, what })
    }

    /// Has the module write a family to a tape. Without one, only asks whether it could.
    ///
    /// # Errors
    /// [`Error::Refused`] and the rest of [`Error`].
    pub async fn store(&self, what: Storing<'_>, tape: Option<OwnedFd>) -> Result<(), Error> {
        let fd = tape.as_ref().map(|tape| tape.as_raw_fd().cast_unsigned());
        let fill = |w: &mut uapi::Writer<'_>| {
            w.u32(Attr::Pid, what.roots[0])?;
            w.bytes(Attr::Companions, what.roots[1..].as_bytes())?;
            w.u32(Attr::Stored, what.afterwards as u32)?;
            w.bytes(Attr::Devices, what.devices.as_bytes())?;
            for attr in [Attr::ForGood, Attr::TakesFiles]
                .into_iter()
                .chain(what.has_names.then_some(Attr::Pause))
                .chain(what.is_same_machine.then_some(Attr::SameMachine))
                .chain(what.in_unit.then_some(Attr::InUnit))
            {
                w.bytes(attr, &[])?;
            }
            let Some(fd) = fd else {
                return w.bytes(Attr::Omitted, what.omitted.as_bytes());
            };
            w.u32(Attr::Fd, fd)?;
            w.u32(Attr::Peer, what.own.get().into())?;
            w.u64(Attr::Token, what.token)?;
            w.bytes(Attr::Files, what.files.as_bytes())
        };
        match fd {
            Some(_) => verdict(
                Cmd::Migrate,
                &self.call_with(Cmd::Migrate, &fill, tape).await?,
            ),
            None => self.examine(&fill).await.map(drop),
        }
    }

    /// Has the module write the memory of a running process to a tape, without what it shares with the fork `last`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn write_ahead(
        &self,
        (pid, may_fork): (u32, bool),
        (token, last): (u64, Option<u64>),
        tape: OwnedFd,
    ) -> Result<(), Error> {
        let fd = tape.as_raw_fd().cast_unsigned();
        let fill = |w: &mut uapi::Writer<'_>| {
            w.u32(Attr::Pid, pid)?;
            w.u32(Attr::Fd, fd)?;
            if may_fork {
                w.bytes(Attr::Fork, &[])?;
            }
            w.bytes(Attr::Tokens, last.as_slice().as_bytes())?;
            w.u64(Attr::Token, token)
        };
        self.call_with(Cmd::WriteAhead, &fill, tape).await.map(drop)
    }

    /// Has the client of NFS ask its server again about the files of a user.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn expire_caches(&self, uid: u32) -> Result<(), Error> {
        self.call(Cmd::Play, &|w| w.u32(Attr::Uids, uid))
            .await
            .map(drop)
    }

    /// Has the module read an expected family from a tape. With `is_same_machine`, it gets the connections behind the gate.
    /// Without a `token`, the members run already, and the tape has the pages that they lack.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn play(
        &self,
        token: Option<u64>,
        members: &[u64],
        is_same_machine: bool,
        tape: OwnedFd,
    ) -> Result<(), Error> {
        let fd = tape.as_raw_fd().cast_unsigned();
        let fill = |w: &mut uapi::Writer<'_>| {
            token.map_or(Ok(()), |token| w.u64(Attr::Token, token))?;
            w.u32(Attr::Fd, fd)?;
            if is_same_machine {
                w.bytes(Attr::SameMachine, &[])?;
            }
            w.bytes(Attr::Tokens, members.as_bytes())
        };
        self.call_with(Cmd::Play, &fill, tape).await.map(drop)
    }

    /// Replaces the IDs of this node that new tasks do not get.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn reserve(&self, ids: &[u32]) -> Result<(), Error> {
        let mut bits = vec![0_u8; 1 << (PID_BITS - 3)];
        for id in ids.iter().map(|id| id % (1 << PID_BITS)) {
            bits[id as usize / 8] |= 1 << (id % 8);
        }
        self.call(Cmd::Reserve, &|w| w.bytes(Attr::Reserved, &bits))
            .await
            .map(drop)
    }

    /// Whether a process here is from before this machine was a node, and has no PID of that. The module of 0.4.0 knows of none.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn is_older(&self, pid: u32) -> Result<bool, Error> {
        let command = Cmd::Ps;
        let answer = self
            .call(command, &|w| {
                w.u32(Attr::Pid, pid)?;
                w.u32(Attr::Most, 0)?;
                w.bytes(Attr::Alone, &[])
            })
            .await?;
        let attrs = Attrs::parse(&answer).map_err(|what| Error::Protocol { command, what })?;
        Ok(attrs.get(Attr::Alone).is_some())
    }

    /// Replaces the roots and generations of the protected families. Returns those of the frozen ones.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn protect(&self, all: &[[u32; 2]]) -> Result<Vec<[u32; 2]>, Error> {
        let command = Cmd::Protect;
        let answer = self
            .call(command, &|w| w.bytes(Attr::Generations, all.as_bytes()))
            .await?;
        let frozen = Attrs::parse(&answer)
            .and_then(|a| a.bytes(Attr::Generations))
            .map_err(|what| Error::Protocol { command, what })?;
        Ok(frozen
            .chunks(8)
            .filter_map(|one| FromBytes::read_from_bytes(one).ok())
            .collect())
    }

    /// Lets a frozen family go on, or kills it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn thaw(&self, root: u32, ends: bool) -> Result<(), Error> {
        self.call(Cmd::Protect, &|w| {
            w.u32(Attr::Pid, root)?;
            if ends {
                w.bytes(Attr::Errno, &[])
            } else {
                Ok(())
            }
        })
        .await
        .map(drop)
    }
}
