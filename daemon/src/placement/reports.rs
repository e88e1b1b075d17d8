// SPDX-License-Identifier: MIT OR Apache-2.0

//! Work that moves many programs, and reports to its caller what becomes of each.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use unum_api::admin::DrainedProgram;
use unum_api::failure::{Failure, Refusal, hint};

use super::Placement;
use crate::base::priority::urgent;
use crate::migration::companions::MAX_OMITTED;
use crate::migration::plan::memory;
use crate::migration::progress::{LOOK_EVERY, Meter, Size};
use crate::process::proc;
use crate::process::programs::Program;
use crate::process::service::Service;
use crate::this_node::blocking;
use crate::transport::messages::{Answer, Done, Drained, Progress, Request, Transfer, plan};
use crate::transport::peer::Replies;

/// Programs that move at the same time.
const AT_ONCE: usize = 4;
/// Reports that can wait to be sent.
const MAX_REPORTS: usize = 64;
/// Longest wait for the next report of another node. It reports all the time while memory flows.
const REPORT_IN: Duration = Duration::from_secs(900);

/// The programs of a node that is being drained, as soon as it has done with each. At last the reason if that failed.
pub type Reports = mpsc::Receiver<Result<Progress, Failure>>;

/// Where the reports go.
pub(crate) type ToCaller = mpsc::Sender<Result<Progress, Failure>>;

/// Begins work that reports what it has done. It continues if nobody receives the reports any more.
pub(crate) fn reporting<F>(work: impl FnOnce(ToCaller) -> F) -> Reports
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (sender, reports) = mpsc::channel(MAX_REPORTS);
    let work = urgent(work(sender.clone()));
    tokio::spawn(async move {
        if let Err(f) = work.await {
            let _ = sender.send(Err(f)).await;
        }
    });
    reports
}

/// Does a part of such work, and passes its reports on. Also returns the programs that it has reported as staying.
pub(crate) async fn noting_who_stays<F: Future>(
    to: &ToCaller,
    work: impl FnOnce(ToCaller) -> F,
) -> (F::Output, BTreeSet<u32>) {
    let (sender, mut reports): (ToCaller, Reports) = mpsc::channel(MAX_REPORTS);
    let pass_on = async {
        let mut staying = BTreeSet::new();
        while let Some(report) = reports.recv().await {
            let program = report.as_ref().ok().and_then(|r| r.program.as_ref());
            staying.extend(program.filter(|p| p.to == 0).map(|p| p.pid));
            let _ = to.send(report).await;
        }
        staying
    };
    tokio::join!(work(sender), pass_on)
}

/// Does a part of such work, and returns its reports instead of passing them on.
pub(crate) async fn collecting<F: Future>(
    work: impl FnOnce(ToCaller) -> F,
) -> (F::Output, Vec<Progress>) {
    let (sender, mut reports): (ToCaller, Reports) = mpsc::channel(MAX_REPORTS);
    let collect = async {
        let mut all = Vec::new();
        while let Some(report) = reports.recv().await {
            all.extend(report);
        }
        all
    };
    tokio::join!(work(sender), collect)
}

pub(crate) async fn send_all(to: &ToCaller, reports: impl IntoIterator<Item = Progress>) {
    for report in reports {
        let _ = to.send(Ok(report)).await;
    }
}

/// Passes the reports on to the node that has asked for the work.
pub(crate) async fn answer_with(
    mut reports: Reports,
    replies: &Replies,
) -> Result<Answer, Failure> {
    while let Some(report) = reports.recv().await {
        replies.report(report?).await;
    }
    Ok(Answer::Done(Done {}))
}

/// Moves programs, several at the same time, and reports what became of each. `move_one` returns nothing for one that has ended.
pub(crate) async fn move_each<T, F>(programs: Vec<T>, to: &ToCaller, move_one: impl Fn(T) -> F)
where
    F: Future<Output: IntoIterator<Item = Drained, IntoIter: Send> + Send> + Send + 'static,
{
    let room = Arc::new(Semaphore::new(AT_ONCE));
    let mut moves = JoinSet::new();
    for program in programs {
        let (room, to, moved) = (Arc::clone(&room), to.clone(), move_one(program));
        moves.spawn(async move {
            let _turn = room.acquire().await;
            for report in urgent(moved).await {
                let _ = to.send(Ok(report.into())).await;
            }
        });
    }
    while moves.join_next().await.is_some() {}
}

/// The beginning of the report about a process of which this node has a task.
pub(crate) fn describe(pid: u32) -> Drained {
    Drained {
        pid,
        comm: proc::comm(pid),
        uid: proc::uids(pid).first().copied().unwrap_or_default(),
        ..Drained::default()
    }
}

/// The report about a program that does not move.
pub(crate) fn stays(program: Program, why: &str) -> Drained {
    Drained {
        pid: program.pid,
        comm: program.comm,
        uid: program.uid,
        why: why.to_owned(),
        ..Drained::default()
    }
}

/// The report about a program whose move has failed, or would fail.
pub(crate) fn stays_for(program: Program, failure: &Failure) -> Drained {
    Drained {
        reason: failure.declined_as().unwrap_or_default().to_owned(),
        ..stays(program, &failure.to_string())
    }
}

