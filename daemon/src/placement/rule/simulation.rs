// SPDX-License-Identifier: MIT OR Apache-2.0

//! The rule on 31 simulated nodes with one CPU each, which share it equally among their jobs.
//!
//! Half of the jobs that have run for a time run as long again, up to an hour. Jobs come in bursts, more often to some nodes. Reported loads
//! are three seconds old, and one node always reports that it is idle. Slots are granted by the real load. A job that moves stands
//! still for the whole cost of its move.

use std::collections::VecDeque;

use super::tests::{COSTS, job, node, source};
use super::*;

const NODES: u16 = 31;
const LONGEST_S: f64 = 3600.0;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Means {
    Nothing,
    Placement,
    Both,
}

struct Running {
    job: Job,
    needs_s: f64,
    /// When it came, minus the time in which it has stood still.
    since_s: f64,
    rests_until_s: f64,
}

/// A number above 0 and below 1.
fn random(state: &mut u64) -> f64 {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (f64::from((*state >> 32) as u32) + 0.5) / 2f64.powi(32)
}

fn count(jobs: &[Running]) -> f64 {
    u32::try_from(jobs.len()).unwrap().into()
}

fn real(all: &[Vec<Running>], id: u16) -> Node {
    node(id, 1.0, count(&all[usize::from(id)]))
}

/// Runs the jobs of a node for a second. Returns the sum of the slow-downs of those that end.
fn run(jobs: &mut Vec<Running>, now_s: f64) -> f64 {
    let (mut past_s, mut sum) = (0.0, 0.0);
    while past_s < 1.0 - 1e-9 && !jobs.is_empty() {
        let left = jobs.iter().map(|one| one.needs_s - one.job.cpu_s);
        let each_s = left.fold((1.0 - past_s) / count(jobs), f64::min);
        past_s += each_s * count(jobs);
        jobs.retain_mut(|one| {
            one.job.cpu_s += each_s;
            let goes_on = one.job.cpu_s < one.needs_s - 1e-9;
            if !goes_on {
                sum += (now_s + past_s - one.since_s) / one.needs_s;
            }
            goes_on
        });
    }
    sum
}

fn start(all: &mut [Vec<Running>], mut others: Vec<Node>, mut new: Running) {
    let mut at = new.job.home.get();
    let here = node(at, 1.0, real(all, at).demand + 1.0);
    while let Some(to) = start_on(&here, &others) {
        if real(all, to.get()).takes_start(here.share(0.0)) {
            at = to.get();
            new.since_s -= COSTS.move_s;
            break;
        }
        others.retain(|other| other.id != to);
    }
    all[usize::from(at)].push(new);
}

fn relieve(all: &mut [Vec<Running>], mut others: Vec<Node>, at: u16, now_s: f64) {
    loop {
        let here = source(real(all, at));
        let seen = |one: &Running| Job {
            is_resting: now_s < one.rests_until_s,
            ..one.job
        };
        // A job is known after two looks.
        let known = all[usize::from(at)]
            .iter()
            .filter(|one| now_s - one.since_s >= 4.0);
        let Some(next) = decide(&here, &others, &Vec::from_iter(known.map(seen)), &COSTS) else {
            return;
        };
        let to = next.to.id.get();
        if real(all, to).share(1.0) >= GAIN * here.node.share(0.0) {
            let jobs = &mut all[usize::from(at)];
            let mut one = jobs.remove(
                jobs.iter()
                    .position(|one| one.job.pid == next.job.pid)
                    .unwrap(),
            );
            one.since_s -= COSTS.of(&one.job);
            one.rests_until_s = now_s + COSTS.rest_s(&one.job);
            all[usize::from(to)].push(one);
        }
        others.retain(|other| other.id != next.to.id);
    }
}

/// The mean slow-down of so many jobs, which need this part of all CPUs.
fn slow_down(means: Means, jobs: u32, load: f64) -> f64 {
    let seed = &mut load.to_bits();
    let between_bursts_s = 4.0 * (1.0 + LONGEST_S.ln()) / (load * f64::from(NODES));
    let mut all = Vec::from_iter((0..=NODES).map(|_| Vec::new()));
    let (mut reports, mut pids, mut next_s, mut sum) = (VecDeque::new(), 0..jobs, 0.0, 0.0);
    for second in 0u32.. {
        let now_s = f64::from(second);
        let mut loads = Vec::from_iter((1..NODES).map(|id| real(&all, id)));
        loads.insert(0, node(NODES, 1.0, 0.0));
        loads.sort_by(|a, b| a.demand.total_cmp(&b.demand));
        reports.truncate(3);
        reports.push_front(loads);
        let others = |at: u16, needed: Means| {
            let old = reports
                .back()
                .filter(|_| means >= needed)
                .into_iter()
                .flatten();
            Vec::from_iter(old.filter(|other| other.id.get() != at).copied())
        };
        while next_s <= now_s {
            next_s -= between_bursts_s * random(seed).ln();
            let place = f64::from(NODES) * random(seed).powf(1.2);
            let home = (1..=NODES).find(|id| f64::from(*id) >= place).unwrap();
            for pid in pids.by_ref() {
                let new = Running {
                    job: Job {
                        cpu_s: 0.0,
                        bytes: 1e8 * random(seed),
                        ..job(pid, home)
                    },
                    needs_s: (1.0 / random(seed)).min(LONGEST_S),
                    since_s: now_s,
                    rests_until_s: 0.0,
                };
                start(&mut all, others(home, Means::Placement), new);
                if random(seed) < 0.25 {
                    break;
                }
            }
        }
        for at in 1..=NODES {
            if means == Means::Both && second % 2 == 0 && all[usize::from(at)].len() > 1 {
                relieve(&mut all, others(at, Means::Both), at, now_s);
            }
        }
        sum += all.iter_mut().map(|jobs| run(jobs, now_s)).sum::<f64>();
        if pids.is_empty() && all.iter().all(Vec::is_empty) {
            break;
        }
    }
    sum / f64::from(jobs)
}

/// The slow-down with the whole rule, divided by that with placement alone.
fn compare(jobs: u32, loads: impl Iterator<Item = f64>) -> f64 {
    let mut sums = (0.0, 0.0);
    for load in loads {
        let [nothing, placement, both] = [Means::Nothing, Means::Placement, Means::Both]
            .map(|means| slow_down(means, jobs, load));
        println!(
            "load {load:.3}: slow-down {both:.2}, by placement alone {placement:.2}, unbalanced {nothing:.2}"
        );
        assert!(both <= nothing);
        sums = (sums.0 + both, sums.1 + placement);
    }
    sums.0 / sums.1
}

#[test]
fn moves_help_where_placement_does_not() {
    assert!(compare(10_000, [0.5, 0.95].into_iter()) < 1.0);
}

#[test]
#[ignore = "a figure of `make bench`"]
fn figure_of_balancing() {
    let ratio = compare(100_000, (19..39).map(|k| f64::from(k) / 40.0));
    println!("mean slow-down / that of placement alone: {ratio:.2} (aim: at most 0.8)");
}
