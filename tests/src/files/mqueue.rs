// SPDX-License-Identifier: MIT OR Apache-2.0

//! POSIX message queues.

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::members::SOON;
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::Test;
use crate::moves::travel;

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![Test::new("mqueue", moves).calm()]
}

/// A queue stays while it notifies, is open in an outsider, belongs to another user, or its name is in use at the target.
/// Then it moves, and leaves no name.
fn moves(cluster: &Cluster) -> Result<()> {
    let among_queues = |on, line: &str| {
        cluster.sh(
            on,
            &format!("unshare -m sh -c 'mount -t mqueue none /mnt && cd /mnt && {line}'"),
        )
    };
    let mut proc = Proc::start(cluster, &Start::guest("mqueue"))?;
    proc.ready()?;
    let pid = proc.pid();
    must_refuse(&try_migrate(cluster, N1, pid, N2)?, "file-kind")?;
    proc.tell()?;
    proc.wait_line("QUIET", SOON)?;
    let said = among_queues(
        N1,
        &format!("! ssictl migrate {pid} --to n2 -o json <moving 2>&1"),
    )?;
    ensure!(said.contains("file-kind"), "{said}");
    among_queues(N1, "chown nobody moving")?;
    must_refuse(&try_migrate(cluster, N1, pid, N2)?, "file-kind")?;
    among_queues(N1, "chown user moving")?;
    among_queues(N2, "touch moving")?;
    let answer = try_migrate(cluster, N1, pid, N2)?;
    among_queues(N2, "rm moving")?;
    must_refuse(&answer, "target-refused")?;
    travel(&proc, "mqueue", Doing::Computing, &[N2, N1, N2])?;
    proc.must_pass()
}
