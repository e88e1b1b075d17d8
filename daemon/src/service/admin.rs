// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that manage the cluster. Only administrators may call those that change something, and each of these
//! calls is written to the audit log.

use std::collections::BTreeMap;
use std::sync::Arc;

use ssi::proto::id::{MAX_NODE, NodeId};
use unum_api::admin::{
    Accusation, CordonParameters, CreateTokenParameters, DropTokenParameters, InitParameters,
    InvitationReply, JoinParameters, JoinReply, LeaveParameters, LeaveReply, PardonParameters,
    RecoverParameters, RemoveParameters, SetAddressesParameters, SetAddressesReply,
    ShowNodeParameters, ShowNodeReply, Token, TokensReply,
};
use unum_api::failure::{Failure, in_full};
use unum_state::reach::Reach;
use unum_state::{Command, Why};

use super::Caller;
use super::status::state_name;
use crate::base::clock::now_ms;
use crate::cluster::Cluster;
use crate::cluster::lifecycle::ClusterSettings;
use crate::membership::sites::must_keep_gateway;
use crate::pki;
use crate::transport::liveness::State;
use crate::transport::messages::Place;
use crate::volumes::leaving;

/// Lifetime of the token that `Init` creates, in seconds.
const FIRST_TOKEN_S: u64 = 24 * 3600;

impl Caller {
    pub(crate) async fn init(&self, p: InitParameters) -> Result<InvitationReply, Failure> {
        let subject = p.name.clone().unwrap_or_default();
        let work = async {
            let settings = ClusterSettings {
                name: p.name,
                node_name: p.node_name,
                addr: p.addr,
            };
            let cluster = self.lifecycle.init(settings).await?;
            let first = CreateTokenParameters {
                ttl_s: FIRST_TOKEN_S,
                ..Default::default()
            };
            let invitation = self.invitation(&cluster, &first).await?;
            Ok(InvitationReply {
                set_aside: self.lifecycle.take_set_aside(),
                ..invitation
            })
        };
        self.govern("Init", &subject, work).await
    }

