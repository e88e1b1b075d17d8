// SPDX-License-Identifier: GPL-2.0-only

//! Which sockets of the node's own network go along with processes that leave for good: those for which the target has addresses, and
//! whose peers do not stay. Processes that return to this machine also keep their connections to other machines and programs.

use super::{Judged, OwnFiles, Refusal, Together};
use crate::image::OwnKind;
use crate::link::gate;
use crate::process::untied::uses_home_network;
use crate::proto::uapi::{ConnectionEnds, Reason};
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
        self.target.for_good && self.processes.first().is_some_and(uses_ours)
    }

    /// Whether this is a connection to another machine that goes along.
    fn keeps_outside(&self, ends: Ends, stage: Stage) -> bool {
        let is_connection = matches!(stage, Stage::Connecting | Stage::Connected | Stage::Ending);
        self.target.is_same_machine && is_connection && ends.begin_here() && ends.lead_out()
    }

    /// The names of a socket at the target, if it has any. A forecast expects that ssid finds some for TCP.
    fn there(&self, ends: Ends, stage: Stage) -> Option<Ends> {
        let is_server = matches!(stage, Stage::Listening | Stage::Datagrams) && ends.peer_port == 0;
        let keeps_name = self.target.is_same_machine && is_server && ends.are_here();
        if keeps_name || self.keeps_outside(ends, stage) {
            return Some(ends);
        }
        let may_change =
            stage == Stage::Listening || stage != Stage::Datagrams && ends.peer_port != 0;
        let expected = (may_change && !self.stand_still).then_some(ends);
        ends.renamed(stage, self.names)
            .or(expected)
            .filter(|_| ends.are_here())
    }

    /// Whether the target could have this socket, if its peer moves too.
    #[inline(never)]
    pub(super) fn may_take_port(&self, file: &Held) -> bool {
        // The first process binds the ports at the target.
        let is_root = || {
            self.is_stored() && self.user() == 0 || self.processes.iter().all(|p| p.1.uid() == 0)
        };
        let can_move = |s: Inet<'_>| {
            let ends = s.ends();
            s.obstacle().is_none()
                && !s.has_firewall()
                && !s.needs_node()
                && self.there(ends, s.stage()).is_some()
                && (!ends.is_privileged() || is_root())
        };
        self.change_network() && Network::of_node().has(file) && Inet::of(file).is_ok_and(can_move)
    }
}

/// The sockets that the target could have.
struct Candidates<'a> {
    together: &'a Together<'a>,
    /// Ends of TCP connections, also those that wait to be accepted.
    connected: RBTree<Ends, Stage>,
    /// Listeners and UDP sockets, with their names at the target.
    bound: KVVec<(Stage, Ends)>,
}

impl Candidates<'_> {
    fn add(&mut self, socket: &Inet<'_>) -> Result {
        match (socket.stage(), socket.ends()) {
            (Stage::Unconnected, _) => {}
            (stage @ (Stage::Listening | Stage::Datagrams), ends) => {
                let there = self.together.there(ends, stage).unwrap_or_default();
                self.bound.push((stage, there), GFP_KERNEL)?;
            }
            (stage, ends) => drop(
                self.connected
                    .try_create_and_insert(ends, stage, GFP_KERNEL)?,
            ),
        }
        for one in socket
            .queue()?
            .iter()
            .filter(|one| self.together.there(one.ends(), Stage::Connected).is_some())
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
        let there = self.together.there(*ends, Stage::Connected);
        there.is_some_and(|ends| {
            self.bound
                .iter()
                .any(|b| b.0 == stage && ends.lead_to(&b.1))
        })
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

    /// Whether this is a connection to another program of this machine that goes along. That one may be parked already.
    fn keeps_local(&self, ends: &Ends, stage: Stage) -> bool {
        self.together.target.is_same_machine
            && matches!(stage, Stage::Connecting | Stage::Connected | Stage::Ending)
            && ends.are_loopback()
            && (!self.is_inside(ends, stage) || gate::holds(&ends.reversed()))
    }
}

/// The connections that go along.
pub(super) struct Moving {
    /// In both directions.
    all: Connections,
    /// See [`Ports::outside`].
    outside: Connections,
}

impl OwnFiles {
    /// Leaves the sockets here whose peers stay. Returns the connections that move, if the processes change their network.
    #[inline(never)]
    pub(super) fn choose_ports(&mut self, together: &Together<'_>) -> Result<Option<Moving>> {
        if !together.change_network() {
            return Ok(None);
        }
        let mut all = Candidates {
            together,
            connected: RBTree::new(),
            bound: KVVec::new(),
        };
        for file in &self.inet_sockets()? {
            all.add(&Inet::of(file)?)?;
        }
        let (mut moving, mut outside) = (Connections::new(), Connections::new());
        for (ends, stage) in all.connected.iter() {
            if together.keeps_outside(*ends, *stage) || all.keeps_local(ends, *stage) {
                outside.try_create_and_insert(*ends, (), GFP_KERNEL)?;
            } else if !all.is_inside(ends, *stage) {
                continue;
            }
            ends.add_to(&mut moving)?;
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
        if together.target.is_same_machine {
            // They may stand still for minutes, and a client would send into a connection that the image lacks. It tries again.
            for (_, ends) in all.bound.iter().filter(|b| b.0 == Stage::Listening) {
                moving.try_create_and_insert(ends.as_listener(), (), GFP_KERNEL)?;
            }
        }
        Ok(Some(Moving {
            all: moving,
            outside,
        }))
    }

    /// The connections to other machines and programs that go along.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn outside(&self) -> Result<KVVec<ConnectionEnds>> {
        let mut all = KVVec::new();
        for ends in self.ports.iter().flat_map(|ports| ports.outside.keys()) {
            all.push(ends.into(), GFP_KERNEL)?;
        }
        Ok(all)
    }

    /// Stops those connections.
    #[inline(never)]
    pub(super) fn stop_ports(
        &mut self,
        moving: Option<Moving>,
        together: &Together<'_>,
    ) -> Judged<()> {
        let stopped = moving.map(|m| Ports::stop(self.inet_sockets()?, m.all, m.outside, true));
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
        if let Some(ports) = &mut self.ports {
            ports
                .names
                .extend_from_slice(together.names, GFP_KERNEL)
                .map_err(Error::from)?;
        }
        Ok(())
    }
}
