// SPDX-License-Identifier: MIT OR Apache-2.0

//! Forms the convoys of a drain and of the way back. Programs that cannot move together move one by one.

use std::collections::BTreeSet;

use ssi::proto::uapi::{HOME_DEPUTIES, MAX_COMPANIONS, Reason};
use unum_api::failure::Failure;

use super::Drainer;
use crate::base::user::User;
use crate::migration::companions::{Companions, convoys};
use crate::migration::intent::Intent;
use crate::placement::About;
use crate::placement::reports::stays_for;
use crate::process::bonds::{Tables, Uses, groups};
use crate::process::programs::Program;
use crate::process::{ipc, proc};
use crate::this_node::blocking;
use crate::transport::messages::Drained;

/// The request to move these programs for good, in one image.
pub(super) fn about(user: User, convoy: &[Program]) -> Result<About, Failure> {
    let pids = Vec::from_iter(convoy.iter().map(|p| p.pid));
    let (first, others) = pids.split_first().ok_or(Failure::NoProcess(0))?;
    let too_many = || {
        Failure::refused(
            Reason::TooLarge,
            format!("more than {} programs belong together", MAX_COMPANIONS + 1),
        )
    };
    Ok(About {
        intent: Intent::DRAIN,
        companions: Companions::new(others).ok_or_else(too_many)?,
        ..About::new(*first, user, false)
    })
}

/// Notes in the report about a program with which others it moves, or why it does not.
fn note(report: &mut Drained, convoy: &[Program], failure: Option<&Failure>) {
    let others = convoy.iter().filter(|p| p.pid != report.pid);
    let mut others = others.map(|p| p.pid.to_string());
    let mut named = Vec::from_iter(others.by_ref().take(5)).join(", ");
    if others.next().is_some() {
        named += " and more";
    }
    let text = match failure {
        _ if named.is_empty() => return,
        None => format!("together with {named}"),
        Some(why) => format!("not together with {named}: {why}"),
    };
    if report.to == 0 {
        report.why = format!("{}; {text}", report.why);
    } else {
        let between = if report.note.is_empty() { "" } else { "; " };
        report.note = format!("{text}{between}{}", report.note);
    }
}

/// Whether a program may have been refused only for what it shares with others.
fn may_need_others(failure: &Failure) -> bool {
    let shared = [
        Reason::SharedMapping,
        Reason::FileKind,
        Reason::FileLock,
        Reason::SysvIpc,
    ];
    matches!(failure, Failure::Refused(r) if shared.contains(&r.reason))
}

/// Whether a convoy was refused for being one. Nothing else parts programs that can as well stay where they are.
pub(super) fn is_impossible(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(r) if [Reason::TooLarge, Reason::OlderModule].contains(&r.reason))
}

/// What a refusal is about. The process is left out, because a refusal does not name the first one.
fn obstacle(failure: &Failure) -> Option<(Reason, u64, &str)> {
    let Failure::Refused(r) = failure else {
        return None;
    };
    Some((r.reason, r.detail, r.object()))
}

impl Drainer {
    /// The programs that cannot take their System V objects along alone. Only the module knows who has asked for their IDs.
    async fn sharing_ipc(
        &self,
        user: User,
        programs: &[Program],
    ) -> Result<BTreeSet<u32>, Failure> {
        let owners = blocking(ipc::owners).await?;
        let mut sharing = BTreeSet::new();
        for program in programs {
            if !owners.contains(&program.uid) {
                continue;
            }
            let alone = about(user, std::slice::from_ref(program))?;
            let answer = self.placement.why(alone, None).await;
            if matches!(answer, Err(Failure::Refused(r)) if r.reason == Reason::SysvIpc) {
                sharing.insert(program.pid);
            }
        }
        Ok(sharing)
    }