    /// Creates a token, and returns all that a machine needs to join.
    async fn invitation(
        &self,
        cluster: &Arc<Cluster>,
        p: &CreateTokenParameters,
    ) -> Result<InvitationReply, Failure> {
        let unmade = |e: &(dyn std::error::Error + 'static)| Failure::Unavailable(in_full(e));
        let membership = cluster.node.membership()?;
        let token = pki::Token::new().map_err(|e| unmade(&e))?;
        let (gateway, tunnel) = match p.site.is_some() || p.edge_users.is_some() {
            true => Some(crate::sites::invitation::issue(membership, &token, p).await?),
            false => None,
        }
        .unzip();
        // The line stays in the history of a laptop, which may be stolen.
        let uses = p
            .uses
            .unwrap_or(if tunnel.is_some() { 1 } else { MAX_NODE });
        let now_ms = now_ms();
        let expires_ms = now_ms.saturating_add(p.ttl_s.saturating_mul(1000));
        let add = Command::AddToken {
            id: token.id().to_owned(),
            secret: token.secret_hash(),
            expires_ms,
            made_by_uid: self.user.uid,
            uses,
            now_ms,
        };
        membership.propose(add).await?;
        let state = membership.state();
        let ca = state.authorities().next().unwrap_or_default();
        let own = cluster
            .node
            .peer_table()
            .node(cluster.node.own())
            .map(|own| own.addr);
        let door = own
            .filter(|_| cluster.node.peer_table().reach() == Reach::Main)
            .or(state.main_site().next().map(|one| one.1.addr));
        Ok(InvitationReply {
            addr: gateway
                .or(door.map(|addr| addr.to_string()))
                .unwrap_or_default(),
            tunnel,
            token: token.reveal(),
            ca_hash: pki::ca_hash(ca).map_err(|e| unmade(&e))?.to_string(),
            expires_ms,
            set_aside: None,
        })
    }

    pub(crate) async fn join(&self, p: JoinParameters) -> Result<JoinReply, Failure> {
        let subject = p.door.clone();
        let work = async {
            let cluster = self.lifecycle.join(p).await?;
            Ok(JoinReply {
                node: cluster.node.own().get().into(),
                set_aside: self.lifecycle.take_set_aside(),
            })
        };
        self.govern("Join", &subject, work).await
    }

    pub(crate) async fn create_token(
        &self,
        p: CreateTokenParameters,
    ) -> Result<InvitationReply, Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            self.invitation(&cluster, &p).await
        };
        let words = p.site.iter().chain(p.edge_users.iter().flatten());
        let subject = words.fold(format!("{} s", p.ttl_s), |all, word| all + " " + word);
        self.govern("CreateToken", &subject, work).await
    }

    pub(crate) async fn drop_token(&self, p: DropTokenParameters) -> Result<(), Failure> {
        let work = self.change(Command::DropToken { id: p.id.clone() });
        self.govern("DropToken", &p.id, work).await
    }

    /// Commits a command.
    async fn change(&self, command: Command) -> Result<(), Failure> {
        let cluster = self.lifecycle.cluster()?;
        cluster.node.membership()?.propose(command).await?;
        Ok(())
    }

    pub(crate) async fn tokens(&self) -> Result<TokensReply, Failure> {
        if let Err(refused) = self.administrator() {
            return self.done("Tokens", "", Err(refused));
        }
        let state = self.read_state().await?;
        let now_ms = now_ms();
        let good = state
            .tokens
            .iter()
            .filter(|(_, t)| t.uses_left > 0 && t.expires_ms > now_ms);
        let tokens = good.map(|(id, t)| Token {
            id: id.clone(),
            expires_ms: t.expires_ms,
            uses_left: t.uses_left,
            made_by_uid: t.made_by_uid,
        });
        Ok(TokensReply {
            tokens: tokens.collect(),
        })
    }

    pub(crate) async fn leave(&self, p: LeaveParameters) -> Result<LeaveReply, Failure> {
        let work = async {
            let remove_accounts = p.remove_accounts == Some(true);
            // An earlier call may have left the cluster, and then failed to remove the accounts.
            if !(remove_accounts && self.lifecycle.has_left_with_accounts()) {
                self.leave_cluster(p.force == Some(true)).await?;
            }
            if remove_accounts {
                self.lifecycle.remove_accounts().await?;
            }
            Ok(LeaveReply {
                set_aside: self.lifecycle.take_set_aside(),
            })
        };
        self.govern("Leave", "", work).await
    }

    async fn leave_cluster(&self, force: bool) -> Result<(), Failure> {
        let cluster = self.lifecycle.cluster()?;
        if !force {
            let state = cluster.node.membership()?.state();
            leaving::must_hold_none(&state, cluster.node.own())?;
            must_keep_gateway(&state, cluster.node.own())?;
            leaving::must_use_none(&state).await?;
            cluster.store.hand_over(&state).await?;
            let all = cluster.node.list_own().await?;
            let away = all
                .processes
                .iter()
                .filter(|p| p.place() != Place::Home)
                .count();
            if away > 0 {
                let text = format!(
                    "{away} processes would end, or others could get their PIDs: those of other nodes that run here, and those of this node that run elsewhere"
                );
                return Err(Failure::declined("processes-away", text));
            }
        }
        self.lifecycle.leave(force).await
    }

    pub(crate) async fn remove(&self, p: RemoveParameters) -> Result<(), Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            let node = cluster.node.find(&p.node)?;
            let Some(peer) = cluster.node.peer(node) else {
                let text = format!("{node} is this node: `ssictl node leave` removes it");
                return Err(Failure::declined("this-node", text));
            };
            if p.force != Some(true) && peer.state() != State::Dead {
                let text = format!("{node} is {}", peer.state_name());
                return Err(Failure::declined("node-alive", text));
            }
            let membership = cluster.node.membership()?;
            if p.force != Some(true) {
                leaving::must_hold_none(&membership.state(), node)?;
                must_keep_gateway(&membership.state(), node)?;
            }
            membership.retire(node, Why::Removed).await?;
            Ok(())
        };
        self.govern("Remove", &p.node, work).await
    }

    pub(crate) async fn cordon(&self, p: CordonParameters) -> Result<(), Failure> {
        let subject = format!("{} {}", p.node, p.cordoned);
        let work = async {
            let node: NodeId = self.lifecycle.cluster()?.node.find(&p.node)?;
            self.change(if p.cordoned {
                Command::Cordon { node }
            } else {
                Command::Uncordon { node }
            })
            .await
        };
        self.govern("Cordon", &subject, work).await
    }

    pub(crate) async fn set_addresses(
        &self,
        p: SetAddressesParameters,
    ) -> Result<SetAddressesReply, Failure> {
        let pairs = p.addresses.iter().map(|(n, a)| format!("{n}={a}"));
        let subject = Vec::from_iter(pairs).join(" ");
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            let mut addresses = BTreeMap::new();
            for (node, text) in &p.addresses {
                let ip = text.parse().map_err(|_| {
                    Failure::declined("bad-request", format!("{text:?} is not an IP address"))
                })?;
                addresses.insert(cluster.node.find(node)?, ip);
            }
            let committed = cluster.node.membership()?.readdress(&addresses).await?;
            Ok(SetAddressesReply { committed })
        };
        self.govern("SetAddresses", &subject, work).await
    }

    pub(crate) async fn pardon(&self, p: PardonParameters) -> Result<(), Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            let node = cluster.node.find(&p.node)?;
            let state = cluster.node.membership()?.read().await?;
            let member = state.nodes.get(&node);
            let member = member.ok_or_else(|| Failure::NoNode(p.node.clone()))?;
            let since = member.answers_since();
            self.change(Command::Pardon { node, since }).await
        };
        self.govern("Pardon", &p.node, work).await
    }

    pub(crate) async fn rotate(&self) -> Result<(), Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            cluster.node.membership()?.rotate().await?;
            Ok(())
        };
        self.govern("RotateAuthority", "", work).await
    }

    pub(crate) async fn recover(&self, p: RecoverParameters) -> Result<(), Failure> {
        let subject = p.without.join(" ");
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            let lost = p.without.iter().map(|node| cluster.node.find(node));
            let lost = lost.collect::<Result<_, _>>()?;
            drop(cluster);
            self.lifecycle.recover(&lost).await
        };
        self.govern("Recover", &subject, work).await
    }

    pub(crate) fn show(&self, p: ShowNodeParameters) -> Result<ShowNodeReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let node = cluster.node.find(&p.node)?;
        let entries = cluster.node.peer_table().entries();
        let entry = entries.iter().find(|e| e.node.id == node);
        let entry = entry.ok_or_else(|| Failure::NoNode(p.node.clone()))?;
        let membership = cluster.node.membership()?;
        let state = membership.state();
        let unknown =
            || Failure::Unavailable(format!("{node} is not in the replicated state here yet"));
        let member = state.nodes.get(&node).ok_or_else(unknown)?;
        let accusations = member.misbehaviour.accusers.iter();
        let accusations = accusations.map(|(by, offence)| Accusation {
            by: by.get().into(),
            offence: offence.code().to_owned(),
        });
        Ok(ShowNodeReply {
            id: node.get().into(),
            name: entry.node.name.clone(),
            addr: entry.node.addr.to_string(),
            state: state_name(&state, entry).to_owned(),
            role: membership.role(node).to_owned(),
            cordoned: member.cordoned,
            joined_ms: member.joined_ms,
            epoch: member.epoch,
            since: member.liveness_epoch.since,
            ended: member.liveness_epoch.ended,
            pardoned: member.misbehaviour.pardoned,
            accusations: accusations.collect(),
            fingerprint: member.fingerprint.to_string(),
            certificate_ends_ms: state.ends_ms.get(&member.fingerprint).copied(),
            generation: member.generation,
            kernel: member.facts.kernel.clone(),
            features: member.facts.features.iter().cloned().collect(),
        })
    }
}
