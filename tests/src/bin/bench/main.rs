// SPDX-License-Identifier: MIT OR Apache-2.0

//! The benchmarks. Each result is the ratio of a measurement with the product to one of the same VMs without it. The
//! two are measured alternately.
//!
//! `tests/bench [--record] [NAME...]` runs all benchmarks, or those named; `tests/README.md` lists them. `--record` writes their
//! results into the manual, and without names runs those of its table. The environment variable `ROUNDS` sets the number of rounds.

#![forbid(unsafe_code)]

mod address;
mod balance;
mod busy;
mod checkpoint;
mod compute;
mod cost;
mod downtime;
mod drain;
mod files;
mod idle;
mod large;
mod load;
mod lock;
mod park;
mod pods;
mod scale;
mod shm;
mod sites;
mod sockets;
mod table;
mod touch;
mod view;
mod volumes;
mod wire;

use std::process::{Command, ExitCode};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ssi_tests::harness::cluster::{Cluster, Kind, N1, N2, Node, Shape};
use ssi_tests::harness::place::{Doing, prove_runs};
use ssi_tests::harness::proc::{End, PASSED, Proc, Start};
use ssi_tests::harness::ssictl::migrate;

const LONG: Duration = Duration::from_secs(400);
const PORT: &str = "7999";
const TLS_PORT: &str = "7998";
/// Address of n2.
const PEER: &str = "10.77.0.2";

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The ratios of several rounds, and the intended limit.
struct Figure {
    name: String,
    ratios: Vec<f64>,
    aim: Aim,
    beside: String,
}

#[derive(Clone, Copy)]
enum Aim {
    AtMost(f64),
    AtLeast(f64),
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => sorted[n / 2],
        n => (sorted[n / 2 - 1] + sorted[n / 2]) / 2.0,
    }
}

/// The ratio of each round.
fn divide(values: &[f64], units: &[f64]) -> Vec<f64> {
    let pairs = values.iter().zip(units);
    pairs.map(|(value, unit)| value / unit).collect()
}

impl Figure {
    /// The ratios of the values of each round to their baselines.
    fn of(name: &str, (values, baselines, unit): (&[f64], &[f64], &str), aim: Aim) -> Self {
        let [value, baseline] = [values, baselines].map(|all| table::rounded(median(all)));
        Self {
            name: name.to_owned(),
            ratios: divide(values, baselines),
            aim,
            beside: format!("{value} to {baseline} {unit}"),
        }
    }

    fn is_reached(&self) -> bool {
        match self.aim {
            Aim::AtMost(aim) => median(&self.ratios) <= aim,
            Aim::AtLeast(aim) => median(&self.ratios) >= aim,
        }
    }

    fn print(&self) {
        let middle = median(&self.ratios);
        let low = self.ratios.iter().copied().fold(f64::INFINITY, f64::min);
        let high = self
            .ratios
            .iter()
            .copied()
            .fold(f64::NEG_INFINITY, f64::max);
        let (words, aim) = match self.aim {
            Aim::AtMost(aim) => ("at most", aim),
            Aim::AtLeast(aim) => ("at least", aim),
        };
        println!(
            "{:<44} {middle:>8.3} ({low:.3} to {high:.3}, {} rounds)  aim: {words} {aim}: {}",
            self.name,
            self.ratios.len(),
            if self.is_reached() {
                "reached"
            } else {
                "MISSED"
            }
        );
        if !self.beside.is_empty() {
            println!("    {}", self.beside);
        }
    }
}

/// Prints the results, or the reason why there are none.
fn report(name: &str, figures: Result<Vec<Figure>>) {
    match figures {
        Ok(figures) => figures.iter().for_each(Figure::print),
        Err(error) => println!(
            "{name:<44} not measured: {}",
            format!("{error:#}").replace('\n', "\n    ")
        ),
    }
}

