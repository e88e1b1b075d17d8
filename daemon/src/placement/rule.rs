// SPDX-License-Identifier: MIT OR Apache-2.0

//! The rule by which jobs move although nobody has asked. Pure functions; times are in seconds, and sizes in bytes.

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use ssi::proto::id::NodeId;

/// A job moves only if it runs so many times as fast then.
pub const GAIN: f64 = 1.25;
/// A job that wants less of a CPU is not worth a move.
pub const BUSY: f64 = 0.25;
/// A node lacks memory if a smaller part is available, or will be after [`AHEAD_S`].
const RESERVE: f64 = 0.1;
/// Time to notice a job that grows, and to move it.
pub const AHEAD_S: f64 = 15.0;
/// The part of its memory that a target keeps free.
const KEPT_FREE: f64 = 0.2;
/// A younger job may end before its move begins.
const YOUNG_S: f64 = 1.0;
/// A job that has run so long will likely meet the load that a node forecasts.
const LONG_S: f64 = 600.0;

/// A node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Node {
    /// Its number.
    pub id: NodeId,
    /// Its CPUs.
    pub cpus: f64,
    /// The tasks that want one.
    pub demand: f64,
    /// How many of them are new jobs, which were counted and not measured.
    pub started: f64,
    /// The part of their time that is not lost to a hypervisor or to paging.
    pub speed: f64,
    /// Its memory.
    pub memory: f64,
    /// What programs can still get of it.
    pub available: f64,
    /// The demand of the next hour, if its forecast counts.
    pub expected_demand: Option<f64>,
    /// The same for the available memory.
    pub expected_available: Option<f64>,
}

/// The node that decides.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// Its load.
    pub node: Node,
    /// How much less memory is available each second.
    pub loss: f64,
    /// Whether somebody works at its keyboard.
    pub has_owner: bool,
}

/// A job that may move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Job {
    /// Its first process.
    pub pid: u32,
    /// The node that has its parent, terminal and pipes.
    pub home: NodeId,
    /// The CPUs that it wants.
    pub demand: f64,
    /// The CPU time that it has had.
    pub cpu_s: f64,
    /// Its memory.
    pub bytes: f64,
    /// What it adds to that each second.
    pub growth: f64,
    /// Whether it has moved less than [`Costs::rest_s`] ago.
    pub is_resting: bool,
}

/// What moves take.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    /// The move of a program without memory.
    pub move_s: f64,
    /// The rate at which memory follows.
    pub bytes_per_s: f64,
}

/// Why a job moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It waits for CPUs.
    Cpu,
    /// Its node lacks memory.
    Memory,
    /// The owner of its host has returned.
    Owner,
}

/// A decision.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Move {
    /// What moves.
    pub job: Job,
    /// Where it goes.
    pub to: Node,
    /// Why.
    pub cause: Cause,
}

impl Node {
    /// The part of a CPU that each task gets if there are so many `more`.
    pub fn share(&self, more: f64) -> f64 {
        self.speed * self.cpus / (self.demand + more).max(self.cpus)
    }

    /// The memory that it has for jobs of other nodes.
    pub fn room(&self) -> f64 {
        self.available - KEPT_FREE * self.memory
    }

    /// Whether it takes a new job that would get this share at home. A CPU that is otherwise free takes two, so that one runs while
    /// the next one arrives.
    pub fn takes_start(&self, share_at_home: f64) -> bool {
        let free = self.cpus - (self.demand - self.started);
        self.started < 2.0 * free && self.share(1.0) >= 0.9 * share_at_home && self.room() > 0.0
    }

    /// The node as this job has to expect it.
    fn for_job(mut self, job: &Job) -> Self {
        if job.age_s() >= LONG_S {
            self.demand = self.demand.max(self.expected_demand.unwrap_or(0.0));
            self.available = self
                .available
                .min(self.expected_available.unwrap_or(f64::MAX));
        }
        self
    }
}

impl Source {
    /// Whether it will lack memory soon, and has none left in a few minutes.
    pub fn runs_out(&self) -> bool {
        self.lack(2.0 * AHEAD_S) > 0.0 && 300.0 * self.loss > self.node.available
    }

    /// The memory that it will lack after this time.
    pub fn lack(&self, after_s: f64) -> f64 {
        RESERVE * self.node.memory - self.node.available + after_s * self.loss.max(0.0)
    }
}

impl Job {
    /// How long it would have run with all the CPUs that it wants. It likely has as much left.
    fn age_s(&self) -> f64 {
        self.cpu_s / self.demand.max(1.0)
    }
}

impl Costs {
    fn of(&self, job: &Job) -> f64 {
        self.move_s + job.bytes / self.bytes_per_s
    }

