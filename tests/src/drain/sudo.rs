// SPDX-License-Identifier: MIT OR Apache-2.0

//! Process trees in which the real sudo and su run.

use anyhow::{Context, Result, ensure};

use super::{as_user, drain, find, must_say, remove_leftovers, ties};
use crate::harness::cluster::{COMMAND, Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::SOON;
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};

const TMUX: &str = "tmux -L sudo";

/// The user may use sudo on n1 and n3, and not on n2.
pub(super) fn with_sudo(cluster: &Cluster, body: impl Fn() -> Result<()>) -> Result<()> {
    let allow = "gpasswd -a user sudo && echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user";
    cluster.on_all(&[N1, N3], |on| cluster.sh(on, allow))?;
    let result = body();
    let undo = "gpasswd -d user sudo; rm /etc/sudoers.d/user";
    cluster.on_all(&[N1, N3], |on| cluster.sh(on, undo))?;
    result
}

/// Types a line into a window, and waits until that shows a text.
fn ask(cluster: &Cluster, on: Node, window: u32, line: &str, text: &str) -> Result<()> {
    as_user(
        cluster,
        on,
        &format!("{TMUX} send -t :{window} '{line}' Enter"),
    )?;
    eventually(SOON, || {
        let shown = as_user(
            cluster,
            on,
            &format!("{TMUX} capture-pane -pJS- -t :{window}"),
        )?;
        Ok((!shown.contains(text)).then(|| format!("no {text:?} on {on}:\n{shown}")))
    })
}

/// The credentials of all processes below one, and the flags of their descriptors.
fn state(cluster: &Cluster, on: Node, root: u32) -> Result<String> {
    let script = format!(
        "cd /proc; all() {{ for p in $(cat $1/task/$1/children); do echo $p/status $p/fdinfo/*; all $p; done; }}
        grep -E '^(Name|Uid|Gid|Groups|Cap...|flags):' $(all {root}) | sort"
    );
    cluster.sh(on, &script)
}

/// A tmux with `sudo -i` in one window and `su` in another is drained, needs nothing of its home, comes back, and is suspended.
pub(super) fn tmux(cluster: &Cluster) -> Result<()> {
    with_sudo(cluster, || {
        remove_leftovers(cluster, N1)?;
        let start = format!("cd /; {TMUX} new -d sh \\; neww sh \\; display -p '#{{pid}}'");
        let pid: u32 = as_user(cluster, N1, &start)?.parse()?;
        ask(cluster, N1, 0, "sudo -i", "root@")?;
        ask(cluster, N1, 1, "sudo su -s /bin/bash nobody", "nobody@")?;
        let before = state(cluster, N1, pid)?;
        let check = |on: Node| {
            let now = state(cluster, on, pid)?;
            let changed = Vec::from_iter(before.lines().zip(now.lines()).filter(|l| l.0 != l.1));
            for (window, user) in [(0, "root"), (1, "nobody")] {
                ask(
                    cluster,
                    on,
                    window,
                    "echo $(id -un) on $(hostname)",
                    &format!("{user} on {on}"),
                )?;
            }
            ask(cluster, on, 0, "", &format!("commands now run on {on}"))?;
            ensure!(now == before, "on {on}: {changed:?}");
            Ok(())
        };
        for words in [&["--dry-run"][..], &[]] {
            let said = drain(cluster, words)?;
            ensure!(
                find(&said, pid)?["to"] == 3 && !format!("{said:?}").contains("lose"),
                "{words:?}: {said:?}"
            );
        }
        let left = ties(cluster, pid)?;
        ensure!(left.is_empty(), "it still needs {left:?}");
        check(N3)?;
        must_say(
            cluster,
            "node uncordon n1 --bring-back",
            0,
            &["server (user 1000) moved to n1"],
        )?;
        check(N1)?;
        cluster.sh(N1, &format!("ssictl suspend {pid} && ssictl resume {pid}"))?;
        check(N1)?;
        for window in [0, 1] {
            ask(cluster, N1, window, "exit 7", "exit")?;
        }
        cluster.sh(N1, "while pgrep -x sudo; do sleep 0.2; done")?;
        for window in [0, 1] {
            ask(cluster, N1, window, "echo $? for $(id -un)", "7 for user")?;
        }
        as_user(cluster, N1, &format!("{TMUX} kill-server")).map(drop)
    })
}

