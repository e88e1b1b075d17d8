// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the kernel has counted and noted for a process stays right.

use anyhow::{Result, ensure};

use super::number_after;
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::migrate;
use crate::harness::suite::Test;

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("history-usage", usage).calm(),
        Test::new("history-start", start).calm(),
    ]
}

fn usage(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("history"))?;
    let pid = number_after(&proc, "BOUND")?;
    migrate(cluster, N1, pid, N2)?;
    proc.tell()?;
    number_after(&proc, "UNBOUND")?;
    migrate(cluster, N1, pid, N1)?;
    migrate(cluster, N1, pid, N3)?;
    proc.must_pass()?;
    let (used, reaped) = (number_after(&proc, "USED")?, number_after(&proc, "REAPED")?);
    ensure!(reaped >= used, "its parent sees {reaped} of {used} ms");
    Ok(())
}

/// A guest whose clocks are a day ahead of its host's sees the same start times as before, of itself and of its parent.
fn start(cluster: &Cluster) -> Result<()> {
    let script = "look() { for p in $$ $PPID; do read -a f </proc/$p/stat; at+=(${f[21]}); done; }
        look; echo READY; read; look; echo ${at[@]}
        (( (at[0] - at[2]) / 6000 || (at[1] - at[3]) / 6000 )) || exit 33";
    let user = "unshare --time --boottime 86400 setpriv --reuid user --regid user --init-groups";
    let session = ["/usr/libexec/ssi-session", "--", "bash", "-c", script];
    let words: Vec<&str> = user.split(' ').chain(session).collect();
    let mut proc = Proc::start(cluster, &Start::system(&words).root())?;
    proc.ready()?;
    migrate(cluster, N1, proc.pid(), N2)?;
    proc.input(b"\n")?;
    proc.must_pass()
}
