// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that move to and from an edge node, which is n4.

use anyhow::Result;

use super::{NIGHT, join, sh, spare, until};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::members::N4;

/// Runs each script with the variable `pid`.
pub(super) fn steps(c: &Cluster, pid: &str, all: &[(Node, &str)]) -> Result<()> {
    all.iter()
        .try_for_each(|(on, text)| sh(c, *on, &format!("pid={pid}; {text}")).map(drop))
}

/// Has n4 be the edge node `laptop` during a test.
pub(crate) fn with_laptop(c: &Cluster, test: impl FnOnce() -> Result<()>) -> Result<()> {
    join(c, N4, "--edge --users user", "laptop")?;
    test()?;
    until(
        c,
        N1,
        "lacks loans ssictl kv ls unum/sites/; lacks made_ms ssictl checkpoint ls -o json",
    )?;
    sh(c, N4, "ssictl node leave")?;
    spare(c)
}

/// A user of the laptop becomes an administrator on n1.
pub(super) fn administrators(c: &Cluster) -> Result<()> {
    sh(c, N1, "groupadd -rf ssi; gpasswd -a user ssi")?;
    let arrival = sh(c, N4, "stays 'group ssi' n1 $(sleeper user)");
    let token = sh(
        c,
        N1,
        "refused 'group ssi' ssictl cluster token create --edge --users user",
    );
    sh(c, N1, "gpasswd -d user ssi")?;
    arrival.and(token).map(drop)
}

pub(super) fn trips(c: &Cluster) -> Result<()> {
    with_laptop(c, || {
        steps(
            c,
            &sh(c, N2, "desk")?,
            &[
                (
                    N2,
                    "works n2; has \"$(user ssictl migrate $pid --to laptop 2>&1)\" 'MiB take about'; test ! -e /proc/$pid",
                ),
                (N1, "ssictl ps | grep \"$pid.*tmux\"; user ssictl why $pid"),
                (
                    N4,
                    "works 'n2 n4'; user tmux new-window -d sleep 999; user ssictl migrate $pid --to n1",
                ),
                (
                    N1,
                    "works 'n2 n4 n1';  user ssictl migrate $pid --to laptop; user ssictl kill $pid",
                ),
                (N4, "soon '! test -e /proc/$pid'"),
            ],
        )?;
        steps(
            c,
            &sh(c, N4, "desk")?,
            &[
                (
                    N4,
                    "works n4; has \"$(user ssictl migrate $pid --to n2 2>&1)\" 'MiB take about'; battery Discharging",
                ),
                (
                    N2,
                    "works 'n4 n2'; stays 'on battery' laptop $(sleeper user); ssictl drain n2; ssictl node uncordon n2",
                ),
                (N1, "works 'n4 n2 n1'"),
                (
                    N4,
                    "user ssictl migrate $pid --to laptop; works 'n4 n2 n1 n4'",
                ),
            ],
        )
    })
}

pub(super) fn guards(c: &Cluster) -> Result<()> {
    with_laptop(c, || {
        sh(c, N1, "unfit")?;
        sh(
            c,
            N1,
            "only_off edge_moves; stays 'edge_moves = false' laptop $(sleeper user)",
        )?;
        sh(c, N4, "stays 'edge_moves = false' n1 $(sleeper user)")?;
        sh(c, N1, "only_off")?;
        steps(c, &sh(c, N1, "sleeper user")?, &[
(N1, "user ssictl migrate $pid --to laptop; refused 'do that there' user ssictl suspend $pid
                refused 'another user' setpriv --reuid 1 ssictl kill $pid"),
(N4, "user ssictl kill $pid"),
])?;
        // Its child has a PID of n1. The laptop keeps a checkpoint until that is lent no longer.
        steps(
            c,
            &sh(
                c,
                N4,
                "daemon user 'import signal; signal.signal(10, lambda *_: os.fork())'",
            )?,
            &[
                (
                    N1,
                    "user ssictl migrate $pid --to n1; kill -USR1 $pid; soon 'pgrep -P $pid'; user ssictl migrate $pid --to laptop",
                ),
                (N4, "user ssictl checkpoint $pid; kill -- -$pid"),
                (N1, "soon 'lacks loans ssictl kv ls unum/sites/'"),
                (
                    N4,
                    "user ssictl restart --force $pid; stays 'not lent' n1 $pid; kill -- -$pid; ssictl checkpoint rm $pid",
                ),
            ],
        )?;
        steps(
            c,
            &sh(
                c,
                N1,
                "daemon user 'f = open(\"/var/tmp/queue\", \"a\", 1); print(1, file=f)'",
            )?,
            &[
                (
                    N4,
                    "user ssictl migrate $pid --to laptop; user truncate -s 0 /var/tmp/queue; has \"$(user ssictl migrate $pid --to n1 2>&1)\" 'come along'",
                ),
                (N1, "test ! -s /var/tmp/queue; kill $pid"),
            ],
        )?;
        steps(
            c,
            &sh(c, N4, "forged")?,
            &[(N1, "is_humble $pid; kill $pid")],
        )
    })
}

/// The line fails in a move, and then while the laptop has the program.
pub(super) fn vanished(c: &Cluster) -> Result<()> {
    with_laptop(c, || {
        let pid = sh(c, N1, "memory 24")?;
        c.on_all(&[N1, N4], |on| match on {
            N4 => sh(
                c,
                on,
                "soon 'find /var/lib -name pages -size +2M | grep .'; line 100%",
            ),
            _ => sh(
                c,
                on,
                &format!(
                    "refused target-refused user ssictl migrate {pid} --to laptop; kill -0 {pid}"
                ),
            ),
        })?;
        steps(
            c,
            &pid,
            &[
                (N4, "line 1%; test ! -e /proc/$pid"),
                (
                    N1,
                    "user ssictl checkpoint $pid; soon 'has \"$(row laptop)\" up'; user ssictl migrate $pid --to laptop",
                ),
                (N4, "line 100%"),
            ],
        )?;
        std::thread::sleep(NIGHT);
        steps(c, &pid, &[
            (N1, "ssictl cluster status; refused 'may still run' user ssictl restart $pid; ssictl checkpoint rm $pid; sleep 2
                echo $((pid - 1)) >/proc/sys/kernel/ns_last_pid; refused '' is $(echo $BASHPID) $pid"),
            (N4, "roam 97; line 1%"),
            (N1, "soon 'has \"$(row laptop)\" up'; user ssictl migrate $pid --to n1; intact $pid"),
        ])
    })
}
