// SPDX-License-Identifier: MIT OR Apache-2.0

//! The replicated state of a cluster: its nodes, its certificate authority (CA), join tokens, locks, values and accounts.
//!
//! All nodes apply the same commands in the same order. Applying a command uses no clock and no random numbers: the
//! command contains both. A command may be applied a second time because its answer was lost; that changes nothing.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use ssi::proto::id::{MAX_NODE, NodeId};
use unum_api::hash::Hash;

use crate::accounts::Accounts;
use crate::facts::Facts;
use crate::kv::Kv;
use crate::lock::Locks;

pub mod accounts;
mod authority;
mod check;
mod command;
pub mod facts;
pub mod fencing;
mod format;
pub mod health;
pub mod hlc;
pub mod json;
pub mod kv;
mod liveness_epoch;
pub mod lock;
pub mod misbehaviour;
pub mod node;
pub mod reach;
pub mod ssh;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod token;

pub use crate::format::Format;
pub use crate::json::Unique;
pub use crate::liveness_epoch::LivenessEpoch;
pub use crate::misbehaviour::{Misbehaviour, Objection};
pub use authority::{Authority, MAX_EARLIER, MAX_REVOKED};
pub use check::check_name;
use check::{check_addr, check_authority, check_node_name, place};
pub use command::{Candidate, Command, Outcome, Refusal, Why};
pub use token::{MAX_TOKEN_ID_BYTES, MAX_TOKEN_MS, MAX_TOKENS, Token};

/// Maximum length of the name of a cluster or a node.
pub const MAX_NAME_BYTES: usize = 63;
/// Maximum length of a CA certificate as PEM.
pub const MAX_CA_BYTES: usize = 4096;
/// Maximum length of the encrypted private key of a CA.
pub const MAX_SEALED_BYTES: usize = 4096;

/// The cluster as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Name of the cluster.
    pub name: String,
    /// Permanent ID of the cluster.
    pub id: Unique,
    /// Time at which the cluster was created, in milliseconds since 1970.
    pub founded_ms: u64,
    /// The CA that issues the certificates of the nodes.
    pub authority: Authority,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Name of the node.
    pub name: String,
    /// Address on which the daemon of the node listens.
    pub addr: SocketAddr,
    /// Fingerprint of the node's newest certificate.
    pub fingerprint: Hash,
    /// Fingerprints of earlier certificates that may still be valid, the oldest first.
    pub earlier: Vec<Hash>,
    /// [`Authority::generation`] of the CA that issued the newest certificate.
    pub generation: u32,
    /// Whether the node has not yet confirmed that it received its newest certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaited: bool,
    /// Time at which the node joined, in milliseconds since 1970.
    pub joined_ms: u64,
    /// The epoch that began when it joined.
    pub epoch: u64,
    /// The epochs in which the node counts as alive.
    pub liveness_epoch: LivenessEpoch,
    /// Whether the node is closed to new processes.
    pub cordoned: bool,
    /// Properties of the machine, as the node last reported them.
    pub facts: Facts,
    /// [`Candidate::nonce`] of the command by which the node joined.
    pub nonce: Unique,
    /// Accusations against the node.
    #[serde(default, skip_serializing_if = "Misbehaviour::is_blank")]
    pub misbehaviour: Misbehaviour,
    /// What the node says about ssh. Since format 3.
    #[serde(default, skip_serializing_if = "ssh::Host::is_silent")]
    pub ssh: ssh::Host,
}

/// A node that is no longer a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gone {
    /// Name of the node.
    pub name: String,
    /// Fingerprints of its certificates, which are revoked.
    pub fingerprints: Vec<Hash>,
    /// Time at which the node left, in milliseconds since 1970.
    pub at_ms: u64,
    /// The epoch that began when the node left.
    pub epoch: u64,
    /// The epoch that began when the node joined.
    pub since: u64,
    /// The reason why the node left.
    pub why: Why,
    /// [`Candidate::nonce`] of the command by which the node joined.
    pub nonce: Unique,
    /// Its host keys of ssh, which are revoked. None if it has left by itself. Since format 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ssh_keys: Vec<String>,
    /// Its host keys that another machine had too when it left. They are trusted for no node. Since format 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_ssh_keys: Vec<String>,
}

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    /// The format that the cluster uses, see [`State::format`].
    #[serde(default, skip_serializing_if = "Format::is_oldest")]
    pub format: Format,
    /// The cluster; none before it is created.
    pub cluster: Option<Cluster>,
    /// The nodes by number.
    #[serde(with = "json::by_node")]
    pub nodes: BTreeMap<NodeId, Member>,
    /// For each number that is free again, the last node that had it.
    #[serde(with = "json::by_node")]
    pub gone: BTreeMap<NodeId, Gone>,
    /// Join tokens by ID.
    pub tokens: BTreeMap<String, Token>,
    /// Fingerprints of revoked certificates, with the generation of the CA at the time of the revocation.
    pub revoked: BTreeMap<Hash, u32>,
    /// Expiry times, as far as known, of the nodes' certificates and of the revoked ones, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ends_ms: BTreeMap<Hash, u64>,
    /// Incremented whenever a node joins, leaves, is declared dead, comes back, is quarantined or is pardoned.
    pub epoch: u64,
    /// Values that services of the cluster store.
    pub kv: Arc<Kv>,
    /// Locks and their sessions.
    pub locks: Arc<Locks>,
    /// Users and groups that exist on all nodes. Since format 3.
    #[serde(default, skip_serializing_if = "Accounts::is_unused")]
    pub accounts: Arc<Accounts>,
    /// Whether users of the cluster log in by ssh from node to node without a password. Since format 3.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ssh_logins: bool,
}

