// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl run` starts programs on other nodes.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::host::eventually;
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::script;
use crate::harness::suite::Test;
use crate::process::signal;

/// Longest duration of one command, on a busy host.
const LOOK: Duration = Duration::from_secs(60);

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("view-run", run).calm(),
        Test::new("view-run-exec", like_exec).calm(),
        Test::new("view-run-terminal", run_terminal).calm(),
        Test::new("signal-from-target", signal::from_target).calm(),
    ]
}

/// `ssictl run` starts a program on another node. Its input, output and exit status are here.
fn run(cluster: &Cluster) -> Result<()> {
    let run = |words: &[&str]| {
        let words = [&["ssictl", "run", "--on", "n2", "--"], words].concat();
        cluster.exec_as_user(N1, &words, LOOK)
    };
    let output = run(&[
        "sh",
        "-c",
        "cat /proc/sys/kernel/hostname; id -un; pwd; exit 7",
    ])?;
    ensure!(
        output.status == 7 && output.text().starts_with("n2\nuser\n"),
        "{}",
        output.evidence()
    );
    let output = run(&["no-such-program"])?;
    ensure!(output.status == 127, "{}", output.evidence());
    let said = cluster.sh(
        N1,
        "echo here | ssictl run --on 3 -- sh -c 'cat; hostname' 2>&1",
    )?;
    ensure!(said == "here\nn3", "{said}");
    // Without `--on`, the load decides.
    let said = cluster.sh(N1, "ssictl run -- hostname")?;
    ensure!(["n1", "n2", "n3"].contains(&said.as_str()), "{said}");
    // An open file stays the same, but its path leads to the file of the host.
    cluster.sh(N2, "echo there >/tmp/same-path")?;
    let said = cluster.sh(
        N1,
        "echo here >/tmp/same-path; ssictl run --on n2 -- cat - /tmp/same-path </tmp/same-path",
    )?;
    ensure!(said == "here\nthere", "{said}");
    let said = cluster.sh(
        N1,
        "ssictl run --on n1 -- hostname; ssictl run --on n9 -- true 2>&1; echo $?",
    )?;
    ensure!(said.starts_with("n1\n") && said.ends_with("\n4"), "{said}");

    let words = ["ssictl", "run", "--on", "n2", "--", "sleep", "1000"];
    let mut proc = Proc::start(cluster, &Start::system(&words))?;
    let command = format!("ps -o args= -p {}", proc.pid());
    eventually(LOOK, || {
        let there = cluster.exec(N2, &["sh", "-c", &command])?;
        Ok((there.text().trim() != "sleep 1000").then(|| there.evidence()))
    })?;
    cluster.sh(N1, &format!("kill {}", proc.pid()))?;
    proc.must_end(End::Signal(15))
}

/// Each launcher hands over the children, descriptors and signal state that a plain exec would.
fn like_exec(cluster: &Cluster) -> Result<()> {
    const PROBE: &str = r#"#!/usr/bin/perl
print "child: ", wait, "\n";
opendir my $fds, "/proc/self/fd";
print "fds: @{[sort readdir $fds]}, input: ", readlink("/proc/self/fd/0"), "\n";
open my $status, "<", "/proc/self/status";
print grep /^(Sig(Pnd|Blk|Ign)|ShdPnd)/, <$status>;
"#;
    const STEPS: &str = r#"export SHELL=/home/user/like-exec
        start() { user perl -MPOSIX -e "$state; exec @ARGV" -- "$@" </dev/null 7</dev/null; }
        same() {
            plain=$(start $SHELL) launched=$(start ssictl "$@")
            [[ $plain = child:* && $launched = "$plain" ]] || { echo "$state: $*: $launched, and not $plain" >&2; return 1; }
        }
        for state in 1 '$SIG{PIPE} = "IGNORE"; sigprocmask(SIG_BLOCK, POSIX::SigSet->new(SIGCHLD, SIGUSR1))' 'POSIX::close(0)'; do
            same run --on n2 -- $SHELL
            same cpu n2
            # The C library gives a set-user-ID program all standard streams.
            [[ $state = *close* ]] || same shell
        done
        state='$SIG{PIPE} = $SIG{CHLD} = "IGNORE"; POSIX::close(0)'
        same run --on n2 -- $SHELL
        same lock u1000/like-exec -- $SHELL
        rm $SHELL"#;
    cluster.write(N1, "/home/user/like-exec", 0o755, PROBE.as_bytes())?;
    script::sh(cluster, N1, STEPS).map(drop)
}

/// `ssictl run` in a terminal, with job control.
fn run_terminal(cluster: &Cluster) -> Result<()> {
    let words = [
        "ssictl",
        "run",
        "--on",
        "n2",
        "--",
        "sh",
        "-c",
        "test -t 0 && echo terminal; cat",
    ];
    let mut proc = Proc::start(cluster, &Start::system(&words).io(Io::Terminal))?;
    proc.wait_line("terminal", LOOK)?;
    proc.input(b"typed\n")?;
    // The line appears twice: as the echo of the terminal, and as output of the program.
    eventually(LOOK, || {
        let lines = proc.lines();
        let typed = lines.iter().filter(|(_, line)| line.contains("typed"));
        Ok((typed.count() != 2).then(|| proc.output()))
    })?;
    // The program has a child, which runs on that node as well.
    proc.input(b"\x03")?;
    proc.must_end(End::Signal(2))
}
