// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains a node: the programs of users move to other nodes and live on there without it, so that it can be rebooted.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::{About, Cluster, blocking};
use crate::base::next_kernel;
use crate::base::user::User;
use crate::module::failure;
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::process::service::Service;
use crate::transport::messages::{
    Answer, Done, Drain, Drained, Migrated, Process, Progress, Request,
};
use crate::transport::peer::Replies;

/// Programs that move at the same time.
const AT_ONCE: usize = 4;
/// Reports that can wait to be sent.
const MAX_REPORTS: usize = 64;
/// Longest wait for the next report of another node. A program with much memory takes this long.
const REPORT_IN: Duration = Duration::from_secs(900);
/// Longest wait for memory that is on its way.
const MEMORY_IN: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(200);

/// How a node is to be drained.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Only say which programs would move.
    pub dry_run: bool,
    /// A process whose program stays; 0 if there is none.
    pub spare: u32,
    /// After this time, no other move begins.
    pub within: Option<Duration>,
    /// Whether the node takes programs again, and gets these back, when it has booted.
    pub until_boot: bool,
    /// Names of the services of the machine that move, too.
    pub services: Vec<String>,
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

/// The report about a program that does not move.
fn stays(program: Program, why: &str) -> Drained {
    Drained {
        pid: program.pid,
        comm: program.comm,
        uid: program.uid,
        why: why.to_owned(),
        ..Drained::default()
    }
}

fn warns(warning: String) -> Progress {
    Progress {
        warning,
        ..Progress::default()
    }
}

fn no_other_node() -> Failure {
    Failure::Unavailable("no other node takes programs".to_owned())
}

