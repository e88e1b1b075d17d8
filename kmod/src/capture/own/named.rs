// SPDX-License-Identifier: GPL-2.0-only

//! Which unix sockets with names go along: those that are connected to no socket that stays, in either direction.

use super::{add, Open, OwnFiles, Together};
use crate::base::index::index;
use crate::image::OwnKind;
use crate::proto::wire::since;
use crate::sys::fs::own::Inode;
use crate::sys::net::named::Unix;
use crate::sys::net::network::Network;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;

/// Along how many sockets it is followed that one stays because of the next. With a longer chain, all stay.
const ROUNDS: u32 = 8;

/// The directories whose contents ssid takes along.
const TEMPORARY: [&[u8]; 5] = [
    b"/tmp/",
    b"/var/tmp/",
    b"/dev/shm/",
    b"/run/lock/",
    b"/run/user/",
];

/// The names of sockets mean something else in a sandbox, and in the network of a floating address.
pub(super) fn has_names_of_node(t: &TaskRef) -> bool {
    matches!(t.facts().ns_other, 0 | 3) && Network::of(t).is_none()
}

impl Together<'_> {
    /// Whether the directory of a socket will be there. A bind that fails would cost the processes their listeners, or their resume.
    fn can_bind(&self, o: &Open) -> bool {
        let state = Unix::of(&o.file).ok().and_then(|socket| socket.state());
        state.is_some_and(|state| {
            let (path, device) = (
                &state.place.name,
                Inode {
                    ino: 0,
                    dev: o.own.device,
                }
                .device(),
            );
            path[0] == 0
                || TEMPORARY.iter().any(|top| path.starts_with(top))
                || (self.is_stored() || self.has_mounted(device)) && !path.starts_with(b"/run/")
        })
    }
}

impl OwnFiles {
    /// Leaves the others here.
    #[inline(never)]
    pub(super) fn choose_named(&mut self, together: &Together<'_>) -> Result {
        if self.open.iter().all(|o| o.kind != OwnKind::Named) {
            return Ok(());
        }
        let can_move = together.target.for_good
            && together.target.has(since::DATAGRAMS)
            && together.processes.iter().all(|p| has_names_of_node(p.1));
        self.open
            .retain(|o| o.kind != OwnKind::Named || can_move && together.can_bind(o));
        for _ in 0..ROUNDS {
            let (mut keys, mut senders) = (RBTree::new(), RBTree::new());
            for o in self.open.iter().filter(|o| o.kind == OwnKind::Named) {
                add(&mut keys, o.own.key, 1)?;
                add(&mut senders, o.own.peer, 1)?;
            }
            let before = self.open.len();
            self.open.retain(|o| {
                let has_senders = senders.get(&o.own.key).copied().unwrap_or(0) >= o.own.senders;
                o.kind != OwnKind::Named
                    || has_senders && (o.own.peer == 0 || keys.get(&o.own.peer).is_some())
            });
            if self.open.len() == before {
                return Ok(());
            }
        }
        self.open.retain(|o| o.kind != OwnKind::Named);
        Ok(())
    }

    /// Gives the records of connected datagram sockets the numbers of their peers.
    #[inline(never)]
    pub(super) fn number_peers(&mut self) -> Result {
        let named = self.open.iter().filter(|o| o.kind == OwnKind::Named);
        let numbers = index(named.map(|o| (o.own.key, o.number)))?;
        for o in self.open.iter_mut().filter(|o| o.kind == OwnKind::Named) {
            o.own.bytes = numbers.get(&o.own.peer).map_or(0, |n| u64::from(*n));
        }
        Ok(())
    }
}
