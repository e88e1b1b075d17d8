// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the requests of other nodes about moves.

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::admission::admit_arrival;
use super::{About, Placement};
use crate::base::audit;
use crate::migration::plan::memory;
use crate::this_node::{blocking, outcome};
use crate::transport::messages::ties::{AskTies, Ties};
use crate::transport::messages::{self, Answer, Done, Failed, Host, Migrate, Movable, Prepare};
use crate::transport::peer::Replies;

impl Placement {
    /// Checks a process that another node offers, and returns its home.
    async fn admit_process(&self, home: u32, series: u32, uids: &[u32]) -> Result<NodeId, Failure> {
        let home = messages::node(home).ok_or_else(|| Failure::NoNode(home.to_string()))?;
        self.can_run(Some(home), series)?;
        admit_arrival(&self.incoming, Some(&self.node), home, uids).await?;
        Ok(home)
    }

    /// New jobs are too many for the audit log, so their home records a sum.
    pub(crate) async fn prepare_for(
        &self,
        from: NodeId,
        p: Prepare,
        is_new_job: bool,
        replies: Replies,
    ) {
        let (token, pid) = (p.token, p.pid);
        let answer = match self.admit_process(p.home, p.series, &p.uids).await {
            Ok(_) => self.incoming.prepare(from, p).await.map(Answer::Prepared),
            Err(f) => Err(f),
        };
        let ready = answer.is_ok();
        if !is_new_job || !ready {
            self.node.audit.record(audit::Event::Arrival {
                pid,
                from: from.get(),
                outcome: outcome(&answer, audit::READY),
            });
        }
        let answer = answer.unwrap_or_else(|f| Answer::Failed(Failed::from(&f)));
        // If the connection of the source is gone, the source has given up and will send nothing.
        if !replies.finish(answer).await && ready {
            self.incoming.cancel(from, token).await;
        }
    }

    pub(crate) async fn host_for(&self, from: NodeId, mut h: Host) -> Result<Answer, Failure> {
        let home = self.admit_process(h.home, h.series, &h.uids).await?;
        if let Some(p) = h.rehearsal.take() {
            return self.incoming.rehearse(from, *p).await.map(Answer::Prepared);
        }
        self.incoming.would_fit(home, h).await?;
        Ok(Answer::Done(Done {}))
    }

    pub(crate) async fn migrate_for(
        &self,
        from: NodeId,
        m: Migrate,
        replies: &Replies,
    ) -> Result<Answer, Failure> {
        let to = messages::node(m.to).ok_or_else(|| Failure::NoNode(m.to.to_string()))?;
        let about = About::passed_on(&m, self.accounts.user_from(from, &m)?);
        let progress = |progress| replies.progress(progress);
        let moved = self.migrate(about, to, m.wait, &progress).await;
        moved.map(Answer::Migrated)
    }

    /// Like [`Placement::why`], for another node.
    pub(crate) async fn why_for(&self, from: NodeId, m: Migrate) -> Result<Movable, Failure> {
        let about = About::passed_on(&m, self.accounts.user_from(from, &m)?);
        let mut movable = self.explain(about, messages::node(m.to)).await?;
        movable.memory_bytes = match messages::node(movable.node) == Some(self.node.own()) {
            true => blocking(move || memory::of_tree(about.pid)).await?,
            false => 0,
        };
        Ok(movable)
    }

    pub(crate) async fn tell_ties(&self, from: NodeId, ask: AskTies) -> Result<Ties, Failure> {
        let about = ask.about.unwrap_or_default();
        let user = self.accounts.user_from(from, &about)?;
        if ask.only_of_home {
            return self.ties_at_home(about.pid, user).await;
        }
        self.ties(About::passed_on(&about, user)).await
    }
}
