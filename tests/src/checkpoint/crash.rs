// SPDX-License-Identifier: MIT OR Apache-2.0

//! A checkpoint leaves no data worse than the crash would have, and an image outlives a failed start.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{as_user, rounds};
use crate::files::nfs;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, boot, ok};
use crate::harness::script::{self, sh};
use crate::harness::suite::{Leg, Test};

/// Those of `crash.py`.
const CASES: [&str; 14] = [
    "sqlite",
    "sqlite-wal",
    "sqlite-persist",
    "journal",
    "transaction",
    "merged-opens",
    "renamed",
    "closed",
    "rotated",
    "csv",
    "busy-log",
    "shared-database",
    "failed-start",
    "killed",
];
/// A directory on a local ext4, whose files are not temporary.
const WORK: &str = "/srv/crash";

pub(super) fn tests() -> Vec<Test> {
    let of = |name: &'static str, directory| {
        Test::new(format!("crash-{name}"), move |c| case(c, name, directory)).calm()
    };
    let mut tests = Vec::from(CASES.map(|name| of(name, WORK)));
    tests.extend(["sqlite", "closed", "rotated"].map(|name| of(name, nfs::HOME).on(Leg::Nfs)));
    tests.extend([
        Test::new("crash-journal-in-tmp", |c| case(c, "journal", "/var/tmp")).calm(),
        Test::new("crash-later-rows", |c| case(c, "later-rows", "/tmp")).on(Leg::Single),
        Test::new("crash-power-cuts", power_cuts).on(Leg::Single),
        Test::new("crash-bare-mount", bare_mount).on(Leg::Single),
        Test::new("crash-two-jobs", two_jobs).on(Leg::Single),
        Test::new("crash-waits", waits).on(Leg::Single),
        Test::new("crash-kept-images", kept_images).on(Leg::Single),
    ]);
    tests
}

fn case(cluster: &Cluster, name: &str, directory: &str) -> Result<()> {
    cluster.program(Kind::Script, "checkpoint.py", &[N1])?;
    let script = cluster.program(Kind::Script, "crash.py", &[N1])?;
    cluster.sh(N1, &format!("mkdir -p -m 777 {WORK}"))?;
    ok(cluster.exec_with(N1, &["python3", &script, name, directory], b"", 3 * COMMAND)?).map(drop)
}

/// Puts [`WORK`] on the only disk that outlives a power cut.
fn mount(cluster: &Cluster) -> Result<()> {
    let script = format!(
        "mkdir -p {WORK}; mkdir -p -m 777 /var/lib/ssid/images/crash; mount --bind /var/lib/ssid/images/crash {WORK}"
    );
    cluster.sh(N1, &script).map(drop)
}

fn at_work(cluster: &Cluster, script: &str) -> Result<String> {
    as_user(cluster, N1, &format!("cd {WORK}; {script}"))
}

fn until(cluster: &Cluster, script: &str) -> Result<()> {
    eventually(2 * SOON, || {
        Ok(at_work(cluster, script).err().map(|e| format!("{e:#}")))
    })
    .with_context(|| at_work(cluster, "ssictl checkpoint ls; cat errors").unwrap_or_default())
}

/// Returns the PID of a job that has passed the test `ready`.
fn start(cluster: &Cluster, line: &str, ready: &str) -> Result<u32> {
    let pid = at_work(
        cluster,
        &format!("setsid {line} </dev/null &>>errors & echo $!"),
    )?;
    until(cluster, &format!("pid={pid}; {ready}"))?;
    Ok(pid.parse()?)
}

fn image_of(cluster: &Cluster, pid: u32) -> Result<Value> {
    let all = cluster.ssictl_json(N1, &["checkpoint", "ls"])?;
    let mut all = all.as_array().into_iter().flatten();
    Ok(all
        .find(|image| image["pid"] == pid)
        .cloned()
        .unwrap_or_default())
}

