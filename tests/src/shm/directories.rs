// SPDX-License-Identifier: MIT OR Apache-2.0

//! Directories of the common `/dev/shm`.

use anyhow::{Result, ensure};

use super::room::{close, keep_open};
use super::{
    RUNS, boot, must_all_have_none, must_exit, must_have_none, must_print, set_common_shm,
    with_option,
};
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::proc::{Proc, Start};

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

/// Directories of n3 are in use on n2: by a file in them, one that was moved into them, and as a working directory. They outlive
/// what `lose` does to n3.
fn outlive(cluster: &Cluster, lose: impl FnOnce() -> Result<()>) -> Result<()> {
    must_print(
        cluster,
        &[(
            N3,
            "mkdir -p job/a late here; echo one >job/a/data; echo two >moved",
            "",
        )],
    )?;
    let inside = Start::system(&["sh", "-c", "cd /run/ssi_shm/here; echo READY; exec cat"]);
    let mut all = [
        Proc::start(cluster, &inside.home(N2))?,
        keep_open(cluster, N2, "job/a/data")?,
        keep_open(cluster, N2, "moved")?,
    ];
    all[0].ready()?;
    must_print(cluster, &[(N3, "mv moved late", "")])?;
    lose()?;
    must_print(
        cluster,
        &[(
            N2,
            "cat job/a/data late/moved; rm -r job late here",
            "one\ntwo",
        )],
    )?;
    all.iter_mut().try_for_each(close)?;
    must_all_have_none(cluster)
}

pub(super) fn follow(cluster: &Cluster) -> Result<()> {
    outlive(cluster, || must_have_none(cluster, N3))
}

/// n2 has no room for the directory of a file that it uses, and the directory is lost. The file ends with its last user.
pub(super) fn lost(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    must_print(cluster, &[(N3, "mkdir lost; touch lost/data", "")])?;
    let mut user = with_option(cluster, N2, "size=4k", || {
        let user = keep_open(cluster, N2, "lost/data")?;
        set_common_shm(cluster, N3, false)?;
        Ok(user)
    })?;
    set_common_shm(cluster, N3, true)?;
    must_print(cluster, &[(N2, "ls", "")])?;
    close(&mut user)?;
    must_all_have_none(cluster)
}

pub(super) fn reboot(cluster: &Cluster) -> Result<()> {
    outlive(cluster, || {
        crate::drain::remove_leftovers(cluster, N3)?;
        let said = cluster.ssictl_within(N1, &["drain", "n3"], RUNS)?;
        ensure!(
            said.text().contains("safe to reboot"),
            "{}",
            said.evidence()
        );
        cluster.kill(N3)?;
        boot(cluster, N3)?;
        cluster.sh(N1, "ssictl node uncordon n3").map(drop)
    })
}
