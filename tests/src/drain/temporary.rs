// SPDX-License-Identifier: MIT OR Apache-2.0

//! The local files of a user go with his programs in a drain, and come back with them.

use std::thread;

use anyhow::{Result, anyhow, ensure};

use super::{as_user, end_jobs, job, job_on, must_say, remove_leftovers, spawn};
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node, REFUSED};
use crate::moves::fail::bring_back;

const REPORT: &str = "/home/user/temporary";
const SAFE: &str = "n1 is empty: safe to reboot";
const HIS_FILES: &str = "find /tmp /var/tmp /dev/shm -mindepth 1 -user user";

pub(super) fn files(cluster: &Cluster) -> Result<()> {
    there_and_back(
        cluster,
        &["remembered opened locked shown", "directory watched mapped"],
    )
}

/// The lock on a directory goes along, unless an outsider has that open.
pub(super) fn locked_directory(cluster: &Cluster) -> Result<()> {
    there_and_back(cluster, &["guarded"])?;
    let pid = start(cluster, "guarded")?;
    let name = format!("find /proc/{pid}/fd -lname '/var/tmp/*' -printf %l");
    let said = cluster.sh(N1, &format!("ssictl drain n1 --dry-run 9<$({name}) 2>&1"))?;
    ensure!(said.contains("file-lock"), "{said}");
    end_jobs(cluster)?;
    clear(cluster)
}

/// `migrate` takes the counters of a JVM along, with their lock and without other files, unless an outsider reads them.
pub(super) fn counters(cluster: &Cluster) -> Result<()> {
    const NOTE: &str = "jstat finds the present counters";
    clear(cluster)?;
    let files_on = |on| cluster.sh(on, &format!("{HIS_FILES} -type f"));
    let pid = start(cluster, "counters")?;
    let file = files_on(N1)?;
    as_user(cluster, N1, "echo stays >/tmp/other")?;
    let said = cluster.sh(N1, &format!("! ssictl migrate {pid} --to n2 9<{file} 2>&1"))?;
    ensure!(said.contains("which another program uses"), "{said}");
    for question in [format!("why {pid}"), format!("why {pid} --to n2")] {
        must_say(cluster, &question, 0, &[NOTE])?;
    }
    for to in [N2, N3, N2, N1, N3] {
        must_say(cluster, &format!("migrate {pid} --to {to}"), 0, &[NOTE])?;
        must_be_well(cluster, to, &pid)?;
        match to {
            N1 => ensure!(files_on(N2)?.is_empty(), "n2 keeps its copy"),
            _ => ensure!(files_on(to)? == file, "{to} has other files"),
        }
    }
    // The old counters at home are no loss.
    job(cluster, "", "")?;
    must_say(cluster, "drain n1 --strict", 0, &[SAFE])?;
    must_be_well(cluster, host_of(cluster, &pid), &pid)?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// SQLite and `find` know copied files by their old numbers. A walk through other local directories is a loss.
pub(super) fn walk(cluster: &Cluster) -> Result<()> {
    there_and_back(cluster, &["database walked"])?;
    let code = "os.open('/usr', os.O_DIRECTORY | os.O_NOFOLLOW | os.O_NONBLOCK)";
    job(cluster, code, "")?;
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &["the walk of job through /usr"],
    )?;
    end_jobs(cluster)
}

pub(super) fn sockets(cluster: &Cluster) -> Result<()> {
    there_and_back(cluster, &["connected listening"])
}

pub(super) fn fork_server(cluster: &Cluster) -> Result<()> {
    there_and_back(cluster, &["served"])
}

/// A guest finds its sockets where it has made their directory, and those of a stranger not at all.
pub(super) fn guest_sockets(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "temporary-guest-sockets.py", &[N1, N2])?;
    let stranger = "mkdir -m 777 /tmp/stranger; umask 0
        python3 -ISc 'import _socket; _socket.socket(1).bind(\"/tmp/stranger/socket\")'";
    cluster.sh(N2, stranger)?;
    let run = format!("cd /; ssictl run --on n2 -- python3 -S {script}");
    let said = as_user(cluster, N1, &run)?;
    ensure!(said == "ok on n2", "{said}");
    cluster.sh(N2, "rm -r /tmp/stranger").map(drop)
}

fn clear(cluster: &Cluster) -> Result<()> {
    cluster
        .on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on))
        .map(drop)
}

fn start(cluster: &Cluster, uses: &str) -> Result<String> {
    let script = cluster.program(Kind::Script, "temporary.py", &cluster.nodes())?;
    let wait = "; until grep -qx job /proc/$!/comm; do kill -0 $! || exit; sleep 0.2; done";
    as_user(
        cluster,
        N1,
        &(spawn(&format!("python3 -S {script} {uses}")) + wait),
    )
}

