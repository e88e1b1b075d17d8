// SPDX-License-Identifier: MIT OR Apache-2.0

//! Looks after the programs that servers have on edge nodes.

use std::collections::BTreeSet;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::power::{self, Plan};
use super::send::{How, is_orphan};
use super::{ASK_IN, Step};
use crate::base::user::User;
use crate::checkpoint::error::{Result, unavailable};
use crate::checkpoint::order::Order;
use crate::checkpoint::{Images, lock, on_thread, wait};
use crate::membership::Membership;
use crate::membership::sites::loans::{self, Loan};
use crate::membership::sites::mirror::Mirror;
use crate::migration::user_scope::users_are_limited;
use crate::process::proc;
use crate::transport::messages::checkpoint::Purpose;

const TICK: Duration = Duration::from_secs(2);
/// The rest of logind's delay is for those that stay.
const EVICT_IN: Duration = Duration::from_secs(80);

impl Images {
    /// Runs for as long as the node does.
    pub(in crate::checkpoint) async fn tend_edge_guests(self: &Arc<Self>) {
        let Ok(Ok(membership)) = self.node().map(|node| node.membership()) else {
            return;
        };
        let Some(mirror) = &membership.mirror else {
            return self.reserve_lent(membership).await;
        };
        loop {
            let (this, mirror) = (Arc::clone(self), Arc::clone(mirror));
            if let Err(e) =
                on_thread(move || this.guard(&mirror).and_then(|()| this.report_ends(&mirror)))
                    .await
            {
                tracing::debug!("{}", e.0);
            }
            sleep(TICK).await;
        }
    }

    async fn reserve_lent(self: &Arc<Self>, membership: &Membership) {
        let (mut states, own) = (membership.watch(), self.here.own);
        let lent = |state: &_| {
            Vec::from_iter(
                loans::all(state)
                    .flat_map(|one| one.1.ids)
                    .filter(|id| own.allocates(*id)),
            )
        };
        let mut known = self.reserved_for(own);
        while states.wait_for(|state| lent(state) != known).await.is_ok() {
            // A node that has just started knows only an old state.
            let (this, ids) = (
                Arc::clone(self),
                membership.read().await.map(|state| lent(&state)),
            );
            match on_thread(move || {
                ids.map_err(Into::into)
                    .and_then(|ids| this.reserve_for(own, &ids).map(|()| ids))
            })
            .await
            {
                Ok(ids) => known = ids,
                Err(_) => sleep(TICK).await,
            }
        }
    }

    /// Delays sleep and shutdown from now on. Blocks, like all below.
    pub(super) fn inhibit(&self) -> Result<()> {
        let mut inhibitor = lock(&self.moves.inhibitor);
        if inhibitor.is_none() && users_are_limited() && power::plan().is_none() {
            *inhibitor = Some(
                power::inhibit()
                    .map_err(|e| unavailable(format!("logind does not delay sleep: {e}")))?,
            );
        }
        Ok(())
    }

    fn guard(self: &Arc<Self>, mirror: &Mirror) -> Result<()> {
        let expects = lock(&self.moves.arrivals)
            .values()
            .any(super::receive::Arrival::is_pending);
        let roots = BTreeSet::from_iter(
            wait(self.node()?.roles())?
                .guests
                .into_iter()
                .filter(|pid| is_orphan(*pid)),
        );
        if !roots.is_empty() {
            let Some(plan) = power::plan() else {
                return self.inhibit();
            };
            if lock(&self.moves.inhibitor).is_some() {
                let until = Instant::now() + EVICT_IN;
                roots
                    .into_iter()
                    .for_each(|pid| self.evict(pid, mirror, plan, until));
            }
        }
        lock(&self.moves.inhibitor).take_if(|_| !expects);
        Ok(())
    }

    /// What no server takes sleeps with this machine, or waits on its disk for the next boot.
    fn evict(self: &Arc<Self>, pid: u32, mirror: &Mirror, plan: Plan, until: Instant) {
        let mut servers = mirror.servers();
        servers.sort_by_key(|peer| !peer.node.allocates(pid));
        let is_gone = servers
            .iter()
            .take_while(|_| Instant::now() < until && power::plan().is_some())
            .any(|peer| {
                self.send(User::ROOT, pid, peer.node, How::Evicted(until))
                    .is_ok()
                    || !proc::is_alive(pid)
            });
        if !is_gone && plan == Plan::Shutdown {
            self.record(
                0,
                "Park",
                &pid.to_string(),
                &self.take(Order::new(vec![pid], User::ROOT, Purpose::Parked)),
            );
        }
    }

    fn report_ends(&self, mirror: &Mirror) -> Result<()> {
        let arrives = |loan: &Loan| {
            lock(&self.moves.arrivals)
                .iter()
                .any(|(key, arrival)| key.1 == loan.image && arrival.is_pending())
        };
        let runs = |loan: &Loan| loan.ids.iter().any(|id| proc::exists(*id));
        let is_stored = |loan: &Loan| {
            self.store
                .heads()
                .iter()
                .filter(|head| head.is_once() || !head.trouble.is_empty())
                .flat_map(|head| &head.ids)
                .any(|id| loan.ids.contains(id))
        };
        // It may just be suspended, or resumed.
        for loan in mirror
            .loans()
            .into_iter()
            .filter(|loan| !(arrives(loan) || runs(loan) || is_stored(loan) || runs(loan)))
        {
            if let Some(server) = mirror.servers().first() {
                wait(self.step(server.node, Step::Forget(loan.image), ASK_IN))?;
            }
        }
        Ok(())
    }
}
