// SPDX-License-Identifier: MIT OR Apache-2.0

//! The module is loaded and unloaded, and leaves nothing behind.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3, top};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::Test;
use crate::moves::{home_without_memory, hop};

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("module-parameters", parameters).calm(),
        Test::new("module-in-use", in_use),
        Test::new("module-named", named),
        Test::new("module-first-sleepers", first_sleepers),
        Test::new("module-killed-while-filling", killed_while_filling),
        Test::new("module-daemon-again", daemon_again),
        Test::new("module-cycles", cycles),
    ]
}

/// An ordinary build has no parameter that causes defects.
fn parameters(cluster: &Cluster) -> Result<()> {
    let module = fs::read(top()?.join("build/ssi.ko"))?;
    let has = |text: &[u8]| module.windows(text.len()).any(|window| window == text);
    ensure!(
        has(b"parm=prefetch:"),
        "build/ssi.ko does not list its parameters, so nothing is known of others"
    );
    ensure!(!has(b"parm=break:"), "build/ssi.ko has a parameter `break`");
    for node in cluster.nodes() {
        let listed = cluster.sh(
            node,
            "modinfo -p /opt/unum/ssi.ko; ls /sys/module/ssi/parameters 2>/dev/null; true",
        )?;
        ensure!(
            listed.contains("prefetch") && !listed.contains("break"),
            "the module on {node} has:\n{listed}"
        );
    }
    Ok(())
}

/// A descriptor that only names a file of a guest keeps the module loaded, also when that guest has ended.
fn named(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    let name = format!("/proc/{}/fd/1", proc.pid());
    let script = format!(
        "import os, time; os.open('{name}', os.O_PATH); print('named', flush=True); time.sleep(600)"
    );
    let start = format!(
        "setsid python3 -c \"{script}\" </dev/null >/run/named 2>&1 & echo $!; for i in $(seq 100); do grep -q named /run/named && exit 0; sleep 0.1; done; cat /run/named; exit 1"
    );
    let holder = cluster.sh(N2, &start)?;
    proc.must_pass()?;
    cluster.stop_daemon(N2)?;
    let keep = "for i in $(seq 50); do rmmod ssi 2>/dev/null && exit 1; sleep 0.1; done";
    let kept = cluster.sh(N2, keep);
    cluster.sh(N2, &format!("kill {holder}"))?;
    kept.context("the module was unloaded")?;
    cluster.reload_on(&[N2], "")
}

/// While a process is on another node, the module cannot be unloaded on its home node or its host. Both tell developers
/// what they have of the process, and what another one waits for.
fn in_use(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    // It waits for its home, where its input comes from.
    let mut reader = Proc::start(cluster, &Start::system(&["cat"]))?;
    hop(&reader, "cat", Doing::Sleeping, N2)?;
    for node in [N1, N2] {
        let output = cluster.exec(node, &["rmmod", "ssi"])?;
        ensure!(
            output.status != 0,
            "the module was unloaded on {node} while {} was away",
            proc.pid()
        );
    }
    let (pid, waiting) = (proc.pid(), reader.pid());
    let told = [
        (N1, "link n2 Control: up".to_owned()),
        (N1, format!("process {pid} of n1: Away")),
        (N1, format!("puppet {pid}: parked: true")),
        (N2, "link n1 Control: up".to_owned()),
        (N2, format!("process {pid} of n1: Guest")),
        (N2, format!(" to n1: Read of process {waiting}")),
        (N1, format!(" of n2: Read of process {waiting}")),
    ];
    for (node, line) in told {
        eventually(Duration::from_secs(20), || {
            let state = cluster.sh(node, "cat /dev/ssi")?;
            let says = state.lines().any(|l| l.contains(&line));
            Ok((!says).then(|| format!("/dev/ssi on {node} does not say `{line}`:\n{state}")))
        })?;
    }
    reader.close_input()?;
    reader.must_end(End::Exit(0))?;
    prove_runs(cluster, pid, "spin", N1, N2, Doing::Computing)?;
    proc.must_pass()
}