fn must_be_well(cluster: &Cluster, on: Node, pid: &str) -> Result<()> {
    let ask = format!(
        "grep -qx job /proc/{pid}/comm && kill -USR1 {pid} && until [ -s {REPORT} ]; do sleep 0.1; done && cat {REPORT} && rm {REPORT}"
    );
    let said = cluster.sh(on, &ask)?;
    ensure!(said == "ok", "on {on}: {said}");
    Ok(())
}

fn host_of(cluster: &Cluster, pid: &str) -> Node {
    cluster
        .sh(N2, &format!("grep -x job /proc/{pid}/comm"))
        .map_or(N3, |_| N2)
}

/// The programs stay together. Meanwhile n1 loses what it has in memory, and keeps old versions on its disk.
fn there_and_back(cluster: &Cluster, programs: &[&str]) -> Result<()> {
    clear(cluster)?;
    let pids = programs
        .iter()
        .map(|uses| start(cluster, uses))
        .collect::<Result<Vec<_>>>()?;
    let are_well = |on| {
        pids.iter()
            .try_for_each(|pid| must_be_well(cluster, on, pid))
    };
    for (pid, _) in pids.iter().zip(programs).filter(|p| p.1.contains("mapped")) {
        must_say(
            cluster,
            &format!("why {pid}"),
            REFUSED,
            &["only a drain takes along"],
        )?;
    }
    must_say(cluster, "drain n1 --strict", 0, &[SAFE])?;
    let host = host_of(cluster, &pids[0]);
    are_well(host)?;
    must_say(cluster, "drain n1", 0, &[SAFE])?;
    cluster.sh(N1, "find /tmp /dev/shm -mindepth 1 -user user -delete")?;
    let back = format!("{} came back to n1", pids.len());
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[&back])?;
    are_well(N1)?;
    let left = cluster.sh(host, HIS_FILES)?;
    ensure!(left.is_empty(), "{host} keeps {left}");
    end_jobs(cluster)?;
    clear(cluster)
}

