// SPDX-License-Identifier: MIT OR Apache-2.0

//! The last line of a drain names all that a reboot would cost.

use anyhow::{Result, ensure};

use super::services::Manager;
use super::{as_user, end_jobs, job, job_on, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1, N2, REFUSED};
use crate::harness::ssictl::migrate;

/// A directory of the user that each node has on its own disk.
const LOCAL: &str = "/var/local/verdict";
/// Python that waits until it has left the node `home`.
const UNTIL_MOVED: &str =
    "while open('/proc/sys/kernel/hostname').read() == home: time.sleep(0.01)";

/// Checks that a last line names exactly these things after `lead`, in any order.
fn must_name(last: &str, lead: &str, wanted: &[String]) -> Result<()> {
    let named = Vec::from_iter(last.split_once(lead).unwrap_or_default().1.split("; "));
    ensure!(
        named.len() == wanted.len() && wanted.iter().all(|one| named.contains(&&**one)),
        "not {wanted:?}: {last}"
    );
    Ok(())
}

/// Losses keep a strict drain from beginning, and any drain from calling the reboot safe, also the second one. One is that
/// of a program which was a guest of the node, and is back at home. `--bring-back` names such a file.
pub(super) fn losses(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    cluster.sh(N1, "mkdir -m 1777 /tmp/roots")?;
    as_user(cluster, N1, "mkdir /tmp/later; echo 1 >/tmp/roots/result")?;
    cluster.on_all(&cluster.nodes(), |on| {
        cluster.sh(on, &format!("install -d -o user {LOCAL}"))
    })?;
    let writer = job(
        cluster,
        &format!("log = open('{LOCAL}/log', 'w'); os.chdir('{LOCAL}')"),
        "",
    )?;
    let opens = format!("{UNTIL_MOVED}\nlog = open('{LOCAL}/far', 'w')");
    let visitor = job_on(
        cluster,
        N2,
        "home = open('/proc/sys/kernel/hostname').read()",
        &opens,
    )?;
    migrate(cluster, N2, visitor, N1)?;
    cluster.sh(N1, &format!("until [ -e {LOCAL}/far ]; do sleep 0.2; done"))?;
    migrate(cluster, N2, visitor, N2)?;
    let all = |loses: &str| {
        [
            format!("{writer} job {loses} {LOCAL}/log, its working directory {LOCAL}"),
            format!("{visitor} job loses {LOCAL}/far"),
            "user 1000 loses /tmp/roots/result".to_owned(),
        ]
    };
    let last = must_say(cluster, "drain n1 --strict", REFUSED, &[])?;
    must_name(&last, "would do harm: ", &all("may lose"))?;
    cluster.sh(
        N1,
        &format!("grep -x job /proc/{writer}/comm && nodes=$(ssictl node ls) && [[ $nodes != *cordoned* ]]"),
    )?;
    for _ in 0..2 {
        let last = must_say(cluster, "drain n1", 0, &[])?;
        must_name(&last, "n1 is empty, but ", &all("loses"))?;
    }
    has_whole_lines(cluster)?;
    end_jobs(cluster)?;

    remove_leftovers(cluster, N1)?;
    let own = "import _socket, mmap
kept = os.pipe(), os.openpty(), _socket.socketpair(), open('/home/user/verdict', 'w'), os.open('/usr', 0)
shared = os.open('/dev/shm/mapped', os.O_RDWR | os.O_CREAT); os.ftruncate(shared, 4096); mapped = mmap.mmap(shared, 0)";
    let pid = job(
        cluster,
        &format!("{own}\nhome = open('/proc/sys/kernel/hostname').read()"),
        &opens,
    )?;
    let last = must_say(
        cluster,
        "drain n1 --strict",
        0,
        &["job (user 1000) moved to"],
    )?;
    ensure!(last == "n1 is empty: safe to reboot", "{last}");
    let parts = [
        &*format!("{pid} job still needs n"),
        &format!(" for {LOCAL}/far\n"),
    ];
    must_say(cluster, "node uncordon n1 --bring-back", 0, &parts)?;
    end_jobs(cluster)?;
    let remove =
        &format!("rm -rf /tmp/roots /tmp/later /dev/shm/mapped /home/user/verdict {LOCAL}");
    cluster
        .on_all(&cluster.nodes(), |on| cluster.sh(on, remove))
        .map(drop)
}

