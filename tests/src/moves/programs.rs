// SPDX-License-Identifier: MIT OR Apache-2.0

//! Unmodified programs of the system: python3, bc, gzip, sha256sum, and the pipes, files and terminals that they use.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node};
use crate::harness::lines;
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, Io, PASSED, Proc, Start};
use crate::harness::ssictl::{migrate, try_migrate};
use crate::harness::suite::Test;
use crate::moves::travel;

const LONG: Duration = Duration::from_secs(180);

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = vec![
        Test::new("count-pipe", |cluster| count(cluster, Io::Pipe, "count 10")),
        Test::new("count-fast", |cluster| {
            count(cluster, Io::Pipe, "count 0 300")
        }),
        Test::new("count-terminal", |cluster| {
            count(cluster, Io::Terminal, "count 10")
        }),
        Test::new("python-pipe", |cluster| python(cluster, Io::Pipe)),
        Test::new("python-terminal", |cluster| python(cluster, Io::Terminal)),
        Test::new("bc", bc),
        Test::new("sha256sum", sha256sum),
        Test::new("gzip", gzip),
        Test::new("reader", reader),
    ];
    tests.into_iter().map(Test::calm).collect()
}

/// Prints lines at a steady pace, or as fast as possible. A full pipe must stop the writer, wherever it runs.
fn count(cluster: &Cluster, io: Io, line: &str) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest(line).io(io))?;
    proc.ready()?;
    for to in [N2, N3, N1, N2] {
        let before = proc.lines().len();
        travel(&proc, "count", Doing::Sleeping, &[to])?;
        proc.wait_lines(before + 20, LONG)?;
    }
    proc.must_pass()?;
    let all = proc.lines();
    lines::check(all.iter().map(|(_, line)| line.as_str()), |_| Ok(())).map(drop)
}

fn python(cluster: &Cluster, io: Io) -> Result<()> {
    let script = cluster.program(Kind::Script, "compute.py", &[N1])?;
    let mut proc = Proc::start(cluster, &Start::system(&["python3", &script]).io(io))?;
    proc.ready()?;
    for to in [N2, N3, N1, N2] {
        let before = proc.lines().len();
        travel(&proc, "python3", Doing::Printing, &[to])?;
        proc.wait_lines(before + 10, LONG)?;
    }
    proc.must_pass()?;
    let all = proc.lines();
    lines::check_chain(all.iter().map(|(_, line)| line.as_str()), lines::STEPS).map(drop)
}

/// Reads a calculation from its home node, computes it on another node, and prints the result at home.
fn bc(cluster: &Cluster) -> Result<()> {
    let sum =
        |n: u32| format!("x = 0; for (i = 1; i <= {n}; i++) x = (x * 7 + i^5) % 1000003; x\n");
    let at = if cluster.has_ssi() { N3 } else { N1 };
    let reference = cluster
        .exec_with(at, &["bc"], sum(60_000).as_bytes(), LONG)?
        .text();

    let mut proc = Proc::start(cluster, &Start::system(&["bc"]))?;
    proc.input(b"6 * 7\n")?;
    proc.wait_line("42", LONG)?;
    // It waits for input while it moves, and receives it on n2.
    travel(&proc, "bc", Doing::Sleeping, &[N2])?;
    proc.input(sum(60_000).as_bytes())?;
    if cluster.has_ssi() {
        migrate(cluster, N1, proc.pid(), N3)?;
        migrate(cluster, N1, proc.pid(), N2)?;
    }
    proc.wait_lines(1, LONG)?;
    travel(&proc, "bc", Doing::Sleeping, &[N1, N3])?;
    proc.input(b"quit\n")?;
    proc.close_input()?;
    proc.must_end(End::Exit(0))?;
    ensure!(
        proc.output() == format!("42\n{reference}"),
        "bc says {:?}, and {reference:?} on a node of its own",
        proc.output()
    );
    Ok(())
}

