// SPDX-License-Identifier: MIT OR Apache-2.0

//! Shortage of memory while a part of a guest's memory is still missing: page ageing, swapping, reclaim and running out
//! of memory. Nothing may be lost, and no kernel may warn.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::place::Doing;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::script;
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

const LONG: Duration = Duration::from_secs(240);

/// The tests.
pub fn tests() -> Vec<Test> {
    [
        Test::new("pressure-host", |cluster| {
            pressed(cluster, N2, "memory hold 16")
        }),
        Test::new("pressure-home", |cluster| {
            pressed(cluster, N1, "memory hold 16")
        }),
        Test::new("pressure-loop", |cluster| {
            pressed(cluster, N2, "memory loop 16")
        }),
        Test::new("pressure-discard", |cluster| {
            pressed(cluster, N2, "memory discard")
        }),
        Test::new("pressure-group", group),
        Test::new("pressure-end", end_of_memory),
        Test::new("pressure-start", start),
    ]
    .into_iter()
    .map(|test| test.on(Leg::Small))
    .chain([
        Test::new("pressure-daemon", daemon),
        Test::new("pressure-image", |cluster| {
            image(cluster, N1, 60_000, "too-large")
        }),
        // The image fits, but not together with the sockets that are filled from it.
        Test::new("pressure-image-target", |cluster| {
            image(cluster, N2, 75_000, "target-refused")
        }),
    ])
    .collect()
}

/// When the kernel drops all pages that it can, `ssid` keeps its code. Its guests inherit no such lock.
fn daemon(cluster: &Cluster) -> Result<()> {
    const STEPS: &str = r#"code() { awk '/^RssFile/ { print $2 }' /proc/$(pgrep -ox ssid)/status; }
        sync; before=$(code)
        for _ in 1 2 3; do echo 8G >/sys/fs/cgroup/memory.reclaim || true; done
        after=$(code); echo "$before KiB have become $after"
        ((before > 1024 && after >= before - 256))
        user ssictl run --on n2 -- grep -E '^VmLck:\s+0 kB' /proc/self/status"#;
    script::sh(cluster, N1, STEPS).map(drop)
}

/// To load its eBPF programs, `ssid` parses the kernel's types. It holds one copy of them, and gives that back.
/// The 26 MiB that do not count are the tables of base2histogram, which openraft builds at its start.
fn start(cluster: &Cluster) -> Result<()> {
    const STEPS: &str = r#"status=/proc/$(pgrep -ox ssid)/status
        until [[ $(grep -E ' ready |with eBPF' /var/log/ssid.log) = *eBPF ]]; do sleep 1; done
        mib() { awk "/^$1:/ { print int(\$2 / 1024) }" $status; }
        grep -E 'VmHWM|Rss' $status
        (($(mib RssAnon) - 26 < 10 && $(mib VmHWM) - $(mib RssFile) - 26 < 40))"#;
    script::sh(cluster, N3, STEPS).map(drop)
}

/// Sets up a swap area in compressed memory.
fn swap_on(cluster: &Cluster, node: Node) -> Result<()> {
    cluster
        .sh(
            node,
            "[ $(wc -l < /proc/swaps) -gt 1 ] && exit 0
            modprobe zram && echo 256M > /sys/block/zram0/disksize && mkswap /dev/zram0 >/dev/null && swapon /dev/zram0",
        )
        .context("no swap area")
        .map(drop)
}

/// Ages and reclaims all pages, and runs a program that needs most of the memory.
const PRESS: &str = r#"
    mountpoint -q /sys/kernel/debug || mount -t debugfs debugfs /sys/kernel/debug
    age() {
        # memcg ID PATH / node NODE / generations, the youngest last
        awk '/^memcg/ { memcg = $2 } /^ *node/ { node = $2 }
             NF >= 3 && $1 ~ /^[0-9]+$/ { last[memcg " " node] = $1 }
             END { for (k in last) print "+ " k " " last[k] " 1 1" }' /sys/kernel/debug/lru_gen |
            while read -r line; do echo "$line" > /sys/kernel/debug/lru_gen; done 2>/dev/null
    }
    [ "$(cat /sys/kernel/mm/lru_gen/enabled)" != 0x0000 ] || exit 1
    for turn in 1 2; do
        age
        echo 60M > /sys/fs/cgroup/memory.reclaim
        python3 -c 'import os