/// The first processes that come to a node after its module was loaded sleep, and come at the same time. The module then
/// finds out how this kernel continues a sleep.
fn first_sleepers(cluster: &Cluster) -> Result<()> {
    let start = Start::system(&["sleep", "1000"]);
    let mut procs = Vec::new();
    for _ in 0..8 {
        procs.push(Proc::start(cluster, &start)?);
    }
    std::thread::sleep(Duration::from_secs(1));
    let pids: Vec<String> = procs.iter().map(|p| p.pid().to_string()).collect();
    let pids = pids.join(" ");
    let all_go = |to: &str| {
        let command = format!(
            "all=; for pid in {pids}; do ssictl migrate $pid --to {to} & all=\"$all $!\"; done
            for one in $all; do wait $one || exit 1; done"
        );
        cluster.sh(N1, &command)
    };
    for _ in 0..3 {
        cluster.reload_on(&[N2], "")?;
        let began = Instant::now();
        all_go("n2")?;
        // One that goes on sleeping on its way does so for half a minute.
        let took = began.elapsed();
        ensure!(took < Duration::from_secs(25), "it took {took:?}");
        all_go("n1")?;
    }
    cluster.sh(N1, &format!("kill {pids}"))?;
    for mut proc in procs {
        proc.must_end(End::Signal(15))?;
    }
    Ok(())
}

/// A process that has returned home is killed there before all of its memory has arrived. Neither node may keep the
/// module in use for it.
fn killed_while_filling(cluster: &Cluster) -> Result<()> {
    let mut proc = home_without_memory(cluster)?;
    let kept = [N1, N2].map(|node| cluster.exec(node, &["rmmod", "ssi"]));
    cluster.sh(N1, &format!("kill -9 {}", proc.pid()))?;
    let ended = proc.must_end(End::Signal(9));
    // Unloads the module. There is no way to force that.
    let unloaded = cluster.reload_on(&[N1, N2], "");
    for output in kept {
        ensure!(
            output?.status != 0,
            "the module was unloaded before: this test shows nothing"
        );
    }
    ended?;
    unloaded
}

/// A daemon is killed and restarted before its node is declared dead. The processes are not affected.
fn daemon_again(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("count 20"))?;
    proc.ready()?;
    hop(&proc, "count", Doing::Sleeping, N2)?;
    for node in [N1, N2] {
        cluster.kill_daemon(node)?;
        cluster.start_daemon(node)?;
        cluster.wait_linked(&cluster.nodes())?;
        let before = proc.lines().len();
        proc.wait_lines(before + 20, Duration::from_secs(30))?;
        prove_runs(cluster, proc.pid(), "count", N1, N2, Doing::Sleeping)?;
    }
    hop(&proc, "count", Doing::Sleeping, N3)?;
    proc.must_pass()?;
    let all = proc.lines();
    crate::harness::lines::check(all.iter().map(|(_, line)| line.as_str()), |_| Ok(())).map(drop)
}

/// Number of times the module is loaded and unloaded between two measurements. There are [`ROUNDS`] measurements.
const TURNS: u32 = 13;
const ROUNDS: u32 = 4;

/// Number of kernel objects of each kind, and some amounts of memory in KiB.
type Usage = BTreeMap<String, i64>;

fn usage(cluster: &Cluster) -> Result<Usage> {
    let script = "sync; echo 3 > /proc/sys/vm/drop_caches
        for cache in /sys/kernel/slab/*/shrink; do echo 1 > $cache; done 2>/dev/null; sleep 0.5
        for cache in /sys/kernel/slab/*/shrink; do echo 1 > $cache; done 2>/dev/null
        awk 'NR > 2 { print \"slab:\" $1, $2 }' /proc/slabinfo
        awk '/^(VmallocUsed|KernelStack|Percpu|SUnreclaim):/ { print $1 $3, $2 }' /proc/meminfo
        echo vmalloc-areas $(grep -c . /proc/vmallocinfo)
        echo tasks $(ls -d /proc/[0-9]* | wc -l)";
    let text = cluster.sh(N3, script)?;
    text.lines()
        .map(|line| {
            let (name, count) = line
                .rsplit_once(' ')
                .with_context(|| format!("strange line {line:?}"))?;
            Ok((name.to_owned(), count.parse()?))
        })
        .collect()
}

