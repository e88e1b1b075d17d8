// SPDX-License-Identifier: MIT OR Apache-2.0

//! Certificates for machines that join and for nodes whose certificate is due for renewal. Voters issue them, because
//! only they can decrypt the CA's private key.

pub(super) mod own;

use std::net::SocketAddr;

use ssi::proto::id::NodeId;
use unum_api::failure::{Failure, in_full};
use unum_api::hash::Hash;
use unum_state::reach::{self, Reach};
use unum_state::{Candidate, Command, Outcome, Refusal, State, Unique};

use super::sites::plan::Plan;
use super::sites::question::encoded;
use super::{Membership, accepted};
use crate::base::clock::now_ms;
use crate::pki::{self, Authority, Token, Validity};
use crate::transport::messages::membership::{Admit, Admitted, Certified, Member};
use crate::transport::messages::version::known_format;

/// Attempts to find a free node number. Machines that join at the same time compete for the same number.
const TRIES: u32 = 8;

pub(super) fn unusable(e: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::Unavailable(format!("cannot make a certificate: {}", in_full(e)))
}

/// Certificates of all CAs that `state` trusts.
fn authorities(state: &State) -> String {
    state.authorities().collect::<Vec<_>>().concat()
}

impl Membership {
    /// The CA with its decrypted private key, and its generation.
    pub(super) fn authority(&self, state: &State) -> Result<(Authority, u32), Failure> {
        let unfounded = || Failure::from(Refusal::NotFounded);
        let authority = &state.cluster.as_ref().ok_or_else(unfounded)?.authority;
        let key = self.unseal(&authority.sealed_key)?;
        let key = String::from_utf8(key).map_err(|e| unusable(&e))?;
        let loaded = Authority::load(&authority.ca, &key).map_err(|e| unusable(&e))?;
        Ok((loaded, authority.generation))
    }

    fn sign(
        &self,
        authority: &Authority,
        request: &[u8],
        node: NodeId,
        addr: SocketAddr,
    ) -> Result<(String, Hash, Option<u64>), Failure> {
        let validity = Validity::from_now(self.times.certificate_life);
        let cert = authority
            .sign(request, node, addr.ip(), validity)
            .map_err(|e| Failure::declined("bad-request", in_full(&e)))?;
        let der = pki::certificate::from_pem(&cert).map_err(|e| unusable(&e))?;
        let fingerprint = pki::fingerprint(&der);
        Ok((cert, fingerprint, pki::expires(&der).ok()))
    }

