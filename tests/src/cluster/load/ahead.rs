// SPDX-License-Identifier: MIT OR Apache-2.0

//! Forecasts, and signs of a failing machine.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::host::eventually;
use crate::harness::suite::Test;

const SOON: Duration = Duration::from_secs(90);
const QUIETEST: [&str; 4] = ["cluster", "reboot", "--window", "quietest"];
const SMARTCTL: &str = r#"#!/bin/sh
case "$*" in
*--scan) echo '{"devices": [{"name": "/dev/sdz", "info_name": "/dev/sdz", "type": "scsi"}]}' ;;
*) echo '{"serial_number": "S1", "smart_status": {"passed": false}}'; exit 8 ;;
esac
"#;
/// Ten days in which the node was idle only from 03:00 to 04:00.
const PREPARE: &str = r#"sed -i '1i drain_when_failing = true' /etc/ssid/ssid.toml
mkdir -p /var/lib/ssid/history; now=$(($(date +%s) / 900))
all=$(for ((q = now - 960; q < now; q++)); do printf '"%d":[%d,100],' $q $((q / 4 % 24 == 3 ? 0 : 2000)); done)
printf '{"format":1,"content":{"quarters":{%s}}}' "${all%,}" >/var/lib/ssid/history/load.json"#;
const CLEAN: &str = "sed -i /drain_when_failing/d /etc/ssid/ssid.toml; rm -r /usr/bin/smartctl /var/lib/ssid/history";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![Test::new("load-ahead", ahead)]
}

fn restart(cluster: &Cluster, script: &str) -> Result<()> {
    cluster.sh(N2, script)?;
    cluster.stop_daemon(N2)?;
    cluster.start_daemon(N2)?;
    cluster.wait_linked(&cluster.nodes())
}

fn says(cluster: &Cluster, words: &[&str], text: &str) -> Result<()> {
    eventually(SOON, || {
        let output = cluster.ssictl(N1, words)?;
        let said = output.text() + &output.errors();
        Ok((!said.contains(text)).then_some(said))
    })
}

fn is_cordoned(cluster: &Cluster) -> Result<bool> {
    Ok(cluster.sh(N1, "ssictl node ls")?.contains("cordoned"))
}

/// n1 learns of the quiet hour and the bad disk of n2. That drains itself, but only once.
fn ahead(cluster: &Cluster) -> Result<()> {
    says(cluster, &QUIETEST, "no node has a forecast")?;
    cluster.write(N2, "/usr/bin/smartctl", 0o755, SMARTCTL.as_bytes())?;
    restart(cluster, PREPARE)?;
    says(cluster, &QUIETEST, " 03:00-04:00")?;
    cluster.sh(N1, "ssictl cluster reboot --window off")?;

    let note = "n2 may be failing: the disk /dev/sdz fails";
    says(cluster, &["cluster", "status"], note)?;
    eventually(SOON, || {
        let handled = cluster.read(N2, "/var/lib/ssid/history/signs.json")?;
        Ok(handled.is_none().then(|| "n2 is not drained".to_owned()))
    })?;
    ensure!(is_cordoned(cluster)?, "n2 is not cordoned");

    restart(cluster, "ssictl node uncordon n2")?;
    says(cluster, &["cluster", "status"], note)?;
    // A drain would begin 15 seconds after the note.
    std::thread::sleep(Duration::from_secs(25));
    ensure!(
        !is_cordoned(cluster)?,
        "n2 is drained again for the same sign"
    );
    restart(cluster, CLEAN)
}
