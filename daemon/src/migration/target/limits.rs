// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives an arriving job the limits of its [`cgroups`].

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, Reason};
use unum_api::failure::{Cause, Failure, Refusal};

use super::IncomingMigrations;
use crate::migration::cgroups::place::{self, Members};
use crate::migration::plan::capacity::{no_room, room_within};
use crate::migration::user_scope::UserScope;
use crate::migration::{cgroups, logins};
use crate::module::failure;
use crate::process::cgroup_limits::directory;
use crate::process::proc;
use crate::this_node::blocking;
use crate::transport::messages::plan::{Cgroup, Fit, Needs};
use crate::transport::messages::{Prepare, Prepared};

/// The roots of the expected arrivals, with the members that have yet to enter their cgroups, by their tokens.
pub(super) type Unplaced = Mutex<BTreeMap<u64, (Vec<u32>, Members)>>;

/// An arrival with limits.
struct Job {
    own: NodeId,
    roots: Vec<u32>,
    scope: UserScope,
    needs: Box<Needs>,
    /// Whether it returns to its deputies, which have kept their cgroups.
    has_deputies: bool,
    is_restart: bool,
}

impl Job {
    /// Prepares its cgroups, unless this is a rehearsal, and adds to `fit` what it will find. Blocks.
    fn prepare(&self, fit: &mut Fit, is_rehearsal: bool) -> Result<Members, Failure> {
        let mut members = Members::default();
        fit.knows_cgroups = true;
        fit.cgroup_notes = cgroups::notes(&self.needs.cgroups);
        for group in &self.needs.cgroups {
            let cgroup = if self.has_deputies {
                group
                    .trees
                    .iter()
                    .chain(&group.members)
                    .next()
                    .map(|pid| proc::cgroup(*pid))
            } else {
                let planned = place::destination(&group.origin, self.scope);
                self.must_have_room(group, &planned, fit)?;
                match is_rehearsal {
                    true => Some(planned),
                    false => self.enter(group, &mut members).map_err(|e| {
                        let advice = if self.is_restart {
                            "; an administrator's --force drops them"
                        } else {
                            ""
                        };
                        let text = format!(
                            "{} cannot give it the limits of {}: {e}{advice}",
                            self.own,
                            group.present.escape_debug()
                        );
                        Failure::Refused(Refusal {
                            cause: Cause::Limits,
                            ..Refusal::new(Reason::TargetRefused, text)
                        })
                    })?,
                }
            };
            let Some(cgroup) = cgroup.filter(|_| !group.limits.is_empty()) else {
                continue;
            };
            fit.cgroup_notes.extend(place::difference(group, &cgroup));
            if let Some(pid) = group
                .members
                .first()
                .filter(|_| !self.is_restart && !self.has_deputies)
            {
                fit.cgroup_notes.push(format!(
                    "the limits of process {pid} count only from its arrival on"
                ));
            }
            for (file, is_unopened) in self.needs.open.iter().zip(&mut fit.unopened) {
                if let Some(name) = place::file_in(&group.present, &file.path) {
                    *is_unopened = cgroup != group.present
                        || !is_rehearsal && !directory(&cgroup).join(name).exists();
                }
            }
        }
        Ok(members)
    }

    /// Moves the stubs of `group` into its cgroup, and returns that.
    fn enter(&self, group: &Cgroup, members: &mut Members) -> io::Result<Option<String>> {
        let mut cgroup = members.expect(group, self.scope)?;
        for &root in &self.roots {
            if group.trees.contains(&root) && !group.limits.is_empty() {
                cgroup = Some(place::enter(group, self.scope, root, 0)?);
            }
            if logins::is_possible() {
                logins::note(self.scope.uid, root);
            }
        }
        Ok(cgroup)
    }

    /// In a live move, the pages arrive after the commit, when a limit that is too low can only end in a kill.
    fn must_have_room(&self, group: &Cgroup, cgroup: &str, fit: &Fit) -> Result<(), Failure> {
        if self.is_restart || group.limits.is_empty() {
            return Ok(());
        }
        let bytes = match group.trees == self.roots {
            true if self.needs.for_good => fit.bytes,
            // Shared memory may become a segment, and stay where it is.
            true => fit.bytes.saturating_sub(self.needs.shared_bytes),
            false => group.private_bytes.min(self.needs.private_bytes),
        };
        match room_within(cgroup, &group.limits) {
            room if bytes > room => Err(no_room(self.own, bytes, room, cgroup.rsplit('/').next())),
            _ => Ok(()),
        }
    }
}

impl IncomingMigrations {
    /// Like [`Self::receive`], and prepares the cgroups of the request.
    pub(super) async fn receive_with_limits(
        self: &Arc<Self>,
        from: NodeId,
        request: Prepare,
        is_rehearsal: bool,
    ) -> Result<Prepared, Failure> {
        let Some(needs) = request
            .needs
            .as_ref()
            .filter(|needs| !needs.cgroups.is_empty())
            .cloned()
        else {
            return self.receive(from, request, is_rehearsal).await;
        };
        place::check(&needs.cgroups)?;
        place::must_shed_none(&needs.cgroups)?;
        let Prepare { token, pid, .. } = request;
        let scope = UserScope::of(&request, self.own);
        let record = self
            .module
            .process(pid)
            .await
            .map_err(|e| failure(pid, e))?;
        let job = Job {
            own: self.own,
            roots: [pid]
                .into_iter()
                .chain(request.companions.iter().map(|one| one.pid))
                .collect(),
            scope,
            needs,
            has_deputies: scope.is_home && record.is_some_and(|r| r.at_home.get() == HOME_DEPUTIES),
            is_restart: from == self.own,
        };
        let mut prepared = self.receive(from, request, is_rehearsal).await?;
        let incoming = Arc::clone(self);
        let prepare = move || {
            let members = job.prepare(prepared.fit.get_or_insert_default(), is_rehearsal)?;
            if !is_rehearsal {
                incoming
                    .unplaced
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(token, (job.roots, members));
            }
            Ok(prepared)
        };
        let result = blocking(prepare).await.flatten();
        if result.is_err() && !is_rehearsal {
            self.settle(token).await;
        }
        result
    }

    fn take_unplaced(&self, token: u64) -> Option<(Vec<u32>, Members)> {
        self.unplaced
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&token)
    }

    /// Moves the members of a restart into their cgroups, once the module has built them. Blocks.
    pub(crate) fn place_members(&self, token: u64) -> io::Result<()> {
        self.take_unplaced(token)
            .map_or(Ok(()), |(roots, members)| members.place(&roots))
    }

    /// The same at the end of a live move, when it cannot be refused any more.
    pub(super) fn place_arrived(&self, token: u64) {
        if let Some((roots, members)) = self.take_unplaced(token) {
            tokio::task::spawn_blocking(move || {
                if let Err(e) = members.place(&roots) {
                    tracing::error!(pid = roots[0], "a member runs without its limits: {e}");
                }
            });
        }
    }
}
