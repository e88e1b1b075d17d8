// SPDX-License-Identifier: MIT OR Apache-2.0

//! Directories of the common `/dev/shm`.

use anyhow::{Result, ensure};

use super::{must_all_have_none, must_exit};
use crate::cluster::{Cluster, N1, N2};
use crate::proc::{Proc, Start};

/// New permissions hold at once for a process of another node that has a descriptor of a directory or a file.
pub(super) fn closed(cluster: &Cluster) -> Result<()> {
    const INSIDE: &str = "import os
d, f = (os.open('/run/ssi_shm/closed' + name, os.O_PATH) for name in ('', '/file'))
print('READY', flush=True)
input()
for name, flags in ('.', 0), ('secret', 0), ('new', os.O_CREAT), (f'/proc/self/fd/{f}', 0):
    try: print('opened', name, os.open(name, flags, dir_fd=d))
    except PermissionError: pass";
    cluster.sh(
        N1,
        "cd /run/ssi_shm; mkdir -m 777 closed; touch closed/file",
    )?;
    let mut inside = Proc::start(
        cluster,
        &Start::system(&["python3", "-Sc", INSIDE]).home(N2),
    )?;
    inside.ready()?;
    cluster.sh(N1, "cd /run/ssi_shm/closed; chmod 700 . file; touch secret")?;
    inside.input(b"\n")?;
    must_exit(&mut inside, 0)?;
    ensure!(!inside.output().contains("opened"), "{}", inside.output());
    cluster.sh(N1, "rm -r /run/ssi_shm/closed")?;
    must_all_have_none(cluster)
}
