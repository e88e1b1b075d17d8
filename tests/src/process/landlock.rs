// SPDX-License-Identifier: MIT OR Apache-2.0

//! Landlock domains without rules move with their processes.

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::members::SOON;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("landlock-kept", kept).calm(),
        Test::new("landlock-refused", refused).calm(),
        Test::new("landlock-sigio", sigio).calm(),
        // xz does not remove a file whose inode number has changed.
        Test::new("landlock-xz", |c| xz(c, "/tmp", "-T0")),
        Test::new("landlock-xz", |c| xz(c, crate::files::nfs::HOME, "")).on(Leg::Nfs),
    ]
}

fn kept(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("landlock kept"))?;
    for (step, to) in (1..).zip([N2, N3, N1, N2, N1]) {
        proc.wait_lines_with("READY", step, SOON)?;
        hop(&proc, "landlock", Doing::Sleeping, to)?;
        proc.input(b"\n")?;
    }
    proc.close_input()?;
    proc.must_end(End::Exit(33))
}

/// A file at home signals the group of a guest, unless its domain limits signals.
fn sigio(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("landlock sigio"))?;
    proc.ready()?;
    hop(&proc, "landlock", Doing::Sleeping, N2)?;
    proc.close_input()?;
    proc.must_end(End::Exit(33))
}

fn refused(cluster: &Cluster) -> Result<()> {
    for kind in ["threads", "shared", "socket", "signals", "queued"] {
        let mut proc = Proc::start(cluster, &Start::guest(&format!("landlock {kind}")))?;
        proc.ready()?;
        let answer = try_migrate(cluster, N1, proc.pid(), N2)?;
        must_refuse(&answer, "confined")?;
        ensure!(answer.text().contains(kind), "{}", answer.evidence());
        proc.close_input()?;
        proc.must_end(End::Exit(33))?;
    }
    Ok(())
}

/// xz in a pipeline, under tar and with a file moves, is drained, and returns each time. The last one is stopped so that it lasts.
fn xz(cluster: &Cluster, directory: &str, options: &str) -> Result<()> {
    crate::drain::remove_leftovers(cluster, N1)?;
    let user = r#"setpriv --reuid user --regid "$(id -g user)" --init-groups"#;
    let start = format!(
        "cd /; setsid {user} sh -c 'd={directory}/xz; mkdir $d; seq 100000 >$d/a
        xz {options} $d/a & file=$!
        until [ -e $d/a.xz ]; do :; done; kill -STOP $file
        (echo etc/passwd; sleep 987; echo etc/group) | tar cJf $d/t.xz -T - & tar=$!
        (seq 200000; sleep 987; seq 200001 210000) | xz -0 -T2 | xz -d | md5sum >$d/sum
        kill -CONT $file; wait $file && wait $tar; echo $? >$d/status' </dev/null >/dev/null 2>&1 &
        until [ $(pgrep -cfx 'sleep 987') = 2 ] && [ $(pgrep -cx xz) = 4 ]; do sleep 0.2; done; echo $!"
    );
    let pid = cluster.sh(N1, &start)?;
    // xz has the directory of its file open, and only a drain takes a local one along.
    for to in ["n2", "n1"].iter().filter(|_| directory != "/tmp") {
        cluster.sh(N1, &format!("ssictl migrate {pid} --to {to}"))?;
    }
    for words in ["drain n1", "node uncordon n1 --bring-back"] {
        let said = cluster.sh(N2, &format!("ssictl {words} 2>&1"))?;
        ensure!(said.contains("sh (user 1000) moved to"), "{words}: {said}");
    }
    let end = format!(
        "pkill -s {pid} -x sleep; {user} sh -exc 'cd {directory}/xz; until [ -s status ]; do sleep 0.2; done
        grep -x 0 status; test ! -e a; seq 210000 | md5sum | cmp - sum; tar xJOf t.xz etc/group | cmp - /etc/group
        xz -dc a.xz >b; seq 100000 | cmp - b; cd ..; rm -r xz'"
    );
    cluster.sh(N1, &end).map(drop)
}
