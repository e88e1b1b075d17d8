// SPDX-License-Identifier: GPL-2.0-only

//! Open files, which move with their process.
//!
//! Pipes, terminals, sockets and regular files stay open where they are, on their *home*. They get an ID with which the target
//! of the migration may use them. There a proxy file takes their place, which forwards its operations, see [`forward`].
//! So positions stay shared between processes, and end of file, job control and blocking are as at home. Directories
//! and devices that every node has are opened again by path. [`kinds`] has the differences between the kinds of files.
//! Files that only the moving processes use, such as their pipes, are created anew; see [`own`].
//!
//! An ID is valid for one node only. When a process moves on, the home of the file is asked for another ID, for the
//! next node ([`What::Grant`](crate::proto::file::What)). When the process comes home, its ID is exchanged for the file
//! itself. Closing the file releases the ID.

pub mod forward;
mod handover;
pub mod kinds;
pub mod nfs;
pub mod own;
pub mod relay;
mod restore;
mod save;

pub use forward::leftovers::{self, Leftovers};
pub use forward::lock::KeptLocks;
pub use forward::socket::new_socket;
pub use forward::watch::watch;
pub use handover::Handover;
pub use restore::{install, passed, Common};
pub use save::{can_be_received, capture, check, pass, Captured, FileRefusal, Find};

use self::forward::{deputy, guest, home, op, pool, request};
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::wire::Kind;
use crate::sys::prelude::*;
use kernel::sync::{new_mutex, Arc};

/// The service for open files, which exists while the module is loaded.
pub struct Service(());

impl Service {
    /// Starts the service, of which there is one.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        guest::init();
        home::init();
        op::init();
        deputy::init();
        forward::append::init();
        forward::survey::surveys::init();
        relay::init();
        forward::leftovers::due::init();
        forward::leftovers::unconfirmed::init();
        forward::lockers::lockers::init();
        pool::open()?;
        let service = Self(());
        forward::lock::CLAIMING.put(Arc::pin_init(new_mutex!(()), GFP_KERNEL)?)?;
        Ok(service)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        home::close();
        pool::close();
        // Files may have been added meanwhile.
        home::close();
        drop(forward::lock::CLAIMING.take());
    }
}

/// Handles a frame about files. Called by the receiving thread of a link.
pub fn frame(peer: NodeId, kind: Kind, payload: KVVec<u8>) {
    let r = match kind {
        Kind::FileOp => home::arrived(peer, payload),
        Kind::FileReply => guest::reply(peer, payload),
        Kind::FileCancel => home::cancel(peer, &payload),
        _ => Err(EINVAL),
    };
    if let Err(e) = r {
        pr_warn!("cannot handle {:?} from n{}: {:?}\n", kind, peer.get(), e);
    }
}

/// Describes the files that other nodes use, the terminals of other nodes, and the operations that wait for another node or are
/// carried out for one.
pub fn describe(text: &mut Text<'_>) {
    if let count @ 1.. = home::entries::count() {
        text.line(format_args!("files that other nodes use: {count}"));
    }
    relay::describe(text);
    request::describe(text);
    op::describe(text);
    forward::entry::describe(text);
}

/// A node is dead.
pub fn peer_dead(peer: NodeId) {
    guest::peer_dead(peer);
    home::peer_dead(peer);
}