type Answer = Result<Outcome, Refusal>;

impl State {
    /// Applies `command`.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        self.try_apply(command).unwrap_or_else(Outcome::Refused)
    }

    /// The number of the next node: the lowest number that was never used. If there is none, the number that has been
    /// free for the longest time.
    pub fn next_node(&self) -> Option<NodeId> {
        (1..=MAX_NODE)
            .filter_map(NodeId::new)
            .find(|n| !self.nodes.contains_key(n) && !self.gone.contains_key(n))
            .or_else(|| {
                let longest = self.gone.iter().min_by_key(|(_, gone)| gone.epoch);
                longest.map(|(node, _)| *node)
            })
    }

    /// Certificates of all trusted CAs as PEM. The first one belongs to the CA that issues new certificates.
    pub fn authorities(&self) -> impl Iterator<Item = &str> {
        let authority = self.cluster.iter().map(|c| &c.authority);
        authority.flat_map(|a| {
            std::iter::once(a.ca.as_str()).chain(a.previous.iter().map(String::as_str))
        })
    }

    fn try_apply(&mut self, command: &Command) -> Answer {
        match command {
            Command::Found { .. } => return self.found(command),
            Command::Kv(c) => return Ok(Outcome::Kv(Arc::make_mut(&mut self.kv).apply(c))),
            Command::Lock(command) => return self.lock(command),
            _ => {}
        }
        if self.cluster.is_none() {
            return Err(Refusal::NotFounded);
        }
        match command {
            Command::Found { .. } | Command::Kv(_) | Command::Lock(_) => {
                Err(Refusal::AlreadyFounded)
            }
            Command::AddToken { .. } => self.add_token(command),
            Command::DropToken { id } => self.drop_token(id),
            Command::Join {
                token,
                secret,
                candidate,
                generation,
                format,
                now_ms,
            } => self.join(token, *secret, candidate, *generation, *format, *now_ms),
            Command::Cordon { node } => {
                self.member(*node)?.cordoned = true;
                Ok(Outcome::Done)
            }
            Command::Uncordon { node } => {
                self.member(*node)?.cordoned = false;
                Ok(Outcome::Done)
            }
            Command::Remove {
                node,
                since,
                why,
                now_ms,
            } => self.remove(*node, *since, *why, *now_ms),
            Command::DeclareDead { node, since } => self.declare_dead(*node, *since),
            Command::ComeBack { node, ended } => self.come_back(*node, *ended),
            Command::Accuse {
                by,
                node,
                since,
                offence,
            } => self.accuse(*by, *node, *since, *offence),
            Command::Pardon { node, since } => self.pardon(*node, *since),
            Command::Renewed { .. } => self.renewed(command),
            Command::Adopted {
                node,
                since,
                fingerprint,
            } => self.adopted(*node, *since, *fingerprint),
            Command::Describe { node, since, facts } => {
                if !facts.make_sense() {
                    return Err(Refusal::FactsInvalid);
                }
                let member = self.member_since(*node, *since)?;
                member.facts.clone_from(facts);
                Ok(Outcome::Done)
            }
            Command::Readdress { node, since, addr } => self.readdress(*node, *since, *addr),
            Command::ReplaceAuthority {
                generation,
                ca,
                sealed_key,
            } => self.replace_authority(*generation, ca, sealed_key),
            Command::BeginRotation {
                generation,
                ca,
                sealed_key,
            } => self.begin_rotation(*generation, ca, sealed_key),
            Command::FinishRotation { generation } => self.finish_rotation(*generation),
            Command::RaiseFormat { to, epoch } => self.raise_format(*to, *epoch),
            Command::SetSshLogins { on } => {
                self.ssh_logins = *on;
                Ok(Outcome::Done)
            }
            Command::SetSshHost { node, since, host } => {
                host.check()?;
                self.member_since(*node, *since)?.ssh.clone_from(host);
                Ok(Outcome::Done)
            }
            Command::Account(command) => {
                Arc::make_mut(&mut self.accounts).apply(self.format, command)?;
                Ok(Outcome::Done)
            }
        }
    }

    fn member(&mut self, node: NodeId) -> Result<&mut Member, Refusal> {
        self.nodes.get_mut(&node).ok_or(Refusal::NoSuchNode)
    }

    /// Like [`State::member`], but only if the node joined in the epoch `since`.
    fn member_since(&mut self, node: NodeId, since: u64) -> Result<&mut Member, Refusal> {
        let member = self.nodes.get_mut(&node).filter(|m| m.epoch == since);
        member.ok_or(Refusal::NoSuchNode)
    }

    /// Changes the address of a node. If another node has that address, the two nodes swap theirs: when a network gives
    /// out addresses anew, a node may get one that another node had, and no order of the changes avoids that.
    fn readdress(&mut self, node: NodeId, since: u64, addr: SocketAddr) -> Answer {
        check_addr(addr)?;
        let old = self.member_since(node, since)?.addr;
        if place(old) == place(addr) {
            return Ok(Outcome::Done);
        }
        // That would change how far a node is trusted.
        let is_fixed = |addr| {
            self.nodes
                .keys()
                .any(|node| reach::Reach::of(*node, place(addr).into()) != reach::Reach::Main)
        };
        if is_fixed(old) || is_fixed(addr) {
            return Err(Refusal::AddrInvalid);
        }
        let mut others = self.nodes.values_mut();
        if let Some(other) = others.find(|m| place(m.addr) == place(addr)) {
            other.addr = old;
        }
        self.member(node)?.addr = addr;
        Ok(Outcome::Done)
    }

    fn name_is_free(&self, name: &str, but_for: NodeId) -> Result<(), Refusal> {
        let mut others = self.nodes.iter().filter(|(node, _)| **node != but_for);
        if others.any(|(_, m)| m.name == name) {
            return Err(Refusal::NameTaken);
        }
        Ok(())
    }

    fn addr_is_free(&self, addr: SocketAddr, but_for: NodeId) -> Result<(), Refusal> {
        let mut others = self.nodes.iter().filter(|(node, _)| **node != but_for);
        if others.any(|(_, m)| place(m.addr) == place(addr)) {
            return Err(Refusal::AddrTaken);
        }
        Ok(())
    }

    fn fingerprint_is_free(&self, fingerprint: Hash) -> Result<(), Refusal> {
        let mut all = self.nodes.values();
        if self.revoked.contains_key(&fingerprint)
            || all.any(|m| m.fingerprint == fingerprint || m.earlier.contains(&fingerprint))
        {
            return Err(Refusal::FingerprintTaken);
        }
        Ok(())
    }

    fn found(&mut self, command: &Command) -> Answer {
        let Command::Found {
            name,
            id,
            ca,
            sealed_key,
            first,
            format,
            now_ms,
        } = command
        else {
            return Err(Refusal::AlreadyFounded);
        };
        if let Some(cluster) = &self.cluster {
            return match self.nodes.get(&first.node) {
                Some(member) if cluster.id == *id && member.nonce == first.nonce => {
                    Ok(Outcome::Joined {
                        node: first.node,
                        epoch: member.epoch,
                    })
                }
                _ => Err(Refusal::AlreadyFounded),
            };
        }
        check_name(name)?;
        check_authority(ca, sealed_key)?;
        self.check(first)?;
        self.format = *format;
        self.cluster = Some(Cluster {
            name: name.clone(),
            id: *id,
            founded_ms: *now_ms,
            authority: Authority {
                ca: ca.clone(),
                sealed_key: sealed_key.clone(),
                generation: 0,
                previous: None,
            },
        });
        Ok(self.admit(first, 0, *now_ms))
    }

    /// Checks whether `candidate` may become a node, except for its number.
    fn check(&self, candidate: &Candidate) -> Result<(), Refusal> {
        if !candidate.facts.make_sense() {
            return Err(Refusal::FactsInvalid);
        }
        check_addr(candidate.addr)?;
        check_node_name(&candidate.name, candidate.node)?;
        self.name_is_free(&candidate.name, candidate.node)?;
        self.addr_is_free(candidate.addr, candidate.node)?;
        self.fingerprint_is_free(candidate.fingerprint)
    }

    fn admit(&mut self, candidate: &Candidate, generation: u32, now_ms: u64) -> Outcome {
        let (node, epoch) = (candidate.node, self.epoch.saturating_add(1));
        self.epoch = epoch;
        self.gone.remove(&node);
        let member = Member {
            name: candidate.name.clone(),
            addr: candidate.addr,
            fingerprint: candidate.fingerprint,
            earlier: Vec::new(),
            generation,
            awaited: false,
            joined_ms: now_ms,
            epoch,
            liveness_epoch: LivenessEpoch::since(epoch),
            cordoned: false,
            facts: candidate.facts.clone(),
            nonce: candidate.nonce,
            misbehaviour: Misbehaviour::default(),
            ssh: ssh::Host::default(),
        };
        self.nodes.insert(node, member);
        let ends_ms = candidate.ends_ms;
        self.ends_ms
            .extend(ends_ms.map(|end| (candidate.fingerprint, end)));
        Outcome::Joined { node, epoch }
    }

    fn join(
        &mut self,
        token: &str,
        secret: Hash,
        candidate: &Candidate,
        generation: u32,
        format: Format,
        now_ms: u64,
    ) -> Answer {
        let nonce = candidate.nonce;
        if let Some((node, member)) = self.nodes.iter().find(|(_, m)| m.nonce == nonce) {
            let (node, epoch) = (*node, member.epoch);
            if node != candidate.node {
                return Err(Refusal::NumberTaken);
            }
            return Ok(Outcome::Joined { node, epoch });
        }
        if self.gone.values().any(|g| g.nonce == nonce) {
            return Err(Refusal::JoinedBefore);
        }
        if format != self.format {
            return Err(Refusal::ChangedMeanwhile);
        }
        let found = self.tokens.get(token).filter(|t| t.secret == secret);
        let (expires_ms, uses_left) = found
            .map(|t| (t.expires_ms, t.uses_left))
            .ok_or(Refusal::TokenUnknown)?;
        if expires_ms <= now_ms {
            self.tokens.remove(token);
            return Err(Refusal::TokenExpired);
        }
        let uses_left = uses_left.checked_sub(1).ok_or(Refusal::TokenUsedUp)?;
        if !self.authority()?.believes(generation) {
            return Err(Refusal::OtherAuthority);
        }
        let next = self.next_node().ok_or(Refusal::ClusterFull)?;
        if candidate.node != next {
            return Err(Refusal::NumberTaken);
        }
        self.check(candidate)?;
        if let Some(token) = self.tokens.get_mut(token) {
            token.uses_left = uses_left;
        }
        Ok(self.admit(candidate, generation, now_ms))
    }

    fn remove(&mut self, node: NodeId, since: u64, why: Why, now_ms: u64) -> Answer {
        if let Some(gone) = self.gone.get(&node).filter(|g| g.since == since) {
            let epoch = gone.epoch;
            return Ok(Outcome::Gone { node, epoch });
        }
        let member = self.nodes.get(&node).filter(|m| m.epoch == since);
        let member = member.ok_or(Refusal::NoSuchNode)?;
        if self.nodes.len() == 1 {
            return Err(Refusal::LastNode);
        }
        let shared = self.shared_ssh_keys();
        let keys = member.ssh.keys.iter().cloned();
        let (shared_ssh_keys, own_keys): (Vec<_>, Vec<_>) =
            keys.partition(|key| shared.contains(key.as_str()));
        let gone = Gone {
            name: member.name.clone(),
            fingerprints: member.fingerprints(),
            at_ms: now_ms,
            epoch: self.epoch.saturating_add(1),
            since,
            why,
            nonce: member.nonce,
            // A machine that leaves by itself deletes its certificate, and people go on to log in to it.
            ssh_keys: match why {
                Why::Left => Vec::new(),
                Why::Removed | Why::Dead => member.ssh.keys.clone(),
            },
            shared_ssh_keys,
        };
        self.forget_revoked(now_ms);
        self.revoke(&gone.fingerprints, MAX_REVOKED)?;
        self.epoch = gone.epoch;
        self.nodes.remove(&node);
        if why == Why::Left {
            // The machine may have been removed before, and have joined again with the same keys.
            for earlier in self.gone.values_mut() {
                earlier.ssh_keys.retain(|key| !own_keys.contains(key));
            }
        }
        self.gone.insert(node, gone);
        Arc::make_mut(&mut self.locks).end_of_node(node, since);
        self.forget_accuser(node);
        let epoch = self.epoch;
        Ok(Outcome::Gone { node, epoch })
    }

    /// Applies a command for locks. Only sessions of current members can be opened.
    fn lock(&mut self, command: &lock::Command) -> Answer {
        if let Some(lock::Opening { owner, .. }) = command.opening() {
            let member = self.nodes.get(&owner.node);
            let member = member.filter(|m| m.epoch == owner.since);
            if member.ok_or(Refusal::NoSuchNode)?.misbehaviour.quarantined {
                return Err(Refusal::Quarantined);
            }
        }
        Ok(Outcome::Lock(Arc::make_mut(&mut self.locks).apply(command)))
    }
}
