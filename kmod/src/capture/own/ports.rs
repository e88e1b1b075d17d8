// SPDX-License-Identifier: GPL-2.0-only

//! Which sockets of the node's own network go along with processes that leave for good: those whose addresses every node has, and
//! whose peers do not stay.

use super::{Judged, OwnFiles, Refusal, Together};
use crate::image::OwnKind;
use crate::process::untied::uses_home_network;
use crate::proto::uapi::Reason;
use crate::proto::wire::since;
use crate::sys::fs::file::Held;
use crate::sys::net::ends::{Connection, Connections, Ends, Stage};
use crate::sys::net::network::{Inet, Network};
use crate::sys::net::ports::Ports;
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;

impl Together<'_> {
    /// Whether they exchange the network of this node for that of the target. Guests keep that of their home.
    fn change_network(&self) -> bool {
        let uses_ours = |(pid, t): &(u32, &_)| !uses_home_network(*pid) && Network::of(t).is_none();
        self.target.for_good
            && self.target.has(since::PORTS)
            && self.processes.first().is_some_and(uses_ours)
    }

    /// Whether the target could have this socket, if its peer moves too.
    #[inline(never)]
    pub(super) fn may_take_port(&self, file: &Held) -> bool {
        let is_root = || self.processes.iter().all(|p| p.1.facts().uid == 0);
        let can_move = |s: Inet<'_>| {
            let ends = s.ends();
            s.obstacle().is_none()
                && !s.has_firewall()
                && ends.are_everywhere()
                && (!ends.is_privileged() || is_root())
        };
        self.change_network() && Network::node_has(file) && Inet::of(file).is_ok_and(can_move)
    }
}

/// The sockets that the target could have.
struct Candidates {
    /// Ends of TCP connections, also those that wait to be accepted.
    connected: RBTree<Ends, Stage>,
    /// Listeners and UDP sockets.
    bound: KVVec<(Stage, Ends)>,
}

impl Candidates {
    fn add(&mut self, socket: &Inet<'_>) -> Result {
        match (socket.stage(), socket.ends()) {
            (Stage::Unconnected, _) => {}
            one @ (Stage::Listening | Stage::Datagrams, _) => self.bound.push(one, GFP_KERNEL)?,
            (stage, ends) => drop(
                self.connected
                    .try_create_and_insert(ends, stage, GFP_KERNEL)?,
            ),
        }
        for one in socket
            .queue()?
            .iter()
            .filter(|one| one.ends().are_everywhere())
        {
            let stage = if one.is_ending() {
                Stage::Ending
            } else {
                Stage::Connected
            };
            self.connected
                .try_create_and_insert(one.ends(), stage, GFP_KERNEL)?;
        }
        Ok(())
    }

    fn has_peer(&self, ends: &Ends, stage: Stage) -> bool {
        self.bound
            .iter()
            .any(|b| b.0 == stage && ends.lead_to(&b.1))
    }

    /// Whether no other process has the other end of a connection, or will get it.
    fn is_inside(&self, ends: &Ends, stage: Stage) -> bool {
        self.connected.get(&ends.reversed()).is_some()
            || match Connection::find(ends.reversed()) {
                _ if stage == Stage::Connecting => self.has_peer(ends, Stage::Listening),
                Some(other) if other.is_request() => self.has_peer(ends, Stage::Listening),
                Some(other) => other.is_closed(),
                // If it has not ended, a firewall leads it elsewhere.
                None => stage == Stage::Ending,
            }
    }
}

impl OwnFiles {
    /// Leaves the sockets here whose peers stay. Returns the connections that move, if the processes change their network.
    #[inline(never)]
    pub(super) fn choose_ports(&mut self, together: &Together<'_>) -> Result<Option<Connections>> {
        if !together.change_network() {
            return Ok(None);
        }
        let mut all = Candidates {
            connected: RBTree::new(),
            bound: KVVec::new(),
        };
        for file in &self.inet_sockets()? {
            all.add(&Inet::of(file)?)?;
        }
        let mut moving = Connections::new();
        for (ends, stage) in all.connected.iter() {
            if all.is_inside(ends, *stage) {
                ends.add_to(&mut moving)?;
            }
        }
        let moves = |s: Inet<'_>| match (s.stage(), s.ends()) {
            (Stage::Unconnected | Stage::Listening, _) => true,
            (Stage::Datagrams, ends) => {
                ends.peer_port == 0 || all.has_peer(&ends, Stage::Datagrams)
            }
            (_, ends) => moving.get(&ends).is_some(),
        };
        self.open
            .retain(|o| o.kind != OwnKind::Inet || Inet::of(&o.file).is_ok_and(moves));
        Ok(Some(moving))
    }

    /// Stops those connections.
    #[inline(never)]
    pub(super) fn stop_ports(&mut self, moving: Option<Connections>) -> Judged<()> {
        let stopped = moving.map(|all| Ports::stop(self.inet_sockets()?, all, true));
        self.ports = stopped.transpose().map_err(|e| match e {
            e if e == EBUSY => Refusal {
                is_passing: true,
                ..Refusal::named(
                    Reason::FileKind,
                    0,
                    b"connection whose handshake has not ended",
                )
            },
            e => e.into(),
        })?;
        Ok(())
    }
}