/// Restarts a protected job that waits for its owner because of this file, and protects it again.
fn restart_by_hand(cluster: &Cluster, pid: u32, file: &str, how: &str) -> Result<()> {
    let advised = format!(
        "ssictl checkpoint ls | grep '{file} has changed since the checkpoint' | grep -o 'restart {pid}-\\w*'"
    );
    until(cluster, &advised)?;
    let advice = at_work(cluster, &format!("test ! -e /proc/{pid}/exe; {advised}"))?;
    let image = advice.trim_start_matches("restart ");
    until(cluster, &format!("ssictl {advice}"))?;
    at_work(
        cluster,
        &format!("ssictl checkpoint rm {image}; ssictl protect {pid} {how}"),
    )
    .map(drop)
}

fn clean_up(cluster: &Cluster, protected: &[u32]) -> Result<()> {
    for pid in protected {
        at_work(
            cluster,
            &format!("ssictl unprotect {pid}; kill -9 -- -{pid}"),
        )?;
        script::until(
            cluster,
            N1,
            &format!("lacks ^{pid}- user ssictl checkpoint ls"),
        )?;
    }
    cluster
        .sh(
            N1,
            &format!("umount -l {WORK}; rm -r /var/lib/ssid/images/crash"),
        )
        .map(drop)
}

/// A protected job closes, renames and appends to files, and commits to a database. The power fails at any moment.
fn power_cuts(cluster: &Cluster) -> Result<()> {
    const HOW: &str = "--every 2s --copy-files";
    let job = |word| {
        anyhow::Ok(format!(
            "python3 -IS {} {word}",
            cluster.program(Kind::Script, "power-cuts.py", &[N1])?
        ))
    };
    mount(cluster)?;
    let pid = start(cluster, &job("work")?, "test -e renamed-2")?;
    at_work(cluster, &format!("ssictl protect {pid} {HOW}"))?;
    let mut results = 0;
    for round in 0..rounds(10)? {
        for _ in 0..2 {
            let before = image_of(cluster, pid)?;
            eventually(2 * SOON, || {
                let now = image_of(cluster, pid)?;
                Ok((now["made_ms"] == before["made_ms"])
                    .then(|| format!("no new checkpoint: {now}")))
            })?;
        }
        sleep(Duration::from_millis(u64::from(round) * 730 % 3000));
        boot(cluster, N1)?;
        mount(cluster)?;
        // It restarts by itself only if none of its later writes has reached the disk.
        until(
            cluster,
            "touch /run/tests/rest; test -L /run/tests/count || ssictl checkpoint ls | grep 'cannot go back'",
        )?;
        if at_work(cluster, "test -L /run/tests/count").is_err() {
            // The user checks the files, as advised. ext4 stores the new size of a log before the lines that are appended
            // within its last block.
            let text = r"$(tr -d '\0' <closed.log | wc -c)";
            at_work(cluster, &format!("truncate -s {text} closed.log"))?;
            restart_by_hand(cluster, pid, "", HOW)?;
            until(cluster, "test -L /run/tests/count")?;
        }
        let check = format!("{}; rm /run/tests/rest", job("check")?);
        let now: u32 = at_work(cluster, &check)?.parse()?;
        ensure!(
            now > results,
            "it has gone back from {results} to {now} results"
        );
        results = now;
        println!("      power cut {}: {results} results", round + 1);
    }
    clean_up(cluster, &[pid])
}

/// A job does not start without its file system, unless its user says so.
fn bare_mount(cluster: &Cluster) -> Result<()> {
    mount(cluster)?;
    let pid = start(
        cluster,
        "sh -c 'exec sleep 9999 >/dev/null 2>&1'",
        "grep -x sleep /proc/$pid/comm",
    )?;
    sh(
        cluster,
        N1,
        &format!(
            "user ssictl suspend {pid}; umount {WORK}; touch {WORK}/stray
            refused '{WORK} is not mounted' user ssictl resume {pid}
            user ssictl resume {pid} --accept {WORK}; kill {pid}
            user ssictl checkpoint rm {pid}; rm -r /var/lib/ssid/images/crash"
        ),
    )
    .map(drop)
}