    /// How long a job stays where it was moved, unless that node lacks memory or its owner returns.
    pub fn rest_s(&self, job: &Job) -> f64 {
        (10.0 * self.of(job)).max(60.0)
    }

    /// Whether jobs that take so much CPU time are worth starting elsewhere.
    pub fn is_worth_start(&self, cpu_s: f64) -> bool {
        cpu_s >= 2.0 * self.move_s
    }
}

/// The next move away from a node. `others` take jobs, and are in the order of the policy.
pub fn decide(here: &Source, others: &[Node], jobs: &[Job], costs: &Costs) -> Option<Move> {
    for_memory(here, others, jobs)
        .or_else(|| for_owner(here, others, jobs))
        .or_else(|| for_cpu(&here.node, others, jobs, costs))
}

/// The node for a new job that is counted `here`, unless it stays.
pub fn start_on(here: &Node, others: &[Node]) -> Option<NodeId> {
    // Nobody knows how much memory it will take, but its user expects it to fit at home.
    let each = |node: &Node, more: f64| node.available / (node.started + more).max(1.0);
    let needed = (each(here, 0.0) / 2.0).min(4e9);
    let fits = |to: &&Node| to.takes_start(here.share(0.0)) && each(to, 1.0) >= needed;
    let to = others.iter().find(fits)?;
    (here.demand > here.cpus).then_some(to.id)
}

/// The move to the home of the job, or else to the first node, that has room and `is_good`.
fn first(
    others: &[Node],
    job: &Job,
    cause: Cause,
    is_good: impl Fn(&Node) -> bool,
) -> Option<Move> {
    let home = others.iter().filter(|to| to.id == job.home);
    let mut all = home.chain(others).map(|to| to.for_job(job));
    let to = all.find(|to| to.room() >= job.bytes && is_good(to))?;
    Some(Move {
        job: *job,
        to,
        cause,
    })
}

fn for_cpu(here: &Node, others: &[Node], jobs: &[Job], costs: &Costs) -> Option<Move> {
    let share = here.share(0.0);
    let profit = |job: &Job, to: &Node| {
        job.age_s() * (1.0 / share - 1.0 / to.share(job.demand)) / costs.of(job)
    };
    let busy = jobs
        .iter()
        .filter(|job| job.demand >= BUSY && job.age_s() >= YOUNG_S && !job.is_resting);
    let moves = busy.filter_map(|job| {
        first(others, job, Cause::Cpu, |to| {
            to.share(job.demand) >= GAIN * share
                && profit(job, to) >= 2.0
                && to.room() >= job.bytes + AHEAD_S * job.growth
        })
    });
    // Guests go before the jobs of this node's own users.
    moves.max_by(|a, b| {
        let by_home = (a.job.home != here.id).cmp(&(b.job.home != here.id));
        by_home.then(profit(&a.job, &a.to).total_cmp(&profit(&b.job, &b.to)))
    })
}

fn for_owner(here: &Source, others: &[Node], jobs: &[Job]) -> Option<Move> {
    let mut guests = jobs
        .iter()
        .filter(|job| here.has_owner && job.home != here.node.id);
    guests.find_map(|job| {
        let has_cpus = |to: &Node| GAIN * to.share(job.demand) >= 1.0;
        first(others, job, Cause::Owner, has_cpus)
            .or_else(|| first(others, job, Cause::Owner, |_| true))
    })
}

/// The memory of a job leaves only at the rate of the network, but its growth here ends at once. So one that grows goes first.
fn for_memory(here: &Source, others: &[Node], jobs: &[Job]) -> Option<Move> {
    let lack = here.lack(AHEAD_S);
    if lack <= 0.0 {
        return None;
    }
    let to = |job: &Job, factor: f64| {
        first(others, job, Cause::Memory, |to| {
            to.room() >= factor * job.bytes && to.available - job.bytes > GAIN * here.node.available
        })
    };
    let growing = jobs.iter().filter(|job| job.growth * AHEAD_S >= lack / 4.0);
    let growing = growing.filter_map(|job| to(job, 1.5));
    growing
        .max_by(|a, b| a.job.growth.total_cmp(&b.job.growth))
        .or_else(|| {
            let helpful = jobs.iter().filter(|job| job.bytes >= lack / 8.0);
            let mut moves = Vec::from_iter(helpful.filter_map(|job| to(job, 1.0)));
            moves.sort_by(|a, b| a.job.bytes.total_cmp(&b.job.bytes));
            moves
                .iter()
                .find(|one| one.job.bytes >= lack)
                .or(moves.last())
                .copied()
        })
}
