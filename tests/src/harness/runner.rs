// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs the tests, each leg on its own cluster. Tests that disturb nothing run in parallel.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::harness::cluster::Cluster;
use crate::harness::ledger::Ledger;
use crate::harness::suite::{Leg, Stage, Test};

/// Number of tests that run in parallel. They mostly wait for the processor of a VM or for time to pass.
const SIDE_BY_SIDE: usize = 3;
/// Number of tests in the list of the slowest.
const SLOWEST: usize = 10;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Count {
    /// Tests that passed.
    pub passed: usize,
    /// Names of the failed tests, each with its error.
    pub failed: Vec<(String, anyhow::Error)>,
    /// Tests that have not run.
    pub left: usize,
    /// Duration of each test, and the start time of each cluster.
    took: Vec<(Duration, String)>,
}

impl Count {
    /// The slowest tests and cluster starts, in seconds, the slowest first.
    pub fn slowest(&self) -> String {
        let mut took = self.took.clone();
        took.sort_by(|a, b| b.cmp(a));
        let lines = took.iter().take(SLOWEST);
        let lines = lines.map(|(time, name)| format!("{:7.1}  {name}\n", time.as_secs_f64()));
        lines.collect()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

/// The state that parallel workers share.
struct Shared {
    queue: VecDeque<Test>,
    running: Vec<String>,
    /// The tests that have run on the present cluster.
    ran: Vec<String>,
    count: Count,
    /// Name of a test that has failed. No other test starts on this cluster then.
    failed: Option<String>,
}

/// The settings of a run.
pub struct Run<'a> {
    /// The name of its clusters.
    pub cluster: &'a str,
    /// Whether it ends with the first failure and leaves its cluster up. It also takes over a cluster that was left like this.
    pub keep: bool,
    /// No cluster is started after this time, and no test but the first of a cluster.
    pub until: Option<Instant>,
    /// Gets the results.
    pub ledger: &'a Ledger,
}

impl Run<'_> {
    fn has_time(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() < until)
    }

    fn record(&self, test: &str, passed: bool, wall: Duration, cpu: Duration) {
        if let Err(error) = self.ledger.record(test, passed, wall, cpu) {
            eprintln!("tests: the ledger misses {test}: {error:#}");
        }
    }
}

/// Runs tests in their order, and counts the results.
pub fn run(run: &Run<'_>, tests: Vec<Test>) -> Count {
    let (name, keep) = (run.cluster, run.keep);
    // Somebody may have changed a kept cluster, so its results are not those of this tree.
    let is_kept = keep && Cluster::exists(name);
    let ledger = &Ledger {
        path: run.ledger.path.clone(),
        tree: run.ledger.tree.clone() + if is_kept { "+kept" } else { "" },
    };
    let run = &Run { ledger, ..*run };
    let shared = Mutex::new(Shared {
        queue: tests.into(),
        running: Vec::new(),
        ran: Vec::new(),
        count: Count::default(),
        failed: None,
    });
    let mut clusters = Clusters {
        name,
        current: None,
        lost: None,
        is_kept,
    };
    // Any test of a cluster may have caused what shows at its end, so a resumed run repeats them all.
    let end = |clusters: &mut Clusters<'_>| {
        let ran = std::mem::take(&mut locked(&shared).ran);
        if let Err(error) = clusters.end() {
            println!("FAIL  {error:#}");
            for test in ran {
                run.record(&test, false, Duration::ZERO, Duration::ZERO);
            }
            locked(&shared)
                .count
                .failed
                .push(("offences".to_owned(), error));
        }
    };
    while run.has_time() {
        let Some((stage, calm)) = locked(&shared)
            .queue
            .front()
            .map(|test| (test.stage(), test.calm))
        else {
            break;
        };
        // There is room for one cluster only.
        if !clusters.can_serve(stage) {
            end(&mut clusters);
        }
        let start = Instant::now();
        let cluster = match clusters.of(stage) {
            Ok((cluster, new)) => {
                if new {
                    let name = format!("(cluster of {})", stage.leg.name());
                    locked(&shared).count.took.push((start.elapsed(), name));
                }
                cluster
            }
            Err(error) => {
                let mut shared = locked(&shared);
                if let Some(test) = shared.queue.pop_front() {
                    println!("FAIL  {}\n      {error:#}", test.name);
                    run.record(&test.name, false, start.elapsed(), Duration::ZERO);
                    shared.count.failed.push((test.name, error));
                }
                continue;
            }
        };
        thread::scope(|scope| {
            for _ in 0..if calm { SIDE_BY_SIDE } else { 1 } {
                scope.spawn(|| while run_next(run, &shared, cluster, stage, calm) {});
            }
        });
        let Some(failed) = locked(&shared).failed.take() else {
            continue;
        };
        // The next test gets a new cluster, so that the remains of the failed one cannot affect it.
        if let Some((_, cluster)) = clusters.current.take() {
            if keep {
                println!("the cluster {name} is kept: CLUSTER={name} vm/cluster exec 1 -t -- bash");
                std::mem::forget(cluster);
                break;
            }
            println!("      logs: {}", cluster.down_after(&failed).display());
        }
    }
    end(&mut clusters);
    let mut shared = locked(&shared);
    shared.count.left = shared.queue.len();
    std::mem::take(&mut shared.count)
}

