// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a park does when the image of a convoy fails: it gives up as little as it can, and tries the rest again.

use std::collections::BTreeSet;
use std::sync::Arc;

use ssi::proto::uapi::Reason;
use unum_api::failure::{Cause, Failure, Refusal};

use super::Park;
use crate::checkpoint::error::Error;
use crate::checkpoint::lock;
use crate::placement::reports::{ending, notes, send_all, stays, warns_user};
use crate::process::programs::Program;
use crate::process::{job, proc, wrappers};
use crate::transport::messages::Drained;

/// The most jobs that are ended for one convoy. A program may start them again and again.
const MAX_ENDED: usize = 16;

type Convoys = Vec<Vec<Program>>;

/// The process that no image can have, whatever else is in it, and why.
fn culprit(failure: &Failure) -> Option<(u32, Refusal)> {
    use Reason::{
        Compat, Confined, FileKind, Namespace, Scheduling, Seccomp, SharedMapping, SpecialMapping,
        Traced,
    };
    let lasting = [
        Compat,
        Confined,
        FileKind,
        Namespace,
        Scheduling,
        Seccomp,
        SharedMapping,
        SpecialMapping,
        Traced,
    ];
    match failure {
        Failure::Refused(refusal) if lasting.contains(&refusal.reason) => {
            Some((refusal.member?, refusal.clone()))
        }
        _ => None,
    }
}

impl Park {
    /// Returns the convoys to try next. `ended` counts the jobs that were ended for them.
    pub(super) async fn after_failure(
        &self,
        convoy: Vec<Program>,
        error: Error,
        ended: &mut usize,
    ) -> Convoys {
        let is_wrapper = |one: &Program| self.wrappers.contains(&one.pid);
        let culprit = culprit(&error.0);
        let above = culprit
            .as_ref()
            .map(|one| proc::ancestors(one.0))
            .unwrap_or_default();
        let unfit = convoy
            .iter()
            .find(|one| !is_wrapper(one) && above.contains(&one.pid));
        if let Some(((pid, why), unfit)) = culprit.zip(unfit.cloned()) {
            let top = job::first_of(pid, unfit.pid);
            let may_end = self.roster.terms.may_end;
            let has_rest = may_end && top != unfit.pid && *ended < MAX_ENDED;
            if has_rest && !self.is_dry {
                *ended += 1;
                let (family, report) = (proc::family(top), ending(top, "has ended", &why));
                job::end_waiters(pid, top);
                job::end(&family).await;
                send_all(&self.to, [report]).await;
                return vec![convoy];
            }
            let mut rest = convoy;
            rest.retain(|one| one.pid != unfit.pid);
            let rest = self
                .without_wrappers(rest, |pid| above.contains(&pid), &error.0)
                .await;
            if has_rest {
                lock(&self.state).due.remove(&unfit.pid);
                let kept = Drained {
                    to: self.images.own(),
                    is_parked: true,
                    ..stays(unfit, "")
                };
                send_all(&self.to, [ending(top, "would end", &why), kept.into()]).await;
                return rest;
            }
            self.report(vec![unfit], Err(error)).await;
            // By such a file it may wait for a program that is parked, which looks like an end. Others get SIGTERM from systemd.
            let may_wait = why.reason == Reason::FileKind && why.cause != Cause::Device;
            if may_end && may_wait && !self.is_dry {
                job::end_waiters(pid, top);
            }
            return rest;
        }
        if convoy.iter().any(is_wrapper) {
            self.without_wrappers(convoy, |_| true, &error.0).await
        } else if convoy.len() > 1 {
            let pid = convoy[0].pid;
            tracing::warn!(
                pid,
                "programs that belong together are parked apart: {}",
                error.0
            );
            self.split(convoy).await
        } else {
            self.report(convoy, Err(error)).await;
            Vec::new()
        }
    }

    /// Gives up the wrappers for which `is_lost` is true, and returns the convoys of the rest.
    async fn without_wrappers(
        &self,
        convoy: Vec<Program>,
        is_lost: impl Fn(u32) -> bool,
        failure: &Failure,
    ) -> Convoys {
        let is_lost = |one: &Program| self.wrappers.contains(&one.pid) && is_lost(one.pid);
        let (lost, rest): (Vec<_>, Vec<_>) = convoy.into_iter().partition(is_lost);
        for Program { pid, uid, comm, .. } in lost {
            let is_login = wrappers::is_login(pid);
            {
                let state = &mut *lock(&self.state);
                state.due.remove(&pid);
                state.schedulers.extend((!is_login).then_some(pid));
            }
            if proc::is_alive(pid) {
                let verb = if self.is_dry { "may not be" } else { "is not" };
                let what = if is_login { "the login " } else { "" };
                let text = format!("{what}{pid} {comm} of user {uid} {verb} kept: {failure}");
                tracing::info!("{text}");
                // An administrator who has switched that off expects it.
                let is_harm = is_login
                    && self.roster.terms.is_for_reboot
                    && failure.declined_as() != Some("switched-off");
                send_all(
                    &self.to,
                    [if is_harm {
                        warns_user(uid, text)
                    } else {
                        notes(text)
                    }],
                )
                .await;
            }
        }
        let (tables, programs) = (Arc::clone(&self.tables), rest.clone());
        let parts = self.step(move |images| Ok(images.convoys(&tables, programs)));
        parts.await.unwrap_or_else(|_| singly(rest))
    }

    /// The parts of a convoy. System V objects also join programs that share none, so those are parted first.
    async fn split(&self, convoy: Vec<Program>) -> Convoys {
        let (tables, programs) = (Arc::clone(&self.tables), convoy.clone());
        let parts =
            self.step(move |images| Ok(images.grouped(&tables, programs, &BTreeSet::new())));
        match parts.await {
            Ok(parts) if parts.len() > 1 => parts,
            _ => singly(convoy),
        }
    }
}

fn singly(programs: Vec<Program>) -> Convoys {
    programs.into_iter().map(|one| vec![one]).collect()
}
