// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs, libraries and other files that the target lacks, or has in another version.

mod large_mapping;
mod written_mapping;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};
use crate::harness::place::{Doing, task};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{migrate, must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::moves::{hop, trip};

const NAME: &str = "copies";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("copies-upgraded", upgraded).calm(),
        Test::new("copies-other-owner", other_owner).calm(),
        Test::new("copies-unreadable", unreadable),
        Test::new("copies-plugins", plugins).calm(),
        Test::new("copies-written", written).calm(),
        Test::new("written-mapping", written_mapping::on_nfs).on(Leg::Nfs),
        Test::new("written-mapping", written_mapping::in_segment).on(Leg::Shm),
        Test::new("copies-accounts", accounts),
        Test::new("copies-lookups", lookups),
        Test::new("copies-drain", drained),
        Test::new("large-mapping", large_mapping::common)
            .on(Leg::Nfs)
            .calm(),
    ]
}

fn start<'c>(cluster: &'c Cluster, words: &str) -> Result<Proc<'c>> {
    let proc = Proc::start(cluster, &Start::guest(&format!("{NAME} {words}")))?;
    proc.ready()?;
    Ok(proc)
}

fn check(proc: &mut Proc<'_>, round: u32) -> Result<()> {
    proc.tell()?;
    proc.wait_line(&format!("CHECKED {round}"), SOON).map(drop)
}

/// Checks the name under which a process has mapped a file.
fn must_map(proc: &Proc<'_>, on: Node, name: &str) -> Result<()> {
    let maps = proc
        .cluster()
        .sh(on, &format!("cat /proc/{}/maps", proc.pid()))?;
    ensure!(
        maps.lines().any(|l| l.ends_with(name)),
        "no {name} on {on}:\n{maps}"
    );
    Ok(())
}

/// The names of the regular files and sockets that a process uses on other nodes.
fn forwarded(cluster: &Cluster, on: Node, pid: u32) -> Result<String> {
    let list = format!(
        "cd /proc/{pid}/fdinfo; for fd in $(grep -l ssi-node *); do readlink ../fd/$fd; done | sed '/^pipe/d; s,.*/,,' | sort -u | xargs"
    );
    Ok(cluster.sh(on, &list)?.trim().to_owned())
}

fn upgraded(cluster: &Cluster) -> Result<()> {
    const PLACE: &str = "/var/tmp/copies-upgraded";
    cluster.sh(N1, &format!("rm -rf {PLACE}"))?;
    let mut proc = start(cluster, &format!("install {PLACE}"))?;
    let pid = proc.pid();
    for (round, to) in (1..).zip([N2, N3, N1]) {
        hop(&proc, NAME, Doing::Computing, to)?;
        check(&mut proc, round).with_context(|| format!("on {to}"))?;
        // Parent and child have one file, without the set-user-ID bit. Not even root changes a copy.
        let look = format!(
            "cd /proc; readlink {pid}/exe; stat -Lc '%a %U' {pid}/exe; [ {pid}/exe -ef $(pgrep -P {pid})/exe ] && echo one
             library=$(find {pid}/map_files -lname '*/library *'); [ -f $library ] && ! echo 1<>$library && echo sealed"
        );
        let seen = cluster.sh(to, &look)?;
        let want = format!("{PLACE}/copies (deleted)\n750 user\none\nsealed");
        ensure!(seen.trim() == want, "on {to}: {seen}");
    }
    must_map(&proc, N1, "/local")?;
    cluster
        .sh(N1, &format!("pkill -P {pid}; rm -r {PLACE}"))
        .map(drop)
}

/// A copy would not show what the program writes to a local file.
fn written(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("mappings written /var/tmp/written"))?;
    proc.ready()?;
    let asked = cluster.ssictl(N1, &["why", &proc.pid().to_string(), "-o", "json"])?;
    must_refuse(&asked, "shared-mapping")?;
    must_refuse(&try_migrate(cluster, N1, proc.pid(), N2)?, "shared-mapping")?;
    proc.must_pass()?;
    cluster.sh(N1, "rm /var/tmp/written").map(drop)
}

