// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the programs of this node that may lose something with another one.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use ssi::proto::id::NodeId;
use ssi::proto::uapi::FATE_OF_DESCENDANT;
use unum_api::failure::Failure;

use super::Drainer;
use crate::migration::split_files::logs_on_nfs;
use crate::migration::state::directories::unshared_directories;
use crate::process::{proc, programs, ties};
use crate::this_node::blocking;
use crate::transport::messages::MAX_MESSAGE_BYTES;
use crate::transport::messages::ties::{Dependent, Dependents, Fate, Ties};

/// Files of one program in the answer. A warning names fewer.
const MAX_FILES: usize = 16;

/// Looks at the processes that run here. One that is `at_home` may have opened files on the node `drained` as a guest, or have
/// inherited some. Blocks.
pub fn find(
    drained: NodeId,
    guests: &BTreeSet<u32>,
    at_home: impl Iterator<Item = u32>,
) -> Dependents {
    // This daemon opens the sockets of others to name them.
    let running = at_home
        .filter(|pid| *pid != std::process::id())
        .chain(guests.iter().copied());
    let mut files = BTreeMap::from_iter(
        running.map(|pid| (pid, ties::far_files(pid, Some(drained.get().into())))),
    );
    files.retain(|pid, files| guests.contains(pid) || !files.is_empty());
    let (mut found, mut bytes) = (Dependents::default(), 0);
    for pid in programs::tops_among(&files.keys().copied().collect()) {
        let members = proc::family(pid);
        let open = members
            .iter()
            .filter_map(|member| files.remove(member))
            .flatten();
        let names = BTreeSet::from_iter(open.map(|file| file.name));
        let (directories, logs) = match drained.allocates(pid) {
            true => (unshared_directories(&members), logs_on_nfs(&members)),
            false if names.is_empty() => continue,
            false => Default::default(),
        };
        let program = Dependent {
            pid,
            comm: proc::comm(pid),
            uid: proc::uids(pid).first().copied(),
            members,
            files: names.into_iter().take(MAX_FILES).collect(),
            directories,
            logs: logs.into_iter().take(MAX_FILES).collect(),
        };
        bytes += program.encoded_len();
        if bytes > MAX_MESSAGE_BYTES / 2 {
            found.is_cut = true;
            break;
        }
        found.programs.push(program);
    }
    found
}

impl Drainer {
    /// What the programs of this node would lose with the node `drained`.
    pub(crate) async fn ties_to(&self, drained: NodeId) -> Result<Ties, Failure> {
        let (own, roles) = (self.node.own(), self.node.roles().await?);
        let look = move || {
            let at_home =
                proc::all().filter(|pid| own.allocates(*pid) && !roles.away.contains(pid));
            find(drained, &roles.guests, at_home)
        };
        let mut found = blocking(look).await?;
        if let Some(fates) = self.node.module.fates().await {
            let fate = |[pid, status, age_s]: [u32; 3]| Fate {
                pid,
                status: (status & !FATE_OF_DESCENDANT).cast_signed(),
                of_descendant: status & FATE_OF_DESCENDANT != 0,
                age_s,
            };
            found.fates = fates.into_iter().map(fate).collect();
            found.knows_fates = true;
        }
        Ok(Ties {
            dependents: Some(found),
            ..self.placement.told(Vec::new())
        })
    }
}
