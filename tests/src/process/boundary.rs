// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that hold numbers at the ends of their ranges. They keep them, or are refused while they still run.

use anyhow::{Result, ensure};

use crate::harness::cluster::{COMMAND, Cluster, N1, N2};
use crate::harness::host::Output;
use crate::harness::members::ok;
use crate::harness::place::task;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::ssictl::{migrate_whole, must_refuse, try_migrate};
use crate::harness::suite::Test;

const KEPT: [&str; 8] = [
    "mappings", "size", "undo", "timers", "sleeps", "counters", "sockets", "files",
];
/// Each with the reasons against a suspend and against a move.
const REFUSED: [(&str, &str, &str); 5] = [
    ("offset", "special-mapping", "special-mapping"),
    ("offset-signed", "special-mapping", "special-mapping"),
    ("offset-file", "special-mapping", "special-mapping"),
    ("handler", "too-large", "target-refused"),
    ("robust-list", "too-large", "target-refused"),
];

/// The tests.
pub fn tests() -> Vec<Test> {
    let kept = KEPT.map(|kind| Test::new(format!("boundary-{kind}"), move |c| is_kept(c, kind)));
    let refused = REFUSED.map(|(kind, of_suspend, of_move)| {
        Test::new(format!("boundary-{kind}"), move |c| {
            is_refused(c, kind, of_suspend, of_move)
        })
    });
    // They are not calm: a resume brings back the temporary files that other tests have removed meanwhile.
    kept.into_iter().chain(refused).collect()
}

fn start<'c>(cluster: &'c Cluster, kind: &str) -> Result<Proc<'c>> {
    let proc = Proc::start(cluster, &Start::guest(&format!("boundary {kind}")))?;
    proc.ready().map(|()| proc)
}

fn ssictl(proc: &Proc<'_>, command: &str) -> Result<Output> {
    let line = format!("ssictl {command} {}", proc.pid());
    proc.cluster()
        .exec_as_user(N1, &Vec::from_iter(line.split(' ')), COMMAND)
}

fn is_kept(cluster: &Cluster, kind: &str) -> Result<()> {
    let mut proc = start(cluster, kind)?;
    let pid = proc.pid();
    ok(ssictl(&proc, "suspend --dry-run")?)?;
    migrate_whole(cluster, N1, pid, N2)?;
    ensure!(task(cluster, N2, pid)?.is_some(), "{}", proc.evidence());
    migrate_whole(cluster, N1, pid, N1)?;
    ok(ssictl(&proc, "suspend")?)?;
    proc.must_end(End::Signal(9))?;
    proc.tell()?;
    let output = ssictl(&proc, "resume --wait")?;
    ensure!(
        output.status == PASSED,
        "{}\n{}",
        output.evidence(),
        proc.evidence()
    );
    let tidy = format!("ssictl checkpoint rm {pid}; rm -f /var/tmp/unum-{pid}.out");
    cluster
        .exec_as_user(N1, &["sh", "-c", &tidy], COMMAND)
        .map(drop)
}

fn is_refused(cluster: &Cluster, kind: &str, of_suspend: &str, of_move: &str) -> Result<()> {
    let mut proc = start(cluster, kind)?;
    for command in ["suspend -o json --dry-run", "suspend -o json"] {
        must_refuse(&ssictl(&proc, command)?, of_suspend)?;
    }
    must_refuse(&try_migrate(cluster, N1, proc.pid(), N2)?, of_move)?;
    proc.must_pass()
}
