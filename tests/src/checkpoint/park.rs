// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs wait on the disk while their machine boots.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{as_user, await_python, rounds, runs_python};
use crate::drain::Counter;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, boot, whole};
use crate::harness::script;
use crate::harness::suite::{Leg, Test};

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("park-node", node),
        Test::new("park-power-cut", power_cut),
        Test::new("park-unmovable", unmovable).on(Leg::Single),
    ]
}

/// One window of a tmux has a device open. Only `--end-unmovable` ends it, and then the other window is parked.
fn unmovable(cluster: &Cluster) -> Result<()> {
    let steps = r#"mknod -m 622 /dev/nvidia9 c 1 11; trap 'rm /dev/nvidia9' EXIT
        user tmux -L gpu new -d 'exec sleep 5001' \; neww 'exec sleep 5002 3>/dev/nvidia9'
        until good=$(pgrep -fx 'sleep 5001') && gpu=$(pgrep -fx 'sleep 5002'); do sleep 0.2; done
        refused 'tmux: server stays' ssictl drain --park
        refused 'nothing is parked' ssictl drain --park --strict
        ssictl drain --park --end-unmovable --dry-run 2>&1 | grep "would end $gpu sleep"
        kill -0 $good; kill -0 $gpu
        said=$(ssictl drain --park --end-unmovable 2>&1)
        [[ $said = *"has ended $gpu sleep"* ]]
        lacks '^sleep 500' ps -eo args
        ssictl resume --parked
        test "$(pgrep -fx 'sleep 500.')" = $good
        user tmux -L gpu kill-server"#;
    script::sh(cluster, N1, steps)?;
    script::until(cluster, N1, "lacks tmux ssictl checkpoint ls")
}

/// No other node takes the programs.
fn node(cluster: &Cluster) -> Result<()> {
    let counter = Counter::start(cluster, N1, "parked")?;
    as_user(
        cluster,
        N1,
        "mkdir /tmp/parked; echo kept >/tmp/parked/file",
    )?;
    let said = cluster.sh(
        N1,
        "ssictl node cordon n2; ssictl node cordon n3; ssictl drain n1 --park",
    )?;
    ensure!(
        said.contains("parked") && !runs_python(cluster, N1, counter.pid)?,
        "{said}"
    );
    boot(cluster, N1)?;
    await_python(cluster, N1, counter.pid, true)?;
    counter.must_count(cluster, N1)?;
    as_user(
        cluster,
        N1,
        &format!(
            "grep kept /tmp/parked/file; rm -r /tmp/parked; kill -- -{0}; ssictl checkpoint rm {0}",
            counter.pid
        ),
    )?;
    script::sh(
        cluster,
        N1,
        "for n in 1 2 3; do ssictl node uncordon $n; done; lacks 'parked|files' ssictl checkpoint ls",
    )?;
    whole(cluster, N1, &["n1", "n2", "n3"])
}

/// The power fails while a program goes to the disk and back. The newest image that is listed afterwards is a good one.
fn power_cut(cluster: &Cluster) -> Result<()> {
    let counter = Counter::start(cluster, N1, "cut")?;
    let pid = counter.pid;
    as_user(cluster, N1, &format!("ssictl checkpoint {pid}"))?;
    for round in 0..rounds(3)? {
        as_user(
            cluster,
            N1,
            &format!(
                "setsid sh -c 'while ssictl suspend {pid} && ssictl resume {pid}; do :; done' </dev/null &>/dev/null &"
            ),
        )?;
        sleep(Duration::from_millis(1000 + u64::from(round) * 730 % 3000));
        boot(cluster, N1)?;
        whole(cluster, N1, &["n1", "n2", "n3"])?;
        as_user(cluster, N1, &format!("ssictl restart {pid}"))?;
        counter.must_count(cluster, N1)?;
    }
    as_user(
        cluster,
        N1,
        &format!(
            "kill -- -{pid}; ssictl checkpoint rm $(ssictl checkpoint ls | grep -o '^{pid}-\\w*')"
        ),
    )?;
    eventually(SOON, || {
        let left = cluster.sh(N1, &format!("find /var/lib/ssid/images -name '{pid}-*'"))?;
        Ok((!left.is_empty()).then_some(left))
    })
}
