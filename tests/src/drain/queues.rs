// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drain names the POSIX message queues that stay behind, although `/dev/mqueue` is not mounted.

use anyhow::{Result, ensure};

use super::{end_jobs, job, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1};

const QUEUES: &str = "import ctypes
create = lambda name: ctypes.CDLL(None).mq_open(name, os.O_CREAT | os.O_RDWR, 0o600, None)
os.fstat(create(b'/q-open'))
os.close(create(b'/q-closed'))
open('/tmp/q-file', 'w').close()";

pub(super) fn named(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    job(cluster, QUEUES, "")?;
    for words in ["drain n1 --dry-run", "drain n1"] {
        let last = must_say(
            cluster,
            words,
            0,
            &["user 1000 loses /dev/mqueue/q-closed\n"],
        )?;
        ensure!(!last.contains("safe"), "{last}");
    }
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[])?;
    end_jobs(cluster)?;
    remove_leftovers(cluster, N1)
}