/// Two protected jobs append to one file. Another file gets a row from a job that ends. All rows outlive a power cut.
fn two_jobs(cluster: &Cluster) -> Result<()> {
    mount(cluster)?;
    let mut pids = Vec::new();
    for name in ["a", "b"] {
        let line = format!(
            "bash -c 'exec >>csv 3>>{name}; for ((i = 1;; i++)); do echo {name}$i; sleep 0.5; done'"
        );
        let pid = start(cluster, &line, &format!("grep {name}2 csv"))?;
        at_work(cluster, &format!("ssictl protect {pid}"))?;
        pids.push(pid);
    }
    let before = at_work(cluster, "echo other >>a; sleep 5; cat csv; sync")?;
    boot(cluster, N1)?;
    mount(cluster)?;
    for pid in &pids {
        restart_by_hand(cluster, *pid, "", "")?;
    }
    let next = before.lines().count() + 5;
    until(
        cluster,
        &format!("for job in a b; do tail -n +{next} csv | grep -c $job | grep ..; done"),
    )?;
    let after = at_work(cluster, "grep -q other a; cat csv")?;
    ensure!(after.starts_with(&before), "{before}\nhas become\n{after}");
    clean_up(cluster, &pids)
}

/// A protected job that opens its results for each row waits for its owner. One whose log goes back restarts, beside the log of another job.
fn waits(cluster: &Cluster) -> Result<()> {
    mount(cluster)?;
    at_work(cluster, "mkdir -p opens/out keeps")?;
    let job = |directory: &str, first: &str, each: &str, file: &str| {
        let line = format!(
            "bash -c 'cd {directory}; exec &>{first} 3<> <(:); for ((i = 1;; i++)); do echo $i {each}; read -t 0.5 -u 3; done'"
        );
        start(cluster, &line, &format!("grep 2 {directory}/{file}"))
    };
    let opens = job("opens", "/dev/null", ">>out/rows", "out/rows")?;
    let keeps = job("keeps", "log", "", "log")?;
    job("keeps", "other", "", "other")?;
    at_work(
        cluster,
        &format!("ssictl protect {opens}; ssictl protect {keeps}; sleep 3; sync"),
    )?;
    let made = image_of(cluster, keeps)?["made_ms"].clone();
    boot(cluster, N1)?;
    mount(cluster)?;
    until(
        cluster,
        &format!("test -e keeps/log.before-restart -a -e /proc/{keeps}/exe"),
    )?;
    at_work(
        cluster,
        "sleep 5; awk '$1 != FNR { exit 1 }' keeps/log opens/out/rows",
    )?;
    ensure!(
        image_of(cluster, keeps)?["made_ms"] == made,
        "a job that has just started has replaced its image"
    );
    restart_by_hand(cluster, opens, "opens/out/rows", "")?;
    clean_up(cluster, &[opens, keeps])
}

/// An image that has run does not start after a boot, and expires. One whose record is lost stays.
fn kept_images(cluster: &Cluster) -> Result<()> {
    mount(cluster)?;
    let sleeper = || start(cluster, "sleep 9999", "grep sleep /proc/$pid/comm");
    let resumed = sleeper()?;
    cluster.sh(N1, "ssictl drain --self --park && ssictl resume --parked")?;
    let protected = sleeper()?;
    at_work(cluster, &format!("ssictl protect {protected}"))?;
    cluster.stop_daemon(N1)?;
    cluster.sh(N1, "rm /var/lib/ssid/images/protected; sync")?;
    boot(cluster, N1)?;
    mount(cluster)?;
    for pid in [protected, resumed] {
        until(
            cluster,
            &format!("ssictl checkpoint ls | grep '^{pid}-.* checkpoint '; test ! -e /proc/{pid}"),
        )?;
    }
    cluster.stop_daemon(N1)?;
    cluster.sh(N1, "date -s '8 days'")?;
    cluster.start_daemon(N1)?;
    until(
        cluster,
        &format!("test $(ssictl checkpoint ls | grep -o '^[0-9]*-') = {protected}-"),
    )?;
    cluster.sh(N1, "date -s '8 days ago'")?;
    at_work(
        cluster,
        &format!("ssictl restart {protected}; kill {protected}; ssictl checkpoint rm {protected}"),
    )?;
    clean_up(cluster, &[])
}
