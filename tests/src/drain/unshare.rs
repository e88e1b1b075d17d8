// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that an ordinary user has started with unshare(1) or bubblewrap.

pub(super) mod confined;

use anyhow::{Result, ensure};

use super::{SHUT_DOWN, as_user, drain, end_jobs, find, must_say, spawn};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node, top};
use crate::harness::ssictl::{must_refuse, try_migrate};

/// The end of a script: the shell takes the name `job`, and stands still.
const STOP: &str = "printf job >/proc/self/comm; kill -STOP $$";

/// Like `nft add table t`.
const NFTABLES: &str = r#"python3 -Sc "import _socket, struct
edge = lambda kind: struct.pack(\"IHH11xB\", 20, kind, 1, 10)
table = struct.pack(\"IHH8xIHH4s\", 28, 0xa00, 0x401, 2, 6, 1, b\"t\")
_socket.socket(16, 3, 12).send(edge(16) + table + edge(17))""#;
/// Like `iptables-legacy -L`, which creates the table.
const IPTABLES: &str = r#"python3 -Sc "import ctypes as c; libc = c.CDLL(None)
libc.getsockopt(libc.socket(2, 3, 255), 0, 64, c.create_string_buffer(b\"filter\", 84), c.byref(c.c_int(84)))""#;

fn starting(command: &str, script: &str) -> String {
    let line = spawn(&format!("{command} sh -ec '{script}\n{STOP}'"));
    format!("{line}; while grep -qvx job /proc/$!/comm; do sleep 0.2; done; kill -0 $!")
}

fn start(cluster: &Cluster, command: &str, script: &str) -> Result<u32> {
    Ok(as_user(cluster, N1, &starting(command, script))?.parse()?)
}

/// The rights of all threads of a family, how many namespaces they and process 1 have, and the host name inside.
fn state(cluster: &Cluster, on: Node, pid: u32) -> Result<String> {
    let script = format!(
        "cd /proc; all=$(for p in {pid} $(cat {pid}/task/{pid}/children); do echo $p/task/*; done)
        grep -E '^(Uid|Gid|Groups|Cap...|NoNewPrivs):|^ |^deny' $(for t in $all; do echo $t/status $t/?id_map $t/setgroups; done) | sort
        readlink $(for t in 1 $all; do echo $t/ns/user $t/ns/uts $t/ns/ipc; done) | sort -u | wc -l
        nsenter -u -t {pid} hostname"
    );
    cluster.sh(on, &script)
}

/// A shell, and a child with a thread and without capabilities. n2 allows no user namespaces.
pub(super) fn kept(cluster: &Cluster) -> Result<()> {
    let script = r#"hostname box
        setpriv --bounding-set -all --nnp python3 -Sc "import _thread, time; _thread.start_new_thread(time.sleep, (999,)); time.sleep(999)" &
        until grep -q "^Threads:.2" /proc/$!/status; do sleep 0.2; done"#;
    let pid = start(cluster, "unshare -rui", script)?;
    let before = state(cluster, N1, pid)?;
    ensure!(before.ends_with("\n6\nbox"), "{before}");
    must_refuse(&try_migrate(cluster, N1, pid, N3)?, "namespace")?;
    let limit = cluster.sh(N2, "sysctl -n user.max_user_namespaces; sysctl -q user.max_user_namespaces=0; ssictl node cordon n3 >/dev/null")?;
    must_say(cluster, "drain n1", 1, &["job (user 1000) stays"])?;
    cluster.sh(N2, "ssictl node uncordon n3")?;
    let said = drain(cluster, &[])?;
    cluster.sh(N2, &format!("sysctl user.max_user_namespaces={limit}"))?;
    ensure!(find(&said, pid)?["to"] == 3, "{said:?}");
    let away = state(cluster, N3, pid)?;
    must_say(
        cluster,
        "node uncordon n1 --bring-back",
        0,
        &["job (user 1000) moved to n1"],
    )?;
    for now in [away, state(cluster, N1, pid)?] {
        ensure!(now == before, "{before}\nhas become\n{now}");
    }
    cluster.sh(N1, &format!("pkill -P {pid}"))?;
    end_jobs(cluster)
}

/// What the target would not create exactly stays.
pub(super) fn refused(cluster: &Cluster) -> Result<()> {
    cluster.sh(N1, "modprobe ip_tables")?;
    let mut all = Vec::new();
    for (command, script, why) in [
        ("unshare -rm", "mount -t ramfs none /mnt", "again: /mnt"),
        (
            "unshare -rm",
            "cd /mnt; mount -t tmpfs none /mnt",
            "working directory",
        ),
        (
            "unshare -rm",
            "mount -t tmpfs none /mnt; mount -t tmpfs none /mnt",
            "covered mount",
        ),
        (
            "unshare -rm",
            "mount -t tmpfs none /mnt; truncate -s 33M /mnt/large",
            "32 MiB",
        ),
        ("unshare -rm 3</etc", "", "other side"),
        ("unshare -rm unshare -rm", "", "cannot be created"),
        ("unshare -rn", "ip link set lo up", "configured"),
        (
            "unshare -rn",
            "echo 7 >/proc/sys/net/core/somaxconn",
            "new one: /proc/sys/net/core/somaxconn",
        ),
        (
            "unshare -rn",
            "ip rule add prohibit",
            "new one: routing rules",
        ),
        (
            "unshare -rn",
            "ip route add blackhole fd00::/8",
            "new one: routes",
        ),
        (
            "unshare -rn",
            "/sbin/tc qdisc add dev lo root pfifo",
            "new one: traffic control",
        ),
        (
            "unshare -rn",
            "ip xfrm policy add dir out action block",
            "new one: IPsec policies",
        ),
        ("unshare -rn", NFTABLES, "new one: nftables"),
        ("unshare -rn", IPTABLES, "new one: iptables"),
        ("unshare -rp", "", "without its process 1"),
        ("unshare -rT", "", "cannot be created"),
        ("unshare -r unshare -r unshare -r", "", "nested"),
        (
            "unshare -r",
            "echo 0 >/proc/sys/user/max_user_namespaces",
            "has settings",
        ),
        ("unshare -ri", "ipcmk -Q", "with objects"),
        ("unshare -r", "exec 3</proc/self/status", "file of /proc"),
        (
            "unshare -r",
            "unshare -u sh -c \"printf job >/proc/self/comm; kill -STOP \\$\\$\" &",
            "several namespaces",
        ),
        ("unshare -r", "", "other processes stay"),
    ] {
        all.push((start(cluster, command, script)?, why));
    }
    let last = all[all.len() - 1].0;
    start(
        cluster,
        &format!("nsenter -U --preserve-credentials -t {last}"),
        "",
    )?;
    // Root has confined these. Their user could undo mounts that were made again with his rights.
    for mount in ["--bind /etc /mnt", "-o remount,bind,ro /sys"] {
        let user = "setpriv --reuid user --regid user --init-groups unshare -rm";
        let command = format!("unshare -m sh -c 'mount {mount}; exec \"$@\"' - {user}");
        all.push((
            cluster.sh(N1, &starting(&command, ""))?.parse()?,
            "differ from those of the machine",
        ));
    }
    let said = cluster
        .ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?
        .text();
    for (pid, why) in all {
        let is_it = |line: &str| {
            line.starts_with(&format!("{pid} job (user 1000) stays")) && line.contains(why)
        };
        ensure!(
            said.lines().any(is_it),
            "{pid} should stay for {why:?}:\n{said}"
        );
    }
    end_jobs(cluster)
}

/// `sandbox.py` sees the same, and may do no more, after each of three moves. It starts a child on each node.
fn sandbox(cluster: &Cluster, command: &str) -> Result<()> {
    let prepare = "mkdir -p /srv/box/open /srv/box/secret; echo text | tee /srv/box/text >/srv/box/secret/key; chmod -R a+w /srv/box";
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, prepare))?;
    let program = std::fs::read(top()?.join("tests/guest/drain/unshare/sandbox.py"))?;
    cluster.write(N1, "/srv/box/sandbox.py", 0o644, &program)?;
    cluster.on_all(&[N1, N2], |on| {
        cluster.sh(on, "mount -m -t tmpfs none /run/user/box")
    })?;
    // The shell gives it a process group, as to a job. A file for its errors would tie it to n1.
    let line = spawn(&format!(
        "bash -c 'said=$(set -m; {command} python3 -S /srv/box/sandbox.py 2>&1 & wait $!); echo \"$?: $said\" >/srv/box/end'"
    ));
    let line = format!(
        "{line} >/dev/null; until pgrep -x job; do kill -0 $! || {{ cat /srv/box/end /proc/self/mountinfo >&2; exit 1; }}; sleep 0.3; done"
    );
    let pid: u32 = as_user(cluster, N1, &line)?.parse()?;
    let ask = |on| {
        let script = format!(
            "set -e; cd /proc/{pid}/root/tmp; : >ask; while [ -e ask ]; do kill -0 {pid}; sleep 0.2; done; cat answer; rm answer"
        );
        as_user(cluster, on, &script)
    };
    let before = ask(N1)?;
    let is_confined = before
        .contains("'ways out', 'Read-only file system', 'Read-only file system'")
        && before.contains("'hidden', [], 'No such");
    ensure!(is_confined, "{before}");
    // Nobody has taken this mount from it.
    cluster.sh(
        N1,
        "mount -m -t tmpfs none /srv/box/later; ssictl node cordon n3",
    )?;
    must_say(cluster, "drain n1 --dry-run", 0, &["1 would move"])?;
    // Without a place for one of its mounts, it stays.
    cluster.sh(
        N2,
        "mv /srv/box/secret /srv/box/other; ln -s other /srv/box/secret",
    )?;
    must_say(cluster, "drain n1", 1, &["/srv/box/secret differs there"])?;
    cluster.sh(N2, "rm /srv/box/secret; mv /srv/box/other /srv/box/secret")?;
    // The drain warns of a sandbox that has written to /srv, which stays.
    let away = ("drain n1", "n1 is empty", N2);
    for (words, said, on) in [
        away,
        ("node uncordon n1 --bring-back", "moved to n1", N1),
        away,
    ] {
        must_say(cluster, words, 0, &[said])?;
        // Like logind, when somebody logs out and in again.
        cluster.sh(
            on,
            "cd /run/user && umount box && rmdir box && mount -m -t tmpfs none box",
        )?;
        let now = ask(on)?;
        ensure!(now == before, "after {words}:\n{before}\nhas become\n{now}");
    }
    end_jobs(cluster)?;
    cluster.on_all(&[N1, N2], |on| {
        cluster.sh(on, "umount /run/user/box && rmdir /run/user/box")
    })?;
    cluster.sh(N1, "umount /srv/box/later")?;
    cluster.sh(N2, "until [ -s /srv/box/end ]; do sleep 0.2; done")?;
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, "rm -r /srv/box"))?;
    cluster.sh(N2, "ssictl node uncordon n3").map(drop)
}

