// SPDX-License-Identifier: MIT OR Apache-2.0

//! Prepares for the programs that arrive with the first one of a convoy.

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{MAX_COMPANIONS, ProcRecord, Reason};
use unum_api::failure::Failure;

use super::IncomingMigrations;
use crate::migration::sessions::GuestMounts;
use crate::migration::stub::NewStub;
use crate::process::clocks::Clocks;
use crate::transport::messages::Companion;

/// A companion that may arrive.
pub(super) struct Admitted {
    pub(super) pid: u32,
    clocks: String,
    pub(super) mounts: Option<GuestMounts>,
}

impl Admitted {
    /// Its stub, beside that of the first program.
    pub(super) fn stub(&self, first: &NewStub) -> NewStub {
        NewStub {
            pid: self.pid,
            clocks: self.clocks.clone(),
            mounts: self.mounts.clone(),
            ..first.clone()
        }
    }
}

impl IncomingMigrations {
    /// Checks the companions of a program of `home`, whose clocks were `first` when those of this node were `now`.
    pub(super) async fn admit_companions(
        &self,
        all: &[Companion],
        (from, home, has_stub): (NodeId, NodeId, bool),
        (first, now): (Clocks, Clocks),
        records: &[ProcRecord],
        user: &crate::sys::FileUser,
    ) -> Result<Vec<Admitted>, Failure> {
        let mut admitted = Vec::new();
        for one in all {
            let record = records.iter().find(|r| r.pid.get() == one.pid);
            if all.len() > MAX_COMPANIONS
                || !super::request::fits(one.pid, home, from == self.own)
                || self.admit(one.pid, (from, home), record)? != has_stub
            {
                let text = format!("process {} cannot arrive with the others", one.pid);
                return Err(Failure::refused(Reason::TargetRefused, text));
            }
            let clocks = Clocks {
                monotonic_ns: first.monotonic_ns.saturating_add(one.monotonic_ns),
                boottime_ns: first.boottime_ns.saturating_add(one.boottime_ns),
            };
            admitted.push(Admitted {
                pid: one.pid,
                clocks: clocks.offsets_from(&now),
                mounts: self
                    .mounts_for(one.pid, has_stub, one.session.clone(), user)
                    .await?,
            });
        }
        Ok(admitted)
    }
}