fn run() -> Result<ExitCode> {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    let records = words.first().is_some_and(|word| word == "--record");
    if records {
        words.remove(0);
        if words.is_empty() {
            words.extend(table::NAMES.map(str::to_owned));
        }
    }
    let rounds = std::env::var("ROUNDS")
        .ok()
        .map_or(Ok(if records { 3 } else { 9 }), |word| word.parse())
        .context("ROUNDS")?;
    let wanted = |name: &str| words.is_empty() || words.iter().any(|word| word == name);
    let name = std::env::var("CLUSTER").unwrap_or_else(|_| format!("bench{}", std::process::id()));
    let up = |nodes, options| Bench::up(&name, nodes, options, rounds);
    let alone = ["--counting", "--no-form"];
    let of_table: [(&str, u16, &[&str], Measure); 6] = [
        ("reboot", 1, &park::SERVER, Bench::reboot),
        ("growth", 1, &alone, Bench::growth),
        ("cost", 1, &alone, Bench::cost_alone),
        ("cost", 2, &["--counting"], Bench::cost_with_guests),
        ("moves", 2, &[], Bench::moves),
        ("crowd", 2, &["--everyday", "--mem", "2048"], Bench::crowd),
    ];
    for (_, nodes, options, measure) in of_table.into_iter().filter(|one| wanted(one.0)) {
        let bench = Bench::up(&name, nodes, options, rounds)?;
        for figure in measure(&bench)? {
            figure.print();
            if records {
                table::record(&figure)?;
            }
        }
        bench.cluster.check()?;
    }
    let agreed = ["lock", "idle", "view", "load", "files"];
    let has_own_cluster = |name: &str| {
        [
            "checkpoint",
            "drain",
            "drain-lz4",
            "drain-slow",
            "drain-slow-lz4",
            "pods",
            "scale",
            "shm",
            "sites",
            "volumes",
            "wire",
        ]
        .contains(&name)
            || agreed.contains(&name)
            || table::NAMES.contains(&name)
            || large::NAMES.contains(&name)
            || balance::NAMES.contains(&name)
    };
    if words.is_empty() || words.iter().any(|word| !has_own_cluster(word)) {
        let has_plain_links = ["fault", "stream", "shm-plain"].into_iter().any(&wanted);
        let options: &[&str] = if has_plain_links { &["--bench"] } else { &[] };
        processes(&up(2, options)?, wanted)?;
    }
    if wanted("wire") {
        report("wire", Ok(wire::figures()));
    }
    for (name, factor, mbits) in [
        ("drain", 1, None),
        ("drain-lz4", 4, None),
        ("drain-slow", 1, Some(64)),
        ("drain-slow-lz4", 4, Some(64)),
    ] {
        if !wanted(name) {
            continue;
        }
        let bench = up(2, &drain::MEMORY)?;
        report(name, bench.drain(factor, mbits));
        bench.cluster.check()?;
    }
    if large::NAMES.into_iter().any(&wanted) {
        large::run(&up(2, &large::MACHINES)?, wanted)?;
    }
    if balance::NAMES.into_iter().any(&wanted) {
        balance::run(&up(3, &[])?, wanted)?;
    }
    if wanted("checkpoint") {
        let bench = up(2, &[])?;
        report("checkpoint", bench.checkpoint());
        bench.cluster.check()?;
    }
    if wanted("volumes") {
        let bench = up(3, &["--stock", "--volumes"])?;
        report("volumes", bench.volumes());
        bench.cluster.check()?;
    }
    if wanted("pods") {
        let bench = up(3, &["--stock", "--pods", "--mem", "1024"])?;
        report("pods", bench.pods());
        bench.cluster.check()?;
    }
    if wanted("sites") {
        let bench = up(4, &["--no-form", "--sites"])?;
        report("sites", bench.sites());
        bench.cluster.check()?;
    }
    if wanted("scale") {
        let bench = up(2, &[])?;
        report("scale", bench.scale());
        bench.cluster.check()?;
    }
    if wanted("shm") {
        let bench = up(2, &[])?;
        report("shm", bench.shm());
        bench.cluster.check()?;
    }
    // Benchmarks of consensus need three nodes, and an ordinary build of the module.
    if agreed.into_iter().any(&wanted) {
        let bench = up(3, &[])?;
        if wanted("idle") {
            report("idle", bench.idle());
        }
        if wanted("files") {
            report("files", bench.files());
        }
        if wanted("view") {
            report("view", bench.view());
        }
        if wanted("load") {
            report("load", bench.load());
        }
        if wanted("lock") {
            report("lock", bench.lock());
        }
        bench.cluster.check()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Benchmarks of migrated processes.
fn processes(bench: &Bench, wanted: impl Fn(&str) -> bool) -> Result<()> {
    for tls in [false, true] {
        let link = if tls { "kTLS" } else { "plain" };
        if wanted("fault") {
            report(&format!("random remote fault, {link}"), bench.fault(tls));
        }
        if wanted("stream") {
            report(&format!("sequential touch, {link}"), bench.stream(tls));
        }
    }
    bench.links(true, "")?;
    if wanted("touch") {
        report("touch", bench.touch());
    }
    if wanted("downtime") {
        report("downtime", bench.downtime());
    }
    if wanted("family") {
        report("family", bench.family());
    }
    if wanted("sockets") {
        report("sockets", bench.sockets());
    }
    if wanted("address") {
        report("address", bench.address());
    }
    if wanted("compute") {
        report("compute", bench.compute());
    }
    // This comes last, because the module cannot be unloaded afterwards.
    if wanted("shm-plain") {
        report("shm-plain", bench.shm_plain());
    }
    bench.cluster.check()
}

type Measure = fn(&Bench) -> Result<Vec<Figure>>;

struct Bench {
    cluster: Cluster,
    rounds: usize,
}

impl Bench {
    /// Starts a cluster of `nodes` nodes with one processor each. Each has 1 GiB of memory, unless `options` say otherwise.
    fn up(name: &str, nodes: u16, options: &[&'static str], rounds: usize) -> Result<Self> {
        let mut options = [&["--cpus", "1", "--mem", "1024"], options].concat();
        if let Ok(commit) = std::env::var("RELEASE") {
            ensure!(
                !options.contains(&"--bench"),
                "a release has no build for these benchmarks"
            );
            options.extend(["--released", commit.leak()]);
        }
        let shape = Shape { nodes, options };
        let cluster = Cluster::up(name, shape)?;
        let bench = Self { cluster, rounds };
        if nodes > 1 {
            bench.pin()?;
        }
        println!(
            "{nodes} nodes of one processor each, {rounds} rounds, each figure: median (lowest to highest)"
        );
        Ok(bench)
    }

    /// Binds each VM to its own processor of this machine, as far as there are enough.
    fn pin(&self) -> Result<()> {
        let status = self.cluster.command(&["status"]).output()?;
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        let pids: Vec<&str> = text
            .lines()
            .filter(|line| line.contains(" runs "))
            .filter_map(|line| line.rsplit(' ').next())
            .collect();
        ensure!(
            pids.len() == self.cluster.nodes().len(),
            "vm/cluster status says: {text}"
        );
        let cores = thread::available_parallelism()?.get();
        for (core, pid) in pids.iter().enumerate() {
            let done = Command::new("taskset")
                .args(["-acp", &(core % cores).to_string(), pid])
                .output()?;
            ensure!(
                done.status.success(),
                "taskset: {}",
                String::from_utf8_lossy(&done.stderr)
            );
        }
        Ok(())
    }

    /// Loads the module again with other parameters, and with encrypted or plain links.
    fn links(&self, tls: bool, parameters: &str) -> Result<()> {
        const CONFIG: &str = "/etc/ssid/ssid.toml";
        for node in self.cluster.nodes() {
            // Two separate commands, because sed would not insert a line before one that it deletes.
            self.cluster
                .sh(node, &format!("sed -i '/^plain_links/d' {CONFIG}"))?;
            if !tls {
                let script = format!("sed -i '1i plain_links = true' {CONFIG}");
                self.cluster.sh(node, &script)?;
            }
        }
        self.cluster.reload(parameters)?;
        let encrypted = self
            .cluster
            .sh(N1, "ss -tinH | grep -c tcp-ulp-tls; true")?;
        ensure!(
            (encrypted.trim() != "0") == tls,
            "{encrypted} links are encrypted, and {} should be",
            if tls { "all" } else { "none" }
        );
        Ok(())
    }

    /// Copies a program of tests/guest to all nodes. Returns its path.
    fn program(&self, name: &str) -> Result<String> {
        self.cluster
            .program(Kind::Static, name, &self.cluster.nodes())
    }

    /// Runs a program on a node. Returns the numbers in its output.
    fn numbers(&self, node: Node, words: &[&str]) -> Result<Vec<f64>> {
        let path = self.program(words[0])?;
        let all: Vec<&str> = [path.as_str()]
            .into_iter()
            .chain(words[1..].iter().copied())
            .collect();
        let output = self.cluster.exec_with(node, &all, b"", LONG)?;
        ensure!(
            output.status == 0,
            "{}: {}",
            words.join(" "),
            output.evidence()
        );
        numbers(&output.text())
    }

    /// Starts servers on n2 for latency and throughput. They run until the result is dropped.
    fn servers(&self) -> Result<Vec<Proc<'_>>> {
        let mut servers = Vec::new();
        for words in [
            format!("net serve {PORT}"),
            format!("net serve {TLS_PORT} tls"),
        ] {
            let server = Proc::start(&self.cluster, &Start::guest(&words).fixed().home(N2))?;
            server.ready()?;
            servers.push(server);
        }
        Ok(servers)
    }

    fn ping(&self, ask: &str, answer: &str) -> Result<f64> {
        Ok(self.numbers(N1, &["net", "ping", PEER, PORT, ask, answer, "300"])?[0])
    }

    /// B: sends so many MiB from program to program, without the product. Returns KiB per second.
    fn raw_stream(&self, tls: bool, mib: &str) -> Result<f64> {
        let port = if tls { TLS_PORT } else { PORT };
        let words = ["net", "stream", PEER, port, mib, "tls"];
        Ok(self.numbers(N1, &words[..if tls { 6 } else { 5 }])?[0])
    }

    /// Number of network frames between the nodes so far.
    fn frames(&self) -> Result<f64> {
        let status = self.cluster.command(&["status"]).output()?;
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        let counts = text.lines().filter_map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            (words.get(1) == Some(&"->"))
                .then(|| words.get(3)?.parse::<f64>().ok())
                .flatten()
        });
        Ok(counts.sum())
    }

    /// Starts `faults`, moves it to n2 and lets it run. Returns the numbers that it prints, and the number of frames
    /// meanwhile.
    fn faults(&self, line: &str) -> Result<(Vec<f64>, f64)> {
        let mut proc = Proc::start(&self.cluster, &Start::guest(line).fixed())?;
        proc.ready()?;
        migrate(&self.cluster, N1, proc.pid(), N2)?;
        prove_runs(
            &self.cluster,
            proc.pid(),
            "faults",
            N1,
            N2,
            Doing::Computing,
        )?;
        let before = self.frames()?;
        proc.tell()?;
        let answer = proc.wait_line("RESULT", LONG)?;
        let frames = self.frames()? - before;
        proc.must_end(End::Exit(PASSED))?;
        Ok((numbers(&answer)?, frames))
    }

    /// Random page faults: pages of 4 KiB are fetched one at a time from the other node.
    fn fault(&self, tls: bool) -> Result<Vec<Figure>> {
        const COUNT: f64 = 1000.0;
        self.links(tls, "push=0 prefetch=1")?;
        let _servers = self.servers()?;
        let (mut ratios, mut beside) = (Vec::new(), Vec::new());
        let (mut p, mut p0, mut spread) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            p0.push(self.ping("64", "64")?);
            let unit = self.ping("64", "4096")?;
            let (answer, frames) = self.faults("faults random 16 1000")?;
            let [fault, low, high, waits] = answer[..] else {
                bail!("faults says {answer:?}")
            };
            p.push(unit);
            ratios.push(fault / unit);
            spread.push(format!("{:.0}..{:.0}", low / 1000.0, high / 1000.0));
            beside.push(format!("{:.2}/{:.1}", waits / 1000.0, frames / COUNT));
        }
        Ok(vec![Figure {
            name: format!("random remote fault / P, {}", link(tls)),
            aim: Aim::AtMost(if tls { 1.8 } else { 1.5 }),
            beside: format!(
                "P0 {:.0} us, P {:.0} us; tenth to ninetieth fault in us: {}; waits/frames per fault: {}",
                median(&p0) / 1000.0,
                median(&p) / 1000.0,
                spread.join(" "),
                beside.join(" ")
            ),
            ratios,
        }])
    }

    /// 64 MiB are read in order, with prefetch and without push.
    fn stream(&self, tls: bool) -> Result<Vec<Figure>> {
        self.links(tls, "push=0")?;
        let _servers = self.servers()?;
        let (mut ratios, mut units) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let unit = self.raw_stream(tls, "64")?;
            let (answer, _) = self.faults("faults sequential 64")?;
            units.push(unit);
            ratios.push(answer.first().context("no answer")? / unit);
        }
        Ok(vec![Figure {
            name: format!("sequential touch of 64 MiB / B, {}", link(tls)),
            aim: Aim::AtLeast(0.7),
            beside: format!("B {:.1} MiB/s", median(&units) / 1024.0),
            ratios,
        }])
    }
}

fn link(tls: bool) -> &'static str {
    if tls { "kTLS" } else { "plain" }
}

/// All numbers in a text.
fn numbers(text: &str) -> Result<Vec<f64>> {
    let found: Vec<f64> = text
        .split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect();
    ensure!(!found.is_empty(), "no numbers in {text:?}");
    Ok(found)
}