    /// Admits a machine to the cluster. This node must have the seal.
    pub(super) async fn admit_here(&self, ask: Admit) -> Result<Admitted, Failure> {
        let bad = |what: &str| Failure::declined("bad-request", format!("{what} cannot be read"));
        let token: Token = ask.token.parse().map_err(|_| bad("the token"))?;
        let addr: SocketAddr = ask.addr.parse().map_err(|_| bad("the address"))?;
        let nonce = pki::name_of_key(&ask.request).map_err(|_| bad("the request"))?;
        let nonce = Unique(nonce);
        let facts = ask.facts.map(Into::into).unwrap_or_default();
        for _ in 0..TRIES {
            let state = self.read().await?;
            if known_format(ask.format) < state.format() {
                let text = "the cluster runs a newer release than this machine: upgrade this machine first";
                return Err(Failure::declined("version-differs", text));
            }
            let (authority, generation) = self.authority(&state)?;
            let known = state.tokens.get(token.id());
            known
                .filter(|t| t.secret == token.secret_hash())
                .ok_or_else(|| Failure::from(Refusal::TokenUnknown))?;
            let reach = self
                .place(&state, token.id(), nonce, &ask.application)
                .await?;
            let addr_of = |node| match reach {
                Reach::Main if reach::is_reserved(addr.ip()) => Err(Refusal::AddrInvalid),
                Reach::Main => Ok(addr),
                _ => Ok((reach.in_tunnel(node), addr.port()).into()),
            };
            if let Some((node, member)) = state.nodes.iter().find(|(_, m)| m.nonce == nonce) {
                if member.addr != addr_of(*node)? {
                    // Perhaps the machine was cloned, and another clone was admitted.
                    let text = format!(
                        "this attempt to join was made before, and {node} at {} came of it",
                        member.addr
                    );
                    return Err(Failure::declined("joined-before", text));
                }
                // The machine was admitted before, but the answer was lost.
                let (node, since) = (*node, member.epoch);
                let certified = self.certify(node, &ask.request).await?;
                return admitted(&*self.read().await?, node, since, certified);
            }
            let next = state.next_node();
            let node = next.ok_or_else(|| Failure::from(Refusal::ClusterFull))?;
            let addr = addr_of(node)?;
            let (certificate, fingerprint, ends_ms) =
                self.sign(&authority, &ask.request, node, addr)?;
            let name = Some(ask.name.clone()).filter(|n| !n.is_empty());
            let candidate = Candidate {
                node,
                name: name.unwrap_or_else(|| node.to_string()),
                addr,
                fingerprint,
                ends_ms,
                facts: Clone::clone(&facts),
                nonce,
            };
            let join = Command::Join {
                token: token.id().to_owned(),
                secret: token.secret_hash(),
                candidate,
                generation,
                format: state.format,
                now_ms: now_ms(),
            };
            match self.consensus.propose(join).await? {
                Outcome::Refused(Refusal::NumberTaken | Refusal::ChangedMeanwhile) => {}
                outcome => {
                    let Outcome::Joined { epoch, .. } = accepted(outcome)? else {
                        break;
                    };
                    let state = self.read().await?;
                    let member = state.nodes.get(&node);
                    if member.is_none_or(|m| m.fingerprint != fingerprint) {
                        // An earlier attempt was committed late, with another certificate. A node must use the
                        // certificate that the replicated state names.
                        continue;
                    }
                    let authorities = authorities(&state);
                    let certified = Certified {
                        certificate,
                        authorities,
                    };
                    tracing::info!(%node, %addr, "a machine has joined");
                    return admitted(&state, node, epoch, certified);
                }
            }
        }
        Err(Refusal::NumberTaken.into())
    }

    /// Issues another certificate for a node.
    pub(super) async fn certify(&self, node: NodeId, request: &[u8]) -> Result<Certified, Failure> {
        let state = self.read().await?;
        let (authority, generation) = self.authority(&state)?;
        let member = state.nodes.get(&node);
        let member = member.ok_or_else(|| Failure::NoNode(node.to_string()))?;
        if member.misbehaviour.quarantined {
            return Err(Refusal::Quarantined.into());
        }
        let (certificate, fingerprint, ends_ms) =
            self.sign(&authority, request, node, member.addr)?;
        self.propose(Command::Renewed {
            node,
            since: member.epoch,
            fingerprint,
            generation,
            ends_ms,
            now_ms: now_ms(),
        })
        .await?;
        tracing::info!(%node, "another certificate issued");
        let authorities = authorities(&state);
        Ok(Certified {
            certificate,
            authorities,
        })
    }
}

/// The answer to a machine that has joined.
fn admitted(
    state: &State,
    node: NodeId,
    since: u64,
    certified: Certified,
) -> Result<Admitted, Failure> {
    let unfounded = || Failure::from(Refusal::NotFounded);
    let (reach, seen) = (state.reach(node), state.seen_from(node));
    let members = if reach == Some(Reach::Main) {
        &state.nodes
    } else {
        &seen.nodes
    };
    let members = members.iter().map(|(node, m)| Member {
        node: node.get().into(),
        name: m.name.clone(),
        addr: m.addr.to_string(),
    });
    Ok(Admitted {
        plan: Plan::of(state, node)
            .filter(|_| reach != Some(Reach::Main))
            .map_or(Ok(Vec::new()), |plan| encoded(&plan))?,
        node: node.get().into(),
        since,
        cluster: state.cluster.as_ref().ok_or_else(unfounded)?.id.to_string(),
        certified: Some(certified),
        members: members.collect(),
    })
}