/// Temporary libraries do not keep a program from moving.
fn plugins(cluster: &Cluster) -> Result<()> {
    trip(
        cluster,
        &Start::guest("mappings plugins"),
        Doing::Computing,
        &[N2, N3],
    )
}

/// An equal file does not count if another user owns it, who could change it later.
fn other_owner(cluster: &Cluster) -> Result<()> {
    const PLACE: &str = "/var/tmp/copies-owner";
    for (node, owner) in [(N1, "user"), (N2, "nobody"), (N3, "user")] {
        let create = format!("mkdir -p {PLACE}; cd {PLACE}; seq 40000 >data; chown {owner} data");
        cluster.sh(node, &create)?;
    }
    let mut proc = start(cluster, &format!("first-page {PLACE}"))?;
    for (to, links) in [(N2, "0"), (N3, "1")] {
        migrate(cluster, N1, proc.pid(), to)?;
        must_map(&proc, to, &format!(" {PLACE}/data"))?;
        let look = format!(
            "stat -Lc %h $(find /proc/{}/map_files -lname '*/data')",
            proc.pid()
        );
        let seen = cluster.sh(to, &look)?;
        ensure!(seen.trim() == links, "on {to} it has {seen} links");
    }
    check(&mut proc, 1)
}

/// A disk fails below a part of a file that the program does not use. It stays, and goes on.
fn unreadable(cluster: &Cluster) -> Result<()> {
    const MOUNT: &str = "set -e; modprobe loop; mkdir -p /tmp/copies-disk/top; cd /tmp/copies-disk
        truncate -s 2M image; busybox mke2fs -F image; busybox losetup /dev/loop6 image
        mount -t ext4 /dev/loop6 top; seq 40000 >top/data; umount top; mount -t ext4 -o ro /dev/loop6 top";
    cluster.sh(N1, MOUNT)?;
    let mut proc = start(cluster, "first-page /tmp/copies-disk/top")?;
    cluster.sh(
        N1,
        "truncate -s 4096 /tmp/copies-disk/image; busybox losetup -c /dev/loop6",
    )?;
    let answer = try_migrate(cluster, N1, proc.pid(), N2)?;
    must_refuse(&answer, "missing-path")?;
    ensure!(
        answer.evidence().contains("top/data, which cannot be read"),
        "{}",
        answer.evidence()
    );
    check(&mut proc, 1)?;
    drop(proc);
    // That fails as long as anything holds the file.
    eventually(SOON, || {
        let said = cluster.exec(N1, &["umount", "/tmp/copies-disk/top"])?;
        Ok((said.status != 0).then(|| said.evidence()))
    })?;
    cluster
        .sh(N1, "busybox losetup -d /dev/loop6; rm -r /tmp/copies-disk")
        .map(drop)
}

/// A program that has looked up a user moves, needs nothing of its home for that, and does not go on with old answers.
fn accounts(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "accounts.py", &[N1])?;
    let services = Proc::start(cluster, &Start::system(&["python3", &script]).root())?;
    let body = || -> Result<Proc<'_>> {
        services.ready()?;
        let proc = start(cluster, "accounts /")?;
        proc.wait_line("name cached, links 1, cache 7, reset 0", SOON)?;
        ok(cluster.ssictl(N1, &["why", &proc.pid().to_string()])?)?;
        for to in [N2, N3] {
            hop(&proc, NAME, Doing::Computing, to)?;
            must_map(&proc, to, "/nscd/passwd (deleted)")?;
            let left = forwarded(cluster, to, proc.pid())?;
            ensure!(left.is_empty(), "on {to} it needs {left}");
        }
        Ok(proc)
    };
    let moved = body();
    cluster.sh(N1, "rm -rf /var/lib/sss /var/cache/nscd /run/nscd")?;
    let mut proc = moved?;
    check(&mut proc, 1)?;
    proc.wait_line("name root, links 0, cache 0, reset 1", SOON)?;
    let is_kept = must_map(&proc, N3, "/nscd/passwd (deleted)").is_ok();
    ensure!(!is_kept, "the C library still trusts its cache");
    Ok(())
}

