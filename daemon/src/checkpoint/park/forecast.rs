// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells beforehand whether a park could store a program, and which programs it would store together.

use std::collections::BTreeSet;
use std::sync::Arc;

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use crate::checkpoint::{Images, on_thread, wait};
use crate::migration::companions::{Companions, convoys};
use crate::migration::intent::Intent;
use crate::migration::plan::parking_room::Size;
use crate::migration::state::Selection;
use crate::migration::state::ipc::shared_by;
use crate::placement::reports::stays;
use crate::process::bonds::Tables;
use crate::process::programs::Program;
use crate::process::{ipc, proc};
use crate::this_node::blocking;
use crate::transport::messages::Drained;

impl Images {
    /// The programs of each of the [`convoys`]. Blocks.
    pub(super) fn grouped(
        &self,
        tables: &Tables,
        programs: Vec<Program>,
        sharing_ipc: &BTreeSet<u32>,
    ) -> Vec<Vec<Program>> {
        let pids = programs.iter().map(|program| program.pid);
        let older = pids.filter(|pid| wait(self.is_older(*pid))).collect();
        let groups = convoys(tables, programs, [&BTreeSet::new(), &older], sharing_ipc).into_iter();
        groups
            .map(|group| group.into_iter().map(|one| one.0).collect())
            .collect()
    }

    /// What a dry run would report of a program if these members had ended, as far as that shows while it runs. The disk needs
    /// room for `all` programs, because a park takes the smallest first.
    pub(crate) async fn foresee_park(
        &self,
        program: &Program,
        omitted: &[u32],
        all: &[u32],
    ) -> Result<Drained, Failure> {
        self.can_store(program.pid, omitted).await?;
        let rest = Companions::omitting(omitted.iter().copied());
        let selection = Selection::new(program.pid, rest, Intent::PARK, self.here.own);
        Box::pin(self.here.outgoing.plan_image(selection, true)).await?;
        let (store, all, omitted) = (Arc::clone(&self.store), all.to_vec(), omitted.to_vec());
        let root = program.pid;
        let fits = blocking(move || {
            let (room, bytes) = (store.room_for_parking(), |pid: &u32| {
                Size::of(*pid).own_bytes
            });
            let rest = bytes(&root).saturating_sub(omitted.iter().map(bytes).sum());
            // A program that is larger than the disk takes no room.
            let others = all.iter().filter(|pid| **pid != root).map(bytes);
            rest + others.filter(|bytes| *bytes <= room).sum::<u64>() <= room
        });
        if !fits.await? {
            return Err(Failure::declined(
                "store-full",
                "the disk has no room for all programs",
            ));
        }
        Ok(Drained {
            to: self.own(),
            is_parked: true,
            ..stays(program.clone(), "")
        })
    }

    /// The programs of one user that belong together. Blocks.
    pub(super) fn convoys(&self, tables: &Tables, programs: Vec<Program>) -> Vec<Vec<Program>> {
        let owners = ipc::owners();
        let shares_ipc = |&pid: &u32| {
            shared_by(&[pid], &proc::family(pid)).is_some()
                || matches!(wait(self.can_store(pid, &[])), Err(Failure::Refused(r)) if r.reason == Reason::SysvIpc)
        };
        let candidates = programs
            .iter()
            .filter(|program| owners.contains(&program.uid));
        let sharing_ipc = candidates
            .map(|program| program.pid)
            .filter(shares_ipc)
            .collect();
        self.grouped(tables, programs, &sharing_ipc)
    }

    /// Those of one user's programs that a park stores in one image with the program `root`.
    pub(crate) async fn parked_with(
        self: &Arc<Self>,
        root: u32,
        programs: Vec<Program>,
    ) -> Result<Vec<Program>, Failure> {
        let this = Arc::clone(self);
        let all = on_thread(move || Ok(this.convoys(&Tables::read(), programs))).await?;
        Ok(all
            .into_iter()
            .find(|convoy| convoy.iter().any(|program| program.pid == root))
            .unwrap_or_default())
    }
}
