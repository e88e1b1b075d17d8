// SPDX-License-Identifier: MIT OR Apache-2.0

//! A move does not cut a system call short, and neither does one that fails.

use std::time::Duration;

use anyhow::{Context, Result};

use super::number_after;
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::{migrate, must_refuse, try_migrate};
use crate::harness::suite::Test;
use crate::moves::trip;

const SOON: Duration = Duration::from_secs(60);

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("unfinished-inside", |c| blocked(c, "unfinished inside")).calm(),
        Test::new("unfinished-outside", |c| blocked(c, "unfinished outside")).calm(),
        Test::new("unfinished-refused", refused).calm(),
        Test::new("unfinished-long", |c| {
            trip(
                c,
                &Start::guest("unfinished long"),
                Doing::Sleeping,
                &[N2, N1],
            )
        }),
    ]
}

/// The same calls are interrupted three times, and get on in between.
fn blocked(cluster: &Cluster, line: &str) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest(line))?;
    proc.ready()?;
    let pid = number_after(&proc, "MOVE")?;
    migrate(cluster, N1, pid, N2)?;
    proc.tell()?;
    proc.wait_line("SERVED", SOON)?;
    for to in [N1, N3] {
        migrate(cluster, N1, pid, to).with_context(|| proc.evidence())?;
    }
    proc.must_pass()
}

/// Only when the family stands still does the target find that it lacks a directory which is open.
fn refused(cluster: &Cluster) -> Result<()> {
    let script = r#"d=$(mktemp -d); exec 7<$d
        python3 -uc 'print("x" * 300000)' | {
            read -N 1; echo READY; until [ -e $GO.1 ]; do sleep 0.3; done; [ $(wc -c) = 300000 ]
        } && rmdir $d && exit 33"#;
    let mut proc = Proc::start(cluster, &Start::system(&["bash", "-c", script]))?;
    proc.ready()?;
    for to in [N2, N3] {
        must_refuse(&try_migrate(cluster, N1, proc.pid(), to)?, "missing-path")?;
    }
    proc.must_pass()
}
