// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The requests that depend on the credentials of their caller. An [`Op`] has no fields for these, so each request has its own way
//! to fit into one.

#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "the fields carry bits"
)]

use super::{Op, SocketCall, What};

/// The credentials of the process that makes a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// Its effective UID, or for a request that opens something, its UID for file systems.
    pub uid: u32,
    /// Its effective GID.
    pub gid: u32,
    /// Its effective capabilities.
    pub capabilities: u64,
}

impl Caller {
    /// The user and the group that own nothing. They stand for what a request does not carry.
    pub const NOBODY: u32 = 65534;

    /// A caller whose group is not known.
    pub fn user(uid: u32, capabilities: u64) -> Self {
        Self {
            uid,
            gid: Self::NOBODY,
            capabilities,
        }
    }
}

impl SocketCall {
    /// Who makes it.
    pub fn caller(&self) -> Caller {
        Caller {
            uid: self.uid.get(),
            gid: self.gid.get(),
            capabilities: self.capabilities.get(),
        }
    }
}

/// The arguments of an operation.
pub trait Request {
    /// Which operation it is.
    const WHAT: What;
    /// Puts them into such an operation.
    fn write(&self, o: &mut Op);
    /// Those of such an operation.
    fn read(o: &Op) -> Self;
}

/// socket(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct NewSocket {
    pub caller: Caller,
    pub family: u32,
    pub kind: u32,
    pub protocol: u32,
}

impl Request for NewSocket {
    const WHAT: What = What::NewSocket;

    fn write(&self, o: &mut Op) {
        (o.flags, o.changed) = (self.caller.uid.into(), self.caller.gid.into());
        o.offset.set(self.caller.capabilities as i64);
        o.len.set(self.family);
        o.arg.set((self.kind | (self.protocol << 4)).into());
    }

    fn read(o: &Op) -> Self {
        Self {
            caller: Caller {
                uid: o.flags.get(),
                gid: o.changed.get(),
                capabilities: o.offset.get() as u64,
            },
            family: o.len.get(),
            kind: o.arg.get() as u32 & 15,
            protocol: o.arg.get() as u32 >> 4,
        }
    }
}

/// Adds or removes a watch of inotify(7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Watch {
    pub caller: Caller,
    pub mask_or_watch: u64,
}

impl Request for Watch {
    const WHAT: What = What::Watch;

    fn write(&self, o: &mut Op) {
        o.len.set(self.caller.uid);
        o.offset.set(self.caller.capabilities as i64);
        o.arg.set(self.mask_or_watch);
    }

    fn read(o: &Op) -> Self {
        Self {
            caller: Caller::user(o.len.get(), o.offset.get() as u64),
            mask_or_watch: o.arg.get(),
        }
    }
}

/// Opens a file once more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Open {
    pub caller: Caller,
    pub flags: u32,
}

impl Request for Open {
    const WHAT: What = What::Open;

    fn write(&self, o: &mut Op) {
        o.len.set(self.caller.uid);
        o.arg.set(self.flags.into());
    }

    fn read(o: &Op) -> Self {
        Self {
            caller: Caller::user(o.len.get(), 0),
            flags: o.arg.get() as u32,
        }
    }
}

/// Gets or sets the capacity of a pipe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct PipeSize {
    pub caller: Caller,
    pub command: u64,
    pub bytes: u32,
}

impl Request for PipeSize {
    const WHAT: What = What::PipeSize;

    fn write(&self, o: &mut Op) {
        o.offset.set(self.caller.capabilities as i64);
        (o.arg, o.len) = (self.command.into(), self.bytes.into());
    }

    fn read(o: &Op) -> Self {
        Self {
            caller: Caller::user(Caller::NOBODY, o.offset.get() as u64),
            command: o.arg.get(),
            bytes: o.len.get(),
        }
    }
}

/// Gets or sets the owner or the signal of a file. `is_unconfined`: no security module limits whom the caller signals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub struct Owner {
    pub caller: Caller,
    pub is_unconfined: bool,
    pub command: u64,
    pub value: u32,
    pub owner_type: u32,
}

impl Request for Owner {
    const WHAT: What = What::Owner;

    fn write(&self, o: &mut Op) {
        let low = (i64::from(self.is_unconfined) << 7) | i64::from(self.owner_type);
        o.offset.set((i64::from(self.caller.uid) << 8) | low);
        (o.arg, o.len) = (self.command.into(), self.value.into());
    }

    fn read(o: &Op) -> Self {
        Self {
            caller: Caller::user((o.offset.get() >> 8) as u32, 0),
            is_unconfined: o.offset.get() & 0x80 != 0,
            command: o.arg.get(),
            value: o.len.get(),
            owner_type: o.offset.get() as u32 & 0x7f,
        }
    }
}
