// SPDX-License-Identifier: MIT OR Apache-2.0

//! An ordinary user asks what a reboot would do to his programs, and the drain or the park then does that.

use anyhow::Result;

use super::{as_user, end_jobs, job, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::script::sh;

/// Maps a temporary file, for which `ssictl migrate` refuses a program.
const COUNTERS: &str = "import mmap; f = open('/tmp/counters', 'w+b'); f.truncate(4096); counters = mmap.mmap(f.fileno(), 0)";

/// Asks about programs of n1. `fate` is what becomes of one that survives. Leaves such a one running, and returns it.
fn ask(cluster: &Cluster, on: Node, fate: &str) -> Result<u32> {
    cluster.on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on))?;
    let good = job(cluster, COUNTERS, "")?;
    let connect =
        "import socket; s = socket.socket(socket.AF_UNIX); s.connect('/run/ssid/io.unum.Cluster')";
    let connected = job(cluster, connect, "")?;
    let parent = job(cluster, "os.fork() or time.sleep(3000)", "")?;
    let urgent = sh(
        cluster,
        N1,
        &format!("p=$(pgrep -P {parent}); chrt --fifo --pid 1 $p; echo $p"),
    )?;
    let questions = format!(
        r#"says() {{ local said status=0; said=$(user ssictl why --reboot "${{@:3}}" 2>&1) || status=$?
            [[ $status = "$1" && $said = $2 ]] || {{ echo "$status: $said" >&2; return 1; }}; }}
        says 0 '{good} job (user 1000) would {fate}*{good} would survive a planned reboot' {good}
        says 0 '*warning: *{connected} job* lose*see the warnings' {connected}
        says 5 '{parent} job (user 1000) stays: *{urgent}*would not survive a reboot' {urgent}
        says 5 '*"survives":*false*' {parent} -o json
        says 4 'error: *' 4000000
        user() {{ setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }}
        says 4 'error: *' {good}"#
    );
    sh(cluster, on, &questions)?;
    sh(
        cluster,
        N1,
        &format!("kill {connected} {parent} {urgent}; grep -q /tmp/counters /proc/{good}/maps"),
    )?;
    Ok(good)
}

pub(super) fn drain(cluster: &Cluster) -> Result<()> {
    let good = ask(cluster, N2, "move to n")?;
    // The connection of the command that asks is no loss of its tmux.
    let inside = r#"cd /; tmux -L ask new -d 'sleep 2; said=$(ssictl why $$ --reboot 2>&1); echo "$said" >/tmp/said'
        until test -s /tmp/said; do sleep 0.2; done; cat /tmp/said >&2
        grep 'tmux: server .* would move' /tmp/said; grep 'would survive a planned reboot$' /tmp/said"#;
    as_user(cluster, N1, inside)?;
    // A script of a login is a program, also while it asks.
    as_user(
        cluster,
        N1,
        "ssh n1 'ssictl why $$ --reboot; true' 2>&1 | grep 'would move'",
    )?;
    sh(cluster, N2, "test ! -e /tmp/counters")?;
    must_say(
        cluster,
        "drain n1 --strict",
        0,
        &[&format!("{good} job (user 1000) moved")],
    )?;
    end_jobs(cluster)?;
    cluster
        .on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on))
        .map(drop)
}

pub(super) fn park(cluster: &Cluster) -> Result<()> {
    let good = ask(cluster, N1, "be parked")?;
    let park = format!(
        "ssictl drain --park | grep '^{good} .* is parked'; ssictl resume --parked
        kill {good}; while test -e /proc/{good}; do sleep 0.2; done; ssictl checkpoint rm {good}"
    );
    sh(cluster, N1, &park)?;
    remove_leftovers(cluster, N1).map(drop)
}
