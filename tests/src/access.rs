// SPDX-License-Identifier: MIT OR Apache-2.0

//! The cluster as files, capabilities, the access list and bindings. The steps are functions of the scripts in `access/`.

use anyhow::Result;

use crate::files::nfs;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::suite::{Body, Leg, Test};
use crate::harness::{guide, script};
use crate::install::installed::setup;

const STEPS: &str = concat!(
    include_str!("access/common.sh"),
    include_str!("access/tree.sh"),
    include_str!("access/rights.sh"),
    include_str!("access/own.sh"),
    include_str!("access/bindings.sh"),
);
const PLAIN: [&str; 18] = [
    "tree", "itself", "values", "locks", "ports", "blocked", "crowd", "token", "issuer", "rules",
    "images", "confined", "records", "backup", "killed", "watchdog", "hidepid", "outrun",
];
const BOUND: [&str; 3] = ["guards", "bindings", "cpu"];

/// The tests. Nearly all also run on installed machines.
pub fn tests() -> Vec<Test> {
    let one = |name: &'static str, home: &'static str| {
        test(name, Box::new(move |cluster| step(cluster, N1, name, home)))
    };
    let plain = || {
        PLAIN.map(|name| one(name, "")).into_iter().chain([
            test("script", Box::new(manual)),
            test("restart", Box::new(restart)),
        ])
    };
    let installed = plain().chain(
        BOUND
            .into_iter()
            .chain(["imports"])
            .map(|name| one(name, "/home/user")),
    );
    plain()
        .chain([
            test("late-reader", Box::new(late_reader)),
            test("restore", Box::new(restore)),
        ])
        .chain(BOUND.map(|name| one(name, nfs::HOME).on(Leg::Nfs)))
        .chain(installed.map(|test| test.on(Leg::Office)))
        .collect()
}

/// Installs three nodes, of which n3 serves `/home`.
pub(crate) fn prepare(cluster: &Cluster) -> Result<()> {
    setup::installed_cluster(cluster)?;
    script::sh(cluster, N2, "systemctl start nfs-server")?;
    script::sh(
        cluster,
        N3,
        "echo '/home n1(rw,sync,no_subtree_check) n2(rw,sync,no_subtree_check)' >/etc/exports; systemctl enable --now nfs-server; exportfs -r",
    )?;
    cluster
        .on_all(&[N1, N2], |on| {
            script::sh(cluster, on, "mount n3:/home /home")
        })
        .map(drop)
}

fn step(cluster: &Cluster, on: Node, name: &str, argument: &str) -> Result<()> {
    script::sh(
        cluster,
        on,
        &format!("{STEPS}{name} '{}'", argument.replace('\'', r"'\''")),
    )
    .map(drop)
}

fn test(name: &str, body: Body) -> Test {
    Test::new(format!("access-{name}"), move |cluster| {
        let on_all = |name| {
            cluster
                .on_all(&cluster.nodes(), |on| step(cluster, on, name, ""))
                .map(drop)
        };
        on_all("set_up")?;
        body(cluster).and(on_all("tear_down"))
    })
}

fn manual(cluster: &Cluster) -> Result<()> {
    step(
        cluster,
        N1,
        "idlest",
        &guide::whole_script("## A script without ssictl", 0)?,
    )
}

/// A signal ends a read of the events while `ssid` is away. The next read comes more than a minute later.
fn late_reader(cluster: &Cluster) -> Result<()> {
    step(cluster, N1, "start_reader", "")?;
    cluster.stop_daemon(N1)?;
    script::sh(
        cluster,
        N1,
        "sleep 1; pkill -STOP -fx 'cat /ssi/events'; sleep 1",
    )?;
    cluster.start_daemon(N1)?;
    step(cluster, N1, "continue_reader", "")
}

/// A restore ends the tokens, which may have been revoked since the backup. An ordinary start does not.
fn restore(cluster: &Cluster) -> Result<()> {
    step(cluster, N1, "before_restore", "")?;
    cluster.stop_daemon(N1)?;
    step(cluster, N1, "restore", "")?;
    cluster.start_daemon(N1)?;
    step(cluster, N1, "after_restore", "")?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    step(cluster, N1, "after_next_start", "")
}

fn restart(cluster: &Cluster) -> Result<()> {
    step(cluster, N1, "before_restart", "")?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    step(cluster, N1, "after_restart", "")?;
    let attach = guide::whole_script("## Attach from another machine", 0)?;
    step(
        cluster,
        N2,
        "remote",
        &attach.replace("10.0.0.1", "10.77.0.1"),
    )
}
