// SPDX-License-Identifier: MIT OR Apache-2.0

//! One server is a complete installation.

use anyhow::{Result, ensure};

use super::setup::{
    FILES, NODES, SERVER, TYPED, booted, install, purge, reboot, reboot_with, set_up, type_script,
};
use super::site::{CLIENT, FILE_SERVER, START, answers, as_anna, await_prompts, wait_for};
use crate::drain::everyday::Programs;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};
use crate::harness::packages;
use crate::harness::proc::{End, Io, Proc, Start};

const BESIDES: &str = "java,r-tempfile,tempdir,sqlite-wal,deleted,flock,redis";
/// A JVM in a third window answers each line with a number that it has drawn at its start.
const JAVA: &str = r#"echo 'class Say { public static void main(String[] a) { var secret = Math.random();
    for (var in = new java.util.Scanner(System.in);;) System.out.println(in.nextLine() + ": " + secret); } }' >Say.java
    tmux new-window -d -n java 'java Say.java'"#;

fn all_answers(cluster: &Cluster, word: &str) -> Result<Vec<String>> {
    as_anna(
        cluster,
        N1,
        &format!("tmux send-keys -t :java {word} Enter"),
    )?;
    let java = wait_for(cluster, N1, "tmux capture-pane -p -t :java", |line| {
        line.strip_prefix(word)?.strip_prefix(": ")
    })?;
    Ok([answers(cluster, N1, word)?, vec![java]].concat())
}

fn await_resumed(cluster: &Cluster) -> Result<()> {
    eventually(4 * SOON, || {
        let all = cluster.ssictl_json(N1, &["checkpoint", "ls"])?;
        let mut images = all.as_array().into_iter().flatten();
        Ok(images
            .find(|image| image["expires_ms"].is_null())
            .map(ToString::to_string))
    })
}

fn attach(cluster: &Cluster, shown: &str) -> Result<()> {
    let words = ["ssh", "-t", "anna@n1", "TERM=vt100 tmux attach"];
    let mut login = Proc::start(
        cluster,
        &Start::system(&words).home(SERVER).io(Io::Terminal),
    )?;
    eventually(2 * SOON, || {
        Ok((!login.output().contains(shown)).then(|| login.evidence()))
    })?;
    login.input(b"\x02d")?;
    login.must_end(End::Exit(0))
}

/// Anna's programs outlive a plain reboot. Then they are parked, libc is upgraded, and another kernel boots, at first without the module.
pub(super) fn reboots(cluster: &Cluster) -> Result<()> {
    let [new, old] = packages::releases()?;
    cluster.on_all(&cluster.nodes(), |on| booted(cluster, on))?;
    type_script(cluster, SERVER, FILE_SERVER)?;
    cluster.on_all(&NODES, |on| type_script(cluster, on, CLIENT))?;
    packages::bring(cluster, N1, FILES, old)?;
    set_up(cluster, N1)?;
    reboot_with(cluster, N1, Some(old))?;
    // Every release answers `/healthz` there.
    cluster.sh(
        N1,
        "! ss -Hltunp | grep -vF ' 127.0.0.1:7401 ' | grep '\"ssid\"'",
    )?;

    ok(cluster.exec_as_user(
        SERVER,
        &["ssh", "anna@n1", &format!("{START}\n{JAVA}")],
        TYPED,
    )?)?;
    await_prompts(cluster)?;
    let mut programs = Programs::start(cluster, "anna", BESIDES)?;
    let first = all_answers(cluster, "first")?;
    let mut must_be_as_left = |word| {
        await_resumed(cluster)?;
        let now = all_answers(cluster, word)?;
        ensure!(now == first, "they said {first:?}, and then {now:?}");
        attach(cluster, &first[0])?;
        programs.ask(N1, word)?;
        programs.must_have_survived()
    };
    reboot(cluster, N1)?;
    must_be_as_left("rebooted")?;

    let said = type_script(cluster, N1, "ssictl drain --self --park 2>&1")?;
    eprintln!("{said}");
    ensure!(!said.contains("cluster"), "{said}");
    cluster.sh(N1, crate::drain::everyday::UPGRADE)?;
    cluster.reboot(N1, Some(packages::series(new)))?;
    type_script(
        cluster,
        N1,
        "until systemctl is-system-running --wait | grep -E 'running|degraded'; do sleep 3; done",
    )?;
    cluster.sh(
        N1,
        "ssictl resume --parked 2>&1 | tee /dev/stderr | grep module",
    )?;
    packages::bring(cluster, N1, FILES, new)?;
    install(cluster, N1)?;
    must_be_as_left("upgraded")?;

    cluster.sh(N1, "ssictl cluster init")?;
    must_be_as_left("member")?;
    type_script(
        cluster,
        N1,
        "ssictl node leave --force; pkill -KILL -u anna; true",
    )?;
    cluster.sh(SERVER, "rm -r /home/anna/everyday")?;
    purge(cluster, N1)?;
    // A purge keeps the images of the programs that were killed.
    cluster.sh(N1, "rm -rf /var/lib/ssid")?;
    reboot(cluster, N1)
}