    /// Leaves out the programs of a group that stay in any company. They must not keep the others apart.
    async fn without_staying(
        &self,
        user: User,
        group: Vec<(Program, Uses)>,
    ) -> Result<Vec<(Program, Uses)>, Failure> {
        let (mut able, mut doubtful) = (Vec::new(), Vec::new());
        for one in group {
            let alone = about(user, std::slice::from_ref(&one.0))?;
            match self.placement.why(alone, None).await {
                Ok(_) => {}
                Err(f) if may_need_others(&f) => doubtful.push((one.0.pid, f)),
                Err(_) => continue,
            }
            able.push(one);
        }
        while !doubtful.is_empty() {
            let all = Vec::from_iter(able.iter().map(|one| one.0.clone()));
            let Ok(all) = about(user, &all) else { break };
            let Err(f) = self.placement.why(all, None).await else {
                break;
            };
            let Some(k) = doubtful.iter().position(|d| obstacle(&d.1) == obstacle(&f)) else {
                break;
            };
            let (pid, _) = doubtful.remove(k);
            able.retain(|one| one.0.pid != pid);
        }
        Ok(able)
    }

    /// Sorts programs that run here into convoys, and those that move alone or not at all.
    pub(super) async fn convoys(
        &self,
        user: User,
        programs: Vec<Program>,
    ) -> Result<(Vec<Vec<Program>>, Vec<Program>), Failure> {
        if programs.len() < 2 {
            return Ok((Vec::new(), programs));
        }
        let records = self.node.records().await?.into_iter();
        let detached = records.filter(|r| r.at_home.get() != HOME_DEPUTIES);
        let detached = BTreeSet::from_iter(detached.map(|r| r.pid.get()));
        let sharing_ipc = self.sharing_ipc(user, &programs).await?;
        let all = programs.clone();
        let find = move || {
            convoys(
                &Tables::read(),
                all,
                [&detached, &BTreeSet::new()],
                &sharing_ipc,
            )
        };
        let mut convoys = Vec::new();
        for group in blocking(find)
            .await?
            .into_iter()
            .filter(|group| group.len() > 1)
        {
            let able = self.without_staying(user, group).await?;
            let found = groups(able).into_iter().filter(|group| group.len() > 1);
            convoys.extend(found.map(|group| Vec::from_iter(group.into_iter().map(|one| one.0))));
        }
        let together = BTreeSet::from_iter(convoys.iter().flatten().map(|p| p.pid));
        let alone = programs.into_iter().filter(|p| !together.contains(&p.pid));
        Ok((convoys, alone.collect()))
    }
}

/// Has `move_all` move a convoy. If that fails, it tries again without the programs that have ended, and then with each alone,
/// if they `may_part` for that reason.
pub(super) async fn or_one_by_one<F>(
    mut convoy: Vec<Program>,
    may_part: impl Fn(&Failure) -> bool,
    move_all: impl Fn(Vec<Program>) -> F,
) -> Vec<Drained>
where
    F: Future<Output = Result<Vec<Drained>, Failure>>,
{
    let mut failure = None;
    while convoy.len() > 1 && failure.is_none() {
        match move_all(convoy.clone()).await {
            Ok(mut reports) => {
                reports
                    .iter_mut()
                    .for_each(|report| note(report, &convoy, None));
                return reports;
            }
            Err(f) => {
                let ended = convoy.extract_if(.., |p| !proc::is_alive(p.pid)).count();
                failure = (ended == 0).then_some(f);
            }
        }
    }
    if let Some(f) = failure.as_ref().filter(|f| !may_part(f)) {
        let stays = |program: &Program| {
            let mut report = stays_for(program.clone(), f);
            note(&mut report, &convoy, None);
            report
        };
        return convoy.iter().map(stays).collect();
    }
    let mut reports = Vec::new();
    for program in &convoy {
        match move_all(vec![program.clone()]).await {
            Ok(report) => reports.extend(report),
            // It has ended meanwhile.
            Err(Failure::NoProcess(_)) => {}
            Err(f) => reports.push(stays_for(program.clone(), &f)),
        }
    }
    reports
        .iter_mut()
        .for_each(|report| note(report, &convoy, failure.as_ref()));
    reports
}
