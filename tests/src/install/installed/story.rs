// SPDX-License-Identifier: MIT OR Apache-2.0

//! A server gets a new kernel while a user has work in tmux there: the section "Reboot a server" of the guide.

use anyhow::{Context, Result, ensure};

use super::setup::{
    FILES, NODES, SERVER, TYPED, healthy, install, installed, reboot_with, type_in, type_script,
};
use crate::drain::work::{WINDOWS, WRITERS, Work};
use crate::harness::cluster::{Cluster, Kind, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok, whole};
use crate::harness::packages;
use crate::harness::proc::{End, Io, Proc, Start};

/// What a login of the user leaves running for a while.
const OF_LOGIN: [&str; 3] = ["systemd", "(sd-pam)", "dbus-daemon"];

/// Runs a script in a login of the user, who comes by ssh.
fn as_user(cluster: &Cluster, on: Node, script: &str) -> Result<String> {
    let output = cluster.exec_as_user(SERVER, &["ssh", &on.to_string(), script], TYPED)?;
    ok(output).with_context(|| format!("on {on}: {script}"))
}

/// The user starts his work on n1, and logs out. Returns what Python has said about its data.
fn begin(work: &Work<'_>) -> Result<String> {
    let cluster = work.cluster;
    let simulation = cluster.program(Kind::Script, "simulation.py", &[SERVER])?;
    cluster.sh(SERVER, &format!("cp {simulation} /home/user"))?;
    let windows = WINDOWS.map(|name| format!("-d -n {name}"));
    as_user(
        cluster,
        N1,
        &format!("tmux new-session {}", windows.join(" \\; new-window ")),
    )?;
    work.begin("python3 simulation.py >>simulation.log 2>&1 & tail -f simulation.log")
}

/// The user logs in, attaches to tmux, finds his work as it was, and detaches.
fn attach(work: &Work<'_>, on: Node, data: &str) -> Result<()> {
    work.tmux(on, &["select-window", "-t", "python"])?;
    let node = on.to_string();
    let start = Start::system(&["ssh", "-t", &node, "TERM=vt100 tmux attach"]);
    let mut login = Proc::start(work.cluster, &start.home(SERVER).io(Io::Terminal))?;
    work.must_be_as_left(on, &mut login, data)?;
    // Ctrl-B and 3 show the simulation, Ctrl-B and d detach.
    login.input(b"\x023")?;
    work.wait_drawn(&login, "parent-thread")?;
    login.input(b"\x02d")?;
    login.must_end(End::Exit(0))
}

/// Nothing of the user is left on the drained node, and its module has only links, records of processes that are away, and files
/// that these use.
fn is_empty(cluster: &Cluster) -> Result<()> {
    eventually(SOON, || {
        let names = cluster.sh(N1, "ps -u user -o comm= || true")?;
        let module = cluster.sh(N1, "cat /dev/ssi")?;
        let holds = |line: &str| {
            !line.starts_with("link ")
                && !line.starts_with("files ")
                && !line.contains(" 0 puppets, sends pages: false")
        };
        let is_left =
            names.lines().any(|name| !OF_LOGIN.contains(&name)) || module.lines().any(holds);
        Ok(is_left.then(|| format!("n1 still has {names}\n{module}")))
    })
}

/// n1 is drained, boots a newer kernel, and gets the work back. Meanwhile the user finds it on n2.
pub(super) fn new_kernel(cluster: &Cluster) -> Result<()> {
    let [new, _] = packages::releases()?;
    installed(cluster)?;
    cluster.on_all(&NODES, |on| {
        type_in(cluster, on, "## See all nodes as one", 0)
    })?;
    let work = Work {
        cluster,
        answers_in: TYPED,
        changes_in: SOON,
    };
    let data = begin(&work)?;
    work.must_go_on(N1)?;
    let before = work.processes(N1)?;

    // The guide has the command with and without --dry-run.
    let said = type_in(cluster, N1, "## Reboot a server", 0)?;
    let parts = [
        "1 would move, 0 would stay",
        "tmux: server (user 1000) moved to n2",
    ];
    ensure!(
        parts.iter().all(|part| said.contains(part))
            && said.ends_with("n1 is empty: safe to reboot"),
        "{said}"
    );
    is_empty(cluster)?;
    work.must_go_on(N2)?;

    packages::bring(cluster, N1, FILES, new)?;
    install(cluster, N1)?;
    reboot_with(cluster, N1, Some(new))?;
    work.must_go_on(N2).context("after the reboot")?;
    let there = work.processes(N2)?;
    ensure!(there == before, "n1 had\n{before}\nand n2 has\n{there}");
    attach(&work, N2, &data)?;

    whole(cluster, N2, &["n1", "n2"])?;
    let said = type_in(cluster, N1, "## Reboot a server", 1)?;
    ensure!(said.ends_with("1 came back to n1"), "{said}");
    work.must_go_on(N1).context("at home")?;
    let back = work.processes(N1)?;
    ensure!(back == before, "n1 had\n{before}\nand has\n{back}");
    attach(&work, N1, &data)?;

    work.tmux(N1, &["kill-server"])?;
    // The file server has every step, too.
    cluster.sh(N1, "sync")?;
    let served = work.steps(SERVER)?;
    ensure!(served.len() == WRITERS, "{served:?}");
    // What starts on the newer kernel would not move to n2.
    installed(cluster)?;
    let purge = packages::with_archive(&format!("apt purge unum-modules-{new}"));
    type_script(cluster, N1, &purge)?;
    healthy(cluster)
}