fn start<'c>(cluster: &'c Cluster, script: &str) -> Result<Proc<'c>> {
    let script = format!("cd /; sudo sh -c '{script}'; exit 33");
    let proc = Proc::start(cluster, &Start::system(&["sh", "-c", &script]))?;
    proc.ready()?;
    Ok(proc)
}

/// Root asks for the move, and whether it would succeed.
fn must_stay(proc: &Proc<'_>, to: &str, reason: &str) -> Result<()> {
    ["why", "migrate"].into_iter().try_for_each(|verb| {
        let words = [verb, &proc.pid().to_string(), "--to", to, "-o", "json"];
        must_refuse(&proc.cluster().ssictl(N1, &words)?, reason)
            .with_context(|| format!("{words:?}"))
    })
}

fn must_move(proc: &Proc<'_>, to: Node) -> Result<()> {
    proc.cluster()
        .sh(N1, &format!("ssictl migrate {} --to {to}", proc.pid()))
        .map(drop)
}

/// Nobody becomes root on a node by a move, and what changes the machine stays on it.
pub(super) fn guards(cluster: &Cluster) -> Result<()> {
    with_sudo(cluster, || {
        let mut proc = start(
            cluster,
            "exec 3>/run/job.lock; echo READY; read x; rm /run/job.lock; exec 3>&-; echo CLOSED; read x",
        )?;
        must_stay(&proc, "n3", "rights")?;
        proc.input(b"\n")?;
        proc.wait_line("CLOSED", SOON)?;
        let words = [
            "ssictl",
            "migrate",
            &proc.pid().to_string(),
            "--to",
            "n3",
            "-o",
            "json",
        ];
        must_refuse(&cluster.exec_as_user(N1, &words, COMMAND)?, "rights")
            .context("as the user")?;
        must_stay(&proc, "n2", "not-hosted")?;
        must_move(&proc, N3)?;
        cluster.sh(N1, "gpasswd -d user sudo")?;
        must_stay(&proc, "n1", "not-hosted")?;
        cluster.sh(N1, "gpasswd -a user sudo")?;
        must_move(&proc, N1)?;
        proc.input(b"\n")?;
        proc.must_pass()
    })
}

/// The group alone gives no shell of root on a node whose `sudoers` allows less. A shutdown parks the tree instead.
pub(super) fn sudoers(cluster: &Cluster) -> Result<()> {
    with_sudo(cluster, || {
        let less = "echo 'user ALL=(ALL) !ALL, /usr/bin/id' >/etc/sudoers.d/user";
        cluster.sh(N3, less)?;
        remove_leftovers(cluster, N1)?;
        let start = format!("cd /; {TMUX} new -d sh \\; display -p '#{{pid}}'");
        as_user(cluster, N1, &start)?;
        ask(cluster, N1, 0, "sudo -i", "root@")?;
        for words in ["drain n1", "drain n1 --until-boot --deadline 60"] {
            must_say(
                cluster,
                words,
                1,
                &["sudo there would give user 1000 no shell"],
            )?;
        }
        ask(
            cluster,
            N1,
            0,
            "echo $(id -un) on $(hostname); exit",
            "root on n1",
        )?;
        as_user(cluster, N1, &format!("{TMUX} kill-server"))?;
        must_say(cluster, "node uncordon n1", 0, &[]).map(drop)
    })
}

