// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the requests of other nodes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::Refusal;
use unum_state::hlc::Stamp;
use unum_state::misbehaviour::Offence;

use super::{About, Cluster, Plan, outcome};
use crate::base::accounts::Accounts;
use crate::base::audit::{self, Audit};
use crate::base::user::User;
use crate::membership::Membership;
use crate::transport::messages::ties::{AskTies, Ties};
use crate::transport::messages::{self, Answer, Done, Failed, Record, Records, Request};
use crate::transport::peer::{Replies, Service};

/// Total size of the audit records in one answer.
const MAX_RECENT_BYTES: usize = messages::MAX_MESSAGE_BYTES / 2;

/// The records of the audit log after `after`. If they do not fit into one answer, only the latest.
fn recent(audit: &Audit, after: Stamp) -> Records {
    let mut room = MAX_RECENT_BYTES;
    let last = audit.recent(after).into_iter().rev();
    let last = last.map_while(|(at, json)| {
        room = room.checked_sub(json.len())?;
        Some(Record {
            stamp: at.bits(),
            json,
        })
    });
    let mut records: Vec<Record> = last.collect();
    records.reverse();
    Records { records }
}

impl Cluster {
    /// Refuses requests of a quarantined node. Only Raft messages are served, so that the node still receives the
    /// replicated state.
    fn refuse_quarantined(&self, from: NodeId, request: &Request) -> Result<(), Failure> {
        let is_quarantined = |c: &Arc<Membership>| c.state().is_quarantined(from);
        if matches!(request, Request::Raft(_)) || !self.membership().is_ok_and(is_quarantined) {
            return Ok(());
        }
        Err(Refusal::Quarantined.into())
    }

    async fn tell_ties(&self, from: NodeId, ask: AskTies) -> Result<Ties, Failure> {
        if ask.of_all {
            return self.ties_to(from).await;
        }
        let about = ask.about.unwrap_or_default();
        let user = self.user_from(from, &about)?;
        if ask.only_of_home {
            return self.ties_at_home(about.pid, user).await;
        }
        self.ties(About::passed_on(&about, user)).await
    }

    async fn serve(self: Arc<Self>, from: NodeId, request: Request, replies: Replies) {
        if let Err(f) = self.refuse_quarantined(from, &request) {
            replies.finish(Answer::Failed(Failed::from(&f))).await;
            return;
        }
        let answer = match request {
            Request::Prepare(p) => {
                let (token, pid) = (p.token, p.pid);
                let answer = match self.can_run(messages::node(p.home), p.series) {
                    Ok(()) => self.incoming.prepare(from, p).await.map(Answer::Prepared),
                    Err(f) => Err(f),
                };
                let ready = answer.is_ok();
                self.audit.record(audit::Event::Arrival {
                    pid,
                    from: from.get(),
                    outcome: outcome(&answer, audit::READY),
                });
                let answer = answer.unwrap_or_else(|f| Answer::Failed(Failed::from(&f)));
                // If the connection of the source is gone, the source has given up and will send nothing.
                if !replies.finish(answer).await && ready {
                    self.incoming.cancel(from, token).await;
                }
                return;
            }
            Request::Cancel(c) => {
                self.incoming.cancel(from, c.token).await;
                Ok(Answer::Done(Done {}))
            }
            Request::Host(mut h) => match messages::node(h.home) {
                None => Err(Failure::NoNode(h.home.to_string())),
                Some(home) => match self
                    .can_run(Some(home), h.series)
                    .and_then(|()| self.incoming.may_come(home, &h.uids))
                {
                    Ok(()) => match h.rehearsal.take() {
                        Some(p) => self.incoming.rehearse(from, *p).await.map(Answer::Prepared),
                        None => {
                            let fits = self.incoming.would_fit(home, h).await;
                            fits.map(|()| Answer::Done(Done {}))
                        }
                    },
                    Err(f) => Err(f),
                },
            },
            Request::Raft(_)
            | Request::Admit(_)
            | Request::Certify(_)
            | Request::CertifyHost(_)
            | Request::TakeSeal(_)
            | Request::GiveSeal(_)
            | Request::Retire(_)
            | Request::Rotate(_) => match self.membership() {
                Ok(membership) => membership.serve(from, request).await,
                Err(f) => Err(f),
            },
            Request::Look(look) => {
                let mut seen = self.seen();
                if look.accounts {
                    let accounts = match look.without_cluster {
                        true => self.own_accounts().await.ok(),
                        false => tokio::task::spawn_blocking(Accounts::here).await.ok(),
                    };
                    seen.accounts = accounts.map(|all| (&all).into());
                }
                Ok(Answer::Seen(seen))
            }
            Request::Recent(r) => {
                let after = Stamp::from_bits(r.after);
                Ok(Answer::Recent(recent(&self.audit, after)))
            }
            Request::Uses(_) => Ok(Answer::Usages(self.own_usage().await)),
            Request::Drain(d) => {
                // The node of the user has checked that he is an administrator.
                let user = User {
                    uid: d.uid,
                    is_admin: true,
                };
                let plan = Plan {
                    dry_run: d.dry_run,
                    strict: d.strict,
                    spare: d.spare,
                    until_boot: d.until_boot,
                    services: d.services,
                    within: (d.seconds > 0).then(|| Duration::from_secs(d.seconds.into())),
                };
                self.drain_for(user, plan, &replies).await
            }
            Request::MeetPorts(p) => Ok(Answer::PortServer(self.met_ports(from, &p))),
            Request::IsAddressFree(a) => {
                let free = self.is_free_here(a.into());
                free.map(|()| Answer::Done(Done {}))
            }
            Request::SendHome(s) => self.send_home_for(s, &replies).await,
            Request::AskTies(a) => self.tell_ties(from, a).await.map(Answer::Ties),
            Request::List(_) => self.list_own().await.map(Answer::Processes),
            Request::Migrate(m) => match (messages::node(m.to), self.user_from(from, &m)) {
                (None, _) => Err(Failure::NoNode(m.to.to_string())),
                (_, Err(f)) => Err(f),
                (Some(to), Ok(user)) => self
                    .migrate(About::passed_on(&m, user), to, m.wait, &|phase| {
                        replies.progress(phase);
                    })
                    .await
                    .map(Answer::Migrated),
            },
            Request::Why(m) => match self.user_from(from, &m) {
                Err(f) => Err(f),
                Ok(user) => self
                    .why_for(About::passed_on(&m, user), messages::node(m.to))
                    .await
                    .map(Answer::Movable),
            },
        };
        let answer = answer.unwrap_or_else(|f| Answer::Failed(Failed::from(&f)));
        replies.finish(answer).await;
    }
}

impl Service for Cluster {
    fn serve(
        self: Arc<Self>,
        from: NodeId,
        request: Request,
        replies: Replies,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(Cluster::serve(self, from, request, replies))
    }

    fn offended(&self, from: NodeId, offence: Offence) {
        Cluster::offended(self, from, offence);
    }

    fn meet(self: Arc<Self>, node: NodeId) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move { Cluster::meet(&self, node).await })
    }

    fn died(self: Arc<Self>, node: NodeId) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.audit
            .record(audit::Event::NodeDead { peer: node.get() });
        self.doubt_ports(node);
        Box::pin(async move { self.incoming.died(node).await })
    }
}
