// SPDX-License-Identifier: MIT OR Apache-2.0

//! The limits that systemd sets for a user on a node. They also count for what he runs there from other nodes.

mod job;

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, REFUSED, USER};
use crate::harness::host::eventually;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::{Leg, Test};

/// Longest duration of one step, on a busy host.
const STEP: Duration = Duration::from_secs(60);

/// Forks once for each line of input, and says whether that was possible.
const FORKS: &str = "import os, sys
for line in sys.stdin:
    try:
        child = os.fork()
    except OSError as error:
        print(line.strip(), error.strerror, flush=True)
        continue
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    print(line.strip(), 'forked', flush=True)";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("limits", limits).on(Leg::Systemd),
        Test::new("limits-job", job::moved),
        Test::new("limits-job", job::moved).on(Leg::Systemd),
        Test::new("limits-drained", job::drained),
        Test::new("limits-drained", job::drained).on(Leg::Systemd),
        Test::new("limits-units", job::in_units).on(Leg::Systemd),
    ]
}

/// The programs that a user has sent to a node are in his slice there. Neither his logout nor a restart of ssid changes
/// that. `TasksMax` of the slice stops their forks, and further programs of this user, but none of others.
fn limits(cluster: &Cluster) -> Result<()> {
    let slice = format!("user-{USER}.slice");
    let scope = format!("/user.slice/{slice}/unum-guests-{USER}.scope");
    let set = |max: &str| {
        let command = format!("systemctl set-property --runtime {slice} TasksMax={max}");
        cluster.sh(N2, &command)
    };
    let run = ["ssictl", "run", "--on", "n2", "--"];
    let start = |words: &[&'static str]| {
        let words = [&run[..], words].concat();
        Proc::start(cluster, &Start::system(&words))
    };
    let must_be_inside = |proc: &Proc<'_>| {
        let path = format!("/proc/{}/cgroup", proc.pid());
        eventually(STEP, || {
            let there = cluster.read(N2, &path)?.unwrap_or_default();
            Ok((there.trim() != format!("0::{scope}")).then_some(there))
        })
    };

    let mut forks = start(&["python3", "-c", FORKS])?;
    forks.input(b"first\n")?;
    forks.wait_line("first forked", STEP)?;
    must_be_inside(&forks)?;

    let log_in_and_out =
        format!("su - user -c 'cat /proc/self/cgroup' && loginctl terminate-user {USER}");
    let login = cluster.sh(N2, &log_in_and_out)?;
    ensure!(login.contains("/session-"), "no session of logind: {login}");
    cluster.sh(N2, "systemctl restart ssid")?;
    cluster.wait_linked(&cluster.nodes())?;
    let mut second = start(&["sleep", "1000"])?;
    must_be_inside(&second)?;
    cluster.sh(N1, &format!("kill {}", second.pid()))?;
    second.must_end(End::Signal(15))?;
    // The end of his service manager takes a moment. The other task is that of the session which ssid makes again.
    let count = format!("cat /sys/fs/cgroup/user.slice/{slice}/pids.current");
    eventually(STEP, || {
        let tasks = cluster.sh(N2, &count)?;
        Ok((tasks != "2").then(|| format!("{tasks} tasks in {slice}")))
    })?;

    set("2")?;
    forks.input(b"second\n")?;
    forks.wait_line("second Resource temporarily unavailable", STEP)?;
    let refused = cluster.exec_as_user(N1, &[&run[..], &["true"]].concat(), STEP)?;
    ensure!(
        refused.status == REFUSED && refused.errors().contains(&format!("{slice} has reached")),
        "{}",
        refused.evidence()
    );
    cluster.sh(N1, "ssictl run --on n2 -- true")?;
    set("infinity")?;
    forks.input(b"third\n")?;
    forks.wait_line("third forked", STEP)?;

    forks.close_input()?;
    forks.must_end(End::Exit(0))?;
    let list = format!("ls -d /sys/fs/cgroup{scope} 2>/dev/null || true");
    eventually(STEP, || {
        let left = cluster.sh(N2, &list)?;
        Ok((!left.is_empty()).then(|| format!("{left} is left")))
    })
}