/// These guards also hold in a drain if no process of the user is left above those of root. `migrate` takes them for root's.
pub(super) fn background(cluster: &Cluster) -> Result<()> {
    const SLICE: &str = "/sys/fs/cgroup/user.slice";
    let start = |redirect: &str| -> Result<u32> {
        // The first line does what PAM does at a login.
        let script = format!(
            "set -e; cd /; mkdir -p {SLICE}/session-1.scope; echo $$ >{SLICE}/session-1.scope/cgroup.procs; echo -n 1000 >/proc/self/loginuid
            setpriv --reuid user --regid user --init-groups sudo sh -c 'setsid sleep 7021 </dev/null {redirect} 2>&1 & echo $!'"
        );
        Ok(cluster.sh(N1, &script)?.parse()?)
    };
    with_sudo(cluster, || {
        let (writes, idle) = (start(">/run/job.lock")?, start(">/dev/null")?);
        cluster.sh(N1, "ssictl node cordon n3")?;
        let reasons = [
            "writes to /run/job.lock as root",
            "user 1000 is in none of the sudo_groups",
        ];
        must_say(cluster, "drain n1", 1, &reasons)?;
        must_say(cluster, &format!("migrate {writes} --to n2"), 0, &[])?;
        let end = |pid| format!("kill {pid}; while [ -e /proc/{pid} ]; do sleep 0.2; done");
        cluster.sh(N1, &format!("{}; ssictl node uncordon n3", end(writes)))?;
        for (words, to) in [("drain n1", N3), ("node uncordon n1 --bring-back", N1)] {
            must_say(
                cluster,
                words,
                0,
                &[&format!("{idle} sleep"), &format!("moved to {to}")],
            )?;
        }
        cluster
            .sh(
                N1,
                &format!(
                    "{}; rmdir {SLICE}/*.scope; rmdir --ignore-fail-on-non-empty {SLICE}; rm /run/job.lock",
                    end(idle)
                ),
            )
            .map(drop)
    })
}

/// A file of a user's process is not opened again with the rights of root, who has started that process.
pub(super) fn openers(cluster: &Cluster) -> Result<()> {
    const DIR: &str = "/home/user/openers";
    as_user(cluster, N1, &format!("mkdir -p {DIR}"))?;
    let script = format!(
        "cd /; setpriv --reuid user --regid user --clear-groups sh -c 'exec 3>{DIR}/file; echo READY; read x'; exit 33"
    );
    let mut proc = Proc::start(cluster, &Start::system(&["sh", "-c", &script]).root())?;
    proc.ready()?;
    cluster.sh(N2, &format!("chmod 0 {DIR}"))?;
    let answer = try_migrate(cluster, N1, proc.pid(), N2)?;
    cluster.sh(N2, &format!("chmod 755 {DIR}"))?;
    must_refuse(&answer, "forbidden")?;
    must_move(&proc, N2)?;
    proc.input(b"\n")?;
    proc.must_pass()?;
    cluster.sh(N1, &format!("rm -r {DIR}")).map(drop)
}

/// The deputy of a user does not get the rights of root to create a file for a member.
pub(super) fn deputy(cluster: &Cluster) -> Result<()> {
    with_sudo(cluster, || {
        let mut proc = start(
            cluster,
            "d=$(mktemp -d); exec 3<$d; rmdir $d; echo READY; read x; exec 3<&-; echo CLOSED; read x",
        )?;
        must_move(&proc, N3)?;
        let home = [
            "migrate",
            &proc.pid().to_string(),
            "--to",
            "n1",
            "-o",
            "json",
        ];
        must_refuse(&cluster.ssictl(N1, &home)?, "rights")?;
        proc.input(b"\n")?;
        proc.wait_line("CLOSED", SOON)?;
        must_move(&proc, N1)?;
        proc.input(b"\n")?;
        proc.must_pass()
    })
}

/// A file for which a user has asked for signals would send them with the rights of root, who has it too.
pub(super) fn signals(cluster: &Cluster) -> Result<()> {
    const PROGRAM: &str = "import fcntl, os
ends = os.pipe()
if os.fork() == 0:
    os.setuid(1000)
    fcntl.fcntl(ends[0], fcntl.F_SETOWN, os.getppid())
    print('READY', flush=True)
    input()
else:
    os.wait()
os._exit(33)";
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-Sc", PROGRAM]).root())?;
    proc.ready()?;
    must_stay(&proc, "n2", "file-lock")?;
    proc.input(b"\n")?;
    proc.must_pass()
}
