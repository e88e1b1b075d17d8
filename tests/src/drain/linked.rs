// SPDX-License-Identifier: MIT OR Apache-2.0

//! Unix listeners that got their names by link(2), like those of supervisord and ssh.

use anyhow::{Result, ensure};

use super::{SHUT_DOWN, SOON, as_user, must_say, ok, remove_leftovers};
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3};
use crate::harness::host::eventually;

/// Such a listener moves and returns. The dry run names one whose name is in use elsewhere, but not one that has no name left.
pub(super) fn sockets(cluster: &Cluster) -> Result<()> {
    const NAME: &str = "/tmp/linked.sock";
    let nodes = cluster.nodes();
    let script = cluster.program(Kind::Script, "listens.py", &nodes)?;
    let answers = |on, pid: &str| {
        eventually(SOON, || {
            let said = as_user(
                cluster,
                on,
                &format!("python3 {script} --ask {NAME} 2>&1 || true"),
            )?;
            Ok((said != pid).then(|| format!("on {on}: {said}")))
        })
    };
    let start = |on, more: &str| {
        let line = format!(
            "cd /; setsid python3 {script} {more} {NAME}.new:{NAME} </dev/null >/dev/null 2>&1 & echo $!"
        );
        let pid = as_user(cluster, on, &line)?;
        answers(on, &pid).map(|()| pid)
    };
    let end = format!("pkill -f '[l]istens.py'; rm -f {NAME}");
    remove_leftovers(cluster, N1)?;
    cluster.on_all(&nodes, |on| start(on, "/tmp/linked.gone:"))?;
    let lost = format!("may lose unix socket {NAME}\n");
    must_say(cluster, "drain n1 --dry-run", 0, &[&lost])?;
    cluster.on_all(&nodes, |on| cluster.sh(on, &end))?;

    let pid = start(N1, "")?;
    let dry = cluster.ssictl_within(N1, &["drain", "--self", "--dry-run"], SHUT_DOWN)?;
    ensure!(
        dry.status == 0 && !dry.errors().contains(NAME),
        "{}",
        dry.evidence()
    );
    let said = ok(cluster.ssictl_within(N1, &["drain", "--self"], SHUT_DOWN)?)?;
    let is_on_n2 = said.contains(&format!("{pid} python3 (user 1000) moved to n2"));
    answers(if is_on_n2 { N2 } else { N3 }, &pid)?;
    ok(cluster.ssictl_within(N1, &["node", "uncordon", "n1", "--bring-back"], SHUT_DOWN)?)?;
    answers(N1, &pid)?;
    cluster.on_all(&nodes, |on| cluster.sh(on, &end))?;
    Ok(())
}
