// SPDX-License-Identifier: MIT OR Apache-2.0

//! Invalid and unauthorized messages to the netlink family, the device and the port. They may cause errors and nothing
//! else. A guest on the node must not be affected.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::link_peer;
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3};
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::fail::still_works;
use crate::moves::hop;

/// A fixed seed, so that failures can be repeated. It is changed by hand with every release of these tests.
const SEED: u32 = 20_531;

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("garbage-forbidden", |cluster| say(cluster, &["forbidden"])),
        Test::new("garbage-device", |cluster| {
            beside_a_guest(cluster, &["device", "SEED", "300"])
        }),
        Test::new("garbage-port", |cluster| {
            beside_a_guest(cluster, &["port", "SEED", "150", "n2"])
        }),
        Test::new("garbage-stranger", strangers),
        Test::new("garbage-netlink", netlink),
        Test::new("link-peer", link_peer::link_peer).on(Leg::Broken),
    ]
}

/// Sends messages on n2, which hosts the guest that could be disturbed.
fn say(cluster: &Cluster, words: &[&str]) -> Result<()> {
    let script = cluster.program(Kind::Script, "garbage.py", &[N2, N3])?;
    let seed = SEED.to_string();
    let words: Vec<&str> = words
        .iter()
        .map(|&word| if word == "SEED" { seed.as_str() } else { word })
        .collect();
    let all: Vec<&str> = ["python3", script.as_str()]
        .into_iter()
        .chain(words)
        .collect();
    let output = cluster.exec_with(N2, &all, b"", Duration::from_secs(300))?;
    ensure!(output.status == 0, "{}", output.evidence());
    Ok(())
}

fn beside_a_guest(cluster: &Cluster, words: &[&str]) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    say(cluster, words)?;
    prove_runs(cluster, proc.pid(), "spin", N1, N2, Doing::Computing)?;
    hop(&proc, "spin", Doing::Computing, N3)?;
    proc.must_pass()?;
    still_works(cluster)
}

/// Connections without a certificate, and with one of another cluster's CA.
fn strangers(cluster: &Cluster) -> Result<()> {
    say(cluster, &["stranger", "n1"])?;
    // The other cluster also has a node n1. Its certificate must not be accepted here.
    const DIR: &str = "/tmp/foreign";
    let found = format!(
        "rm -rf {DIR} && mkdir {DIR} && cat >{DIR}/ssid.toml <<END
port = 7500
state = \"{DIR}/state\"
socket = \"{DIR}/socket\"
audit = \"{DIR}/audit\"
metrics = \"off\"
END
        ssid --config {DIR}/ssid.toml </dev/null >{DIR}/log 2>&1 & pid=$!
        for i in $(seq 100); do [ -S {DIR}/socket ] && break; sleep 0.1; done
        ssictl --socket {DIR}/socket cluster init --addr 10.77.0.1:7500 >/dev/null; status=$?
        for i in $(seq 300); do [ -S {DIR}/9p-watch ] && break; sleep 0.1; done
        kill $pid; wait $pid; kill $(cat {DIR}/9p.pid); [ $status = 0 ] || {{ cat {DIR}/log >&2; exit 1; }}
        cat {DIR}/state/node.pem; rm -rf {DIR}"
    );
    let features = || cluster.sh(N1, "stat -c %y /run/ssid/switched-off");
    let before = features()?;
    let pem = cluster.sh(N1, &found)?;
    // The second daemon has left the switches and the mount of the first alone.
    anyhow::ensure!(features()? == before, "the switches were written again");
    cluster.sh(N1, "cat /ssi/node/n2/status")?;
    let file = "/tmp/foreign.pem";
    cluster.sh(N2, &format!("cat >{file} <<END\n{pem}\nEND"))?;
    say(cluster, &["stranger", "n1", file, file])?;
    still_works(cluster)
}

/// Random commands may be valid: a sender with the necessary rights can end a link or declare a peer dead. So they are
/// sent on a node that hosts nothing. The other nodes must not be affected, and the node itself must survive.
fn netlink(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    let script = cluster.program(Kind::Script, "garbage.py", &[N3])?;
    let seed = SEED.to_string();
    let output = cluster.exec_with(
        N3,
        &["python3", &script, "netlink", &seed, "3000"],
        b"",
        Duration::from_secs(300),
    )?;
    ensure!(output.status == 0, "{}", output.evidence());
    prove_runs(cluster, proc.pid(), "spin", N1, N2, Doing::Computing)?;
    cluster.check()?;
    cluster.kill(N3)?;
    cluster.start(N3)?;
    cluster.wait_linked(&cluster.nodes())?;
    hop(&proc, "spin", Doing::Computing, N3)?;
    proc.must_pass()
}
