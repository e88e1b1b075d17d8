// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a target will need to know of a family that goes to a disk.

use ssi::proto::id::NodeId;
use ssi::proto::uapi::FileId;
use unum_api::failure::Failure;

use super::{Order, OutgoingMigrations};
use crate::base::user::User;
use crate::migration::companions::Companions;
use crate::migration::{cgroup_filters, directories, other_users};
use crate::process::proc::Mark;
use crate::process::{mounts, ties};
use crate::this_node::blocking;
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::Fit;

/// Such a family.
#[derive(Debug)]
pub struct Described {
    /// The request for its arrival.
    pub request: Prepare,
    /// The files of that, as the module knows them.
    pub ids: Vec<FileId>,
    /// The value of [`ssi::proto::uapi::Attr::NewNames`] with which its sockets keep their names.
    pub names: Vec<u8>,
}

/// A file of `/ssi` that one of these processes has open. Its lock or its call cannot be stored. Blocks.
fn file_of_cluster(pids: &[u32]) -> Option<Vec<u8>> {
    pids.iter().find_map(|&pid| {
        let trees = Vec::from_iter(
            mounts::of(pid)
                .into_iter()
                .filter(mounts::Mounted::is_cluster_tree)
                .map(|m| m.id),
        );
        let open = ties::files_here(pid)
            .into_iter()
            .find(|open| trees.contains(&open.mount));
        open.map(|open| open.name)
    })
}

impl OutgoingMigrations {
    /// Describes the families of `pid` and its `companions` on the node `own`, once all their memory is here.
    ///
    /// # Errors
    /// The reason why `user` cannot move them.
    pub async fn describe(
        &self,
        own: NodeId,
        pid: u32,
        companions: Companions,
        user: User,
        is_parked: bool,
    ) -> Result<Described, Failure> {
        let seen = Mark::now(pid).ok_or(Failure::NoProcess(pid))?;
        let home = NodeId::of_pid(pid).unwrap_or(own);
        let order = Order {
            pid,
            companions,
            home,
            from: own,
            to: home,
            series: 0,
            leave_children: false,
            for_good: true,
            files: None,
            could_not_listen: false,
            limited: (!user.is_admin).then_some(user.uid),
            wait: true,
            unasked: None,
            is_far: false,
        };
        self.wait_whole(order, &drop).await;
        let (ids, files, mut around) = self.survey(order).await?;
        let pids = order.processes().await;
        if !around.bindings().is_empty() {
            return Err(super::bindings::refused(
                "a program with bindings cannot be stored",
            ));
        }
        let members = pids.clone();
        if let Some(name) = blocking(move || file_of_cluster(&members)).await? {
            return Err(Failure::refused(
                ssi::proto::uapi::Reason::FileKind,
                String::from_utf8_lossy(&name),
            ));
        }
        // It never returns to its cgroup.
        around.survey.needs.filters = cgroup_filters::needed_by(pids.clone()).await?;
        around.survey.needs.cgroups = order.cgroups().await?;
        let mut request = Self::request(order, 0, files, &around, &seen, is_parked).await?;
        let mut dirs = std::mem::take(&mut request.dirs);
        request.dirs = blocking(move || {
            directories::add_open(&mut dirs, &other_users::without(&pids), &[]);
            dirs
        })
        .await?;
        let mut fit = Fit::default();
        for port in request.needs.iter_mut().flat_map(|needs| &mut needs.ports) {
            (port.wanted, port.may_change) = (port.address.clone(), false);
            fit.port_names.push(port.address.clone());
            fit.taken_ports.push(false);
        }
        around.ports.place(&fit);
        Ok(Described {
            request,
            ids,
            names: around.ports.new_names(),
        })
    }
}
