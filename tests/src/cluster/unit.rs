// SPDX-License-Identifier: MIT OR Apache-2.0

//! The unit tests of the daemon that need what a build machine may lack: root, high PIDs, kTLS or BTF. Their names end in `_in_a_vm`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::cluster::{Cluster, N1, top};
use crate::harness::host;
use crate::harness::members::ok;
use crate::harness::script::sh;
use crate::harness::suite::{Leg, Test};

/// Longest time for compiling the host tests.
const BUILD: Duration = Duration::from_mins(40);

/// The test.
pub fn test() -> Test {
    Test::new("unit", run).on(Leg::Plain)
}

/// The path of the program with the daemon's unit tests. `make host-test` compiles the same one.
fn program() -> Result<String> {
    let mut cargo = Command::new(top()?.join("vm/rust"));
    let words = "cargo test --workspace --locked --no-run --message-format json";
    cargo.current_dir(top()?).args(words.split(' '));
    let said = ok(host::run(cargo, b"", BUILD)?)?;
    said.lines()
        .flat_map(serde_json::from_str::<Value>)
        .filter(|one| one["target"]["name"] == "ssid" && one["target"]["kind"][0] == "lib")
        .find_map(|one| one["executable"].as_str().map(str::to_owned))
        .context("cargo names no test program of ssid")
}

fn run(cluster: &Cluster) -> Result<()> {
    let mut strip = Command::new("strip");
    strip
        .arg(program()?)
        .arg("-o")
        .arg(cluster.shared("/home/unit"));
    ok(host::run(strip, b"", BUILD)?)?;
    let said = sh(
        cluster,
        N1,
        "echo 4194304 >/proc/sys/kernel/pid_max; mv /home/unit /var/tmp; /var/tmp/unit --ignored --test-threads 1 _in_a_vm",
    )?;
    ensure!(said.contains("_in_a_vm ... ok"), "none has run: {said}");
    Ok(())
}