pub(super) fn bubblewrap(cluster: &Cluster) -> Result<()> {
    sandbox(
        cluster,
        "bwrap --unshare-all --ro-bind / / --dev /dev --proc /proc --tmpfs /tmp --tmpfs /srv/box/secret --bind /srv/box/open /srv/box/open",
    )
}

/// The root directory is a tmpfs, and a directory has another path inside.
pub(super) fn bubblewrap_bare(cluster: &Cluster) -> Result<()> {
    sandbox(
        cluster,
        "bwrap --unshare-all --die-with-parent --new-session --ro-bind /usr /usr --symlink usr/lib /lib --symlink usr/lib64 /lib64 \
        --dev /dev --proc /proc --dir /tmp --ro-bind /srv/box /srv/box --ro-bind /mnt /srv/box/secret",
    )
}

/// The program is process 1, and has all capabilities.
pub(super) fn mounts(cluster: &Cluster) -> Result<()> {
    sandbox(
        cluster,
        r#"unshare -rmnpfuiC --mount-proc sh -ec "mount -t tmpfs -o size=9m none /tmp; mount --bind -o ro /srv/box /srv/box
        mount -t tmpfs none /srv/box/secret; mount -o remount,bind,ro /sys; exec \"\$@\"" -"#,
    )
}

/// A directory of the local disk stays behind, whatever its path in the sandbox is.
pub(super) fn local_directory(cluster: &Cluster) -> Result<()> {
    let everywhere = |line| cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, line));
    everywhere("install -d -o user /srv/local")?;
    start(
        cluster,
        "unshare -rm",
        "mount --bind /srv/local /mnt; cd /mnt",
    )?;
    must_say(
        cluster,
        "drain n1",
        0,
        &["its working directory /srv/local"],
    )?;
    end_jobs(cluster)?;
    everywhere("rmdir /srv/local").map(drop)
}
