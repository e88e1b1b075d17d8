// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the requests of other nodes.

use std::pin::Pin;
use std::sync::Arc;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::Refusal;
use unum_state::hlc::Stamp;
use unum_state::misbehaviour::Offence;

use super::Cluster;
use crate::base::accounts::Accounts;
use crate::base::audit::{self, Audit};
use crate::check;
use crate::membership::Membership;
use crate::migration::carry;
use crate::placement::About;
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
        if matches!(request, Request::Raft(_)) || !self.node.membership().is_ok_and(is_quarantined)
        {
            return Ok(());
        }
        Err(Refusal::Quarantined.into())
    }

    async fn serve_forecast(
        &self,
        from: NodeId,
        m: &messages::Migrate,
        replies: &Replies,
    ) -> Result<Answer, Failure> {
        let about = About::passed_on(m, self.accounts.user_from(from, m)?);
        for report in Arc::clone(&self.drainer).forecast(about, None).await? {
            replies.report(report).await;
        }
        Ok(Answer::Done(Done {}))
    }

    async fn serve_image(
        &self,
        from: NodeId,
        mut ask: messages::checkpoint::ImageRequest,
    ) -> Result<Answer, Failure> {
        self.drainer
            .keep_for(from, std::mem::take(&mut ask.strays))
            .await?;
        let user = self.accounts.user_from(from, &ask.about)?;
        Ok(Answer::Image(Box::new(
            self.images.serve(from, user, ask, None).await?,
        )))
    }

    async fn serve(self: Arc<Self>, from: NodeId, request: Request, replies: Replies) {
        if let Err(f) = self.refuse_quarantined(from, &request) {
            replies.finish(Answer::Failed(Failed::from(&f))).await;
            return;
        }
        let (placement, drainer) = (&self.placement, &self.drainer);
        let answer = match request {
            Request::Prepare(p) => {
                if let Some(home) = crate::transport::messages::node(p.home)
                    && home != self.node.own()
                {
                    carry::incoming::expect_guest(p.pid, home, p.fsuid);
                }
                let (pid, is_new_job) = (p.pid, self.balancer.expects_start(p.pid));
                placement.prepare_for(from, p, is_new_job, replies).await;
                if is_new_job {
                    self.balancer.start_prepared(pid);
                }
                return;
            }
            Request::Cancel(c) => {
                placement.incoming.cancel(from, c.token).await;
                Ok(Answer::Done(Done {}))
            }
            Request::Carry(step) => {
                carry::incoming::serve(self.node.own(), &placement.incoming, *step)
                    .await
                    .map(Answer::Carried)
            }
            Request::Balance(ask) => match self.accounts.user_from(from, &ask.about) {
                Ok(user) => self
                    .balancer
                    .serve(from, user, *ask)
                    .await
                    .map(Box::new)
                    .map(Answer::Balance),
                Err(f) => Err(f),
            },
            Request::Image(ask) => self.serve_image(from, *ask).await,
            Request::Store(ask) => self.store.serve(*ask).await.map(Answer::Store),
            Request::Pods(ask) => self.pods.serve(*ask).await.map(Answer::Pods),
            Request::Site(ask) => {
                crate::sites::serve(
                    &self.node,
                    &self.socket,
                    from,
                    &ask,
                    self.images.serve_step(from, &ask.data),
                )
                .await
            }
            Request::Reach(ask) => placement.reach_for(from, *ask).await,
            Request::SetExport(ask) => {
                crate::access::exports::set(&self.node, self.node.own(), ask)
                    .await
                    .map(|()| Answer::Done(Done {}))
            }
            Request::Host(h) => placement.host_for(from, h).await,
            Request::Raft(_)
            | Request::Admit(_)
            | Request::Certify(_)
            | Request::CertifyHost(_)
            | Request::TakeSeal(_)
            | Request::GiveSeal(_)
            | Request::Retire(_)
            | Request::Rotate(_) => match self.node.membership() {
                Ok(membership) => membership.serve(from, request).await,
                Err(f) => Err(f),
            },
            Request::Look(look) => {
                let mut seen = self.seen();
                if look.accounts {
                    let accounts = match look.without_cluster {
                        true => self.accounts.own_accounts().await.ok(),
                        false => tokio::task::spawn_blocking(Accounts::here).await.ok(),
                    };
                    seen.accounts = accounts.map(|all| (&all).into());
                }
                Ok(Answer::Seen(seen))
            }
            Request::Recent(r) => {
                let after = Stamp::from_bits(r.after);
                Ok(Answer::Recent(recent(&self.node.audit, after)))
            }
            Request::Inspect(asked) => {
                let found = check::inspect(&self.node, &self.ports, asked).await;
                found.map(Box::new).map(Answer::Inspected)
            }
            Request::Uses(_) => Ok(Answer::Usages(self.loads.own_usage().await)),
            Request::Drain(d) => drainer.drain_for(d, &replies).await,
            Request::MeetPorts(p) => Ok(Answer::PortServer(self.ports.met_ports(from, &p))),
            Request::IsAddressFree(a) => {
                let free = self.addresses.is_free_here(a.into());
                free.map(|()| Answer::Done(Done {}))
            }
            Request::Supervise(s) => drainer.supervise(from, s).await,
            Request::SendHome(s) => drainer.send_home_for(s, &replies).await,
            Request::AskTies(a) if a.of_all => drainer.ties_to(from).await.map(Answer::Ties),
            Request::AskTies(a) => placement.tell_ties(from, a).await.map(Answer::Ties),
            Request::AskTerminals(a) => placement
                .terminals_for(from, a)
                .await
                .map(Answer::Terminals),
            Request::List(_) => self.node.list_own().await.map(Answer::Processes),
            Request::Migrate(m) => placement.migrate_for(from, m, &replies).await,
            Request::Why(m) => placement.why_for(from, m).await.map(Answer::Movable),
            Request::WhyReboot(m) => self.serve_forecast(from, &m, &replies).await,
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
        self.node.offended(from, offence);
    }

    fn meet(self: Arc<Self>, node: NodeId) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move { self.accounts.meet(node).await })
    }

    fn died(self: Arc<Self>, node: NodeId) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.node
            .audit
            .record(audit::Event::NodeDead { peer: node.get() });
        self.ports.doubt_ports(node);
        Box::pin(async move { self.placement.incoming.died(node).await })
    }
}
