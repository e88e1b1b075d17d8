// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes this machine a node of an existing cluster.

use std::sync::Arc;

use unum_api::admin::JoinParameters;
use unum_api::failure::{Failure, in_full};
use unum_state::Refusal;

use super::{Error, Lifecycle, failed};
use crate::cluster::Cluster;
use crate::membership;
use crate::membership::join::{self, JoinRequest};
use crate::membership::local_state::{JoinAttempt, LocalNode, Other, Tunnel};
use crate::membership::sites::Application;
use crate::membership::sites::key::Key;
use crate::membership::sites::question::{decoded, encoded};
use crate::pki::{self, CaHash, Credentials};
use crate::sites::interface;
use crate::sites::invitation::approach;

/// The same for each repetition of an attempt.
fn tunnel_key(attempt: &JoinAttempt) -> Key {
    Key::derived("node", attempt.key.as_bytes())
}

impl Lifecycle {
    /// Joins the cluster that `invitation` names. May be repeated: a join whose answer was lost does not create a
    /// second node.
    ///
    /// # Errors
    /// Returns the reason if this machine did not join.
    pub async fn join(&self, invitation: JoinParameters) -> Result<Arc<Cluster>, Failure> {
        let _alone = self.changing.lock().await;
        self.free()?;
        let (has_tunnel, door) = (invitation.tunnel.is_some(), invitation.door.clone());
        match self.be_admitted(invitation).await {
            Err(f) if has_tunnel && !self.is_node() => {
                interface::remove().await;
                Err(match f {
                    Failure::Unavailable(text) => Failure::Unavailable(format!(
                        "{text}; a gateway is silent if the token is wrong or has expired, or if UDP does not reach {door}"
                    )),
                    f => f,
                })
            }
            joined => joined,
        }
    }

    async fn be_admitted(&self, invitation: JoinParameters) -> Result<Arc<Cluster>, Failure> {
        let usage = |what: &str| Failure::declined("bad-request", what.to_owned());
        let pin: CaHash = invitation
            .ca_hash
            .parse()
            .map_err(|e: pki::certificate::NoCaHash| usage(&e.to_string()))?;
        self.set_aside()?;
        self.keep_accounts()?;
        let mut attempt = self.join_attempt(&pin)?;
        let addr = invitation.addr.as_deref();
        let (site, is_edge) = (&invitation.site, invitation.edge == Some(true));
        let contact_address = match &invitation.tunnel {
            Some(tunnel) => {
                approach(
                    &invitation.door,
                    tunnel,
                    &invitation.token,
                    self.config.port,
                )
                .await?
            }
            None if is_edge || site.is_some() => {
                return Err(usage(
                    "that needs the line that `ssictl cluster token create` prints with --site or --edge",
                ));
            }
            None => self.address(&invitation.door)?,
        };
        let application = |attempt: &JoinAttempt| match invitation.tunnel {
            Some(_) => encoded(&Application {
                site: site.clone(),
                is_edge,
                key: tunnel_key(attempt).public()?,
            }),
            None => Ok(Vec::new()),
        };
        let mut join_request = JoinRequest {
            contact_address,
            application: application(&attempt)?,
            pin,
            token: invitation.token,
            request: attempt.request.clone(),
            name: invitation.node_name,
            addr: addr.map(|text| self.address(text)).transpose()?,
            port: self.config.port,
            release: self.config.release,
            facts: (self.environment.facts)().await.map_err(|e| failed(&e))?,
        };
        let asked = match join::ask(join_request.clone()).await {
            // The attempt had succeeded, and was forgotten. A power cut has brought its file back, or this machine is a clone.
            Err(Failure::Declined { code, .. }) if code == Refusal::JoinedBefore.code() => {
                attempt = self.new_join_attempt(&pin)?;
                join_request.request.clone_from(&attempt.request);
                join_request.application = application(&attempt)?;
                join::ask(join_request).await
            }
            asked => asked,
        };
        let (admitted, addr) = asked?;
        let strange = || usage("the answer of the cluster is not valid");
        let node = crate::transport::messages::node(admitted.node).ok_or_else(strange)?;
        let others = admitted.members.into_iter().map(|m| {
            Some(Other {
                node: crate::transport::messages::node(m.node)?,
                name: m.name,
                addr: m.addr.parse().ok()?,
            })
        });
        let all: Vec<Other> = others.collect::<Option<_>>().ok_or_else(strange)?;
        let (own, others): (Vec<Other>, Vec<Other>) = all.into_iter().partition(|o| o.node == node);
        let plan = invitation
            .tunnel
            .map(|_| decoded(&admitted.plan))
            .transpose()?;
        let tunnel = plan.map(|plan| Tunnel {
            private: tunnel_key(&attempt),
            index: 0,
            plan,
        });
        let certified = admitted.certified.ok_or_else(strange)?;
        let credentials = Credentials {
            ca: certified.authorities,
            node: attempt.key + &certified.certificate,
        };
        let local_node = LocalNode {
            cluster: admitted.cluster.parse().map_err(|_| strange())?,
            node,
            since: admitted.since,
            name: own
                .first()
                .map_or_else(|| node.to_string(), |o| o.name.clone()),
            addr: own.first().map_or(addr, |o| o.addr),
            others,
        };
        let store = &self.store;
        let save = || -> Result<(), Error> {
            store.save_credentials(&credentials)?;
            store.save_tunnel(tunnel)?;
            unum_raft::begin(&store.raft_dir(), node).map_err(membership::Error::from)?;
            Ok(store.save(&local_node)?)
        };
        if let Err(e) = save() {
            // The cluster has sent nothing to these files yet, and the next attempt gets the same node number.
            self.delete_state();
            return Err(failed(&e));
        }
        self.start_node(local_node, credentials).await.map_err(|e| {
            Failure::Unavailable(format!(
                "this machine is {node} of the cluster now, but could not start: {}; correct that and restart ssid",
                in_full(&e)
            ))
        })
    }

    /// The attempt to join the cluster whose CA has the hash `pin`. Repeats the last attempt if it was for the same
    /// cluster.
    fn join_attempt(&self, pin: &CaHash) -> Result<JoinAttempt, Failure> {
        let last = self.store.last_join_attempt().map_err(|e| failed(&e))?;
        match last.filter(|t| t.ca_hash == pin.to_string()) {
            Some(last) => Ok(last),
            None => self.new_join_attempt(pin),
        }
    }

    fn new_join_attempt(&self, pin: &CaHash) -> Result<JoinAttempt, Failure> {
        let (key, request) = pki::request().map_err(|e| failed(&e))?;
        let new = JoinAttempt {
            ca_hash: pin.to_string(),
            key,
            request,
        };
        self.store.save_join_attempt(&new).map_err(|e| failed(&e))?;
        Ok(new)
    }
}