/// A node is refused on which another user or a link has the name, or that has no room. Nothing is changed there.
pub(super) fn obstacles(cluster: &Cluster) -> Result<()> {
    clear(cluster)?;
    as_user(
        cluster,
        N1,
        "mkdir /tmp/work; yes | head -c 300000 >/tmp/work/data; echo 1 >/var/tmp/own",
    )?;
    let pid = job(cluster, "", "")?;
    let note = "these files of its user stay on n1: /tmp/work, /var/tmp/own\n";
    must_say(cluster, &format!("migrate {pid} --to n2"), 0, &[note])?;
    must_say(cluster, &format!("migrate {pid} --to n1"), 0, &[])?;

    cluster.sh(N2, "install -d -m 777 -o nobody /tmp/work")?;
    as_user(cluster, N3, "ln -s /var/tmp /tmp/work")?;
    let refusals = [
        "n2 cannot take /tmp/work: another user",
        "n3 cannot take /tmp/work: a symbolic link",
    ];
    must_say(cluster, "drain n1 --dry-run", 0, &refusals)?;
    must_say(cluster, "drain n1", 1, &refusals)?;
    cluster.sh(
        N3,
        "rm /tmp/work && [ ! -e /var/tmp/data ] && mount -t tmpfs -o size=64k small /var/tmp",
    )?;
    as_user(cluster, N1, "cp /tmp/work/data /var/tmp")?;
    must_say(cluster, "drain n1", 1, &["its /var/tmp has no room"])?;
    cluster.sh(N3, "[ ! -e /tmp/work ] && umount /var/tmp")?;

    as_user(cluster, N3, "echo 3 >/var/tmp/own")?;
    cluster.sh(N1, "umask 077; echo secret >/tmp/work/roots")?;
    let losses =
        "job loses /tmp/work/roots (it belongs to another user), /var/tmp/own (n3 has another one)";
    must_say(cluster, "drain n1", 0, &["moved to n3", losses])?;
    as_user(
        cluster,
        N3,
        "grep 3 /var/tmp/own && cmp /tmp/work/data /var/tmp/data && [ ! -e /tmp/work/roots ]",
    )?;
    cluster.sh(N2, "rmdir /tmp/work")?;

    // The way back has no rehearsal, so its first copies have to be removed again.
    remove_leftovers(cluster, N1)?;
    cluster.sh(N1, "touch /var/tmp/data")?;
    let said = cluster.sh(N1, "ssictl node uncordon n1 --bring-back 2>&1; true")?;
    ensure!(said.contains("n1 cannot take /var/tmp/data"), "{said}");
    cluster.sh(
        N1,
        "[ ! -e /tmp/work ] && [ ! -s /var/tmp/data ] && rm /var/tmp/data",
    )?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// Their names fill several messages.
pub(super) fn many(cluster: &Cluster) -> Result<()> {
    clear(cluster)?;
    as_user(
        cluster,
        N1,
        "mkdir /tmp/many; seq 2000 | split -l 1 -a 3 - /tmp/many/",
    )?;
    let pid = job(cluster, "", "")?;
    must_say(cluster, "drain n1", 0, &[SAFE])?;
    as_user(
        cluster,
        host_of(cluster, &pid.to_string()),
        "[ \"$(cat /tmp/many/*)\" = \"$(seq 2000)\" ]",
    )?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// A fast machine moves 100,000 files, and a slow one refuses before it copies any. The dry run tells which.
pub(super) fn too_many(cluster: &Cluster) -> Result<()> {
    const REFUSAL: &str = "more temporary files than can be compared";
    let on_both = |line: &str| cluster.on_all(&[N1, N2], |on| cluster.sh(on, line));
    clear(cluster)?;
    // A tmpfs of so small a machine has too few inodes by default.
    on_both("mount -t tmpfs -o nr_inodes=200k many /var/tmp")?;
    for part in 0..5 {
        let make = "python3 -Sc 'import os\nfor n in range(20000): os.mknod(str(n))'";
        as_user(
            cluster,
            N1,
            &format!("mkdir /var/tmp/{part} && cd /var/tmp/{part} && {make}"),
        )?;
    }
    let pid = job(cluster, "", "")?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    let dry = cluster.ssictl_within(N1, &["drain", "n1", "--dry-run"], super::SHUT_DOWN)?;
    let (status, said, host, count) =
        match (dry.text().contains(REFUSAL), dry.errors().contains(REFUSAL)) {
            (false, false) => (0, SAFE, N2, "100000"),
            _ => (1, REFUSAL, N1, "0"),
        };
    must_say(cluster, "drain n1", status, &[said])?;
    cluster.sh(host, &format!("grep -x job /proc/{pid}/comm"))?;
    let found = cluster.sh(N2, "find /var/tmp -type f | wc -l")?;
    ensure!(found == count, "n2 has {found} files");
    on_both("umount -l /var/tmp")?;
    cluster.sh(N1, "ssictl node uncordon n3")?;
    end_jobs(cluster)
}

/// The target loses power while it gets the files. The program goes to the other node.
pub(super) fn target_dies(cluster: &Cluster) -> Result<()> {
    clear(cluster)?;
    as_user(
        cluster,
        N1,
        "yes | head -c 24M >/var/tmp/large; echo 1 >/tmp/own",
    )?;
    // That makes n2 the second choice.
    as_user(cluster, N2, "echo 2 >/tmp/own")?;
    let pid = start(cluster, "remembered opened")?;
    thread::scope(|scope| {
        let drain = scope.spawn(|| must_say(cluster, "drain n1", 0, &["moved to n2"]));
        cluster.sh(
            N3,
            "until [ -e /var/tmp/large ]; do sleep 0.05; done; pkill -STOP -x ssid",
        )?;
        cluster.kill(N3)?;
        drain.join().map_err(|_| anyhow!("a thread panicked"))?
    })?;
    must_be_well(cluster, N2, &pid)?;
    cluster.sh(N2, "yes | head -c 24M | cmp - /var/tmp/large")?;
    bring_back(cluster, N3)?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// What neither times nor permission bits show: stores through mappings that are gone, a file in `/dev/shm` that is mapped but is
/// no shared memory, and a directory at the target that is open to another group.
pub(super) fn inconspicuous(cluster: &Cluster) -> Result<()> {
    const STORES: &str = "import mmap, _signal as signal
signal.pthread_sigmask(0, [signal.SIGUSR1])
kept = os.open('/tmp/open', os.O_RDWR)
model = mmap.mmap(os.open('/dev/shm/model', 0), 0, mmap.MAP_PRIVATE)
def store():
    signal.sigwait([signal.SIGUSR1])
    for fd in os.dup(kept), os.open('/tmp/closed', os.O_RDWR):
        with mmap.mmap(fd, 0) as data: data[0] += ord('x')
        os.close(fd)
    os.mkdir('/tmp/stored')";
    clear(cluster)?;
    let files = "truncate -s 20M /tmp/open /tmp/closed; echo m >/dev/shm/model; mkdir -m 750 /tmp/team; echo s >/tmp/team/secret";
    as_user(cluster, N1, files)?;
    cluster.sh(
        N2,
        "install -d -m 750 -o user -g nogroup /tmp/team; ssictl node cordon n3",
    )?;
    let pid = job(cluster, STORES, "store()")?;
    must_say(cluster, "drain n1 --dry-run", 0, &["would move to n2"])?;
    as_user(
        cluster,
        N1,
        &format!("kill -USR1 {pid}; until [ -e /tmp/stored ]; do sleep 0.1; done"),
    )?;
    let last = must_say(cluster, "drain n1", 0, &["moved to n2"])?;
    let found = as_user(
        cluster,
        N2,
        "head -qc1 /tmp/open /tmp/closed /dev/shm/model /tmp/team/secret || true",
    )?;
    ensure!(
        found == "xxm" && last.contains("loses /tmp/team"),
        "n2 has {found:?} after: {last}"
    );
    cluster.sh(N1, "ssictl node uncordon n3")?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// Programs of two homes bring the same files to n3, where a directory is renamed. Each finds them until it is home again.
pub(super) fn two_homes(cluster: &Cluster) -> Result<()> {
    clear(cluster)?;
    cluster.sh(N1, "ssictl node cordon n1")?;
    for home in [N2, N1] {
        as_user(
            cluster,
            home,
            "cd /tmp; mkdir old; printf 1 >one; printf 2 >old/two; touch -d @9 one old/two; sleep 2",
        )?;
        job_on(cluster, home, "", "")?;
        must_say(cluster, &format!("drain {home}"), 0, &["moved to n3"])?;
        remove_leftovers(cluster, home)?;
    }
    as_user(cluster, N3, "mv /tmp/old /tmp/new")?;
    let mut found = Vec::new();
    for home in [N1, N2] {
        must_say(
            cluster,
            &format!("node uncordon {home} --bring-back"),
            0,
            &["1 came back"],
        )?;
        found.push(as_user(cluster, home, "cat /tmp/one /tmp/new/two || true")?);
    }
    ensure!(found == ["12", "12"], "the homes have {found:?}");
    cluster.sh(N3, "[ ! -e /tmp/one ]")?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// What the way back must not lose: the file of a guest that came before the drain, reserved space, the news of a deletion, what
/// is not on the disk yet, and copies that a program of the host may know.
pub(super) fn way_back(cluster: &Cluster) -> Result<()> {
    // cachestat(2) counts the dirty pages.
    const LOOK: &str = r#"cd /var/tmp; python3 -Sc 'import ctypes, os
pages = (ctypes.c_long * 5)()
print(ctypes.CDLL(None).syscall(451, os.open("late", 0), bytes(16), pages, 0), pages[1], end=" ")'
echo $(cat early late; du -k /tmp/room)"#;
    clear(cluster)?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    let early = job(cluster, "", "")?;
    must_say(cluster, &format!("migrate {early} --to n2"), 0, &[])?;
    as_user(cluster, N2, "echo early >/var/tmp/early; sleep 2")?;
    as_user(
        cluster,
        N1,
        "fallocate -l 1M /tmp/room; echo 1 >/tmp/deleted",
    )?;
    job(cluster, "", "")?;
    must_say(cluster, "drain n1", 0, &["moved to n2"])?;
    job_on(cluster, N2, "", "")?;
    as_user(cluster, N1, "rm /tmp/room; echo 2 >/tmp/deleted")?;
    as_user(cluster, N2, "rm /tmp/deleted; echo late >/var/tmp/late")?;
    let said = cluster.sh(N1, "ssictl node uncordon n1 --bring-back 2>&1")?;
    let (home, host) = (as_user(cluster, N1, LOOK)?, cluster.sh(N2, HIS_FILES)?);
    ensure!(
        home == "0 0 early late 1024 /tmp/room"
            && host.contains("/tmp/room")
            && said.contains("/tmp/deleted (it was deleted, but n1"),
        "n1 has {home:?} and n2 {host:?} after: {said}"
    );
    cluster.sh(N1, "ssictl node uncordon n3")?;
    end_jobs(cluster)?;
    clear(cluster)
}

/// `why` names what a plain move leaves behind. A lock is noted only when it changes its node.
pub(super) fn notes(cluster: &Cluster) -> Result<()> {
    clear(cluster)?;
    let code = "import fcntl; open('/dev/shm/closed', 'w').close()
lock = open('/tmp/once', 'w'); fcntl.flock(lock, fcntl.LOCK_EX)
os.open('/usr', os.O_DIRECTORY | os.O_NOFOLLOW | os.O_NONBLOCK)";
    let pid = job(cluster, code, "")?;
    let parts = ["stay on n1", "/dev/shm/closed", "walk of job through /usr"];
    for words in ["why", "why --to n2", "migrate --to n2"] {
        let said = cluster.sh(N1, &format!("ssictl {words} {pid} 2>&1"))?;
        let is_whole = parts.iter().all(|part| said.contains(part));
        ensure!(is_whole && !said.contains("its lock"), "{words}: {said}");
    }
    end_jobs(cluster)?;
    job(cluster, code, "")?;
    must_say(cluster, "drain n1", 0, &[])?;
    let note = "only programs on n1 see its lock on /tmp/once";
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[note])?;
    end_jobs(cluster)?;
    clear(cluster)
}