/// A program moves while sssd writes to its cache, and looks up more. Nothing says that it could do without any other such file.
fn lookups(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "lookups.py", &[N1])?;
    let run = |path: &str, moves: bool| {
        let mut proc = Proc::start(cluster, &Start::system(&["python3", &script, path]))?;
        proc.ready()?;
        if moves {
            migrate(cluster, N1, proc.pid(), N2)?;
        } else {
            must_refuse(&try_migrate(cluster, N1, proc.pid(), N2)?, "shared-mapping")?;
        }
        proc.close_input()?;
        proc.must_end(End::Exit(0))
    };
    cluster.sh(N1, "install -d -o user /var/lib/sss/mc")?;
    let result = run("/var/lib/sss/mc/passwd", true).and_then(|()| run("/var/tmp/lookups", false));
    cluster.sh(N1, "rm -rf /var/lib/sss /var/tmp/lookups")?;
    result
}

/// In a drain, a program takes the local files along that it only reads. At home it gets the files themselves again.
fn drained(cluster: &Cluster) -> Result<()> {
    const PLACE: &str = "/var/tmp/roots/copies-drain";
    const NOTES: &str = "/home/user/copies-drain";
    // The files in a directory of another user do not go along under their names.
    cluster.sh(N1, "mkdir -m 1777 /var/tmp/roots")?;
    let program = cluster.program(Kind::Dynamic, NAME, &cluster.nodes())?;
    let line = format!(
        "rm -f {NOTES}*; cp {program} /var/tmp/roots/copies; GO={NOTES} setsid /var/tmp/roots/copies reads {PLACE} </dev/null >{NOTES} 2>&1 & echo $!"
    );
    let pid = ok(cluster.exec_as_user(N1, &["sh", "-c", &line], COMMAND)?)?;
    let pid: u32 = pid.trim().parse()?;
    let has_said = |text: &str| {
        eventually(SOON, || {
            let notes = cluster.read(N1, NOTES)?.unwrap_or_default();
            Ok((!notes.contains(text)).then_some(notes))
        })
    };
    let must_read = |round: u32, on: Node, want: &str| {
        let left = forwarded(cluster, on, pid)?;
        let stays = if on == N1 { "" } else { "locked written" };
        ensure!(left == stays, "on {on} it needs {left}");
        cluster.write(on, &format!("{NOTES}.{round}"), 0o644, b"")?;
        has_said(&format!("CHECKED {round}"))?;
        let names = format!(
            "cd /proc/{pid}; {{ readlink exe fd/[345]; stat -Lc %h exe fd/[345]; }} | sed 's,.*/,,' | xargs"
        );
        let names = cluster.sh(on, &names)?;
        ensure!(names.trim() == want, "on {on} it has {names}");
        Ok(())
    };
    has_said("READY")?;
    cluster.sh(N1, &format!("cat {PLACE}/equal >{NOTES}.equal"))?;
    let install = format!("install -D -o user {NOTES}.equal {PLACE}/equal");
    cluster.on_all(&[N2, N3], |node| cluster.sh(node, &install))?;
    let body = || -> Result<()> {
        const AWAY: &str = "copies local replaced (deleted) equal 0 0 0 1";
        ok(cluster.ssictl(N1, &["drain", "n1"])?)?;
        let host = task(cluster, N2, pid)?.map_or(N3, |_| N2);
        must_read(1, host, AWAY)?;
        ok(cluster.ssictl(N1, &["node", "uncordon", "n1", "--bring-back"])?)?;
        must_read(2, N1, "copies local replaced (deleted) equal 1 1 0 1")
    };
    let result = body();
    cluster.sh(
        N1,
        &format!("kill {pid}; rm -r {NOTES}* /var/tmp/roots; ssictl node uncordon n1"),
    )?;
    result
}
