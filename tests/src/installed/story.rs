// SPDX-License-Identifier: MIT OR Apache-2.0

//! A server gets a new kernel while a user has work in tmux there: the section "Reboot a server" of the guide.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::setup::{
    FILES, NODES, SERVER, TYPED, healthy, install, installed_with, reboot_with, type_in,
    type_script,
};
use crate::cluster::{Cluster, Kind, N1, N2, Node};
use crate::host::eventually;
use crate::members::{SOON, ok, whole};
use crate::packages;
use crate::proc::{End, Io, Proc, Start};

/// What the user types in each window of tmux, and what the window shows when that runs.
const WINDOWS: [(&str, &str, &str); 4] = [
    (
        "python",
        "python3 -q\nimport os, zlib; data = os.urandom(8 << 20); print('has', zlib.crc32(data), os.getpid(), 'ok')",
        " ok\n",
    ),
    (
        "jobs",
        "sleep 10001 &\nsleep 10002 & sleep 1; kill -STOP $!",
        "[2] ",
    ),
    (
        "pipeline",
        "while sleep 0.5; do echo $((++step)); done | sed -u 's/^/pipeline /' | tee pipeline.log",
        "pipeline 2\n",
    ),
    (
        "simulation",
        "python3 simulation.py >>simulation.log 2>&1 & tail -f simulation.log",
        "second-thread 2\n",
    ),
];
/// Those who write numbered steps to the logs: the pipeline, and the threads of the simulation.
const WRITERS: usize = 7;
/// The processes in tmux: four shells, Python, two jobs, three of the pipeline, three of the simulation, and `tail`.
const LASTING: usize = 14;
/// What a login of the user leaves running for a while.
const OF_LOGIN: [&str; 3] = ["systemd", "(sd-pam)", "dbus-daemon"];

/// Runs a script in a login of the user, who comes by ssh.
fn as_user(cluster: &Cluster, on: Node, script: &str) -> Result<String> {
    let output = cluster.exec_as_user(SERVER, &["ssh", &on.to_string(), script], TYPED)?;
    ok(output).with_context(|| format!("on {on}: {script}"))
}

/// Runs tmux as the user, without a login.
fn tmux(cluster: &Cluster, on: Node, words: &[&str]) -> Result<String> {
    let output = cluster.exec_as_user(on, &[&["tmux"], words].concat(), TYPED)?;
    ok(output).with_context(|| format!("on {on}: tmux {words:?}"))
}

/// Waits until a window shows a text. Returns all that it shows.
fn shows(cluster: &Cluster, on: Node, window: &str, text: &str) -> Result<String> {
    let mut shown = String::new();
    eventually(SOON, || {
        shown = tmux(cluster, on, &["capture-pane", "-pJS-", "-t", window])?;
        shown = shown
            .lines()
            .map(|l| format!("{}\n", l.trim_end()))
            .collect();
        Ok((!shown.contains(text)).then(|| format!("no {text:?} in the window {window}: {shown}")))
    })?;
    Ok(shown)
}

/// The user starts his work on n1, and logs out. Returns what Python has said about its data.
fn begin(cluster: &Cluster) -> Result<String> {
    let simulation = cluster.program(Kind::Script, "simulation.py", &[SERVER])?;
    cluster.sh(SERVER, &format!("cp {simulation} /home/user"))?;
    let windows = WINDOWS.map(|(name, ..)| format!("-d -n {name}"));
    as_user(
        cluster,
        N1,
        &format!("tmux new-session {}", windows.join(" \\; new-window ")),
    )?;
    for (name, typed, shown) in WINDOWS {
        shows(cluster, N1, name, "$")?;
        tmux(cluster, N1, &["send-keys", "-t", name, typed, "Enter"])?;
        shows(cluster, N1, name, shown)?;
    }
    eventually(SOON, || {
        let state = cluster.sh(N1, "ps -o stat= $(pgrep -fx 'sleep 10002')")?;
        Ok((!state.starts_with('T')).then(|| format!("the second job is {state}")))
    })?;
    let shown = shows(cluster, N1, "python", " ok\n")?;
    let said = shown
        .lines()
        .find_map(|line| line.strip_suffix(" ok")?.split_once("has "));
    Ok(said.context(shown.clone())?.1.to_owned())
}

/// The last step of each writer. None may be missing before it.
fn steps(cluster: &Cluster, on: Node) -> Result<BTreeMap<String, u32>> {
    let mut last = BTreeMap::<String, u32>::new();
    for log in ["/home/user/pipeline.log", "/home/user/simulation.log"] {
        let text = cluster.read(on, log)?.unwrap_or_default();
        // The last line may not be complete yet.
        for line in text
            .split_inclusive('\n')
            .filter_map(|l| l.strip_suffix('\n'))
        {
            let (writer, step) = line.split_once(' ').unwrap_or_default();
            let before = last.entry(writer.to_owned()).or_default();
            *before += 1;
            ensure!(
                step == before.to_string(),
                "{log} has {line:?} in place of step {before}"
            );
        }
    }
    Ok(last)
}

