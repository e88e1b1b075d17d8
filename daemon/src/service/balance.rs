// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods of balancing. An administrator turns it on and off, and users pin their own jobs.

use unum_api::balance::{
    BalanceReply, CpusReply, PinParameters, PlacedParameters, PlacedReply, SetBalanceParameters,
};
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::Caller;
use crate::transport::messages::balance::{Ask, Step};

impl Caller {
    pub(crate) async fn set_balance(&self, p: SetBalanceParameters) -> Result<(), Failure> {
        let work = async {
            let policy = Policy::chosen(p.policy.as_deref())?;
            self.lifecycle
                .cluster()?
                .balancer
                .set(p.on.then_some(policy))
                .await
        };
        self.govern("SetBalance", if p.on { "on" } else { "off" }, work)
            .await
    }

    pub(crate) async fn balance(&self) -> Result<BalanceReply, Failure> {
        Ok(self.lifecycle.cluster()?.balancer.status().await)
    }

    pub(crate) async fn cpus(&self) -> Result<CpusReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        Ok(CpusReply {
            cpus: cluster.balancer.cpus().await,
            on: cluster.balancer.policy().is_some(),
        })
    }

    pub(crate) async fn pin(&self, p: PinParameters) -> Result<(), Failure> {
        let ask = Ask::new(
            if p.pinned { Step::Pin } else { Step::Unpin },
            p.pid,
            self.user.uid,
        );
        self.lifecycle
            .cluster()?
            .balancer
            .ask_home(self.user, ask)
            .await
            .map(drop)
    }

    pub(crate) async fn placed(&self, p: PlacedParameters) -> Result<PlacedReply, Failure> {
        let ask = Ask::new(Step::Explain, p.pid, self.user.uid);
        let told = self
            .lifecycle
            .cluster()?
            .balancer
            .ask_home(self.user, ask)
            .await?;
        Ok(PlacedReply {
            pid: p.pid,
            node: told.node,
            pinned: told.is_pinned,
            reasons: told.notes,
        })
    }
}
