// SPDX-License-Identifier: MIT OR Apache-2.0

//! A login without tmux outlives a drain, and `ssictl attach` continues it.

use anyhow::{Context, Result, ensure};

use super::{as_user, must_say};
use crate::files::terminal::SOON;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::whole;
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::ssictl::migrate;
use crate::moves::fail::{DEAD_WITHIN, bring_back};

const PROFILE: &str = include_str!("../../../packaging/debian/profile.sh");

/// Types a command, and waits for a line that its echo does not contain.
fn ask(terminal: &mut Proc<'_>, command: &str, answer: &str) -> Result<String> {
    terminal.input(format!("{command}\n").as_bytes())?;
    terminal.wait_line(answer, SOON)
}

/// The user logs in to n1 by ssh and types a command. Then a drain moves the login to n2. Returns the PID of the shell.
fn drained_login(cluster: &Cluster, command: &str) -> Result<u32> {
    let ssh = ["ssh", "-tt", "n1", "TERM=dumb PS1= exec bash --norc -i"];
    let mut login = Proc::start(cluster, &Start::system(&ssh).home(N3).io(Io::Terminal))?;
    let line = ask(
        &mut login,
        &format!("x=42; echo pid''=$$; {command}"),
        "pid=",
    )?;
    let pid: u32 = line.rsplit('=').next().context("no PID")?.trim().parse()?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    for flag in ["--dry-run", ""] {
        let said = cluster.sh(N1, &format!("ssictl drain n1 {flag} 2>&1"))?;
        ensure!(
            said.contains(" to n2") && !said.contains("/dev/pts"),
            "drain {flag}: {said}"
        );
    }
    login.wait_line(&format!("continue with: ssictl attach {pid}"), SOON)?;
    login.wait_end(SOON)?;
    cluster.sh(N1, "ssictl node uncordon n3")?;
    Ok(pid)
}

fn attach(cluster: &Cluster, on: Node, pid: u32) -> Result<Proc<'_>> {
    let words = ["ssictl", "attach", &pid.to_string()];
    let viewer = Proc::start(cluster, &Start::system(&words).home(on).io(Io::Terminal))?;
    viewer.wait_line("[attached to", SOON)?;
    Ok(viewer)
}

fn log_out(mut viewer: Proc<'_>) -> Result<()> {
    ask(&mut viewer, "exit", "has ended]")?;
    viewer.must_end(End::Exit(0))?;
    let cluster = viewer.cluster();
    cluster.on_all(&cluster.nodes(), |on| {
        eventually(SOON, || {
            let left = cluster.sh(on, "grep 'kept: true' /dev/ssi || true")?;
            Ok((!left.is_empty()).then_some(left))
        })
    })?;
    cluster.sh(N1, "ssictl node uncordon n1").map(drop)
}

