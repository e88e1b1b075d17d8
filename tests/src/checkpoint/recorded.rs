// SPDX-License-Identifier: MIT OR Apache-2.0

//! The images and stores in `tests/recorded` still start. `RECORD=NAME` adds those of the programs in `build/`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use super::as_user;
use crate::drain::everyday::UPGRADE;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, Node, top};
use crate::harness::members::{boot, ok};
use crate::harness::proc::PASSED;
use crate::harness::script;
use crate::install::installed::setup::{booted, install_once};

const STEPS: &str = concat!(
    include_str!("../access/common.sh"),
    include_str!("recorded.sh")
);
/// The archive of a store, with the exported file and the answers of its programs.
const STORE: &str = "/home/store.tar";
/// The ID of the semaphores of which an image has a copy, because they and its program are older than the module.
const SEMAPHORES: u32 = 7800;

/// Its PID is far from those of the other tests and images. Its program, its log and its directory exist only in the image.
fn record(cluster: &Cluster) -> Result<Vec<u8>> {
    let program = cluster.program(Kind::Static, "recorded", &[N1])?;
    let earlier = recordings(&top()?.join("tests/recorded/images"))?.len();
    let last_pid = 250_000 + 100 * earlier;
    let ids = format!(
        "cd /proc/sys/kernel; echo 4194304 >pid_max; echo {last_pid} >ns_last_pid; echo {SEMAPHORES} >sem_next_id"
    );
    let script = format!(
        "mkdir /tmp/recorded; cd /tmp/recorded; cp {program} /var/tmp/recorded
        setsid /var/tmp/recorded </dev/null >log 2>&1 &
        until grep -q READY log; do sleep 0.1; done
        ipcmk -S 1 >&2; echo $!"
    );
    let pid = cluster.without_unum(N1, || {
        cluster.sh(N1, &ids)?;
        as_user(cluster, N1, &script)
    })?;
    cluster.wait_linked(&cluster.nodes())?;
    let suspend = format!(
        "ssictl suspend {pid}; rm -r /tmp/recorded /var/tmp/recorded; ipcrm -s {SEMAPHORES}"
    );
    as_user(cluster, N1, &suspend)?;
    let pack = format!("cd /var/lib/ssid/images; tar -cz {pid}-*; ssictl checkpoint rm {pid}");
    let output = cluster.exec(N1, &["sh", "-ec", &pack])?;
    ensure!(output.status == 0, "{}", output.errors());
    Ok(output.stdout)
}

pub(super) fn resume(cluster: &Cluster) -> Result<()> {
    let directory = top()?.join("tests/recorded/images");
    if let Ok(name) = env::var("RECORD") {
        fs::write(directory.join(name + ".tar.gz"), record(cluster)?)?;
    }
    cluster.stop_daemon(N1)?;
    let mut ids = Vec::new();
    for file in directory.read_dir()? {
        let unpack =
            "cd /var/lib/ssid; mkdir -p -m 700 images; tar -C images -xvz | sed -n 's,/$,,p'";
        ids.push(ok(cluster.exec_with(
            N1,
            &["sh", "-ec", unpack],
            &fs::read(file?.path())?,
            COMMAND,
        )?)?);
    }
    ensure!(!ids.is_empty(), "there is no image");
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    cluster.write(N1, "/run/recorded", 0o644, b"")?;
    let mut with_copy = 0;
    for id in ids {
        // The host may have another processor than the one that has recorded it.
        let script = format!(
            "ssictl resume {id} --force --wait || s=$?; test $s = {PASSED}; grep READY /tmp/recorded/log; rm -r /tmp/recorded"
        );
        as_user(cluster, N1, &script)?;
        let removal = format!("ipcrm -s {SEMAPHORES}");
        with_copy += u32::from(as_user(cluster, N1, &removal).is_ok());
    }
    ensure!(with_copy > 0, "no image has brought its semaphores");
    Ok(())
}

/// Runs steps of `recorded.sh`.
pub(crate) fn steps(cluster: &Cluster, on: Node, text: &str) -> Result<String> {
    script::sh(cluster, on, &format!("{STEPS}{text}"))
}

