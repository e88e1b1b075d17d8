// SPDX-License-Identifier: MIT OR Apache-2.0

//! A user without linger, whose tmux has kept his session open, stays known to logind when the tmux moves.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{SHUT_DOWN, as_user};
use crate::harness::cluster::{Cluster, N1, N2, Node, USER};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};

/// A little more than logind waits after a user's last session: `UserStopDelaySec=`.
const STOP_DELAY: Duration = Duration::from_secs(13);
const TMUX: &str = "TMUX_TMPDIR=/run/user/1000 tmux";
const SHARED: &str = "/dev/shm/results";

/// The services of the sessions that a user has, without that of his manager. One that is closing has a `-`.
fn sessions(cluster: &Cluster, on: Node, uid: u32) -> Result<String> {
    let list = format!(
        "for session in $(grep -rlx UID={uid} /run/systemd/sessions); do
            sed -n 's/^STATE=closing/-/p; s/^SERVICE=//p' $session | tr -d '\\n'; echo
        done | grep -v systemd-user || true"
    );
    cluster.sh(on, &list)
}

/// Waits until the logins of a user are over, and logind has had the time to clean up after them.
pub(crate) fn after_logout(cluster: &Cluster, nodes: &[Node], uid: u32) -> Result<()> {
    for &on in nodes {
        eventually(SOON, || {
            let all = sessions(cluster, on, uid)?;
            let has_login = all.lines().any(|service| service != "unum");
            Ok(has_login.then(|| format!("sessions on {on}: {all}")))
        })?;
    }
    thread::sleep(STOP_DELAY);
    Ok(())
}

/// Waits until a node has nothing of a user's sessions.
pub(crate) fn must_forget(cluster: &Cluster, on: Node, uid: u32) -> Result<()> {
    let list = format!(
        "sleep 1; ls -d /run/user/{uid} /run/systemd/users/{uid} /run/ssid/logins/{uid}-* \
            /sys/fs/cgroup/user.slice/user-{uid}.slice/*.scope 2>/dev/null || true"
    );
    eventually(SHUT_DOWN, || {
        let left = cluster.sh(on, &list)?;
        Ok((!left.is_empty()).then(|| format!("{on} still has {left}")))
    })
}

/// His service that cannot move goes on at the source. At the target, tmux has its socket in `/run/user`, and what he starts in a
/// login outlives that. A restart of the daemons changes nothing. When tmux has ended, only his shared memory keeps him known,
/// or a scope of his service manager.
pub(super) fn stay(cluster: &Cluster) -> Result<()> {
    let both = [N1, N2];
    let log_in = |on, line: &str| {
        ok(cluster.exec_with(on, &["su", "-", "user", "-c", line], b"", SHUT_DOWN)?)
    };
    let job = "systemd-run --user -p SystemCallFilter=~restart_syscall sleep 7002";
    log_in(
        N1,
        &format!("{TMUX} new -d -s work 'exec sleep 7001' && {job}"),
    )?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    let drained = cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?;
    let said = drained.evidence();
    ensure!(
        said.contains("tmux: server (user 1000) moved to n2") && !said.contains("ssi-login"),
        "{said}"
    );
    log_in(N2, &format!("touch {SHARED} && {job}"))?;
    for on in both {
        cluster.sh(on, "systemctl restart ssid")?;
    }
    after_logout(cluster, &both, USER)?;
    let mut lost = Vec::new();
    for (on, line) in [
        (N1, "pgrep -f 'sleep 700[2]'"),
        (N2, "pgrep -f 'sleep 700[2]'"),
        (N2, &format!("ls {SHARED}")),
        (N2, &format!("{TMUX} has-session -t work")),
    ] {
        lost.extend(
            as_user(cluster, on, line)
                .err()
                .map(|_| format!("{on}: {line}")),
        );
    }
    ensure!(lost.is_empty(), "these fail: {lost:?}\n{said}");
    for on in both {
        let all = sessions(cluster, on, USER)?;
        ensure!(all == "unum", "sessions on {on}: {all}");
    }

    cluster.wait_linked(&cluster.nodes())?;
    as_user(cluster, N2, &format!("{TMUX} kill-server"))?;
    must_forget(cluster, N1, USER)?;
    ensure!(
        sessions(cluster, N2, USER)? == "unum",
        "{SHARED} is not kept"
    );
    // As tmux starts a window.
    let window = format!(
        "setsid -f systemd-run --user --scope sleep 7003 </dev/null >/dev/null 2>&1
        until pgrep -f '^[^ ]*sleep 7003'; do sleep 1; done; rm {SHARED}"
    );
    log_in(N2, &window)?;
    after_logout(cluster, &[N2], USER)?;
    let all = sessions(cluster, N2, USER)?;
    ensure!(all == "unum", "a scope of his manager is not kept: {all:?}");
    as_user(cluster, N2, "pkill -f 'sleep 700[3]'")?;
    cluster.sh(N1, "ssictl node uncordon n1 && ssictl node uncordon n3")?;
    must_forget(cluster, N2, USER)
}