size = int(os.popen("free -m").read().split("\n")[1].split()[-1]) + 40
block = bytearray(size << 20)
pages = size << 8
block[::4096] = (bytes(range(1, 256)) * (pages // 255 + 1))[:pages]
' &
        wait
    done 2>/dev/null
    awk '/^pswpout/ { print $2 }' /proc/vmstat
"#;

/// A guest receives its memory page by page while `node` is short of memory.
fn pressed(cluster: &Cluster, node: Node, line: &str) -> Result<()> {
    swap_on(cluster, node)?;
    let mut proc = Proc::start(cluster, &Start::guest(line))?;
    proc.ready()?;
    hop(&proc, "memory", Doing::Computing, N2)?;
    let press = || -> Result<u64> {
        let output = cluster.exec_with(node, &["bash", "-c", PRESS], b"", LONG)?;
        ensure!(
            output.status == 0,
            "memory could not be made short on {node}: {}",
            output.evidence()
        );
        Ok(output.text().trim().parse()?)
    };
    // First while nearly all memory is missing, and again while it arrives.
    let before = press()?;
    let after = thread::scope(|scope| {
        let pressing = scope.spawn(press);
        let told = proc.tell();
        let end = proc.wait_end(LONG);
        let after = pressing
            .join()
            .map_err(|_| anyhow::anyhow!("a thread of the runner panicked"))??;
        told?;
        let end = end?;
        ensure!(
            end == End::Exit(PASSED),
            "its parent saw {end:?}\n{}",
            proc.evidence()
        );
        Ok(after)
    })?;
    ensure!(
        before > 0 && after > before,
        "nothing was swapped out: memory was not short ({before}, then {after})"
    );
    Ok(())
}

/// A guest runs in a control group whose memory limit is too low, with swap. It is slow, but its results are correct.
fn group(cluster: &Cluster) -> Result<()> {
    swap_on(cluster, N2)?;
    let mut proc = Proc::start(cluster, &Start::guest("memory hold 16"))?;
    proc.ready()?;
    hop(&proc, "memory", Doing::Computing, N2)?;
    limit(cluster, proc.pid(), "8M", "max")?;
    proc.tell()?;
    let end = proc.wait_end(LONG)?;
    ensure!(
        end == End::Exit(PASSED),
        "its parent saw {end:?}\n{}",
        proc.evidence()
    );
    let reached = cluster.sh(
        N2,
        "awk '/^max/ { print $2 }' /sys/fs/cgroup/guest/memory.events",
    )?;
    ensure!(reached != "0", "the group's limit was never reached");
    cluster.sh(N2, "rmdir /sys/fs/cgroup/guest").map(drop)
}

/// The same without swap. The host's kernel has to kill the guest, and its parent at home is told.
fn end_of_memory(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("memory hold 16"))?;
    proc.ready()?;
    hop(&proc, "memory", Doing::Computing, N2)?;
    limit(cluster, proc.pid(), "8M", "0")?;
    proc.tell()?;
    let end = proc.wait_end(LONG)?;
    ensure!(
        end == End::Signal(9),
        "its parent saw {end:?}\n{}",
        proc.evidence()
    );
    cluster.sh(
        N2,
        "for i in $(seq 50); do rmdir /sys/fs/cgroup/guest && break; sleep 0.2; done 2>/dev/null",
    )?;
    crate::moves::fail::still_works(cluster)
}

/// Puts a process on n2 into a cgroup with these limits.
pub(crate) fn limit(cluster: &Cluster, pid: u32, memory: &str, swap: &str) -> Result<()> {
    let script = format!(
        "cd /sys/fs/cgroup && echo +memory > cgroup.subtree_control && mkdir -p guest && cd guest &&
        echo {memory} > memory.max && echo {swap} > memory.swap.max && echo {pid} > cgroup.procs"
    );
    cluster.sh(N2, &script).map(drop)
}

/// A move whose image does not fit into the memory of a node is refused, and nothing is killed for it.
fn image(cluster: &Cluster, short: Node, left_kib: u32, reason: &str) -> Result<()> {
    const FULL_SOCKETS: &str = "import os, socket, time
pairs = [socket.socketpair() for _ in range(300)]
for one, _ in pairs: one.sendall(bytes(128 << 10))
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'): time.sleep(0.1)
os._exit(33)";
    let fill = format!("mkdir -p /tmp/filled && mount -t tmpfs -o size=100% none /tmp/filled &&
        fallocate -l $(awk '/^MemAvailable/ {{ print $2 - {left_kib} }}' /proc/meminfo)K /tmp/filled/all");
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", FULL_SOCKETS]))?;
    proc.ready()?;
    cluster.sh(short, &fill)?;
    let answer = try_migrate(cluster, N1, proc.pid(), N2);
    cluster.sh(short, "umount /tmp/filled && rmdir /tmp/filled")?;
    must_refuse(&answer?, reason)?;
    hop(&proc, "python3", Doing::Sleeping, N2)?;
    proc.must_pass()
}
