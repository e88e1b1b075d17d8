// SPDX-License-Identifier: GPL-2.0-only

//! The gate of this machine drops the packets of parked programs' TCP connections. Without it, the kernel would answer a peer
//! with a reset while the connection is on the disk. ssid shuts and opens it, and it opens by itself when its time is over.

use crate::proto::uapi::{ConnectionEnds, MAX_GATED};
use crate::sys::net::ends::{Connection, Connections, Ends};
use crate::sys::net::gate::Gate;
use crate::sys::prelude::*;
use crate::sys::sync::alarm::{now_ns, Alarm};
use crate::sys::sync::slot::Slot;
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::{new_mutex, Arc, Mutex};

/// A gate that is shut for some connections.
struct Shut {
    /// Their parked ends. One between two parked programs has two, and waits for both.
    held: Connections,
    _gate: Gate,
}

#[pin_data]
struct State {
    #[pin]
    gate: Mutex<Option<Shut>>,
    /// When it opens by itself, by the clock of alarms.
    until_ns: Atomic<u64>,
}

static STATE: Slot<State> = Slot::new();

/// While this exists, the gate can be shut.
pub struct Service(());

impl Service {
    /// Begins with an open gate.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        let state = pin_init!(State { gate <- new_mutex!(None), until_ns: Atomic::new(0) });
        STATE.put(Arc::pin_init(state, GFP_KERNEL)?)?;
        Ok(Self(()))
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        drop(STATE.take());
    }
}

/// Shuts the gate for more connections. It then stays shut for all of them for at least `for_ms`.
///
/// # Errors
/// `E2BIG` beyond [`MAX_GATED`]; `ENOMEM`.
pub fn shut(more: &[ConnectionEnds], for_ms: u32) -> Result {
    let state = STATE.get().ok_or(ESHUTDOWN)?;
    change(|all| {
        for one in more {
            all.try_create_and_insert(Ends::from(one), (), GFP_KERNEL)?;
        }
        if all.keys().count() > MAX_GATED {
            return Err(E2BIG);
        }
        let wanted_ns = now_ns().saturating_add(u64::from(for_ms).saturating_mul(1_000_000));
        let until_ns = state.until_ns.load(Relaxed).max(wanted_ns);
        state.until_ns.store(until_ns, Relaxed);
        Alarm::Gate.set(until_ns);
        Ok(())
    })
}

/// Opens the gate for these connections. Those that exist send first, so that firewalls learn of them.
///
/// # Errors
/// `ENOMEM`.
pub fn open(some: &[ConnectionEnds]) -> Result {
    let ends = || some.iter().map(Ends::from);
    change(|all| {
        for one in ends() {
            all.remove(&one);
        }
        Ok(())
    })?;
    let passing = ends().filter(|one| !holds(&one.reversed()));
    for one in passing.flat_map(|one| [one, one.reversed()]) {
        match Connection::find(one) {
            Some(own) if one.are_loopback() && Connection::find(one.reversed()).is_none() => {
                own.lose_peer()
            }
            own => own.iter().for_each(Connection::resume),
        }
    }
    Ok(())
}

/// Opens the gate for all connections.
pub fn open_all() {
    if let Some(state) = STATE.get() {
        *state.gate.lock() = None;
    }
}

/// Whether the gate is shut for this end of a connection.
pub fn holds(ends: &Ends) -> bool {
    STATE.get().is_some_and(|state| {
        state
            .gate
            .lock()
            .as_ref()
            .is_some_and(|shut| shut.held.get(ends).is_some())
    })
}

/// Packets are judged without a lock, so a new gate takes the place of the old one.
#[inline(never)]
fn change(edit: impl FnOnce(&mut Connections) -> Result) -> Result {
    let state = STATE.get().ok_or(ESHUTDOWN)?;
    let (mut gate, mut held) = (state.gate.lock(), Connections::new());
    for one in gate.iter().flat_map(|shut| shut.held.keys()) {
        held.try_create_and_insert(*one, (), GFP_KERNEL)?;
    }
    edit(&mut held)?;
    let mut both = Connections::new();
    held.keys().try_for_each(|one| one.add_to(&mut both))?;
    let new = (!both.is_empty()).then(|| Gate::of_node(both));
    *gate = new.transpose()?.map(|_gate| Shut { held, _gate });
    Ok(())
}