/// Lets the daemon of n1 fill its store, which goes to [`STORE`]. Then n1 boots with an empty one.
pub(crate) fn park_store(cluster: &Cluster) -> Result<()> {
    steps(cluster, N1, "fill_store")?;
    cluster.kill_daemon(N1)?;
    steps(cluster, N1, "pack_store")?;
    boot_empty(cluster)
}

/// Boots n1, whose daemon has ended, without any state.
pub(crate) fn boot_empty(cluster: &Cluster) -> Result<()> {
    cluster.sh(N1, "rm -rf /var/lib/ssid/*; sync")?;
    boot(cluster, N1)
}

/// Starts the daemon of n1 with [`STORE`], after an upgrade of libc and Python. All programs in it must go on.
pub(crate) fn resume_store(cluster: &Cluster) -> Result<()> {
    cluster.stop_daemon(N1)?;
    cluster.sh(N1, UPGRADE)?;
    steps(cluster, N1, "unpack_store")?;
    cluster.start_daemon(N1)?;
    steps(cluster, N1, "all_go_on").map(drop)
}

fn xz(option: &str, input: &Path, output: &Path) -> Result<()> {
    let status = Command::new("xz")
        .arg(option)
        .stdin(File::open(input)?)
        .stdout(File::create(output)?)
        .status()?;
    ensure!(
        status.success(),
        "xz {option} <{}: {status}",
        input.display()
    );
    Ok(())
}

/// The files in a folder of `tests/recorded`.
fn recordings(directory: &Path) -> Result<Vec<PathBuf>> {
    let all: Vec<_> = directory
        .read_dir()?
        .map(|file| Ok(file?.path()))
        .collect::<Result<_>>()?;
    ensure!(!all.is_empty(), "{} is empty", directory.display());
    Ok(all)
}

/// The whole stores of single servers.
pub(super) fn stores(cluster: &Cluster) -> Result<()> {
    let directory = top()?.join("tests/recorded/stores");
    if let Ok(name) = env::var("RECORD") {
        steps(cluster, N1, "open_desk")?;
        park_store(cluster)?;
        xz(
            "-9",
            &cluster.shared(STORE),
            &directory.join(name + ".tar.xz"),
        )?;
    }
    for file in recordings(&directory)? {
        xz("-d", &file, &cluster.shared(STORE))?;
        resume_store(cluster).with_context(|| file.display().to_string())?;
        cluster.kill_daemon(N1)?;
        boot_empty(cluster)?;
    }
    Ok(())
}

/// The parks of installed servers: with a login and its connection, units, and memory that was written ahead.
pub(super) fn servers(cluster: &Cluster) -> Result<()> {
    let (directory, archive) = (top()?.join("tests/recorded/servers"), cluster.shared(STORE));
    install_once(cluster)?;
    if let Ok(name) = env::var("RECORD") {
        steps(cluster, N1, "open_server; pack_server")?;
        fs::write(&archive, cluster.exec(N1, &["cat", STORE])?.stdout)?;
        xz("-9", &archive, &directory.join(name + ".tar.xz"))?;
    }
    for file in recordings(&directory)? {
        xz("-d", &file, &archive)?;
        cluster.push(N1, &archive, STORE)?;
        steps(cluster, N1, "unpack_server")?;
        boot(cluster, N1)?;
        booted(cluster, N1)?;
        steps(cluster, N1, "server_goes_on; clean_server")
            .with_context(|| file.display().to_string())?;
    }
    Ok(())
}

/// The names and texts of `/ssi`. A later release may have more.
pub(super) fn ssi(cluster: &Cluster) -> Result<()> {
    let directory = top()?.join("tests/recorded/ssi");
    let today = steps(
        cluster,
        N1,
        "ssictl cluster init --addr 10.77.0.1 >&2; ssi_texts",
    )?;
    if let Ok(name) = env::var("RECORD") {
        fs::write(directory.join(name), format!("{today}\n"))?;
    }
    for file in recordings(&directory)? {
        for line in fs::read_to_string(file)?.lines() {
            ensure!(
                today.lines().any(|now| now == line),
                "no `{line}` in:\n{today}"
            );
        }
    }
    cluster.kill_daemon(N1)?;
    boot_empty(cluster)
}
