// SPDX-License-Identifier: GPL-2.0-only

//! Migration: a process stops on one node and continues on another.
//!
//! ```text
//! source                                   target
//!   stop all threads                         a stub (or the deputies) waits
//!   ssid works, if it asks
//!   write the image        -- Image -->      adopt
//!                          <-- ContentsAsk  for each part of a large file in memory whose pages cannot follow
//!                          -- Contents -->
//!                          <-- Ready --
//!   (the source cannot take the process back on its own)
//!                          -- Commit -->     from here on the guest is the process
//!                          <-- Committed --
//!   threads become deputies                  threads run
//!                          -- FilesClosed -> a close can be the last one
//!                          -- Pages -->      pages, with and without a request
//!                          <-- PagesTaken -- all memory has arrived
//!   release the memory
//! ```
//!
//! If anything fails before Commit is sent, the process continues at the source. After that, it stays stopped there
//! until the target reports that it has the process or never had it, or until the target no longer answers. In the last
//! case, the process ends when it has surely ended at the target.

mod ahead;
mod arrive;
mod depart;
mod deputies;
mod findings;
mod forks;
pub mod incoming;
mod movers;
pub mod outgoing;
mod pause;
pub mod probes;
mod pulse;
mod refused;
mod report;
mod restore;
mod roots;
mod sending;
mod side_by_side;
pub mod starts;
mod store;
mod take_over;

pub use ahead::{write_ahead, Round};
pub use depart::{migrate, AtTarget};
pub use incoming::{become_guest, cancel, expect};
pub use pause::proceed;
pub use restore::play;

use crate::files::leftovers;
use crate::memory::source;
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::migration;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Kind};
use crate::sys::prelude::*;

/// Handles a frame about a migration.
pub fn frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    let notice = || wire::split::<Notice>(payload).map(|(v, _)| v);
    match kind {
        Kind::Image | Kind::ImageMore => return arrive::image_frame(peer, kind, payload),
        Kind::Commit => {
            let (v, late) = migration::commit(payload).map_err(|_| EINVAL)?;
            return incoming::committed(peer, v, late);
        }
        Kind::Ready | Kind::Committed => {
            outgoing::answered(peer, kind, notice().map_err(|_| EINVAL)?, &[]);
        }
        Kind::FilesClosed => leftovers::reported(peer, notice().map_err(|_| EINVAL)?.token.get()),
        Kind::Working => {
            let token = notice().map_err(|_| EINVAL)?.token.get();
            outgoing::works(peer, token);
            incoming::works(peer, token);
        }
        Kind::Abort => {
            let (v, path) = migration::abort(payload).map_err(|_| EINVAL)?;
            outgoing::answered(peer, kind, v, path);
            incoming::aborted(peer, v.token.get());
        }
        Kind::ContentsAsk | Kind::Contents => {
            let (head, data) = wire::split(payload).map_err(|_| EINVAL)?;
            if kind == Kind::Contents {
                return incoming::contents(peer, head, data);
            }
            outgoing::asked(peer, head);
        }
        Kind::PagesTaken => {
            let v = notice().map_err(|_| EINVAL)?;
            return report::pages_taken(peer, v.token.get());
        }
        _ => return Err(EINVAL),
    }
    Ok(())
}

/// Describes the migrations that are under way.
pub fn describe(text: &mut Text<'_>) {
    outgoing::describe(text);
    incoming::describe(text);
}

/// A node is dead: ends all waits for it.
pub fn peer_dead(peer: NodeId) {
    outgoing::peer_dead(peer);
    incoming::peer_dead(peer);
    source::target_dead(peer);
}
