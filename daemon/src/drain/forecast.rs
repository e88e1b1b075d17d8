// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells a user what a reboot would do to one of his programs: the dry run of a drain or a park, for that program alone.
//!
//! It runs with his rights and within his limits, and is no urgent work.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use unum_api::DEFAULT_SOCKET;
use unum_api::failure::Failure;

use super::local_files::Temporary;
use super::moves_of_drain::Moves;
use super::parking::warn_of_next_kernel;
use super::unmovable::Destination;
use super::{Drainer, Plan};
use crate::base::features::{self, Feature};
use crate::base::quota::Quota;
use crate::checkpoint::Images;
use crate::migration::route::Route;
use crate::placement::About;
use crate::placement::reports::{ToCaller, collecting, describe, send_all, stays, stays_in_unit};
use crate::process::idle_login::is_idle;
use crate::process::object::Object;
use crate::process::programs::{Here, Program};
use crate::process::{proc, ties};
use crate::this_node::blocking;
use crate::this_node::processes::Roles;
use crate::transport::messages::{Drained, Progress, Request};

const ANSWER_IN: Duration = Duration::from_mins(5);
/// The first protocol of daemons that has [`Request::WhyReboot`].
const SINCE_PROTOCOL: u32 = 15;
/// The open questions: two of each user, and 16 of all.
static OPEN: LazyLock<Quota<u32>> = LazyLock::new(|| Quota::new(2, 16));

/// The program that contains a process.
struct Subject {
    program: Program,
    /// All programs of its user, some of which may go together with it.
    of_user: Vec<Program>,
}

/// Finds the program of a process, or else reports why a reboot ends the process. Blocks.
fn find(here: &Here, pid: u32) -> Result<Subject, Box<Drained>> {
    find_among(here.programs(), pid, || {
        let above = proc::ancestors(pid);
        let mut in_units = here.in_other_units().into_iter();
        in_units
            .find(|one| above.contains(&one.0.pid))
            .map(stays_in_unit)
    })
}

/// The same with a list of programs. `in_unit` may know why the process is in none.
fn find_among(
    mut of_user: Vec<Program>,
    pid: u32,
    in_unit: impl FnOnce() -> Option<Drained>,
) -> Result<Subject, Box<Drained>> {
    let above = proc::ancestors(pid);
    let Some(program) = of_user.iter().find(|p| above.contains(&p.pid)).cloned() else {
        return Err(Box::new(in_unit().unwrap_or_else(|| Drained {
            why: "it is part of the system or of a login".to_owned(),
            ..describe(pid)
        })));
    };
    of_user.retain(|other| other.uid == program.uid && !is_idle(other.pid));
    if !of_user.contains(&program) {
        return Err(Box::new(stays(
            program,
            "nothing runs in this login: it lasts only if a park keeps its connection",
        )));
    }
    Ok(Subject { program, of_user })
}

fn unavailable(text: &str) -> Failure {
    Failure::Unavailable(text.to_owned())
}

/// Checks that the user may ask about a process of this machine. Returns its program, or sends the answer.
async fn subject(roles: Roles, about: About, to: &ToCaller) -> Result<Option<Subject>, Failure> {
    about.must_be_permitted()?;
    let found = blocking(move || find(&roles.here(Vec::new()), about.pid)).await?;
    permitted(found, about, to).await
}

async fn permitted(
    found: Result<Subject, Box<Drained>>,
    about: About,
    to: &ToCaller,
) -> Result<Option<Subject>, Failure> {
    match found {
        Ok(subject) => {
            About::new(subject.program.pid, about.user, false)
                .must_be_permitted()
                .map_err(|_| {
                    unavailable("a program of another user has started it: ask an administrator")
                })?;
            Ok(Some(subject))
        }
        Err(report) => {
            send_all(to, [(*report).into()]).await;
            Ok(None)
        }
    }
}

/// Returns the reports of `work`. A question stays open until its work has ended, also if the caller has stopped waiting.
async fn limited<F>(
    about: About,
    work: impl FnOnce(ToCaller) -> F + Send + 'static,
) -> Result<Vec<Progress>, Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let open = OPEN
        .enter(about.user.uid, about.user.is_admin)
        .ok_or_else(|| unavailable("too many questions about a reboot are open: try again"))?;
    let task = tokio::spawn(async move {
        let _open = open;
        let (done, reports) = collecting(|to| Box::pin(work(to))).await;
        done.map(|()| reports)
    });
    match tokio::time::timeout(ANSWER_IN, task).await {
        Ok(Ok(reports)) => reports,
        _ => Err(unavailable(
            "the dry run takes too long: a file system may not answer",
        )),
    }
}