/// A job prints more than is kept while nobody looks. Only its user gets at it, one terminal at a time, with job control.
pub(super) fn login(cluster: &Cluster) -> Result<()> {
    let pid = drained_login(cluster, "sleep 4001; seq 40000; sleep 4002")?;
    cluster.sh(
        N2,
        "pkill -fx 'sleep 4001'; until pgrep -fx 'sleep 4002'; do sleep 0.2; done",
    )?;
    cluster.write(N3, "/run/profile.sh", 0o644, PROFILE.as_bytes())?;
    let told = as_user(cluster, N3, "sh -ic '. /run/profile.sh'")?;
    ensure!(
        told.ends_with(&format!(
            "(bash, sleep). Continue with: ssictl attach {pid}"
        )),
        "a new login reads {told:?}"
    );
    let calls = format!(
        r#"import os, _socket
os.setgroups([]); os.setgid(1); os.setuid(1)
s = _socket.socket(1); s.connect("/run/ssid/io.unum.Cluster")
for call in (b'Terminals"', b'Attach","parameters":{{"pid":{pid},"node":2,"viewer":0,"shown":0,"typed":0,"rows":0,"columns":0,"input":""}}'):
    s.send(b'{{"method":"io.unum.Cluster.' + call + b'}}\0'); print(s.recv(999))"#
    );
    let other = cluster.exec(N3, &["python3", "-Sc", &calls])?;
    let is_kept_out = ["\"terminals\":[]", "belongs to another user"]
        .iter()
        .all(|part| other.text().contains(part));
    ensure!(is_kept_out, "{}", other.evidence());
    must_say(cluster, "attach 1", 4, &["no such login"])?;

    let mut first = attach(cluster, N3, pid)?;
    first.wait_line("40000", SOON)?;
    let kept = first.lines().len();
    ensure!((9000..20_000).contains(&kept), "{kept} lines were kept");
    ask(&mut first, "\x1a", "Stopped")?;
    ask(&mut first, "kill -9 %%; seq -f n%g 30000", "n30000")?;
    let shown = first.lines().len() - kept;
    ensure!(shown >= 30_000, "a viewer got only {shown} lines");
    let mut second = attach(cluster, N2, pid)?;
    first.wait_line("was attached elsewhere", SOON)?;
    first.must_end(End::Exit(0))?;
    cluster.sh(
        N2,
        &format!("stty -F /proc/{}/fd/0 rows 41 cols 93", second.pid()),
    )?;
    ask(&mut second, "echo $x $(stty size) >/dev/tty", "42 41 93")?;
    ask(&mut second, "\x1d", "goes on running")?;
    second.must_end(End::Exit(0))?;
    log_out(attach(cluster, N1, pid)?)
}

/// While sudo runs in a kept login, its viewer goes on. No other process of the user gets in, also not with a guessed number.
pub(super) fn sudo(cluster: &Cluster) -> Result<()> {
    let pid = drained_login(cluster, "")?;
    cluster.sh(
        N2,
        "echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user",
    )?;
    let mut viewer = attach(cluster, N3, pid)?;
    ask(
        &mut viewer,
        "sudo sh -c 'echo is-$(id -un); exec sh'",
        "is-root",
    )?;
    cluster.sh(N2, "rm /etc/sudoers.d/user")?;
    let calls = format!(
        r#"import _socket
s = _socket.socket(1); s.connect("/run/ssid/io.unum.Cluster")
for viewer in 1, 2, 0:
    s.send(b'{{"method":"io.unum.Cluster.Attach","parameters":{{"pid":{pid},"node":2,"viewer":%d,"shown":0,"typed":0,"rows":0,"columns":0,"input":""}}}}\0' % viewer)
    print(s.recv(99999).decode()[:-1])"#
    );
    let other = cluster.exec_as_user(N3, &["python3", "-Sc", &calls], SOON)?;
    let said = other.text();
    let parts = ["\"viewer\":0", "\"viewer\":3", "privileged-login"];
    let is_kept_out = said.lines().count() == 3
        && said
            .lines()
            .zip(parts)
            .all(|(line, part)| line.contains(part));
    ensure!(is_kept_out, "{}", other.evidence());
    ask(&mut viewer, "echo still-$(id -un)", "still-root")?;
    ask(&mut viewer, "\x1d", "goes on running")?;
    viewer.must_end(End::Exit(0))?;
    let words = ["ssictl", "attach", &pid.to_string()];
    let start = Start::system(&words).home(N3).io(Io::Terminal);
    let mut refused = Proc::start(cluster, &start)?;
    refused.wait_line(&format!("sudo ssictl attach {pid}"), SOON)?;
    refused.must_end(End::Exit(5))?;
    let mut root = Proc::start(cluster, &start.root())?;
    root.wait_line("[attached to", SOON)?;
    root.input(b"exit\n")?;
    cluster.sh(N2, "while pgrep -x sudo; do sleep 0.2; done")?;
    ask(&mut root, "\x1d", "goes on running")?;
    root.must_end(End::Exit(0))?;
    log_out(attach(cluster, N3, pid)?)
}

