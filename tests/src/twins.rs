// SPDX-License-Identifier: MIT OR Apache-2.0

//! Twins: a random program of system calls runs twice, with and without moves, and must get the same answers.
//! `tests/guest/twin/README.md` says how to run them, and how to add a call or a kind of file.

mod allowed;
mod compare;
mod generate;
mod machine;
mod program;
mod shrink;
mod table;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, Result, bail, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, top};
use crate::harness::host::{self, Output};
use crate::harness::suite::{Leg, Test};
use crate::sites::guests::with_laptop;
use allowed::Allowed;
use compare::{Counts, INSIDE_CALLS, MOVES, REFUSED, Trace, Twins};
use generate::{Place, generate};
use program::Program;
use table::Table;

const LOCAL: &[Place<'_>] = &[place("/var/tmp", "ext4", 3), place("/tmp", "tmpfs", 3)];
const NFS: &[Place<'_>] = &[place(crate::files::nfs::HOME, "nfs common", 2)];
/// A binding of `IN_BINDING`.
const BOUND: &[Place<'_>] = &[place("/nfs/user/twins-bound", "nfs common", 2)];
const IN_BINDING: [&str; 5] = [
    "/usr/libexec/ssi-session",
    "--",
    "bash",
    "-ec",
    r#"mkdir -p /nfs/user/twins-{real,bound}; ssictl bind /nfs/user/twins-{real,bound}; exec "$0" "$1""#,
];
const STORED: &[Place<'_>] = &[
    place("/var/tmp", "stored ext4", 1),
    place("/tmp", "stored tmpfs", 1),
];
const DRAINED: &[Place<'_>] = &[
    place("/var/tmp", "drained stored ext4", 1),
    place("/tmp", "drained stored tmpfs", 1),
];
const PARKED: &[Place<'_>] = &[place("/tmp", "parked stored tmpfs", 1)];
const EDGE: &[Place<'_>] = &[place("/tmp", "edge stored tmpfs", 1)];
const BOUNDARY: &[Place<'_>] = &[place("/tmp", "boundary tmpfs", 3)];
const SEGMENTS: &[Place<'_>] = &[place("/run/ssi_shm", "segments common", 3)];

/// Programs that the tables cannot give, because their steps depend on each other.
const PROGRAMS: &[&str] = &[
    "aio",
    "background",
    "broken-sockets",
    "child-signal",
    "continued",
    "deleted-set-id",
    "faulty-write",
    "faulty-write-tmpfs",
    "landlock",
    "linkable",
    "mapped-hole",
    "member-groups",
    "owner",
    "root-group",
    "root-session",
    "shared-append",
    "small-kinds",
    "socket-filter",
    "stopped-from-home",
    "stopped-job",
];

/// How many twins one command runs.
const BATCH: usize = 2;
/// How many commands run at a time. A single one would leave the CPUs idle while the nodes wait for each other.
const COMMANDS: usize = 3;
/// How many twins are drained or parked together.
const TOGETHER: usize = 8;
/// A long run says how far it is after so many twins.
const PROGRESS: usize = 20;
/// A test ends when so many twins have differed.
const MAX_FAILURES: usize = 50;
/// The seconds after which a wait fails in a program that is being shrunk, where that is common.
const SHORT_PATIENCE: u64 = 2;

const fn place<'a>(directory: &'a str, tags: &'a str, nodes: usize) -> Place<'a> {
    Place {
        directory,
        tags,
        nodes,
    }
}

/// The tests.
pub fn tests() -> Vec<Test> {
    // For each leg: the fixed seeds, and its share of the new ones in percent.
    let legs: [(Leg, _, &'static [u64], u64); 3] = [
        (
            Leg::Main,
            LOCAL,
            &[2, 3, 5, 6, 7, 10, 12, 13, 16, 17, 18],
            60,
        ),
        (Leg::Nfs, NFS, &[2, 3, 4, 5, 6], 25),
        (Leg::Shm, SEGMENTS, &[2, 3, 4, 5, 6], 15),
    ];
    let of_leg = |(leg, places, fixed, share)| {
        let tests = [
            Test::new("twins", move |c| agree(c, places, fixed)),
            Test::new("twins-new", move |c| with_new_seeds(c, places, share)),
        ];
        tests.map(|test| if leg == Leg::Main { test } else { test.on(leg) })
    };
    let written = PROGRAMS.iter().map(|name| {
        let path = format!("tests/guest/twin/programs/{name}.txt");
        Test::new(format!("twin-{name}"), move |c| {
            replay(c, [&path].into_iter())
        })
    });
    let special = [
        Test::new("bound-twins", |c| {
            agree(c, BOUND, &[2, 3, 2_027_010_400_002])
        })
        .on(Leg::Nfs),
        Test::new("bound-twins-new", |c| with_new_seeds(c, BOUND, 10)).on(Leg::Nfs),
        Test::new("twins", |c| agree(c, LOCAL, &[2, 3, 5, 6, 7, 10])).on(Leg::Far),
        Test::new("boundary-twins", |c| agree(c, BOUNDARY, &[2, 3, 5, 6])),
        Test::new("boundary-twins-new", |c| with_new_seeds(c, BOUNDARY, 10)),
        Test::new("stored-twins", |c| agree(c, STORED, &[2, 3, 5, 6])),
        Test::new("stored-twins-new", |c| with_new_seeds(c, STORED, 20)),
        Test::new("drained-twins-new", |c| with_new_seeds(c, DRAINED, 4)),
        Test::new("parked-twins-new", |c| with_new_seeds(c, PARKED, 4)).on(Leg::Single),
        Test::new("edge-twins-new", |c| {
            with_laptop(c, || with_new_seeds(c, EDGE, 4))
        })
        .on(Leg::Far),
    ];
    legs.into_iter()
        .flat_map(of_leg)
        .chain(written)
        .chain(special)
        .collect()
}

fn setting(name: &str) -> Result<Option<u64>> {
    let number = env::var(name).ok().map(|text| text.parse()).transpose();
    number.with_context(|| format!("{name} is no number"))
}

fn with_new_seeds(cluster: &Cluster, places: &[Place<'_>], share: u64) -> Result<()> {
    if let Ok(paths) = env::var("TWINS_REPLAY") {
        return replay(cluster, paths.split_whitespace());
    }
    if let Ok(seeds) = env::var("TWINS_SEEDS") {
        let seeds: Result<Vec<u64>, _> = seeds.split_whitespace().map(str::parse).collect();
        return agree(cluster, places, &seeds.context("TWINS_SEEDS")?);
    }
    let first = setting("TWINS_FROM")?.unwrap_or(1000);
    let count = (setting("TWINS")?.unwrap_or(100) * share).div_ceil(100);
    agree(cluster, places, &Vec::from_iter(first..first + count))
}

/// The seconds after which a wait in a program has failed.
fn patience() -> Result<u64> {
    let usual = host::stretched(Duration::from_secs(30)).as_secs() / 3;
    Ok(setting("TWINS_PATIENCE")?.unwrap_or(usual))
}

/// Runs each program without and with its moves. `twin` runs the interpreter with an input.
fn run_by(programs: &[Program], twin: impl Fn(&[u8]) -> Result<Output>) -> Result<Vec<Twins>> {
    let both = |program: &Program| format!("{}\n{program}\n", program.unmoved());
    let output = twin(programs.iter().map(both).collect::<String>().as_bytes())?;
    ensure!(output.status == 0, "twin: {}", output.evidence());
    compare_all(programs, &output.text())
}

/// Compares the two runs of each program in the output of `twin`.
fn compare_all(programs: &[Program], output: &str) -> Result<Vec<Twins>> {
    let mut traces = Trace::parse_all(output)?.into_iter();
    let allowed = Allowed::read()?;
    let compare = |p| Some(Twins::compare(p, traces.next()?, traces.next()?, &allowed));
    let all: Option<_> = programs.iter().map(compare).collect();
    all.context("twin has left out a program")
}

/// Runs twins on n1, as the ordinary user.
fn run(cluster: &Cluster, programs: &[Program], patience: u64) -> Result<Vec<Twins>> {
    if let Some(way) = machine::way_of(programs) {
        return compare_all(programs, &machine::run(cluster, way, programs)?);
    }
    let path = cluster.program(Kind::Static, "twin", &cluster.nodes())?;
    let is_bound = programs
        .iter()
        .any(|program| program.to_string().contains(BOUND[0].directory));
    let patience = patience.to_string();
    let words = [
        if is_bound { &IN_BINDING[..] } else { &[] },
        &[&path, &patience],
    ]
    .concat();
    let limit = Duration::from_secs(300);
    run_by(programs, |input| {
        cluster.ask(N1, "user", &words, input, limit)
    })
}

/// Writes a program with its results to `build/twins`, and returns the path.
fn save(name: &str, twins: &Twins) -> Result<String> {
    let path = format!("build/twins/{name}.txt");
    fs::create_dir_all(top()?.join("build/twins"))?;
    fs::write(top()?.join(&path), twins.to_string())?;
    Ok(path)
}

/// Runs the twins of these seeds, and gives each to `take` until that returns false.
fn run_seeds(
    cluster: &Cluster,
    places: &[Place<'_>],
    seeds: &[u64],
    mut take: impl FnMut(u64, Twins) -> Result<bool>,
) -> Result<()> {
    let table = Table::read()?;
    let next = AtomicUsize::new(0);
    let (size, commands) = match machine::way_of(&[generate(&table, places, 0)]) {
        Some(_) => (TOGETHER, 1),
        None => (BATCH, COMMANDS),
    };
    let run_next = || {
        let batch = seeds
            .chunks(size)
            .nth(next.fetch_add(1, Ordering::Relaxed))?;
        let programs = Vec::from_iter(batch.iter().map(|seed| generate(&table, places, *seed)));
        Some((batch, patience().and_then(|p| run(cluster, &programs, p))))
    };
    thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for sender in std::iter::repeat_n(sender, commands) {
            scope.spawn(move || while run_next().is_some_and(|done| sender.send(done).is_ok()) {});
        }
        for (batch, all) in results {
            let during = || format!("with the seeds {batch:?}, or with those beside them");
            cluster.check_news().with_context(during)?;
            for (seed, twins) in batch.iter().zip(all.with_context(during)?) {
                if !take(*seed, twins)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    })
}

/// The twins of these seeds must agree.
fn agree(cluster: &Cluster, places: &[Place<'_>], seeds: &[u64]) -> Result<()> {
    let first = seeds.first().context("there are no seeds")?;
    let name = places[0].tags.split(' ').next().unwrap_or_default();
    let (mut counts, mut failures) = (Counts::new(), Vec::new());
    let (mut done, mut moved) = (0, 0);
    run_seeds(cluster, places, seeds, |seed, twins| {
        done += 1;
        moved += usize::from(twins.counts.contains_key(MOVES));
        for (what, count) in &twins.counts {
            *counts.entry(what.clone()).or_default() += count;
        }
        if let Some(first) = twins.differences.first() {
            let path = save(&format!("{name}-{seed}"), &twins)?;
            println!("{path}: {}: {first}", first.line);
            failures.push(twins);
        }
        if done % PROGRESS == 0 {
            println!("{done} of {} twins, {} differ", seeds.len(), failures.len());
        }
        Ok(failures.len() < MAX_FAILURES)
    })?;
    println!("{done} twins from seed {first} on, of which {moved} have moved: {counts:?}");
    if let Some(twins) = failures.first() {
        let short = explain(cluster, name, twins)?;
        bail!("{} of {done} twins differ. {short}", failures.len());
    }
    // Twins that are refused agree, too.
    let has = |what| counts.keys().any(|key| key.starts_with(what));
    ensure!(moved * 2 > done, "too few twins have moved");
    let is_varied = done < 10
        || matches!(name, "drained" | "parked" | "edge")
        || (has(INSIDE_CALLS) || places[0].nodes == 1) && has(REFUSED);
    ensure!(is_varied, "no move was inside a call, or none was refused");
    Ok(())
}

/// The twins in these files must move, and agree.
fn replay(cluster: &Cluster, paths: impl Iterator<Item = impl AsRef<Path>>) -> Result<()> {
    let mut failures = Vec::new();
    for path in paths {
        let path = top()?.join(path);
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let twins = run(cluster, &[Program::parse(&text)], patience()?)?.remove(0);
        if !twins.differences.is_empty() {
            failures.push(explain(cluster, &name, &twins)?);
        } else if !twins.counts.contains_key(MOVES) {
            failures.push(format!("{name} has not moved:\n{twins}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Shrinks twins that differ. Returns a message with the short program.
fn explain(cluster: &Cluster, name: &str, twins: &Twins) -> Result<String> {
    let first = &twins.differences[0];
    let mut best = twins.clone();
    let is_slow = machine::way_of(std::slice::from_ref(&twins.program)).is_some();
    if is_slow || setting("TWINS_SHRINK")? == Some(0) || cluster.check_news().is_err() {
        return Ok(format!("{}: {}: {first}", save(name, twins)?, first.line));
    }
    let again = run(cluster, &[twins.program.unmoved()], patience()?)?.remove(0);
    if again.unmoved != twins.unmoved || !again.differences.is_empty() {
        let path = save(name, twins)?;
        return Ok(format!("{path} varies or fails even without moves."));
    }
    let mut trouble = Ok(());
    shrink::shrink(&twins.program, first, |program| {
        if trouble.is_err() {
            return false;
        }
        let tried = run(cluster, std::slice::from_ref(program), SHORT_PATIENCE);
        let tried = tried.map_err(|error| trouble = Err(error));
        let is_like = |twins: &Twins| {
            twins.unmoved.ended_well() && twins.differences.iter().any(|d| d.is_like(first))
        };
        let found = tried.into_iter().flatten().find(is_like);
        found.map(|twins| best = twins).is_some()
    });
    let path = save(&format!("{name}-short"), &best)?;
    let message = format!("TWINS_REPLAY={path} runs this again:\n{best}");
    trouble.context(message.clone()).map(|()| message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a change of the tables without a VM, in namespaces of its own and as `nobody`.
    #[test]
    #[ignore = "needs tests/guest/build, and a kernel as new as that of the VMs"]
    fn unmoved_twins_agree_on_this_machine() {
        const SCRIPT: &str = "exec 3<\"$0\"; ip link set lo up; mount -t tmpfs twins /tmp
            setpriv --reuid 65534 --regid 65534 --clear-groups /proc/self/fd/3 2";
        let table = Table::read().unwrap();
        let places = [LOCAL[0], place("/tmp", "segments common", 3)];
        let seeds = 0..setting("TWINS").unwrap().unwrap_or(300);
        let programs = seeds.map(|seed| generate(&table, &places, seed).unmoved());
        let all = run_by(&programs.collect::<Vec<_>>(), |input| {
            let mut command = std::process::Command::new("unshare");
            command.args(["--pid", "--kill-child", "--mount-proc", "--net", "--ipc"]);
            command.args(["sh", "-ec", SCRIPT]);
            command.arg(top()?.join("build/guest/static/twin"));
            host::run(command, input, Duration::from_secs(600))
        });
        let mut failures = Vec::new();
        for (seed, twins) in all.unwrap().iter().enumerate() {
            let path = save(&format!("unmoved-{seed}"), twins).unwrap();
            let first = twins.differences.first();
            failures.extend(first.map(|first| format!("{path}: {}: {first}", first.line)));
        }
        assert!(failures.is_empty(), "{failures:#?}");
    }
}
