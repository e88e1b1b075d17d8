// SPDX-License-Identifier: GPL-2.0-only

//! How the traffic of a program's network namespace, or of single connections, stops and goes on.

use super::ends::{Connection, Connections, Ends};
use super::namespace::Network;
use crate::sys::prelude::*;
use crate::sys::{c, task};
use kernel::error::to_result;
use kernel::sync::atomic::{Atomic, Relaxed};

/// Longest wait for handshakes that have begun, and the pause between two looks.
const HANDSHAKE_NS: u64 = 1_000_000_000;
const LOOK_MS: u32 = 2;
/// How many connections are handled at a time.
const BATCH: usize = 32;
/// Closed connections that still send, at most.
const MAX_ORPHANS: usize = 8192;
const HOOKS: [(u32, u32); 6] = [
    (c::NFPROTO_IPV4, c::NF_INET_LOCAL_IN),
    (c::NFPROTO_IPV6, c::NF_INET_LOCAL_IN),
    (c::NFPROTO_IPV4, c::NF_INET_LOCAL_OUT),
    (c::NFPROTO_IPV6, c::NF_INET_LOCAL_OUT),
    (c::NFPROTO_IPV4, c::NF_INET_PRE_ROUTING),
    (c::NFPROTO_IPV6, c::NF_INET_PRE_ROUTING),
];
/// A gate for single connections comes after the assembly of fragments, but before conntrack and firewalls, which could answer.
const EARLY: c_int = -350;

impl Network {
    /// Puts connections in these states into the empty places `to`, from the bucket `at` on. Returns whether they fill them.
    fn collect(&self, states: u32, at: &mut u32, to: &mut [Option<Connection>]) -> bool {
        let (found, max) = (to.as_mut_ptr().cast(), to.len() as c_int);
        max == 0
            // SAFETY: The namespace is referenced. Each place has the layout of a pointer, and gets a reference.
            || max == unsafe { c::ssi_network_collect(self.raw(), states, found, max, at) }
    }

    /// All connections in these states.
    pub(super) fn connections(&self, states: u32) -> Result<impl Iterator<Item = Connection>> {
        let mut found = KVVec::new();
        while self.collect(states, &mut 0, &mut found) {
            let room = found.len().max(BATCH).saturating_mul(BATCH);
            found = KVVec::with_capacity(room, GFP_KERNEL)?;
            (0..room).try_for_each(|_| found.push(None, GFP_KERNEL))?;
        }
        Ok(found.into_iter().flatten())
    }

    /// The connections that were closed, and still send.
    pub(super) fn orphans(&self) -> Result<KVVec<Connection>> {
        let (sending, mut all) = (self.connections(c::SSI_OWES_FIN)?, KVVec::new());
        for one in sending.filter(Connection::is_closed) {
            all.push(one, GFP_KERNEL)?;
        }
        (all.len() < MAX_ORPHANS).then_some(all).ok_or(E2BIG)
    }

    /// A peer that has got the answer to its SYN believes in a connection that no image could contain yet. Fails if that has to
    /// wait until the program accepts another one.
    fn finish_handshakes(&self) -> Result {
        let (end_ns, mut one) = (task::now_ns().saturating_add(HANDSHAKE_NS), [None]);
        while task::now_ns() < end_ns && self.collect(c::TCPF_NEW_SYN_RECV, &mut 0, &mut one) {
            // SAFETY: It is referenced. A request stays one, and keeps its listener.
            let is_stuck = |request: Connection| unsafe {
                let common = &raw const (*request.0.as_ptr()).__sk_common;
                c::sk_acceptq_is_full((*common).__bindgen_anon_5.skc_listener)
            };
            if one[0].take().is_some_and(is_stuck) {
                return Err(EBUSY);
            }
            task::sleep_ms(LOOK_MS);
        }
        Ok(())
    }

    /// Ends all TCP connections. The gate must be closed, so that no peer hears of it.
    #[inline(never)]
    pub(super) fn clear(&self) {
        let (mut at, mut has_more) = (0, true);
        while has_more {
            let mut found = [const { None }; BATCH];
            has_more = self.collect(!c::TCPF_CLOSE, &mut at, &mut found);
            found.iter().flatten().for_each(Connection::abort);
        }
    }
}

