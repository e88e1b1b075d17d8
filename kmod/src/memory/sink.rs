// SPDX-License-Identifier: GPL-2.0-only

//! Where a [`Source`](super::source::Source) writes the memory of a process.

use crate::link::tape::Tape;
use crate::link::{self, Payload, Urgency};
use crate::proto::flow::Pace;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::tape::Omitted;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// How long a source waits for room before it looks whether its pace has changed, ms.
const ROOM_MS: u32 = 200;
/// How long an end marker waits for the pages before it, ms. A session with a silent node ends sooner.
const ORDER_MS: u32 = 3_600_000;

/// Takes the memory of a process, in frames that [`runs`](crate::proto::runs::runs) can read.
pub trait Sink: Send + Sync {
    /// The node that may request pages, if there is one.
    fn node(&self) -> Option<NodeId>;

    /// Writes pages: those that were requested have the class [`Class::Memory`], all others [`Class::Bulk`].
    ///
    /// # Errors
    /// `ENOTCONN` when nobody needs the pages any more; `ENOBUFS`, `ENOMEM`.
    fn write(&self, class: Class, kind: Kind, pages: Payload, urgency: Urgency) -> Result;

    /// Writes the data and the tail of a frame whose other pages the reader has already.
    ///
    /// # Errors
    /// Those of [`Self::write`]; `EINVAL` unless this is a tape.
    fn write_without(&self, _frame: (&[u8], &[u8]), _omitted: &Omitted) -> Result {
        Err(EINVAL)
    }

    /// Waits a while for room for pages that were not requested. Returns how many bytes the next frame may have; none if there
    /// is no room yet.
    ///
    /// # Errors
    /// `ENOTCONN` when nobody needs them any more.
    fn await_room(&self, pace: Pace) -> Result<Option<usize>>;

    /// How many bytes of a class are still on their way.
    fn in_flight(&self, class: Class) -> usize;

    /// All pages were written, for the `n`th time.
    ///
    /// # Errors
    /// Those of [`Self::write`].
    fn end(&self, n: u64) -> Result;

    /// Pages are lost, without which the process cannot live.
    ///
    /// # Errors
    /// Those of [`Self::write`].
    fn lost(&self) -> Result;
}

/// The link to the node that the process has moved to.
pub struct Link {
    /// That node.
    pub target: NodeId,
    /// The token by which it requests the pages.
    pub token: u64,
    /// The process.
    pub pid: u32,
}

impl Sink for Link {
    fn node(&self) -> Option<NodeId> {
        Some(self.target)
    }

    fn write(&self, class: Class, kind: Kind, pages: Payload, urgency: Urgency) -> Result {
        let class = match class {
            Class::Bulk => link::lanes(self.target)?.next_lane(),
            other => other,
        };
        link::send_shared(self.target, class, kind, pages, urgency)
    }

    fn await_room(&self, pace: Pace) -> Result<Option<usize>> {
        let lanes = link::lanes(self.target)?;
        let has_room = lanes.await_room(pace, ROOM_MS);
        Ok(has_room.then(|| lanes.frame_bytes(pace)))
    }

    fn in_flight(&self, class: Class) -> usize {
        link::bulk_bytes(self.target, class)
    }

    /// The classes have different sockets, so each has an end marker after all its pages.
    fn end(&self, n: u64) -> Result {
        link::lanes(self.target)?.await_order(ORDER_MS)?;
        let end = Notice::new(self.token, self.pid).with_round(n);
        for class in [Class::Memory, Class::Bulk] {
            let mut v = KVVec::new();
            v.extend_from_slice(wire::bytes(&end), GFP_KERNEL)?;
            link::send(self.target, class, Kind::PagesEnd, v, Urgency::Bulk)?;
        }
        Ok(())
    }

    /// The target ends the process, whatever has happened to it here.
    fn lost(&self) -> Result {
        let v = Notice::new(self.token, self.pid).failed(EFAULT.to_errno());
        link::say(self.target, Class::Memory, Kind::PagesEnd, wire::bytes(&v))
    }
}

/// Its writes wait for room, and whoever stores the family tells the end.
impl Sink for Arc<Tape> {
    fn node(&self) -> Option<NodeId> {
        None
    }

    fn write(&self, _: Class, kind: Kind, pages: Payload, _: Urgency) -> Result {
        // A frame that is half written must not be tried again.
        Tape::write(self, kind, &pages).map_err(|_| ENOTCONN)
    }

    fn write_without(&self, frame: (&[u8], &[u8]), omitted: &Omitted) -> Result {
        Tape::write_without(self, frame, omitted).map_err(|_| ENOTCONN)
    }

    fn await_room(&self, _: Pace) -> Result<Option<usize>> {
        Ok(Some(usize::MAX))
    }

    fn in_flight(&self, _: Class) -> usize {
        0
    }

    fn end(&self, _: u64) -> Result {
        Ok(())
    }

    fn lost(&self) -> Result {
        Ok(())
    }
}
