// SPDX-License-Identifier: MIT OR Apache-2.0

//! The images in `tests/recorded/images` still start. `RECORD=NAME` adds one of this tree.

use std::{env, fs};

use anyhow::{Result, ensure};

use super::as_user;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, top};
use crate::harness::members::ok;
use crate::harness::proc::PASSED;

/// Its PID is far from those of the other tests. Its program, its log and its directory exist only in the image.
fn record(cluster: &Cluster) -> Result<Vec<u8>> {
    let program = cluster.program(Kind::Static, "recorded", &[N1])?;
    cluster.sh(N1, "echo 250000 >/proc/sys/kernel/ns_last_pid")?;
    let script = format!(
        "mkdir /tmp/recorded; cd /tmp/recorded; cp {program} /var/tmp/recorded
        setsid /var/tmp/recorded </dev/null >log 2>&1 &
        until grep -q READY log; do sleep 0.1; done
        ssictl suspend $! >&2; rm -r /tmp/recorded /var/tmp/recorded; echo $!"
    );
    let pid = as_user(cluster, N1, &script)?;
    let pack = format!("cd /var/lib/ssid/images; tar -cz {pid}-*; ssictl checkpoint rm {pid}");
    let output = cluster.exec(N1, &["sh", "-ec", &pack])?;
    ensure!(output.status == 0, "{}", output.errors());
    Ok(output.stdout)
}

pub(super) fn resume(cluster: &Cluster) -> Result<()> {
    let directory = top()?.join("tests/recorded/images");
    if let Ok(name) = env::var("RECORD") {
        fs::write(directory.join(name + ".tar.gz"), record(cluster)?)?;
    }
    cluster.stop_daemon(N1)?;
    let mut ids = Vec::new();
    for file in directory.read_dir()? {
        let unpack =
            "cd /var/lib/ssid; mkdir -p -m 700 images; tar -C images -xvz | sed -n 's,/$,,p'";
        ids.push(ok(cluster.exec_with(
            N1,
            &["sh", "-ec", unpack],
            &fs::read(file?.path())?,
            COMMAND,
        )?)?);
    }
    ensure!(!ids.is_empty(), "there is no image");
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    cluster.write(N1, "/run/recorded", 0o644, b"")?;
    for id in ids {
        // The host may have another processor than the one that has recorded it.
        let script = format!(
            "ssictl resume {id} --force --wait || s=$?; test $s = {PASSED}; grep READY /tmp/recorded/log; rm -r /tmp/recorded"
        );
        as_user(cluster, N1, &script)?;
    }
    Ok(())
}
