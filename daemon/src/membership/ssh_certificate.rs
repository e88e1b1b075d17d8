// SPDX-License-Identifier: MIT OR Apache-2.0

//! The host certificates by which machines outside of the cluster know its nodes when they log in with ssh.
//!
//! The nodes themselves do not believe these certificates, but only the keys in the replicated state: a voter that was
//! revoked may still have the key of the CA.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ssi::proto::id::NodeId;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use unum_api::failure::Failure;
use unum_state::{Refusal, State};

use super::Membership;
use super::apply::AGAIN;
use super::certificates::unusable;
use crate::base::ssh;
use crate::pki::ssh::{Claim, public_key};
use crate::transport::messages::membership::{CertifyHost, HostCertified};
use crate::transport::messages::{Answer, Request};

/// What the host certificate of `node` has to say, if the node is to have one.
fn claim_of(state: &State, node: NodeId) -> Option<Claim> {
    let member = state.nodes.get(&node);
    let member = member.filter(|m| state.ssh_logins && !m.misbehaviour.quarantined)?;
    let shared = state.shared_ssh_keys();
    let keys = member.ssh.keys.iter().map(String::as_str);
    let keys: Vec<&str> = keys.filter(|key| !shared.contains(key)).collect();
    Claim::new(state.authorities().next()?, &keys, &member.ssh_names(node))
}

fn failed(e: impl std::fmt::Display) -> Failure {
    Failure::Unavailable(e.to_string())
}

impl Membership {
    /// Keeps the host certificate of this node as the cluster demands, for as long as the node runs.
    pub(super) async fn keep_host_certificate(self: Arc<Self>) {
        let mut states = self.consensus.watch();
        let must_reload = Arc::new(AtomicBool::new(false));
        let mut written = None;
        // What an earlier run has left may be out of date.
        let mut is_due = self.stored_host_certificate().await.is_some();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            is_due |= claim_of(&state, self.own) != written;
            if is_due && state.cluster.is_some() {
                match self.write_host_certificate(&must_reload).await {
                    Ok(claim) => (written, is_due) = (claim, false),
                    Err(e) => {
                        tracing::warn!("the host certificate of sshd is not up to date yet: {e}");
                        sleep(AGAIN).await;
                        continue;
                    }
                }
            }
            // Whoever changes the state has to copy what is held here.
            drop(state);
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    async fn stored_host_certificate(&self) -> Option<String> {
        let dir = self.ssh_dir.clone();
        spawn_blocking(move || ssh::certificate(&dir)).await.ok()?
    }

    /// Gives sshd the certificate that this node is to have, or takes it away. Returns what the certificate says.
    async fn write_host_certificate(
        &self,
        must_reload: &Arc<AtomicBool>,
    ) -> Result<Option<Claim>, Failure> {
        let claim = claim_of(&*self.read().await?, self.own);
        let line = match (&claim, self.stored_host_certificate().await) {
            (None, _) => None,
            (Some(claim), Some(stored)) if claim.is_made_by(&stored) => Some(stored),
            (Some(claim), _) => Some(self.request_host_certificate(claim).await?),
        };
        let (dir, must_reload) = (self.ssh_dir.clone(), Arc::clone(must_reload));
        let write = move || ssh::write_certificate(&dir, line.as_deref(), &must_reload);
        spawn_blocking(write)
            .await
            .map_err(failed)?
            .map_err(failed)?;
        Ok(claim)
    }

    async fn request_host_certificate(&self, claim: &Claim) -> Result<String, Failure> {
        let certified = if self.has_ca_key() {
            self.certify_host(self.own).await?
        } else {
            let request = Request::CertifyHost(CertifyHost {});
            match self.ask_leader(request).await? {
                Answer::HostCertified(certified) => certified,
                _ => return Err(failed("the leader did not answer")),
            }
        };
        let line = claim.line(&certified.certificate);
        line.ok_or_else(|| failed("the cluster has changed meanwhile"))
    }

    /// Issues a host certificate for a node. Its key and names are those in the replicated state.
    pub(super) async fn certify_host(&self, node: NodeId) -> Result<HostCertified, Failure> {
        let state = self.read().await?;
        let claim = claim_of(&state, node);
        let claim =
            claim.ok_or_else(|| failed(format!("{node} is to have no host certificate")))?;
        let (authority, _) = self.authority(&state)?;
        let certificate = claim.sign(&authority).map_err(|e| unusable(&e))?;
        Ok(HostCertified { certificate })
    }

    /// The lines for `known_hosts` with which a machine trusts all nodes, and none that was one.
    ///
    /// # Errors
    /// While the nodes have no certificates; [`Failure::Unavailable`] without a majority.
    pub async fn known_hosts(&self) -> Result<Vec<String>, Failure> {
        let state = self.read().await?;
        if !state.ssh_logins {
            let text = "the nodes have no host certificates";
            return Err(Failure::declined("ssh-off", text));
        }
        let ca = state.authorities().next().ok_or(Refusal::NotFounded)?;
        let key = public_key(ca).map_err(failed)?;
        // With a pattern for all names, the cluster could pass for any host.
        let members = state.servers();
        let members = members.filter(|(_, member)| !member.misbehaviour.quarantined);
        let names: Vec<String> = members.flat_map(|(node, m)| m.ssh_names(*node)).collect();
        let mut lines = vec![format!("@cert-authority {} {key}", names.join(","))];
        lines.extend(ssh::revocations(&state));
        Ok(lines)
    }
}
