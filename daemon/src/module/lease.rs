// SPDX-License-Identifier: MIT OR Apache-2.0

//! The lease that keeps what this node shares with others: see [`ssi::proto::lease`].

use std::time::Duration;

use ssi::dsm::nodes::Nodes;
use ssi::proto::uapi::{self, Attr, Cmd, Writer};
use unum_raft::boot_clock;
use unum_raft::self_fencing::surely_ended_after_ms;

use super::{Error, Kmod};

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Until when the module keeps what this node shares with others, by [`boot_clock`].
    until_ns: u64,
    /// Time after which any node that no longer answers has ended what it ran for others.
    hosts_end_ms: u32,
    /// The nodes that count as alive, and since which epoch this one does.
    alive: Option<(Nodes, u64)>,
}

impl Lease {
    /// A lease that begins at `from`, for a node that fences itself off after `fence_after`. The slowest node of the
    /// cluster does so after `slowest`.
    pub fn new(from: Duration, fence_after: Duration, slowest: Duration) -> Self {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let hosts_end_ms = surely_ended_after_ms(ms(slowest));
        Self {
            until_ns: u64::try_from((from + fence_after).as_nanos()).unwrap_or(u64::MAX),
            hosts_end_ms: u32::try_from(hosts_end_ms).unwrap_or(u32::MAX),
            alive: None,
        }
    }

    /// Adds the nodes that the majority counts as alive, and the epoch since which this node is one of them.
    pub fn with_alive(self, nodes: Nodes, since: Option<u64>) -> Self {
        // The first node is alive since the epoch 0.
        let alive = Some((nodes, since.map_or(0, |since| since.saturating_add(1))));
        Self { alive, ..self }
    }

    /// The first lease of a daemon that starts, before it knows the other nodes.
    pub fn first(fence_after: Duration) -> Self {
        Self::new(boot_clock::now(), fence_after, fence_after)
    }

    pub(super) fn write(self, w: &mut Writer<'_>) -> Result<(), uapi::Error> {
        if let Some((nodes, since)) = self.alive {
            w.u32(Attr::Alive, nodes.bits())?;
            w.u64(Attr::AliveSince, since)?;
        }
        w.u64(Attr::LeaseEnd, self.until_ns)?;
        w.u32(Attr::HostsEndMs, self.hosts_end_ms)
    }
}

impl Kmod {
    /// Renews the lease without which the module ends everything that this node shares with others.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn renew_lease(&self, lease: Lease) -> Result<(), Error> {
        self.call(Cmd::Lease, &|w| lease.write(w)).await.map(drop)
    }
}
