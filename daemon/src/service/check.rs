// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that tell whether nodes need a reboot, and are ready for one.

use unum_api::check::{CheckParameters, CheckReply, KernelsReply, NodeKernel};
use unum_api::failure::Failure;

use super::{Caller, upgrade};
use crate::{check, reboot};

impl Caller {
    pub(crate) async fn check(&self, p: CheckParameters) -> Result<CheckReply, Failure> {
        let work = async {
            let c = self.lifecycle.cluster()?;
            let (problems, services) = (c.health().await?.problems, p.services.unwrap_or_default());
            let nodes = Vec::from_iter(c.node.membership()?.state().servers().map(|one| *one.0));
            for service in &services {
                match reboot::must_run(&c.drainer, &nodes, service).await {
                    Err(f) if f.declined_as() == Some("no-service") => return Err(f),
                    // A node that cannot tell gets its lines in the check.
                    _ => {}
                }
            }
            check::run(&c.node, &c.ports, &c.drainer, problems, self.user, services).await
        };
        self.govern("Check", "", Box::pin(work)).await
    }

    pub(crate) async fn kernels(&self) -> Result<KernelsReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let mut kernels = check::kernels(&cluster.node).await;
        let nodes = cluster
            .node
            .peer_table()
            .entries()
            .into_iter()
            .map(|e| NodeKernel {
                id: e.node.id.get().into(),
                version: upgrade::release(&e),
                kernel: kernels.remove(&e.node.id),
                name: e.node.name,
            });
        Ok(KernelsReply {
            nodes: nodes.collect(),
        })
    }
}