/// The report about a person's program in a unit of the machine.
pub(crate) fn stays_in_unit((program, cgroup): (Program, String)) -> Drained {
    let why = match Service::of_cgroup(&cgroup) {
        Some(service) => format!(
            "it runs in {service}, which moves only with `--service {}`",
            service.unit()
        ),
        None => format!("it runs in {cgroup}, which no drain moves"),
    };
    stays(program, &why)
}

/// The warning that the process `top` is ended together with its descendants. Blocks.
pub(crate) fn ending(top: u32, verb: &str, cause: &Refusal) -> Progress {
    let name = |pid| format!("{pid} {}", proc::comm(pid).escape_debug());
    let family = proc::family(top);
    let mut names = Vec::from_iter(family.iter().copied().take(MAX_OMITTED).map(name));
    names.extend(family.get(MAX_OMITTED).map(|_| "and more".to_owned()));
    let loss = format!("the drain {verb} {}", names.join(", "));
    let line = proc::command_line(top).unwrap_or_default();
    let line = String::from_utf8_lossy(&line).replace('\0', " ");
    let line = String::from_iter(line.trim().chars().take(80));
    let (hint, line) = (hint(cause.reason), line.escape_debug());
    Progress {
        warning: format!("{loss}, because of {cause}; {hint}. Its command: {line}"),
        loss,
        uid: proc::uids(top).first().copied(),
        ends: Some(top),
        ..Progress::default()
    }
}

/// A report about a program as Varlink has it.
pub(crate) fn for_client(p: Drained) -> DrainedProgram {
    DrainedProgram {
        pid: p.pid,
        comm: p.comm,
        uid: p.uid,
        plan: plan::for_client(p.plan),
        to: (p.to != 0).then_some(p.to),
        ended: p.ended.then_some(true),
        parked: p.is_parked.then_some(true),
        stopped_us: p.stopped_us,
        why: (!p.why.is_empty()).then_some(p.why),
        reason: (!p.reason.is_empty()).then_some(p.reason),
        note: (!p.note.is_empty()).then_some(p.note),
        memory_bytes: (p.memory_bytes != 0).then_some(p.memory_bytes),
    }
}

pub(crate) fn warns(warning: String) -> Progress {
    Progress {
        warning,
        ..Progress::default()
    }
}

/// A warning that concerns one user.
pub(crate) fn warns_user(uid: u32, warning: String) -> Progress {
    Progress {
        uid: Some(uid),
        ..warns(warning)
    }
}

/// A report of something that does no harm.
pub(crate) fn notes(note: String) -> Progress {
    Progress {
        note,
        ..Progress::default()
    }
}

impl Placement {
    /// Does `work`, and meanwhile reports the memory that this node transfers. `flowed` gets each period in which there was some.
    pub(crate) async fn metering<T>(
        &self,
        to: &ToCaller,
        flowed: impl Fn(Duration),
        work: impl Future<Output = T>,
    ) -> T {
        let report = async {
            let (mut meter, mut before) = (Meter::default(), 0);
            let node = self.node.own().get().into();
            loop {
                let began = Instant::now();
                sleep(LOOK_EVERY).await;
                let (done_bytes, left_bytes) =
                    meter.look(&self.node.module, &self.outgoing.sizes).await;
                if std::mem::replace(&mut before, done_bytes) < done_bytes {
                    flowed(began.elapsed());
                    let _ = to.try_send(Ok(Transfer {
                        node,
                        done_bytes,
                        left_bytes,
                    }
                    .into()));
                }
            }
        };
        tokio::select! {
            done = work => done,
            never = report => never,
        }
    }

    /// Counts the memory of convoys as left to transfer. It is a rough figure until the move of each begins.
    pub(crate) async fn sized(
        &self,
        convoys: Vec<Vec<Program>>,
    ) -> Result<Vec<(Size, Vec<Program>)>, Failure> {
        let sizes = self.outgoing.sizes.clone();
        let size = move |convoy: Vec<Program>| {
            let pids = Vec::from_iter(convoy.iter().flat_map(|p| proc::family(p.pid)));
            let root = convoy.first().map_or(0, |p| p.pid);
            (sizes.expect(root, memory::private_bytes(&pids)), convoy)
        };
        blocking(move || convoys.into_iter().map(size).collect()).await
    }

    /// Has another node move programs, and passes its reports on.
    pub(crate) async fn relay_reports(
        &self,
        node: NodeId,
        request: Request,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let unknown = || Failure::NoNode(node.to_string());
        let peer = self.node.peer(node).ok_or_else(unknown)?;
        let mut answers = peer.ask(request).await?;
        loop {
            match timeout(REPORT_IN, answers.recv()).await {
                Ok(Some(Answer::Progress(p))) => drop(to.send(Ok(p)).await),
                Ok(Some(Answer::Done(_))) => return Ok(()),
                Ok(Some(Answer::Failed(f))) => return Err(f.into()),
                _ => {
                    return Err(Failure::Unavailable(format!(
                        "lost contact with {node}, which may still move programs"
                    )));
                }
            }
        }
    }
}