/// The viewer follows the login home, away again, and back to its deputies. A job that leaves alone has the terminal, too.
pub(super) fn moves(cluster: &Cluster) -> Result<()> {
    let pid = drained_login(cluster, "sed -u s/^/got-/")?;
    let mut viewer = attach(cluster, N3, pid)?;
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[])?;
    ask(&mut viewer, "home", "got-home")?;
    for to in [N2, N1] {
        migrate(cluster, N1, pid, to)?;
        ask(&mut viewer, &to.to_string(), &format!("got-{to}"))?;
    }
    let terminals = cluster.sh(N1, &format!("ps -o tty= -s {pid}"))?;
    ensure!(
        terminals.matches("pts/").count() == 2,
        "they have {terminals}"
    );
    ask(
        &mut viewer,
        "\x04ssictl run --on n2 -- echo far-$x; echo done-$x",
        "done-42",
    )?;
    viewer.wait_line("far-42", SOON)?;
    must_say(
        cluster,
        "drain n1",
        0,
        &[&format!("{pid} bash (user 1000) moved")],
    )?;
    ask(&mut viewer, "echo again-$x", "again-42")?;
    log_out(viewer)
}

/// An open `/dev/tty` follows the terminal with its own flags, and does not give it its owner and permissions.
pub(super) fn dev_tty(cluster: &Cluster) -> Result<()> {
    const LOOK: &str = "$(stat -Lc %U:%a /dev/fd/2; readlink /dev/fd/3; python3 -Sc 'from fcntl import *; print([oct(fcntl(fd, F_GETFL) & 0o4003) for fd in (2, 3)])')";
    let must_be_same = |terminal: &mut Proc<'_>, step: &str| {
        let line = ask(
            terminal,
            &format!("echo {step}''={LOOK} >&3"),
            &format!("{step}="),
        )?;
        ensure!(
            line.contains("=user:620 /dev/tty ['0o2', '0o4001']"),
            "{:?}",
            terminal.lines()
        );
        Ok(())
    };
    let ssh = ["ssh", "-tt", "n1", "TERM=dumb PS1= exec bash --norc -i"];
    let mut login = Proc::start(cluster, &Start::system(&ssh).home(N3).io(Io::Terminal))?;
    let open = "exec 3>/dev/tty; dd count=0 oflag=nonblock >&3; echo pid''=$$";
    let line = ask(&mut login, open, "pid=")?;
    let pid: u32 = line.rsplit('=').next().context("no PID")?.trim().parse()?;
    for to in [N2, N3, N1] {
        ask(&mut login, &format!("echo to''={to}"), &format!("to={to}"))?;
        migrate(cluster, N1, pid, to)?;
        must_be_same(&mut login, &to.to_string())?;
        login.input(b"exec </dev/tty\n")?;
    }
    super::remove_leftovers(cluster, N1)?;
    // Like a pager, these wait for keys from /dev/tty.
    let pager = "sed -n 's/key/got/p;q' /dev/tty";
    login.input(format!("{pager}\n").as_bytes())?;
    as_user(
        cluster,
        N1,
        &format!("cd /; tmux -L pager new -d \"{pager} >/tmp/paged\""),
    )?;
    cluster.sh(N1, "until [ $(pgrep -cx sed) = 2 ]; do sleep 0.2; done")?;
    must_say(cluster, "drain n1 --strict", 0, &["safe to reboot"])?;
    login.wait_end(SOON)?;
    let mut viewer = attach(cluster, N3, pid)?;
    ask(&mut viewer, "key=1", "got=1")?;
    must_be_same(&mut viewer, "away")?;
    must_say(
        cluster,
        "node uncordon n1 --bring-back",
        0,
        &["2 came back"],
    )?;
    must_be_same(&mut viewer, "back")?;
    as_user(
        cluster,
        N1,
        "tmux -L pager send key Enter && until grep got /tmp/paged; do sleep 0.2; done && rm /tmp/paged",
    )?;
    log_out(viewer)
}