/// A dry run knows that the other nodes lack a directory which is open, and not the user's to take along.
pub(super) fn open_directory(cluster: &Cluster) -> Result<()> {
    cluster.sh(N1, "mkdir /tmp/opened")?;
    let pid = job(cluster, "os.open('/tmp/opened', 0)", "")?;
    for command in ["why", "migrate"] {
        must_say(
            cluster,
            &format!("{command} {pid} --to n2"),
            REFUSED,
            &["/tmp/opened"],
        )?;
    }
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &[&format!("{pid} job (user 1000) stays")],
    )?;
    cluster.sh(N1, "rmdir /tmp/opened")?;
    end_jobs(cluster)
}

/// A pipe in packet mode shows each write by itself.
fn has_whole_lines(cluster: &Cluster) -> Result<()> {
    let script = "python3 -Sc 'import os
read, write = os.pipe2(os.O_DIRECT)
os.system(f\"ssictl drain n1 --strict >&{write} 2>&1\"); os.close(write)
writes = list(iter(lambda: os.read(read, 4096), b\"\"))
assert len(writes) > 2 and all(one[-1] == 10 for one in writes), writes'";
    cluster.sh(N1, script).map(drop)
}

/// A program, and the worker of another one, end as soon as they have arrived. That fails the drain only if they are killed.
/// A child that is born there is named if it is killed, but not if it is terminated.
pub(super) fn ended(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    let start = |end: &str| -> Result<(u32, String)> {
        let begin = "home = open('/proc/sys/kernel/hostname').read(); data = b'x' * (8 << 20)";
        let alone = job(cluster, begin, &format!("{UNTIL_MOVED}\n{end}"))?;
        let pool = job(
            cluster,
            &format!("{begin}\nif not os.fork():\n {UNTIL_MOVED}\n {end}"),
            "",
        )?;
        Ok((alone, cluster.sh(N1, &format!("pgrep -P {pool}"))?))
    };
    let with_child = |signal| {
        let rest = format!("{UNTIL_MOVED}\nos.fork() or os.kill(os.getpid(), {signal})\nos.wait()");
        job(
            cluster,
            "home = open('/proc/sys/kernel/hostname').read()",
            &rest,
        )
    };
    let parent = with_child(9)?;
    with_child(15)?;
    let (alone, _) = start("os._exit(0)")?;
    let last = must_say(cluster, "drain n1", 0, &[])?;
    must_name(
        &last,
        "n1 is empty, but ",
        &[
            format!("{alone} job has exited with status 0"),
            format!("a new process of {parent} job was killed by SIGKILL"),
        ],
    )?;
    let (alone, worker) = start("os.kill(os.getpid(), 9)")?;
    let last = must_say(
        cluster,
        "drain n1",
        1,
        &["it was killed by SIGKILL after its move"],
    )?;
    let both = [
        format!("{alone} job has ended"),
        format!("{worker} python3 has ended"),
    ];
    must_name(&last, "n1 is not ready for a reboot: ", &both)?;
    end_jobs(cluster)
}

/// A person's program in a service of the machine is named, also if he has no shell, and a daemon is not, whatever its UID.
pub(super) fn people_in_services(cluster: &Cluster) -> Result<()> {
    let accounts =
        "printf '%s:65534::/:/usr/sbin/nologin\\n' exporter:x:1700 student:x:1701 >>/etc/passwd";
    cluster.sh(N1, accounts)?;
    Manager::System.start(cluster, "exporter", "User=exporter\nExecStart=sleep 7004")?;
    let start = "systemd-run -q -p Type=exec -u notebooks --uid student sleep 7003 &&
        systemd-run -q -p Type=exec -u web --uid www-data sleep 7004 && systemctl show -P MainPID notebooks";
    let pid = cluster.sh(N1, start)?;
    let last = must_say(cluster, "drain n1", 1, &["`--service notebooks.service`"])?;
    ensure!(
        last == format!("error: n1 is not ready for a reboot: {pid} sleep stays"),
        "{last}"
    );
    cluster
        .sh(
            N1,
            "systemctl stop notebooks web exporter; rm /etc/systemd/system/exporter.service
            sed -i '/:x:170[01]:/d' /etc/passwd; ssictl node uncordon n1",
        )
        .map(drop)
}