/// Runs the next test if it belongs to this leg and kind. Returns whether the caller may continue with another one.
fn run_next(
    run: &Run<'_>,
    shared: &Mutex<Shared>,
    cluster: &Cluster,
    stage: Stage,
    calm: bool,
) -> bool {
    let test = {
        let mut shared = locked(shared);
        // A cluster that has used up the time still gets one test, so that short pieces make progress.
        let is_first = shared.ran.is_empty() && shared.running.is_empty();
        if shared.failed.is_some() || !(run.has_time() || is_first) {
            return false;
        }
        let Some(test) = shared
            .queue
            .pop_front_if(|test| (test.stage(), test.calm) == (stage, calm))
        else {
            return false;
        };
        shared.running.push(test.name.clone());
        test
    };
    let start = Instant::now();
    let (result, cpu) =
        cluster.with_cpu_time(|| catch_unwind(AssertUnwindSafe(|| (test.body)(cluster))));
    let result = result.unwrap_or_else(|_| Err(anyhow!("the test panicked")));
    let result = match (result, cluster.check_news()) {
        (result, Ok(())) => result,
        (Ok(()), complaint) => complaint,
        // A problem that a kernel reports explains more than its consequences.
        (Err(error), Err(complaint)) => Err(anyhow!("{complaint:#}\nand {error:#}")),
    };
    let took = start.elapsed();
    let words = match &result {
        Ok(()) => String::new(),
        Err(_) => cluster.last_words(),
    };

    let mut shared = locked(shared);
    let sharers = u32::try_from(shared.running.len()).unwrap_or(1).max(1);
    run.record(&test.name, result.is_ok(), took, cpu / sharers);
    shared.ran.push(test.name.clone());
    shared.running.retain(|name| *name != test.name);
    shared.count.took.push((took, test.name.clone()));
    let seconds = took.as_secs_f64();
    match result {
        Ok(()) => {
            println!("ok    {} ({seconds:.1} s)", test.name);
            shared.count.passed += 1;
        }
        Err(error) => {
            let mut text = format!("{error:#}\n{words}");
            if !shared.running.is_empty() {
                text += &format!("running in parallel: {}", shared.running.join(" "));
            }
            let text = text.trim_end().replace('\n', "\n      ");
            println!("FAIL  {} ({seconds:.1} s)\n      {text}", test.name);
            shared.failed.get_or_insert(test.name.clone());
            shared.count.failed.push((test.name, error));
        }
    }
    calm
}

/// The running cluster. There is only one at a time.
struct Clusters<'a> {
    name: &'a str,
    current: Option<(Stage, Cluster)>,
    /// The leg whose cluster could not be started. It is not tried again for each test of that leg.
    lost: Option<Stage>,
    /// Whether an earlier run has left the first cluster.
    is_kept: bool,
}

impl Clusters<'_> {
    /// Shuts the present cluster down. No kernel may have reported a problem, and no node may have recorded an offence
    /// of another.
    fn end(&mut self) -> Result<()> {
        let Some((stage, cluster)) = self.current.take() else {
            return Ok(());
        };
        let all = cluster.check().and_then(|()| match cluster.has_ssi() {
            true => cluster.offences(),
            false => Ok(()),
        });
        all.with_context(|| format!("on the cluster of {}, which is over", stage.leg.name()))
    }

    /// Whether there is a cluster on which a leg can run. Most legs leave their machines unfit for the next, such as with a server of
    /// another version of NFS.
    fn can_serve(&self, stage: Stage) -> bool {
        self.current.as_ref().is_some_and(|(before, have)| {
            *before == stage
                || matches!(before.leg, Leg::Main | Leg::Nfs)
                    && *before < stage
                    && *have.shape() == stage.shape()
        })
    }

    /// The cluster for a leg, and whether it was started or changed for it. One that cannot serve it must have ended.
    fn of(&mut self, stage: Stage) -> Result<(&Cluster, bool)> {
        if std::mem::take(&mut self.is_kept) {
            self.current = Some((stage, Cluster::named(self.name, stage.shape())?));
        }
        let new = self.current.as_ref().is_none_or(|(have, _)| *have != stage);
        if new {
            ensure!(
                self.lost != Some(stage),
                "its cluster did not come up before"
            );
            if let Some(obstacle) = stage.leg.obstacle()? {
                bail!("it cannot run here: {obstacle}");
            }
            let start = Instant::now();
            let shape = stage.shape();
            let made = match self.current.take() {
                Some((_, cluster)) => Ok(cluster),
                None => Cluster::up(self.name, shape),
            };
            let ready = made.and_then(|cluster| stage.leg.prepare(&cluster).map(|()| cluster));
            let cluster = ready.inspect_err(|_| self.lost = Some(stage))?;
            println!(
                "--    {} up ({:.1} s)",
                stage.leg.name(),
                start.elapsed().as_secs_f64()
            );
            self.current = Some((stage, cluster));
        }
        let current = self.current.as_ref();
        current
            .map(|(_, cluster)| (cluster, new))
            .ok_or_else(|| anyhow!("no cluster"))
    }
}