/// The forecast on a machine without other nodes, which parks its programs. The process `asker` waits for it.
pub(crate) async fn of_park(
    images: Arc<Images>,
    about: About,
    asker: Option<u32>,
) -> Result<Vec<Progress>, Failure> {
    if !about.user.is_admin {
        features::require(Feature::Checkpoints)?;
    }
    limited(about, move |to| async move {
        about.must_be_permitted()?;
        let this = Arc::clone(&images);
        let look = move || {
            let above = proc::ancestors(about.pid);
            let here = Roles::default().here(Vec::new());
            let first = here
                .programs()
                .into_iter()
                .find(|program| above.contains(&program.pid));
            let uid = first.map_or_else(|| describe(about.pid).uid, |program| program.uid);
            let mut roster = this.roster(here, Some(uid));
            let staying = roster.staying.iter().find(|one| above.contains(&one.pid));
            let found = match staying {
                Some(report) => Err(Box::new(report.clone())),
                None => find_among(roster.programs.clone(), about.pid, || None),
            };
            roster.leave_logins();
            roster.terms.asker = asker.unwrap_or(0);
            (Arc::new(roster), found)
        };
        let (roster, found) = blocking(look).await?;
        let Some(Subject { program, of_user }) = permitted(found, about, &to).await? else {
            return Ok(());
        };
        let convoy = images.parked_with(program.pid, of_user).await?;
        images.park(about.user, (roster, convoy), true, &to).await?;
        warn_of_next_kernel(&to).await
    })
    .await
}

/// The connection to `ssid`, if only the process `asker` has one among `members`. Blocks.
fn connection_of(asker: u32, members: &[u32]) -> Option<Object> {
    let has_other = members
        .iter()
        .any(|pid| *pid != asker && ties::talks_to_daemon(*pid));
    (!has_other).then(|| Object::client_of(DEFAULT_SOCKET))
}

impl Drainer {
    /// The forecast for a drain of the node that runs the process. The process `asker` waits for it.
    pub(crate) async fn forecast(
        self: Arc<Self>,
        about: About,
        asker: Option<u32>,
    ) -> Result<Vec<Progress>, Failure> {
        limited(about, move |to| async move {
            let node = match self.placement.route(about.pid).await? {
                Route::Here | Route::TooOld => return self.forecast_here(about, asker, &to).await,
                Route::Nowhere => return Err(Failure::NoProcess(about.pid)),
                Route::Node(node) => node,
            };
            let release = self.placement.next(about, node)?.release();
            if release.is_some_and(|release| release.protocol < SINCE_PROTOCOL) {
                return Err(Failure::Unavailable(format!(
                    "{node} runs an older release, which cannot tell"
                )));
            }
            let request = Request::WhyReboot(about.pass_on(None, false));
            self.placement.relay_reports(node, request, &to).await
        })
        .await
    }

    async fn forecast_here(
        &self,
        about: About,
        asker: Option<u32>,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        // The moves of a drain would wait while the user's files are listed.
        if !about.user.is_admin && self.must_be_cordoned().is_ok() {
            return Err(unavailable(
                "its node is cordoned, and may be in a drain: ask later",
            ));
        }
        let roles = self.node.roles().await?;
        let Some(Subject { program, of_user }) = subject(roles, about, to).await? else {
            return Ok(());
        };
        let moves = &Moves::new(self.node.own(), about.user, true, false, None);
        let (attached, _) = self.detach_tmux_clients(true).await?;
        moves.ledger().attached = attached;
        let plan = Plan {
            dry_run: true,
            ..Plan::default()
        };
        let Some(program) = Destination::Nodes(self, moves)
            .settle_unmovable(&plan, vec![program], to)
            .await
            .pop()
        else {
            return Ok(());
        };
        let (convoys, _) = self.convoys(about.user, of_user).await?;
        let (convoy, scattered) = match convoys.into_iter().find(|all| all.contains(&program)) {
            Some(convoy) => (convoy, Vec::new()),
            None => self.movable(moves, vec![program], to).await,
        };
        if !scattered.is_empty() {
            return Err(unavailable(
                "its program has processes on other nodes: whether it can move shows only when they have come home",
            ));
        }
        let members = Vec::from_iter(convoy.iter().flat_map(|program| proc::family(program.pid)));
        let look = move || {
            let mut temporary = Temporary::default();
            temporary.look(&members);
            (
                temporary,
                asker.and_then(|asker| connection_of(asker, &members)),
            )
        };
        let (temporary, asking) = blocking(look).await?;
        moves.ledger().asking = asking;
        let programs = self.drain_convoy(moves, convoy, to).await;
        let mut reports = Vec::from_iter(programs.into_iter().map(Progress::from));
        reports.extend(moves.ledger().temporary(&temporary));
        send_all(to, reports).await;
        Ok(())
    }
}
