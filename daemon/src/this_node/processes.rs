// SPDX-License-Identifier: MIT OR Apache-2.0

//! Lists the processes of this node, and those of the whole cluster.

use std::collections::BTreeSet;

use ssi::proto::uapi::{HOME_DEPUTIES, ProcRecord, STATE_AWAY};
use unum_api::failure::Failure;
use unum_state::misbehaviour::Offence;

use super::{ASK_IN, ThisNode, blocking};
use crate::module::failure;
use crate::process::list::{self, Listed};
use crate::process::programs::Here;
use crate::process::service::Service;
use crate::process::{hidepid, proc};
use crate::transport::messages::{List, Processes, Request};
use crate::transport::scatter_gather;

/// The processes that have a role on this node, at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roles {
    /// Those of this node that run on others.
    pub(crate) away: BTreeSet<u32>,
    /// Those among them that would end with this node.
    pub(crate) deputies: BTreeSet<u32>,
    /// Those of other nodes that run here.
    pub(crate) guests: BTreeSet<u32>,
}

impl Roles {
    /// Looks at the processes that run here. The `named` services of the machine count as programs. Blocks.
    pub(crate) fn here(&self, named: Vec<Service>) -> Here {
        Here::look(&self.away, &self.guests, named)
    }
}

impl ThisNode {
    /// What the module knows of processes that have moved.
    pub(crate) async fn records(&self) -> Result<Vec<ProcRecord>, Failure> {
        self.module.processes().await.map_err(|e| failure(0, e))
    }

    /// Asks the module which processes have a role on this node.
    pub(crate) async fn roles(&self) -> Result<Roles, Failure> {
        let mut roles = Roles::default();
        for record in self.records().await? {
            let pid = record.pid.get();
            if record.state.get() == STATE_AWAY {
                roles.away.insert(pid);
                if record.at_home.get() == HOME_DEPUTIES {
                    roles.deputies.insert(pid);
                }
            } else if record.home.get() != self.own().get() {
                roles.guests.insert(pid);
            }
        }
        Ok(roles)
    }

    /// The processes that run on this node or were created on it. Concurrent callers share one answer.
    ///
    /// # Errors
    /// When the module cannot be asked.
    pub async fn list_own(&self) -> Result<Processes, Failure> {
        self.listed.get(self.make_list()).await
    }

    async fn make_list(&self) -> Result<Processes, Failure> {
        let records = self.records().await?;
        let own = self.own();
        blocking(move || {
            let mut all = list::of_this_node(own, &records, proc::local_processes(own));
            let hiding = hidepid::of_machine();
            for one in &mut all.processes {
                one.visibility = Some(hidepid::visibility(one.pid, hiding));
            }
            all
        })
        .await
    }

    /// The processes of the cluster.
    ///
    /// # Errors
    /// When not even this node's module can be asked.
    pub async fn list(&self) -> Result<Listed, Failure> {
        let request = Request::List(List {});
        let others = scatter_gather::ask_all(self.peer_table(), &request, ASK_IN);
        let (own, mut others) = tokio::join!(self.list_own(), others);
        for (node, asked) in &mut others {
            if asked.take_if(|a| list::is_impossible(&a.answer)).is_some() {
                self.offended(*node, Offence::ImpossibleFigures);
            }
        }
        let own = (self.own(), own?);
        // There may be a hundred thousand processes.
        blocking(move || list::processes(own, others)).await
    }
}