/// Which packets a gate drops.
struct Rule {
    /// Those of these connections, and new connections to the [listeners](Ends::as_listener) among them. Otherwise all, also those on the loopback interface.
    only: Option<Connections>,
    /// Until this is set, a gate for all keeps out only new connections.
    is_shut: Atomic<bool>,
}

/// While this exists, IP packets of a namespace are dropped.
pub struct Gate {
    network: Network,
    rule: KBox<Rule>,
    /// Those that are registered. They point to `rule`, and never move.
    hooks: KVec<c::nf_hook_ops>,
}

// SAFETY: Any task may remove the hooks.
unsafe impl Send for Gate {}

/// # Safety
/// Only as a hook of netfilter that a [`Gate`] has registered.
unsafe extern "C" fn filter(
    rule: *mut c_void,
    packet: *mut c::sk_buff,
    state: *const c::nf_hook_state,
) -> c_uint {
    // SAFETY: The gate outlives the calls of its hooks. The first hook gets packets of IPv4.
    let drops = unsafe {
        let rule = &*rule.cast::<Rule>();
        let hook = (u32::from((*state).pf), u32::from((*state).hook));
        match &rule.only {
            Some(only) => {
                Ends::of_packet(packet, hook.0 == c::NFPROTO_IPV6).is_some_and(|(ends, begins)| {
                    let has = |ends: &Ends| only.get(ends).is_some();
                    has(&ends)
                        || begins
                            && hook.1 == c::NF_INET_LOCAL_IN
                            && ends.listeners().iter().any(has)
                })
            }
            None => {
                rule.is_shut.load(Relaxed) || hook == HOOKS[0] && c::ssi_begins_connection(packet)
            }
        }
    };
    if drops {
        c::NF_DROP
    } else {
        c::NF_ACCEPT
    }
}

/// Waits until packets that have passed a hook, or missed it, are handled to the end.
fn finish_packets() {
    // SAFETY: The caller may sleep.
    unsafe { c::synchronize_rcu_expedited() }
}

impl Gate {
    /// Stops some connections in the node's own network.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn of_node(only: Connections) -> Result<Self> {
        Self::close(Network::of_node(), Some(only))
    }

    /// Stops all traffic, or `only` some connections. Peers send again what is dropped meanwhile.
    #[inline(never)]
    pub(super) fn close(network: Network, only: Option<Connections>) -> Result<Self> {
        let is_shut = Atomic::new(false);
        let (count, priority) = if only.is_some() { (6, EARLY) } else { (4, 0) };
        let rule = KBox::new(Rule { only, is_shut }, GFP_KERNEL)?;
        let mut hooks = KVec::with_capacity(HOOKS.len(), GFP_KERNEL)?;
        for (family, hooknum) in HOOKS.into_iter().take(count) {
            let hook = c::nf_hook_ops {
                hook: Some(filter),
                priv_: core::ptr::from_ref::<Rule>(&rule).cast_mut().cast(),
                pf: family as u8,
                hooknum,
                priority,
                ..Default::default()
            };
            hooks.push(hook, GFP_KERNEL)?;
        }
        // SAFETY: The namespace, the hooks and their rule stay until the hooks are removed and no longer run.
        let added =
            unsafe { c::nf_register_net_hooks(network.raw(), hooks.as_ptr(), count as u32) };
        finish_packets();
        to_result(added)?;
        let gate = Self {
            network,
            rule,
            hooks,
        };
        if gate.rule.only.is_none() {
            gate.network.finish_handshakes()?;
            gate.rule.is_shut.store(true, Relaxed);
            finish_packets();
        }
        Ok(gate)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        // SAFETY: They are registered in this namespace.
        unsafe {
            c::nf_unregister_net_hooks(
                self.network.raw(),
                self.hooks.as_ptr(),
                self.hooks.len() as u32,
            )
        };
        finish_packets();
    }
}
