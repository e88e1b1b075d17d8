// SPDX-License-Identifier: MIT OR Apache-2.0

//! The limits of the scope of a job go along with it. The steps are functions of `job.sh`.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::script;

const STEPS: &str = concat!(
    include_str!("../../access/common.sh"),
    include_str!("job.sh")
);

fn sh(cluster: &Cluster, on: Node, text: &str) -> Result<String> {
    script::sh(cluster, on, &format!("{STEPS}{text}"))
}

/// Runs each script with the PIDs that `start` has printed on n1 as its arguments.
fn steps(cluster: &Cluster, start: &str, all: &[(Node, &str)]) -> Result<()> {
    let pids = sh(cluster, N1, &format!("echo $({start})"))?;
    let result = all
        .iter()
        .try_for_each(|(on, text)| sh(cluster, *on, &format!("set -- {pids}; {text}")).map(drop));
    sh(cluster, N1, &format!("clean_up {pids}"))?;
    result
}

/// Two jobs of one scope move one by one, and still share its limits.
pub(super) fn moved(cluster: &Cluster) -> Result<()> {
    steps(cluster, "capped pair 2", &[
        (N1, "user ssictl suspend $1; user ssictl resume $1; is_capped $1; user ssictl migrate $2 --to n2 --wait"),
        (N2, "is_capped $2; say $(group $2)/pids.max 1; refused TasksMax user ssictl migrate $1 --to n2; say $(group $2)/pids.max 50
            user ssictl migrate $1 --to n2 --wait; is $(group $1) $(group $2); is_capped $1"),
    ])
}

/// A job, and one below a shell that has no limits, are drained, brought back and parked.
pub(super) fn drained(cluster: &Cluster) -> Result<()> {
    let both = "is_capped $1; is_capped $3; refused '' is $(group $2) $(group $3)";
    steps(cluster, "capped alone 1; below_shell", &[
        (N1, "refused 'its own limits' user ssictl migrate $2 --to n2; ssictl node cordon n3
            refused '' has \"$(ssictl drain n1 --dry-run 2>&1)\" cpu.max; ssictl drain n1; forget alone below"),
        (N2, both),
        (N1, "ssictl node uncordon n1 --bring-back"),
        (N1, both),
        (N1, "ssictl node cordon n2; ssictl drain n1 --park; forget alone below; ssictl resume --parked"),
        (N1, both),
        (N1, "test $(<$(group $3)/memory.current) -gt 4000000"),
    ])
}

/// Limits of a service, of a slice and of a scope outside the user's slice.
pub(super) fn in_units(cluster: &Cluster) -> Result<()> {
    steps(cluster, "units", &[
        (N1, "refused capped.service user ssictl suspend $1; user ssictl suspend $2; user ssictl resume $2; has $(group $2) /batch.slice/
            for pid in $1 $2 $3; do user ssictl migrate $pid --to n2 --wait; done
            refused 'within those of batch.slice' user ssictl migrate $4 --to n2; refused 'I/O limits' user ssictl suspend $5
            refused RuntimeMaxSec user ssictl suspend $7; refused RuntimeMaxSec user ssictl migrate $7 --to n2
            user ssictl suspend $6; has \"$(user ssictl resume $6 2>&1)\" 'in place of'; is $(</proc/$6/fd/3) max"),
        (N2, "for pid in $1 $2 $3; do is $(<$(group $pid)/memory.max) $((60 << 20)); done; is $(<$(group $3)/cpuset.cpus) 0"),
    ])
}
