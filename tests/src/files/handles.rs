// SPDX-License-Identifier: MIT OR Apache-2.0

//! Descriptors that have no data.

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::members::SOON;
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::trip;

const AS_USER: &str = "setpriv --reuid user --regid user --clear-groups";

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = [
        Test::new("handles-clocks", |c| {
            round(c, &Start::guest("handles clocks").root())
        }),
        Test::new("handles-path", |c| {
            c.sh(N1, "install -m 600 /etc/passwd /var/tmp/handles-secret")?;
            round(c, &Start::guest("handles path"))?;
            c.sh(N1, "rm /var/tmp/handles-secret").map(drop)
        }),
        Test::new("handles-deleted", |c| {
            round(c, &Start::guest("handles deleted"))
        }),
        Test::new("handles-layout", |c| {
            trip(c, &Start::guest("handles layout"), Doing::Computing, &[N2])
        }),
        Test::new("handles-member", |c| {
            spares_parent(c, "/var/tmp/handles-member", "mkdir a", AS_USER)
        }),
        Test::new("handles-link", |c| {
            spares_parent(c, "/var/tmp/handles-link", "mkdir b && ln -s b a", "")
        }),
        Test::new("handles-server", |c| {
            in_deleted(
                c,
                "/nfs/user/handles-server",
                AS_USER,
                "readlink /proc/self/cwd",
            )
        })
        .on(Leg::Nfs),
    ];
    tests.into_iter().map(Test::calm).collect()
}

fn round(cluster: &Cluster, start: &Start<'_>) -> Result<()> {
    trip(cluster, start, Doing::Computing, &[N2, N3, N1])
}

/// A child of root works in a deleted directory below `parent`. `look` prints the same on n2, and at home again.
fn in_deleted(cluster: &Cluster, parent: &str, prefix: &str, look: &str) -> Result<()> {
    let script = format!(
        "cd /; {prefix} sh -ec 'mkdir -p {parent}/gone; cd {parent}/gone; rmdir $PWD; was=$({look}); echo READY
        for i in 1 2; do read x; {look}; test \"$({look})\" = \"$was\"; echo SAME; done' && exit 33"
    );
    let mut proc = Proc::start(cluster, &Start::system(&["sh", "-c", &script]).root())?;
    proc.ready()?;
    for (step, to) in (1..).zip([N2, N1]) {
        cluster.sh(N1, &format!("ssictl migrate {} --to {to}", proc.pid()))?;
        proc.input(b"\n")?;
        proc.wait_lines_with("SAME", step, SOON)?;
    }
    proc.must_pass()?;
    cluster
        .sh(N1, &format!("{prefix} rmdir {parent}"))
        .map(drop)
}

/// Nothing is created in a directory of the target to which the process may not write, or to which a link leads.
fn spares_parent(cluster: &Cluster, top: &str, make: &str, prefix: &str) -> Result<()> {
    cluster.sh(
        N2,
        &format!("mkdir {top} && cd {top} && {make} && touch -d @1000 a"),
    )?;
    in_deleted(cluster, &format!("{top}/a"), prefix, "stat -c %U,%h .")?;
    let changed = cluster.sh(N2, &format!("stat -Lc %Y {top}/a && rm -r {top}"))?;
    ensure!(changed == "1000", "the move has written to {top}/a");
    cluster.sh(N1, &format!("rmdir {top}")).map(drop)
}
