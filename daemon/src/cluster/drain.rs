// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains a node: the programs of users move to other nodes and live on there without it, so that it can be rebooted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, STATE_AWAY};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use unum_api::choice::Policy;
use unum_api::failure::Failure;
use unum_state::Command;

use super::{About, Cluster, blocking};
use crate::base::next_kernel;
use crate::base::user::User;
use crate::module::failure;
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::transport::liveness::State;
use crate::transport::messages::{Answer, Done, Drain, Drained, Process, Progress, Request};
use crate::transport::peer::Replies;

/// Programs that move at the same time.
const AT_ONCE: usize = 4;
/// Reports that can wait to be sent.
const MAX_REPORTS: usize = 64;
/// Longest wait for the next report of another node. A program with much memory takes this long.
const REPORT_IN: Duration = Duration::from_secs(900);
/// How long the cluster may take to do without the vote of a node.
const VOTE_IN: Duration = Duration::from_secs(30);
/// Longest wait for memory that is on its way.
const MEMORY_IN: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(200);

/// A process and its ancestors.
pub(super) fn ancestors(pid: u32) -> BTreeSet<u32> {
    let mut all = BTreeSet::new();
    let mut at = Some(pid);
    while let Some(pid) = at.filter(|pid| *pid > 1 && all.insert(*pid)) {
        at = proc::parent(pid);
    }
    all
}

/// How a node is to be drained.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plan {
    /// Only say which programs would move.
    pub dry_run: bool,
    /// A process whose program stays; 0 if there is none.
    pub spare: u32,
    /// After this time, no other move begins.
    pub within: Option<Duration>,
    /// Whether the node takes programs again, and gets these back, when it has booted.
    pub until_boot: bool,
}

/// The programs of a node that is being drained, as soon as it has done with each. At last the reason if that failed.
pub type Reports = mpsc::Receiver<Result<Progress, Failure>>;

/// Where the reports go.
pub(super) type ToCaller = mpsc::Sender<Result<Progress, Failure>>;

/// Begins work that reports what it has done. It continues if nobody receives the reports any more.
pub(super) fn reporting<F>(work: impl FnOnce(ToCaller) -> F) -> Reports
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (sender, reports) = mpsc::channel(MAX_REPORTS);
    let work = work(sender.clone());
    tokio::spawn(async move {
        if let Err(f) = work.await {
            let _ = sender.send(Err(f)).await;
        }
    });
    reports
}

/// Passes the reports on to the node that has asked for the work.
pub(super) async fn answer_with(
    mut reports: Reports,
    replies: &Replies,
) -> Result<Answer, Failure> {
    while let Some(report) = reports.recv().await {
        replies.report(report?).await;
    }
    Ok(Answer::Done(Done {}))
}

/// Moves programs, several at the same time, and reports what became of each. `move_one` returns nothing for one that has ended.
pub(super) async fn move_each<T, F>(programs: Vec<T>, to: &ToCaller, move_one: impl Fn(T) -> F)
where
    F: Future<Output = Option<Drained>> + Send + 'static,
{
    let room = Arc::new(Semaphore::new(AT_ONCE));
    let mut moves = JoinSet::new();
    for program in programs {
        let (room, to, moved) = (Arc::clone(&room), to.clone(), move_one(program));
        moves.spawn(async move {
            let _turn = room.acquire().await;
            if let Some(report) = moved.await {
                let _ = to.send(Ok(report.into())).await;
            }
        });
    }
    while moves.join_next().await.is_some() {}
}

impl Cluster {
    /// Drains a node on behalf of the administrator `user`. This continues if nobody receives the reports any more.
    pub fn drain(self: &Arc<Self>, user: User, node: NodeId, plan: Plan) -> Reports {
        let cluster = Arc::clone(self);
        reporting(|to| async move {
            match node == cluster.own() {
                true => cluster.drain_this(user, plan, &to).await,
                false => cluster.drain_other(user, node, plan, &to).await,
            }
        })
    }

    /// Drains this node for an administrator of another one.
    pub(super) async fn drain_for(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        replies: &Replies,
    ) -> Result<Answer, Failure> {
        answer_with(self.drain(user, self.own(), plan), replies).await
    }