/// The pipeline and all threads of the simulation go on.
fn goes_on(cluster: &Cluster, on: Node) -> Result<()> {
    let before = steps(cluster, on)?;
    ensure!(before.len() == WRITERS, "{before:?}");
    eventually(SOON, || {
        let now = steps(cluster, on)?;
        let grew = before
            .iter()
            .all(|(writer, step)| now.get(writer) > Some(&(step + 3)));
        Ok((!grew).then(|| format!("{before:?} became only {now:?}")))
    })
}

/// The processes in tmux that last, with their PIDs and those of their parents.
fn processes(cluster: &Cluster, on: Node) -> Result<String> {
    let list = "ps -u user -o pid=,ppid=,args= | sed -E 's/ +/ /g' |
        grep -E ' (-bash$|python3 |sleep 1000|sed |tee |tail )' | sort";
    let mut found = String::new();
    // For a moment, each child of the pipeline looks like its shell.
    eventually(SOON, || {
        found = cluster.sh(on, list)?;
        Ok((found.lines().count() != LASTING).then(|| format!("{on} has {found}")))
    })?;
    Ok(found)
}

/// The user logs in, attaches to tmux, finds his work as it was, and detaches.
fn attach(cluster: &Cluster, on: Node, data: &str) -> Result<()> {
    tmux(cluster, on, &["select-window", "-t", "python"])?;
    let node = on.to_string();
    let start = Start::system(&["ssh", "-t", &node, "TERM=vt100 tmux attach"]);
    let mut login = Proc::start(cluster, &start.home(SERVER).io(Io::Terminal))?;
    let sees = |login: &Proc<'_>, text: &str| {
        eventually(TYPED, || {
            let is_there = login.output().contains(text);
            ensure!(is_there || login.end().is_none(), "{}", login.evidence());
            Ok((!is_there).then(|| format!("no {text:?}: {}", login.evidence())))
        })
    };
    sees(&login, &format!("has {data}"))?;
    login.input(format!("print('on', '{on}', zlib.crc32(data), os.getpid())\r").as_bytes())?;
    shows(cluster, on, "python", &format!("on {on} {data}\n"))?;
    // Ctrl-B, and the number of a window.
    login.input(b"\x021")?;
    sees(&login, "10001")?;
    login.input(
        format!("echo {on} runs $(jobs -r | grep -o 1000.), stopped $(jobs -s | grep -o 1000.)\r")
            .as_bytes(),
    )?;
    shows(
        cluster,
        on,
        "jobs",
        &format!("{on} runs 10001, stopped 10002\n"),
    )?;
    login.input(b"\x023")?;
    sees(&login, "parent-thread")?;
    login.input(b"\x02d")?;
    login.must_end(End::Exit(0))
}

/// Nothing of the user is left on the drained node, and its module has only links, and records of processes that are away.
fn is_empty(cluster: &Cluster) -> Result<()> {
    eventually(SOON, || {
        let names = cluster.sh(N1, "ps -u user -o comm= || true")?;
        let module = cluster.sh(N1, "cat /dev/ssi")?;
        let holds = |line: &str| {
            !line.starts_with("link ") && !line.contains(" 0 puppets, sends pages: false")
        };
        let is_left =
            names.lines().any(|name| !OF_LOGIN.contains(&name)) || module.lines().any(holds);
        Ok(is_left.then(|| format!("n1 still has {names}\n{module}")))
    })
}

/// n1 is drained, boots a newer kernel, and gets the work back. Meanwhile the user finds it on n2.
pub(super) fn new_kernel(cluster: &Cluster) -> Result<()> {
    let [new, old] = packages::releases()?;
    installed_with(cluster, old)?;
    cluster.on_all(&NODES, |on| {
        type_in(cluster, on, "## See all nodes as one", 0)
    })?;
    let data = begin(cluster)?;
    goes_on(cluster, N1)?;
    let before = processes(cluster, N1)?;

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
    goes_on(cluster, N2)?;

    packages::bring(cluster, N1, FILES, new)?;
    install(cluster, N1)?;
    reboot_with(cluster, N1, Some(new))?;
    goes_on(cluster, N2).context("after the reboot")?;
    let there = processes(cluster, N2)?;
    ensure!(there == before, "n1 had\n{before}\nand n2 has\n{there}");
    attach(cluster, N2, &data)?;

    whole(cluster, N2, &["n1", "n2"])?;
    let said = type_in(cluster, N1, "## Reboot a server", 1)?;
    ensure!(said.ends_with("1 came back to n1"), "{said}");
    goes_on(cluster, N1).context("at home")?;
    let back = processes(cluster, N1)?;
    ensure!(back == before, "n1 had\n{before}\nand has\n{back}");
    attach(cluster, N1, &data)?;

    tmux(cluster, N1, &["kill-server"])?;
    // The file server has every step, too.
    cluster.sh(N1, "sync")?;
    let served = steps(cluster, SERVER)?;
    ensure!(served.len() == WRITERS, "{served:?}");
    let purge = packages::with_archive(&format!("apt purge unum-modules-{old}"));
    type_script(cluster, N1, &purge)?;
    healthy(cluster)
}