/// A program on another node reads a large file that it has opened at home. It moves on meanwhile.
fn sha256sum(cluster: &Cluster) -> Result<()> {
    // The file is sparse: long to read, but small on the disk.
    let make = r#"rm -f /tmp/large; for i in 0 1 2 3 4 5 6 7; do
        seq "$i" 20000 | dd of=/tmp/large bs=1M seek=$((i * 2)) conv=notrunc status=none; done
        truncate -s 16M /tmp/large"#;
    cluster.sh(N1, make)?;
    let reference = cluster.sh(N1, "sha256sum < /tmp/large")?;
    let script = "exec 3</tmp/large; read; exec sha256sum <&3";
    let mut proc = Proc::start(cluster, &Start::system(&["bash", "-c", script]))?;
    travel(&proc, "bash", Doing::Sleeping, &[N2])?;
    proc.input(b"\n")?;
    if cluster.has_ssi() {
        for to in [N3, N1, N2] {
            let answer = try_migrate(cluster, N1, proc.pid(), to)?;
            if answer.status != 0 {
                // On a fast machine, it has read everything by now.
                let end = proc.wait_end(Duration::from_secs(10));
                end.with_context(|| format!("to {to}: {}", answer.evidence()))?;
                break;
            }
        }
    }
    let end = proc.wait_end(LONG)?;
    ensure!(end == End::Exit(0), "{end:?}\n{}", proc.evidence());
    ensure!(
        proc.output().trim_end() == reference,
        "it says {}, not {reference}",
        proc.output()
    );
    cluster.sh(N1, "rm /tmp/large").map(drop)
}

/// The only process with this name on a node.
fn pid_of(cluster: &Cluster, node: Node, name: &str) -> Result<u32> {
    let text = cluster.sh(node, &format!("pgrep -x {name}"))?;
    text.parse()
        .with_context(|| format!("pgrep -x {name} on {node}: {text}"))
}

/// The program runs between two pipes whose other ends are at home. It gets input until it has moved everywhere.
fn gzip(cluster: &Cluster) -> Result<()> {
    const FED: &str = "/tmp/fed";
    const ENOUGH: &str = "/tmp/fed.enough";
    cluster.sh(N1, &format!("rm -f {FED}*"))?;
    let feed = format!(
        "i=0; until [ -e {ENOUGH} ]; do i=$((i + 1)); seq $((i * 999)) $((i * 999 + 2500)); sleep 0.2; done"
    );
    let script = format!("{{ {feed}; }} | tee {FED} | gzip -9 | sha256sum");
    let mut proc = Proc::start(cluster, &Start::system(&["bash", "-c", &script]))?;
    let mut pid = None;
    crate::harness::host::eventually(Duration::from_secs(20), || {
        pid = pid_of(cluster, N1, "gzip").ok();
        Ok(pid.is_none().then(|| "no gzip runs".to_owned()))
    })?;
    let pid = pid.context("no gzip")?;
    if cluster.has_ssi() {
        for to in [N2, N3, N1, N2] {
            migrate(cluster, N1, pid, to)?;
            prove_runs(cluster, pid, "gzip", N1, to, Doing::Sleeping)?;
        }
    }
    cluster.sh(N1, &format!("touch {ENOUGH}"))?;
    let end = proc.wait_end(LONG)?;
    ensure!(end == End::Exit(0), "{end:?}\n{}", proc.evidence());
    let again = format!("cat {FED} | gzip -9 | sha256sum; rm -f {FED}*");
    let reference = cluster.sh(N1, &again)?;
    let got = proc.output();
    ensure!(
        got.trim_end() == reference,
        "the sum is {got}, not {reference}"
    );
    Ok(())
}

/// Standard input arrives while the reader moves. The reader must receive all of it, and then its end.
fn reader(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("files reader"))?;
    proc.ready()?;
    let (mut count, mut sum) = (0_u64, 0_u64);
    for (part, to) in (0_u32..).zip([N2, N3, N1, N2]) {
        let bytes: Vec<u8> = (0..150_000_u32)
            .map(|i| i.wrapping_mul(31 + part).to_le_bytes()[1])
            .collect();
        for &byte in &bytes {
            sum = sum.wrapping_mul(31).wrapping_add(byte.into());
            count += 1;
        }
        proc.input(&bytes)?;
        if cluster.has_ssi() {
            migrate(cluster, N1, proc.pid(), to)?;
        }
    }
    proc.close_input()?;
    let line = proc.wait_line("READ ", LONG)?;
    ensure!(
        line == format!("READ {count} {sum}"),
        "{count} bytes with the sum {sum} were sent; it says {line}"
    );
    proc.must_end(End::Exit(PASSED))
}
