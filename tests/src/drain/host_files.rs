// SPDX-License-Identifier: MIT OR Apache-2.0

//! The temporary files that a user has on a host do not concern his later guests.

use anyhow::{Result, ensure};

use super::{as_user, end_jobs, job, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1, N2};

/// Neither an earlier guest nor a dry run makes them a loss, or sends them to the home.
pub(super) fn stay(cluster: &Cluster) -> Result<()> {
    let clear = || cluster.on_all(&[N1, N2], |on| remove_leftovers(cluster, on));
    clear()?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    job(cluster, "os.mkdir('/tmp/earlier')", "")?;
    must_say(cluster, "drain n1", 0, &["moved to n2"])?;
    as_user(cluster, N2, "touch /tmp/earlier/result")?;
    end_jobs(cluster)?;

    job(cluster, "os.rmdir('/tmp/earlier')", "")?;
    must_say(cluster, "drain n1 --dry-run", 0, &["would move to n2"])?;
    as_user(cluster, N2, "touch /tmp/of-host; sleep 3")?;
    let last = must_say(cluster, "drain n1", 0, &["moved to n2"])?;
    must_say(
        cluster,
        "node uncordon n1 --bring-back",
        0,
        &["1 came back"],
    )?;
    let at_home = cluster.sh(N1, "ssictl node uncordon n3 >&2 && ls /tmp")?;
    end_jobs(cluster)?;
    clear()?;
    ensure!(
        last.ends_with("safe to reboot") && !at_home.contains("of-host"),
        "n1 has {at_home:?} after: {last}"
    );
    Ok(())
}