    async fn drain_other(
        &self,
        user: User,
        node: NodeId,
        plan: Plan,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let seconds = plan.within.map_or(0, |d| d.as_secs().max(1));
        let request = Drain {
            uid: user.uid,
            dry_run: plan.dry_run,
            spare: plan.spare,
            until_boot: plan.until_boot,
            seconds: u32::try_from(seconds).unwrap_or(u32::MAX),
        };
        self.relay_reports(node, Request::Drain(request), to).await
    }

    /// Has another node move programs, and passes its reports on.
    pub(super) async fn relay_reports(
        &self,
        node: NodeId,
        request: Request,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let unknown = || Failure::NoNode(node.to_string());
        let peer = self.peer_table().peer(node).ok_or_else(unknown)?;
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

    async fn drain_this(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let until = plan.within.map(|within| Instant::now() + within);
        if let Ok(Some(release)) = blocking(next_kernel::without_module).await {
            let own = self.own();
            let warning = format!(
                "{own} boots Linux {release} next, which has no module ssi: it will be no node until it has"
            );
            let progress = Progress {
                warning,
                ..Progress::default()
            };
            let _ = to.send(Ok(progress)).await;
        }
        if !plan.dry_run {
            let membership = self.membership()?;
            let is_cordoned = membership
                .state()
                .nodes
                .get(&self.own())
                .is_some_and(|n| n.cordoned);
            // Who has cordoned it before may want that to last.
            if plan.until_boot && !is_cordoned {
                self.note_drain_until_boot().await?;
            }
            membership
                .propose(Command::Cordon { node: self.own() })
                .await?;
            self.hand_over_vote().await?;
        }
        let (programs, spared) = self.programs(plan.spare).await?;
        let known: BTreeSet<u32> = programs.iter().map(|p| p.pid).collect();
        let dry_run = plan.dry_run;
        let move_one = move |program: Program| {
            let cluster = Arc::clone(self);
            async move { Some(cluster.drain_one(user, &program, dry_run, until).await) }
        };
        move_each(programs, to, move_one).await;
        let stays = |program: Program, why: &str| Drained {
            pid: program.pid,
            comm: program.comm,
            uid: program.uid,
            why: why.to_owned(),
            ..Drained::default()
        };
        for program in spared {
            let why = "the command that drains the node runs in it";
            let _ = to.send(Ok(stays(program, why).into())).await;
        }
        if plan.dry_run {
            return Ok(());
        }
        self.detach_rest(to).await?;
        for program in self.programs(plan.spare).await?.0 {
            if !known.contains(&program.pid) {
                let why = "it was started meanwhile: drain the node again";
                let _ = to.send(Ok(stays(program, why).into())).await;
            }
        }
        self.wait_for_memory().await?;
        self.wait_for_segments().await
    }

    /// Waits until the memory that programs share between nodes has followed them.
    async fn wait_for_segments(&self) -> Result<(), Failure> {
        let until = Instant::now() + MEMORY_IN;
        while let left @ 1.. = self
            .module
            .leaving_segments()
            .await
            .map_err(|e| failure(0, e))?
        {
            if Instant::now() >= until {
                let text =
                    format!("{left} files in /dev/shm still have pages here that other nodes need");
                return Err(Failure::Unavailable(text));
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Detaches the processes that had moved before. Those for which a program waits that stays are reported.
    async fn detach_rest(&self, to: &ToCaller) -> Result<(), Failure> {
        let records = self.module.processes().await.map_err(|e| failure(0, e))?;
        let away = records
            .iter()
            .filter(|r| r.state.get() == STATE_AWAY && r.at_home.get() == HOME_DEPUTIES);
        let away: BTreeSet<u32> = away.map(|r| r.pid.get()).collect();
        let all = away.clone();
        let awaited = blocking(move || programs::awaited_here(&all)).await?;
        for pid in &awaited {
            let report = Drained {
                pid: *pid,
                comm: proc::comm(*pid),
                uid: proc::uids(*pid).first().copied().unwrap_or_default(),
                why: "it runs on another node, but a program waits for it that stays here"
                    .to_owned(),
                ..Drained::default()
            };
            let _ = to.send(Ok(report.into())).await;
        }
        let rest: Vec<u32> = away.difference(&awaited).copied().collect();
        self.detach(&rest).await
    }

    /// Waits until no process on another node lacks memory that is still here, also of guests that have left.
    async fn wait_for_memory(&self) -> Result<(), Failure> {
        let until = Instant::now() + MEMORY_IN;
        loop {
            let all = self.list().await?.processes;
            let own = u32::from(self.own().get());
            let is_here = |p: &&Process| p.memory_at == own || p.memory_at == 0;
            let lacks = |p: &&Process| p.missing_pages > 0 && p.node != own && is_here(p);
            let Some(one) = all.iter().find(lacks) else {
                return Ok(());
            };
            if Instant::now() >= until {
                let text = format!("process {} still lacks memory", one.pid);
                return Err(Failure::Unavailable(text));
            }
            sleep(PAUSE).await;
        }
    }

    /// The programs that users run here, and the one to which the process `spare` belongs, unless it has only started that.
    async fn programs(&self, spare: u32) -> Result<(Vec<Program>, Vec<Program>), Failure> {
        let records = self.module.processes().await.map_err(|e| failure(0, e))?;
        let away = records.iter().filter(|r| r.state.get() == STATE_AWAY);
        let away: BTreeSet<u32> = away.map(|r| r.pid.get()).collect();
        let find = move || {
            let all = programs::of_users(&away).into_iter();
            let is_spared = |p: &Program| spare != 0 && proc::family(p.pid).contains(&spare);
            let (mut spared, others): (Vec<_>, Vec<_>) = all.partition(is_spared);
            let callers = ancestors(spare);
            spared.retain(|p| proc::family(p.pid).iter().any(|pid| !callers.contains(pid)));
            (others, spared)
        };
        blocking(find).await
    }

    async fn drain_one(
        &self,
        user: User,
        program: &Program,
        dry_run: bool,
        until: Option<Instant>,
    ) -> Drained {
        let report = Drained {
            pid: program.pid,
            comm: program.comm.clone(),
            uid: program.uid,
            ..Drained::default()
        };
        match self.move_away(user, program.pid, dry_run, until).await {
            Ok((to, stopped_us)) => Drained {
                to: to.get().into(),
                stopped_us,
                ..report
            },
            Err(f) => Drained {
                why: f.to_string(),
                ..report
            },
        }
    }

    /// Moves a program to the best other node. Returns that node, and how long the program stood still, in microseconds.
    async fn move_away(
        &self,
        user: User,
        pid: u32,
        dry_run: bool,
        until: Option<Instant>,
    ) -> Result<(NodeId, u64), Failure> {
        if until.is_some_and(|until| Instant::now() >= until) {
            return Err(Failure::Unavailable("no time was left for it".to_owned()));
        }
        let about = About::new(pid, user, false);
        let nodes = self.choose(user, Some(about), Policy::default()).await?;
        let others = nodes.iter().map(|c| c.node).filter(|n| *n != self.own());
        let mut refused = Failure::Unavailable("no other node takes programs".to_owned());
        for node in others {
            if dry_run {
                match self.why(about, Some(node)).await {
                    Ok(_) => return Ok((node, 0)),
                    Err(f) => refused = f,
                }
                continue;
            }
            let family = blocking(move || proc::family(pid)).await?;
            match self.migrate(about, node, true, &|_| {}).await {
                Ok(moved) => {
                    let own = family.into_iter().filter(|pid| self.own().allocates(*pid));
                    self.detach(&own.collect::<Vec<_>>()).await?;
                    return Ok((node, moved.committed_us));
                }
                Err(f) => refused = f,
            }
        }
        Err(refused)
    }

    /// Waits until the other nodes can decide without this one. The leader takes the vote from a cordoned node if another node
    /// can have it.
    async fn hand_over_vote(&self) -> Result<(), Failure> {
        let membership = self.membership()?;
        if self.peer_table().peers().is_empty() {
            return Err(Failure::declined(
                "no-majority",
                "the cluster has no other node",
            ));
        }
        let until = Instant::now() + VOTE_IN;
        loop {
            let voters = membership.status().voters;
            let up = voters.iter().filter(|node| {
                let peer = self.peer_table().peer(**node);
                peer.is_some_and(|p| p.state() == State::Up)
            });
            if 2 * up.count() > voters.len() {
                membership.hand_over().await;
                return Ok(());
            }
            if Instant::now() >= until {
                let text = format!(
                    "without {} the others have no majority: see `ssictl node ls`",
                    self.own()
                );
                return Err(Failure::declined("no-majority", text));
            }
            sleep(PAUSE).await;
        }
    }
}