/// The login outlives its home and the daemon of its host. Output that nobody has seen comes home with it.
pub(super) fn reboot(cluster: &Cluster) -> Result<()> {
    let pid = drained_login(cluster, "")?;
    let mut viewer = attach(cluster, N2, pid)?;
    cluster.stop_daemon(N2)?;
    cluster.start_daemon(N2)?;
    whole(cluster, N2, &["n1", "n2", "n3"])?;
    cluster.kill(N1)?;
    eventually(DEAD_WITHIN, || {
        let list = cluster.sh(N2, "ssictl node ls")?;
        Ok((!list.contains("dead")).then_some(list))
    })?;
    ask(&mut viewer, "echo down-$x", "down-42")?;
    ask(&mut viewer, "\x1d", "goes on running")?;
    viewer.must_end(End::Exit(0))?;
    as_user(cluster, N2, &format!("echo unseen >/proc/{pid}/fd/1"))?;
    bring_back(cluster, N1)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[])?;
    let mut viewer = attach(cluster, N1, pid)?;
    viewer.wait_line("unseen", SOON)?;
    ask(&mut viewer, "echo $x on $(uname -n)", "42 on n1")?;
    log_out(viewer)
}

/// A screen is no obstacle for a reboot of the cluster, whether the login has started it or has attached later.
pub(super) fn screen(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&cluster.nodes(), |on| {
        cluster.sh(on, "systemd-tmpfiles --create --prefix /run/screen")
    })?;
    for command in ["screen sleep 4003", "screen -r"] {
        let ssh = ["ssh", "-tt", "n1", &format!("TERM=vt100 exec {command}")];
        let mut login = Proc::start(cluster, &Start::system(&ssh).home(N3).io(Io::Terminal))?;
        as_user(
            cluster,
            N1,
            "until screen -ls | grep Attached; do sleep 0.5; done",
        )?;
        let said = cluster.sh(N1, "ssictl cluster reboot --dry-run 2>&1")?;
        ensure!(
            said.contains("n1: ") && !said.contains("screen"),
            "{command}: {said}"
        );
        cluster.sh(N1, &format!("pkill -HUP -fx '{command}'"))?;
        login.wait_end(SOON)?;
    }
    as_user(cluster, N1, "screen -X quit").map(drop)
}

/// Two logins write to one file, so they move as a convoy. Each keeps its own terminal, also on the way back.
pub(super) fn convoy(cluster: &Cluster) -> Result<()> {
    let ssh = ["ssh", "-tt", "n1", "TERM=dumb PS1= exec bash --norc -i"];
    let mut logins = Vec::new();
    for _ in 0..2 {
        let mut login = Proc::start(cluster, &Start::system(&ssh).home(N3).io(Io::Terminal))?;
        let line = ask(
            &mut login,
            "exec 3>>/home/user/logins; echo pid''=$$",
            "pid=",
        )?;
        let pid: u32 = line.rsplit('=').next().context("no PID")?.trim().parse()?;
        logins.push((pid, login));
    }
    super::remove_leftovers(cluster, N1)?;
    must_say(cluster, "drain n1 --strict", 0, &["safe to reboot"])?;
    must_say(
        cluster,
        "node uncordon n1 --bring-back",
        0,
        &["2 came back"],
    )?;
    for (pid, mut login) in logins {
        login.wait_end(SOON)?;
        let mut viewer = attach(cluster, N3, pid)?;
        ask(
            &mut viewer,
            "echo >&3 && echo is=$$ >/dev/tty",
            &format!("is={pid}"),
        )?;
        ask(&mut viewer, "exit", "has ended]")?;
        viewer.must_end(End::Exit(0))?;
    }
    cluster.sh(N1, "rm /home/user/logins").map(drop)
}