/// Finds what grew between all measurements, by about one object for each load of the module or more. Leaks do that,
/// but noise does not.
fn growing(measured: &[Usage]) -> Vec<String> {
    let Some(first) = measured.first() else {
        return Vec::new();
    };
    first
        .keys()
        .filter_map(|name| {
            let counts: Vec<i64> = measured
                .iter()
                .map(|usage| usage.get(name).copied().unwrap_or(0))
                .collect();
            // Objects are counted one by one. Other leaks have at least the size of a page.
            let unit = if name.ends_with("kB") { 4 } else { 1 };
            let each = i64::from(TURNS) * 9 / 10 * unit;
            counts
                .windows(2)
                .all(|pair| pair[1] - pair[0] >= each)
                .then(|| format!("{name}: {counts:?}"))
        })
        .collect()
}

/// The module is loaded and unloaded 52 times, sometimes with the daemon linked to its peers.
fn cycles(cluster: &Cluster) -> Result<()> {
    // The node has hosted a process before.
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N3)?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    proc.must_pass()?;

    cluster.stop_daemon(N3)?;
    cluster.unload(N3)?;
    cluster.sh(N3, "rmmod ssi_proc")?;
    let turns = format!(
        "for i in $(seq {TURNS}); do
            insmod /opt/unum/ssi_proc.ko && insmod /opt/unum/ssi.ko || exit 1
            ssictl shell -c 'ls /proc /proc/self/' >/dev/null || exit 1
            if [ $((i % 7)) = 0 ]; then
                setsid ssid --config /etc/ssid/ssid.toml </dev/null >>/var/log/ssid.log 2>&1 &
                for k in $(seq 60); do
                    [ \"$(ssictl node ls -o json 2>/dev/null | grep -o '\"up\"' | wc -l)\" = 2 ] && break; sleep 0.25
                done
                [ $k -lt 60 ] || {{ echo no peers; exit 1; }}
                pkill -x ssid
                while pgrep -x ssid >/dev/null; do sleep 0.1; done
            fi
            for k in $(seq 100); do error=$(rmmod ssi 2>&1) && break; sleep 0.1; done
            [ ! -e /sys/module/ssi ] || {{ echo \"turn $i: $error\"; exit 1; }}
            for k in $(seq 100); do error=$(rmmod ssi_proc 2>&1) && break; sleep 0.1; done
            [ ! -e /sys/module/ssi_proc ] || {{ echo \"turn $i: $error\"; exit 1; }}
        done"
    );
    let mut measured = Vec::new();
    for round in 0..ROUNDS {
        let output =
            cluster.exec_with(N3, &["bash", "-c", &turns], b"", Duration::from_secs(300))?;
        ensure!(
            output.status == 0,
            "round {round} of {TURNS} loads: {}",
            output.evidence()
        );
        measured.push(usage(cluster)?);
    }
    let leaks = growing(&measured);
    let left = cluster.sh(
        N3,
        "ls /dev/ssi 2>/dev/null; grep ssi /proc/filesystems /proc/misc /proc/devices
        grep '\\[ssi\\]' /proc/vmallocinfo /proc/kallsyms | head -n 5
        cat /sys/kernel/tracing/enabled_functions; ps --ppid 2 -o comm= | grep '^ssi'; true",
    )?;
    cluster.kill(N3)?;
    cluster.start(N3)?;
    cluster.wait_linked(&cluster.nodes())?;
    if !leaks.is_empty() {
        bail!(
            "{TURNS} loads after {TURNS} loads, these grew:\n{}",
            leaks.join("\n")
        );
    }
    ensure!(
        left.is_empty(),
        "after the last unload there is left:\n{left}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage_of(counts: &[(&str, i64)]) -> Usage {
        counts
            .iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect()
    }

    #[test]
    fn a_leak_is_told_from_noise() {
        let measured = [
            usage_of(&[("leak", 100), ("noise", 500)]),
            usage_of(&[("leak", 113), ("noise", 900)]),
            usage_of(&[("leak", 126), ("noise", 880)]),
        ];
        assert_eq!(growing(&measured), ["leak: [100, 113, 126]"]);
    }
}
