// SPDX-License-Identifier: MIT OR Apache-2.0

//! Limits the number of concurrent requests from one node to another. Further requests wait. Each kind of request has
//! its own limit, so that slow requests or those of users do not block others.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::transport::messages::Request;
use crate::transport::messages::checkpoint::Deed;

/// The kinds of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Requests that hold the cluster together.
    Consensus,
    /// Requests about the membership, and cancelled migrations.
    Governing,
    /// Preparing for a process, which may take a minute.
    Arrival,
    /// Moving a process on request of another node, which may take hours.
    Move,
    /// Requests for information, usually by users.
    Question,
    /// Reading a part of a stored file.
    Part,
    /// Copying a whole one.
    File,
    /// Images and logs of pods, for administrators.
    Pods,
}

const KINDS: usize = 8;

impl Kind {
    fn of(request: &Request) -> Self {
        match request {
            Request::Raft(_) | Request::Look(_) => Kind::Consensus,
            Request::Cancel(_)
            | Request::Admit(_)
            | Request::Certify(_)
            | Request::CertifyHost(_)
            | Request::TakeSeal(_)
            | Request::GiveSeal(_)
            | Request::Retire(_)
            | Request::Rotate(_) => Kind::Governing,
            Request::Prepare(_) | Request::Carry(_) => Kind::Arrival,
            Request::Store(ask) if ask.keep_for.is_some() => Kind::File,
            Request::Store(_) => Kind::Part,
            Request::Site(ask) if ask.data.is_empty() => Kind::Question,
            // The calls of users may wait for long.
            Request::Site(ask) if ask.json == br#""move""# => Kind::Arrival,
            Request::Site(_) => Kind::Part,
            Request::Pods(_) => Kind::Pods,
            Request::Image(ask)
                if matches!(ask.deed(), Deed::List | Deed::Read | Deed::Reserve) =>
            {
                Kind::Question
            }
            Request::Image(_)
            | Request::Migrate(_)
            | Request::Drain(_)
            | Request::SetExport(_)
            | Request::SendHome(_)
            | Request::Supervise(_) => Kind::Move,
            Request::List(_)
            | Request::Why(_)
            | Request::WhyReboot(_)
            | Request::Reach(_)
            | Request::AskTies(_)
            | Request::AskTerminals(_)
            | Request::Recent(_)
            | Request::Host(_)
            | Request::IsAddressFree(_)
            | Request::MeetPorts(_)
            | Request::Inspect(_)
            | Request::Balance(_)
            | Request::Uses(_) => Kind::Question,
        }
    }
}

/// Maximum number of concurrent requests of each kind that a node sends to a peer.
const MAX_ASKED: usize = 32;
/// Maximum number of concurrent requests of each kind that a node serves for a peer. It is higher because a caller that
/// has given up waiting may send another request while the first is still being served.
const MAX_SERVED: usize = 2 * MAX_ASKED;

/// The limits for requests in one direction.
#[derive(Clone, Debug)]
pub(super) struct Rooms([Arc<Semaphore>; KINDS]);

impl Rooms {
    /// Limits for outgoing requests.
    pub(super) fn to_ask() -> Self {
        Self(std::array::from_fn(|_| Arc::new(Semaphore::new(MAX_ASKED))))
    }

    /// Limits for incoming requests.
    pub(super) fn to_serve() -> Self {
        Self(std::array::from_fn(|_| {
            Arc::new(Semaphore::new(MAX_SERVED))
        }))
    }

    fn of(&self, request: &Request) -> Arc<Semaphore> {
        Arc::clone(&self.0[Kind::of(request) as usize])
    }

    /// Waits for a place. The place is free again when the returned permit is dropped.
    pub(super) async fn wait(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        self.of(request).acquire_owned().await.ok()
    }

    /// Takes a place if one is free.
    pub(super) fn take(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        self.of(request).try_acquire_owned().ok()
    }
}
