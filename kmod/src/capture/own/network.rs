// SPDX-License-Identifier: GPL-2.0-only

//! The network of processes that have an address of their own. The address moves with them, and so do their TCP and UDP sockets.

use super::{Judged, OwnFiles, Refusal};
use crate::image::{NetworkPart, OwnKind, MAX_RECORD_BYTES};
use crate::proto::uapi::Reason;
use crate::sys::fs::file::Held;
use crate::sys::net::network::{Inet, Network, Stopped};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::str::CString;

/// Maximum number of bytes in all sockets. They are in the image, and the processes stand still until it has arrived.
const MAX_BYTES: usize = 64 << 20;

/// The network of these processes, if they have an address of their own. The root is the first of them.
///
/// # Errors
/// [`Reason::Namespace`] unless they are exactly those that have this address.
pub(super) fn of(processes: &[(u32, &TaskRef)], stand_still: bool) -> Judged<Option<Network>> {
    let no = |text: kernel::fmt::Arguments<'_>| {
        let text = CString::try_from_fmt(text)?;
        Err(Refusal::named(Reason::Namespace, 0, text.to_bytes()))
    };
    let Some(((root, first), others)) = processes.split_first() else {
        return Ok(None);
    };
    let network = Network::of(first);
    // One that is ending has no network any more.
    let differs = |t: &&(u32, &_)| Network::of(t.1) != network && t.1.facts().exiting == 0;
    if let Some((pid, _)) = others.iter().find(differs) {
        return no(fmt!("process {pid} has another address"));
    }
    let alone = stand_still && others.is_empty();
    match network.as_ref().and_then(|n| n.stranger(*root, alone)) {
        Some(pid) => no(fmt!("process {pid} has the same address, and would stay")),
        None => Ok(network),
    }
}

/// Stops the traffic of that network. Returns its address, too.
///
/// # Errors
/// [`Reason::FileKind`] while clients wait for room in the queue of a listener; `ENOMEM`.
pub(super) fn stop(network: Network) -> Judged<(u32, Stopped)> {
    let address = network.address();
    match network.stop(true) {
        Err(e) if e == EBUSY => Err(Refusal {
            is_passing: true,
            ..Refusal::named(Reason::FileKind, 0, b"listener whose queue overflows")
        }),
        stopped => Ok((address, stopped?)),
    }
}

/// Checks a socket of that network, which has the descriptor `fd`. `is_shared` says whether others use it, too.
///
/// # Errors
/// [`Reason::FileKind`].
pub(super) fn judge(file: &Held, fd: u32, is_shared: bool) -> Judged<()> {
    let shared = is_shared.then_some(b"socket that a process with another address uses".as_slice());
    match Inet::of(file)?.obstacle().or(shared) {
        Some(why) => Err(Refusal::named(Reason::FileKind, fd.into(), why)),
        None => Ok(()),
    }
}

/// Whether those who find this listening unix socket would find it after it was bound again in the network of its processes. An
/// abstract name exists only in the network of its socket.
pub(super) fn keeps_name(network: Option<&Network>, file: &Held) -> bool {
    let has_path = file.listener().is_some_and(|l| l.name[0] != 0);
    has_path || network.map_or_else(|| Network::of_node().has(file), |n| n.has(file))
}

impl OwnFiles {
    /// The IP sockets, in the order of their records.
    pub(super) fn inet_sockets(&self) -> Result<KVVec<Held>> {
        let mut sockets = KVVec::new();
        for o in self.open.iter().filter(|o| o.kind == OwnKind::Inet) {
            sockets.push(o.file.clone(), GFP_KERNEL)?;
        }
        Ok(sockets)
    }

    /// Passes the records with the address and the states of the sockets to `part`, if the processes take any along.
    pub(in crate::capture) fn write_network(
        &self,
        mut part: impl FnMut(&NetworkPart, &[u8]) -> Result,
    ) -> Judged<()> {
        let (address, states) = match (&self.network, &self.ports) {
            (Some((address, stopped)), _) => {
                (*address, stopped.save(&self.inet_sockets()?, MAX_BYTES))
            }
            (None, Some(ports)) => (0, ports.save(MAX_BYTES)),
            (None, None) => return Ok(()),
        };
        let states = states.map_err(|e| match e {
            e if e == EOPNOTSUPP => {
                let why = b"connection that another process has, or in a state that cannot move";
                Refusal::named(Reason::FileKind, 0, why)
            }
            e => e.into(),
        })?;
        let head = NetworkPart {
            address,
            of_node: self.ports.is_some().into(),
        };
        // There is a record also without sockets.
        part(&head, &[])?;
        const PART_BYTES: usize = MAX_RECORD_BYTES - size_of::<NetworkPart>();
        for some in states.chunks(PART_BYTES) {
            part(&head, some)?;
        }
        Ok(())
    }

    /// The address or the ports are not here any more. Their connections end here, and no peer hears of that.
    pub fn give_up_address(&mut self) {
        if let Some((_, stopped)) = self.network.take() {
            stopped.end(false);
        }
        if let Some(mut ports) = self.ports.take() {
            ports.are_here = false;
        }
    }

    /// The target may take the address at any moment from now on.
    pub fn release_address(&self) {
        if let Some((_, stopped)) = &self.network {
            stopped.fall_silent();
        }
    }
}
