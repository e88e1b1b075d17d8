// SPDX-License-Identifier: MIT OR Apache-2.0

//! A machine stops and goes on as one, and its programs keep their connections.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::members::{boot, whole};
use crate::harness::suite::{Leg, Test};
use crate::harness::{packages, script};
use crate::install::installed::setup::{FILES, TYPED, booted, install, reboot_with, set_up};

const STEPS: &str = include_str!("reboot.sh");
const PROGRAM: &str = "reboot.py";
const TALK: &[u8] = include_bytes!("../../guest/checkpoint/reboot.py");

pub(super) fn tests() -> Vec<Test> {
    let single = |name, steps| Test::new(name, move |c| sh(c, N1, steps)).on(Leg::Single);
    vec![
        single("reboot-connections", "both_directions"),
        single("reboot-once", "only_once"),
        single("reboot-unfit", "unfit_jobs"),
        single("reboot-peers", "unfinished_peers"),
        single("reboot-asked", "asked_in_tmux"),
        single("reboot-unforeseen", "unforeseen_job"),
        single("reboot-fuse", "on_fuse"),
        Test::new("reboot-together", together).on(Leg::Single),
        Test::new("reboot-loopback", loopback).on(Leg::Single),
        Test::new("reboot-hardened", |c| sh(c, N1, "hardened_units")).on(Leg::Systemd),
        Test::new("reboot-many", many).on(Leg::Single),
        Test::new("reboot-hooks", hooks).on(Leg::Single),
        Test::new("reboot-interrupted", interrupted).on(Leg::Single),
        Test::new("reboot-node", node),
        Test::new("reboot-undrained", undrained),
        Test::new("reboot-local", local),
        Test::new("reboot-login", |c| super::login::outlives_reboot(c, |_| ())),
        Test::new("reboot-command", command).on(Leg::Pair),
    ]
}

pub(super) fn sh(cluster: &Cluster, on: Node, steps: &str) -> Result<()> {
    script::sh(cluster, on, STEPS)?;
    cluster.write(on, &format!("/home/user/reboot/{PROGRAM}"), 0o755, TALK)?;
    script::sh(cluster, on, &format!("{STEPS}\n{steps}")).map(drop)
}

/// No program sees that another one is gone.
fn together(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "start_watchers; park")?;
    boot(cluster, N1)?;
    sh(cluster, N1, "check_watchers; end_all")
}

/// A connection between two parked programs goes on, also if they are in different images.
fn loopback(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "start_local")?;
    boot(cluster, N1)?;
    sh(cluster, N1, "check_local")
}

/// Many programs wait for each other, and none of them keeps another from being stored or built.
fn many(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "start_many; park")?;
    boot(cluster, N1)?;
    sh(cluster, N1, "check_many; end_all")
}

/// Before a reboot, a node parks the program that has a connection, and moves the one that has none.
fn node(cluster: &Cluster) -> Result<()> {
    let steps = r#"connect_outside
        start four "exec python3 $TALK 192.0.2.2 7100"
        start plain 'exec sleep infinity'
        talks four
        said=$(ssictl drain --self --until-boot --park)
        grep "^$(pid four) .* is parked" <<<"$said"
        grep "^$(pid plain) .* moved to" <<<"$said"
        ssictl resume --parked
        ssictl node uncordon n1 --bring-back
        talks four
        end_all"#;
    sh(cluster, N1, steps)?;
    whole(cluster, N1, &["n1", "n2", "n3"])
}

/// Waits until a machine has shut down.
pub(super) fn off(cluster: &Cluster, node: Node) -> Result<()> {
    eventually(TYPED, || {
        Ok((!cluster.is_off(node)?).then(|| format!("{node} runs")))
    })
}

/// A program gives up its device when the example of a hook asks it to.
fn hooks(cluster: &Cluster) -> Result<()> {
    cluster.write(
        N1,
        "/root/cuda",
        0o755,
        include_bytes!("../../../daemon/hooks/cuda"),
    )?;
    sh(cluster, N1, "with_hook")
}

/// A node that shuts down without a drain parks its programs.
fn undrained(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        N1,
        "start_counters; ssictl drain --self --detach-only --park",
    )?;
    boot(cluster, N1)?;
    sh(cluster, N1, "soon none_is_parked; count_once; end_all")?;
    whole(cluster, N1, &["n1", "n2", "n3"])
}

/// `ssid` is killed at each step of a park and of a resume. Then the power fails with all programs frozen.
fn interrupted(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "start_counters")?;
    let park = "ssictl drain --park";
    for (before, command, moment) in [
        ("", park, "has_part pages"),
        ("", park, "has_frozen 1"),
        ("", park, "has_frozen 3"),
        ("", park, "has_ended_one"),
        (park, "ssictl resume --parked", "pgrep -f ^ssi-stub"),
        (park, "ssictl resume --parked", "has_used_one"),
        (park, "ssictl resume --parked", "runs_one"),
    ] {
        sh(
            cluster,
            N1,
            &format!("{before}\nat_moment '{command}' '{moment}' 'pkill -KILL -x ssid'"),
        )?;
        cluster.start_daemon(N1)?;
        sh(cluster, N1, "continue_counters; count_once")?;
    }
    sh(
        cluster,
        N1,
        &format!("at_moment '{park}' 'has_frozen 3' 'pkill -STOP -x ssid'"),
    )?;
    boot(cluster, N1)?;
    sh(
        cluster,
        N1,
        "soon none_is_parked; continue_counters; count_once; end_all",
    )
}

/// Work in `/scratch` is named or parked, and a job moves together with its ssh agent.
fn local(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "local_work")?;
    whole(cluster, N1, &["n1", "n2", "n3"])
}

/// An installed server boots another kernel with `ssictl reboot`, while another machine goes on sending.
fn command(cluster: &Cluster) -> Result<()> {
    let [new, old] = packages::releases()?;
    cluster.on_all(&cluster.nodes(), |on| booted(cluster, on))?;
    packages::bring(cluster, N1, FILES, old)?;
    set_up(cluster, N1)?;
    sh(
        cluster,
        N2,
        "add_address 2; outside echo serve 7100; soon says echo listens",
    )?;
    let start = r#"add_address 1
        start four "exec python3 $TALK n2 7100"
        start six "exec python3 $TALK 2001:db8::2 7100"
        start server "exec python3 $TALK serve 7101"
        soon says server listens; talks four six; start_watchers; add_rival; asks_first"#;
    sh(cluster, N1, start)?;
    sh(
        cluster,
        N2,
        "outside client n1 7101; outside client6 2001:db8::1 7101; talks client client6",
    )?;
    let must_go_on = || {
        sh(
            cluster,
            N1,
            "check_watchers; soon says cron locked; rm $LOGS/cron.log; talks four six",
        )?;
        sh(cluster, N2, "talks client client6")
    };

    cluster.sh(
        N1,
        "setsid -f ssictl reboot --accept losses </dev/null >/var/tmp/said 2>&1",
    )?;
    off(cluster, N1)?;
    cluster.start(N1)?;
    booted(cluster, N1)?;
    must_go_on()?;
    sh(cluster, N1, "tells_afterwards")?;

    packages::bring(cluster, N1, FILES, new)?;
    install(cluster, N1)?;
    reboot_with(cluster, N1, Some(new))?;
    must_go_on()?;
    sh(cluster, N1, "end_all; rm /etc/cron.d/rival")
}