/// Whether a move has failed because the target cannot bind a listening socket.
fn cannot_listen(failure: &Failure) -> bool {
    let errno = u64::from(libc::EADDRNOTAVAIL.unsigned_abs());
    matches!(failure, Failure::Refused(r) if r.reason == Reason::TargetRefused && r.detail == errno)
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
            services: plan.services,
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
        let named = self.named_services(&plan.services).await?;
        if let Ok(Some(release)) = blocking(next_kernel::without_module).await {
            let own = self.own();
            let warning = format!(
                "{own} boots Linux {release} next, which has no module ssi: it will be no node until it has"
            );
            let _ = to.send(Ok(warns(warning))).await;
        }
        if !plan.dry_run {
            self.cordon_for_drain(&plan).await?;
        }
        let (programs, spared) = self.programs(plan.spare, &named).await?;
        let known: BTreeSet<u32> = programs.iter().map(|p| p.pid).collect();
        for program in spared {
            let why = "the command that drains the node runs in it";
            let _ = to.send(Ok(stays(program, why).into())).await;
        }
        let away = self.roles().await?.deputies;
        for pid in blocking(move || programs::tops_among(&away)).await? {
            let about = About::new(pid, user, false);
            if let Some(warning) = self.losses(about, &proc::comm(pid)).await {
                let _ = to.send(Ok(warns(warning))).await;
            }
        }
        let programs = self.movable(user, programs, to).await;
        let dry_run = plan.dry_run;
        let move_one = move |program: Program| {
            let (cluster, to) = (Arc::clone(self), to.clone());
            async move { cluster.drain_one(user, program, dry_run, until, &to).await }
        };
        move_each(programs, to, move_one).await;
        if plan.dry_run {
            return Ok(());
        }
        self.must_be_cordoned()?;
        let left = self.detach_rest(&named, to).await?;
        for program in self.programs(plan.spare, &named).await?.0 {
            // systemd runs commands in a service that it believes to have ended.
            let is_epilogue = program.service.as_ref().is_some_and(|s| left.contains(s));
            if !known.contains(&program.pid) && !is_epilogue {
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
    async fn programs(
        &self,
        spare: u32,
        named: &[Service],
    ) -> Result<(Vec<Program>, Vec<Program>), Failure> {
        let (roles, named) = (self.roles().await?, named.to_vec());
        let find = move || {
            let all = roles.here(named).programs().into_iter();
            let is_spared = |p: &Program| spare != 0 && proc::family(p.pid).contains(&spare);
            let (mut spared, others): (Vec<_>, Vec<_>) = all.partition(is_spared);
            let callers = proc::ancestors(spare);
            spared.retain(|p| proc::family(p.pid).iter().any(|pid| !callers.contains(pid)));
            (others, spared)
        };
        blocking(find).await
    }

    /// Reports the programs that can move to no node at all, before any other moves. Returns the others.
    async fn movable(&self, user: User, programs: Vec<Program>, to: &ToCaller) -> Vec<Program> {
        let mut movable = Vec::new();
        for program in programs {
            match self.why(About::new(program.pid, user, false), None).await {
                Ok(_) => movable.push(program),
                // It has ended meanwhile.
                Err(Failure::NoProcess(_)) => {}
                Err(f) => drop(to.send(Ok(stays(program, &f.to_string()).into())).await),
            }
        }
        movable
    }

    /// Moves a program away, or says where it would go. Returns nothing for one that has ended.
    async fn drain_one(
        &self,
        user: User,
        program: Program,
        dry_run: bool,
        until: Option<Instant>,
        to: &ToCaller,
    ) -> Option<Drained> {
        let about = About::new(program.pid, user, false);
        let done = match dry_run {
            true => self.would_move(about).await,
            false => self.move_away(&program, about, until).await,
        };
        match done {
            Ok(report) => {
                let warning = match dry_run {
                    true => self.likely_losses(program.pid).await,
                    false => self.losses(about, &program.comm).await,
                };
                if let Some(warning) = warning {
                    let _ = to.send(Ok(warns(warning))).await;
                }
                Some(Drained {
                    pid: program.pid,
                    comm: program.comm,
                    uid: program.uid,
                    ..report
                })
            }
            Err(Failure::NoProcess(_)) => None,
            Err(f) => Some(stays(program, &f.to_string())),
        }
    }

    /// The other nodes that may take a program, the best first.
    async fn others_for(&self, about: About) -> Result<Vec<NodeId>, Failure> {
        let nodes = self
            .choose(about.user, Some(about), Policy::default())
            .await?;
        Ok(nodes
            .iter()
            .map(|c| c.node)
            .filter(|n| *n != self.own())
            .collect())
    }

    /// Where a program would move, and with how much memory.
    async fn would_move(&self, about: About) -> Result<Drained, Failure> {
        let mut refused = no_other_node();
        for node in self.others_for(about).await? {
            match self.why(about, Some(node)).await {
                Ok(_) => {
                    return Ok(Drained {
                        to: node.get().into(),
                        memory_bytes: blocking(move || programs::memory_bytes(about.pid)).await?,
                        ..Drained::default()
                    });
                }
                Err(f) => refused = f,
            }
        }
        Err(refused)
    }

    /// Moves a program to the best other node, and detaches it unless it is a service. Returns that node, and how long the
    /// program stood still.
    async fn move_away(
        &self,
        program: &Program,
        about: About,
        until: Option<Instant>,
    ) -> Result<Drained, Failure> {
        if until.is_some_and(|until| Instant::now() >= until) {
            return Err(Failure::Unavailable("no time was left for it".to_owned()));
        }
        self.must_be_cordoned()?;
        let others = self.others_for(about).await?;
        let family = blocking(move || proc::family(about.pid)).await?;
        let (node, moved) = self.move_for_good(about, &others, true).await?;
        // A service may have several programs, and is detached as a whole.
        if program.service.is_none() {
            let own = family.into_iter().filter(|pid| self.own().allocates(*pid));
            self.detach(&own.collect::<Vec<_>>()).await?;
        }
        Ok(Drained {
            to: node.get().into(),
            stopped_us: moved.committed_us,
            ..Drained::default()
        })
    }

    /// Moves a program that runs here to the first of these nodes that takes it with its listening unix sockets. If there is none,
    /// these stay here: it is better to lose them than the program.
    pub(super) async fn move_for_good(
        &self,
        about: About,
        nodes: &[NodeId],
        wait: bool,
    ) -> Result<(NodeId, Migrated), Failure> {
        let with_sockets = About {
            for_good: true,
            ..about
        };
        let mut attempts: VecDeque<_> = nodes.iter().map(|node| (*node, with_sockets)).collect();
        let mut refused = no_other_node();
        while let Some((node, attempt)) = attempts.pop_front() {
            match self.migrate(attempt, node, wait, &|_| {}).await {
                Ok(moved) => return Ok((node, moved)),
                Err(f) => refused = f,
            }
            if attempt.for_good && cannot_listen(&refused) {
                attempts.push_back((node, about));
            }
        }
        Err(refused)
    }
}
