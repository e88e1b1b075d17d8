// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs on different nodes share memory: the files in `/dev/shm` of cluster sessions.

mod brood;
pub mod convert;
mod directories;
pub(crate) mod mixed;
mod pairs;
mod room;
mod rounds;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{AS_USER, COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::ssictl::{migrate, must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::moves::fail::bring_back;

const SESSION: &str = "/usr/libexec/ssi-session";
/// Longest time of a program that waits for no dead node.
const RUNS: Duration = Duration::from_secs(180);
/// Longest time until a segment goes on without a node.
const RECOVERS: Duration = Duration::from_secs(150);

/// The tests.
pub fn tests() -> Vec<Test> {
    let together = |kind: &'static str, nodes: &'static [Node]| {
        Test::new(kind, move |cluster| {
            must_pass(&mut start(cluster, kind, nodes)?)
        })
    };
    let all = [
        together("add", &[N1, N2, N3]),
        together("locks", &[N1, N2, N3, N2]),
        together("order", &[N1, N2, N3]),
        together("stream", &[N2, N3, N1]),
        together("kernel", &[N1, N2]),
        Test::new("files", files),
        Test::new("names", names),
        Test::new("closed", directories::closed),
        Test::new("limit", limit),
        Test::new("holes", room::holes),
        Test::new("room", room::target),
        Test::new("directories", directories::follow),
        Test::new("directories-lost", directories::lost),
        Test::new("left-behind", room::left_behind),
        Test::new("saved", room::saved),
        Test::new("many", room::many),
        Test::new("room-names", room::names),
        Test::new("visit", rounds::visit),
        Test::new("visit-saved", rounds::saved),
        Test::new("parts", rounds::parts),
        Test::new("visit-busy", rounds::busy),
        Test::new("figures", figures),
        Test::new("copies", copies),
        Test::new("copies-locks", copies_locks),
        Test::new("pool", pool),
        Test::new("moves", moves),
        Test::new("off", off),
        Test::new("drain", drain),
        Test::new("drain-pinned", drain_pinned),
        Test::new("drain-directories", directories::reboot),
        Test::new("power-cut", power_cut),
        Test::new("copies-power-cut", copies_power_cut),
        Test::new("cut-off", cut_off),
    ];
    let all = all.into_iter().map(|test| test.on(Leg::Shm));
    pairs::tests().into_iter().chain(all).collect()
}

/// Sets `common_shm` on a node, as its administrator would.
pub fn set_common_shm(cluster: &Cluster, node: Node, is_on: bool) -> Result<()> {
    let wanted = if is_on { "until" } else { "while" };
    let script = format!(
        "sed -i -e '/^common_shm/d' /etc/ssid/ssid.toml; sed -i '1i common_shm = {is_on}' /etc/ssid/ssid.toml
        pkill -HUP -x ssid; {wanted} mountpoint -q /run/ssi_shm; do
            sleep 0.2
            if ((++tries == 150)); then tail -n 5 /var/log/ssid.log; grep -l mount /proc/[0-9]*/task/*/stack | xargs -r cat >&2; fi
        done"
    );
    cluster.sh(node, &script).map(drop)
}

/// Starts `segment KIND` on each of these nodes, in a session.
fn start<'c>(cluster: &'c Cluster, kind: &str, nodes: &[Node]) -> Result<Vec<Proc<'c>>> {
    let program = cluster.program(Kind::Dynamic, "shm", &cluster.nodes())?;
    let (name, count) = (format!("/{kind}"), nodes.len().to_string());
    let one = |(rank, node): (usize, &Node)| {
        let rank = rank.to_string();
        let words = [SESSION, "--", &program, kind, &name, &rank, &count];
        Proc::start(cluster, &Start::system(&words).home(*node))
    };
    nodes.iter().enumerate().map(one).collect()
}

fn must_pass(all: &mut [Proc<'_>]) -> Result<()> {
    all.iter_mut().try_for_each(|proc| must_exit(proc, PASSED))
}

fn must_exit(proc: &mut Proc<'_>, status: i32) -> Result<()> {
    proc.wait_end(RUNS)?;
    proc.must_end(End::Exit(status))
}

/// Runs a script as the ordinary user, in `/dev/shm` of a session. Returns its output and its errors.
fn run(cluster: &Cluster, node: Node, script: &str) -> Result<String> {
    let script = format!("exec 2>&1; cd /dev/shm; {script}");
    let output = cluster.exec_as_user(node, &[SESSION, "--", "bash", "-c", &script], RUNS)?;
    Ok(output.text().trim_end().to_owned())
}

/// Runs scripts one after the other, each on its node. Each must print what stands beside it.
fn must_print(cluster: &Cluster, steps: &[(Node, &str, &str)]) -> Result<()> {
    for (node, script, wanted) in steps {
        let printed = run(cluster, *node, script)?;
        ensure!(
            printed == *wanted,
            "on {node}: {script}\nprinted: {printed}\nwanted: {wanted}"
        );
    }
    Ok(())
}

/// Waits until a node is no member of any segment.
pub(crate) fn must_have_none(cluster: &Cluster, node: Node) -> Result<()> {
    eventually(RUNS, || {
        let left = cluster.sh(
            node,
            "grep ^segment /dev/ssi; df --output=used /run/ssi_shm | tail -1",
        )?;
        Ok((left.trim() != "0").then(|| format!("{node} still has {left}")))
    })
}

/// Waits until no node is a member of any segment.
pub fn must_all_have_none(cluster: &Cluster) -> Result<()> {
    cluster
        .nodes()
        .into_iter()
        .try_for_each(|node| must_have_none(cluster, node))
}

/// Ordinary commands find the same files on all nodes. Nothing is left of those that are removed.
fn files(cluster: &Cluster) -> Result<()> {
    must_print(
        cluster,
        &[
            (
                N1,
                "echo one >a; seq 100000 >long; umask 77; echo mine >private",
                "",
            ),
            (N3, "tar -cS long | tar -xO | tail -c 7", "100000"),
            (N2, "cat a; echo two >>a; seq 100000 | cmp - long", "one"),
            (
                N3,
                "cat a; stat -c '%s %a %U %h' a; ls",
                "one\ntwo\n8 644 user 1\na\nlong\nprivate",
            ),
            (
                N2,
                "truncate -s 5 long; truncate -s 5000 long; ln a b; mv a c; chmod 640 b",
                "",
            ),
            (
                N1,
                "tr -d '\\0' <long; stat -c '%a %h' c; ls",
                "1\n2\n3640 2\nb\nc\nlong\nprivate",
            ),
            (
                N3,
                "echo new >d; mv d b; mkdir e; mv c e/f; rmdir e",
                "rmdir: failed to remove 'e': Directory not empty",
            ),
            (
                N1,
                "cat b e/f; exec 3<b; rm -r b e long; cat <&3; ls",
                "new\none\ntwo\nnew\nprivate",
            ),
            (
                N1,
                "echo a >>log; python3 -c 'import ctypes; ctypes.CDLL(None).write(1, 8, 100)' >>log",
                "",
            ),
            (N3, "echo b >>log; cat log; rm log", "a\nb"),
            (
                N2,
                "flock private true",
                "flock: private: No locks available",
            ),
        ],
    )?;
    let script = format!(
        "{AS_USER} {SESSION} -- sh -c 'cat /dev/shm/private; rm -f /dev/shm/private' 2>&1; ls /dev/shm"
    );
    let refused = cluster.sh(N2, &script)?;
    let lines: Vec<&str> = refused.lines().collect();
    ensure!(
        matches!(lines[..], [read, remove] if read.ends_with("denied") && remove.ends_with("not permitted")),
        "{refused}"
    );
    must_print(cluster, &[(N3, "rm private; ls", "")])?;
    must_count_towards_maker(cluster)?;
    must_all_have_none(cluster)
}

/// The pages of a segment count towards the cgroup of the program that has written them, also after its end.
fn must_count_towards_maker(cluster: &Cluster) -> Result<()> {
    const BYTES: u64 = 8 << 20;
    let script = format!(
        "set -e; cd /sys/fs/cgroup; echo +memory >cgroup.subtree_control; mkdir maker
        (echo 0 >maker/cgroup.procs; exec head -c {BYTES} /dev/zero >/run/ssi_shm/counted)
        cat maker/memory.current; rm /run/ssi_shm/counted; rmdir maker"
    );
    let counted: u64 = cluster.sh(N2, &script)?.trim().parse()?;
    ensure!(counted >= BYTES, "the cgroup has only {counted} bytes");
    Ok(())
}

/// Of several nodes that create a name at the same time, one succeeds. Lines that they append all arrive.
fn names(cluster: &Cluster) -> Result<()> {
    let script = "touch $HOSTNAME; until [ -e n1 -a -e n2 -a -e n3 ]; do :; done; set -C
        for i in {1..130}; do { : >name$i; } 2>/dev/null && echo $i; done
        for i in {1..20}; do echo $HOSTNAME $i >>log; done";
    let won = cluster.on_all(&cluster.nodes(), |node| run(cluster, node, script))?;
    let won = won.iter().flat_map(|text| text.lines()).map(str::parse);
    let mut won: Vec<u32> = won.collect::<Result<_, _>>()?;
    won.sort_unstable();
    ensure!(won.iter().copied().eq(1..=130), "{won:?}");
    must_print(
        cluster,
        &[(N2, "sort -u log | wc -l; ls | wc -l; rm *; ls", "60\n134")],
    )?;
    must_all_have_none(cluster)
}

/// A node has no more pages than its limit allows, also none of other nodes.
fn limit(cluster: &Cluster) -> Result<()> {
    let full = "No space left on device";
    must_all_have_none(cluster)?;
    with_option(cluster, N2, "size=1M", || {
        must_print(
            cluster,
            &[
                (
                    N2,
                    "head -c 2M /dev/zero >big; stat -c %s big; rm big",
                    &format!("head: error writing 'standard output': {full}\n1048576"),
                ),
                (N1, "head -c 2M /dev/zero >big", ""),
                (
                    N2,
                    "cat big >/dev/null; rm big",
                    &format!("cat: big: {full}"),
                ),
            ],
        )
    })?;
    must_all_have_none(cluster)
}

/// `ssictl shm` names the page that two nodes fight for.
fn figures(cluster: &Cluster) -> Result<()> {
    let fight =
        "import mmap, time\nm = mmap.mmap(3, 0)\nwhile m[0] == 0: m[8192] = 1; time.sleep(0.01)";
    must_print(cluster, &[(N1, "truncate -s 16k fought", "")])?;
    let script = format!("exec python3 -c '{fight}' 3<>/dev/shm/fought");
    let words = [SESSION, "--", "bash", "-c", &script];
    let fighters = [N1, N2].map(|node| Proc::start(cluster, &Start::system(&words).home(node)));
    eventually(RUNS, || {
        let top = cluster.ssictl_json(N3, &["shm", "top", "-n", "1", "-d", "1"])?;
        let first = &top["segments"][0];
        let is_seen =
            first["hottest_offset"] == 8192 && first["hottest_nodes"] == serde_json::json!([1, 2]);
        Ok((!is_seen || first["transfers_per_s"] == 0).then(|| top.to_string()))
    })?;
    let shown = run(
        cluster,
        N3,
        "ssictl shm ls; ssictl shm stat /dev/shm/fought; ssictl shm stat /etc/passwd",
    )?;
    for wanted in [
        "16384  n1,n2",
        "(leader)",
        "waits for the page at 0x2000: n1",
        "/etc/passwd is no segment",
    ] {
        ensure!(shown.contains(wanted), "no `{wanted}` in {shown}");
    }
    must_print(cluster, &[(N3, "echo 1<>fought; rm fought", "")])?;
    fighters
        .into_iter()
        .try_for_each(|proc| must_exit(&mut proc?, 0))
}

/// Runs `f` while the file system of a node has this option.
pub(crate) fn with_option<T>(
    cluster: &Cluster,
    node: Node,
    option: &str,
    f: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let remount =
        |options: &str| cluster.sh(node, &format!("mount -o remount,{options} /run/ssi_shm"));
    let before = cluster.sh(node, "findmnt -no FS-OPTIONS /run/ssi_shm")?;
    remount(option)?;
    let result = f();
    remount(before.trim())?;
    result
}

/// Only a new segment gets two copies. `sync` waits for the second one, and says if there is no room for it.
fn copies(cluster: &Cluster) -> Result<()> {
    let set = |name: &str, value: &str| {
        format!(
            "python3 -c 'import os; os.setxattr(\"{name}\", \"user.ssi.copies\", b\"{value}\")' 2>&1 | grep -o 'Errno [0-9]*'"
        )
    };
    let get = "python3 -c 'import os; print(*(os.getxattr(f, \"user.ssi.copies\") for f in (\"safe\", \"plain\")))'";
    must_print(
        cluster,
        &[
            (
                N1,
                "ssictl shm create safe --copies 2; echo data >plain; ssictl shm stat safe | tail -1",
                "two copies, but only once another node has it open",
            ),
            (
                N2,
                "ssictl shm create plain --copies 2 2>&1 | grep -o 'File exists'; cat plain",
                "File exists\ndata",
            ),
            (N1, &set("plain", "2"), "Errno 39"),
            (N1, &set("safe", "3"), "Errno 22"),
            (N3, get, "b'2' b'1'"),
        ],
    )?;
    let keep = "exec 3</dev/shm/safe; echo READY; while [ -e /dev/shm/safe ]; do sleep 0.5; done";
    let mut keeper = Proc::start(
        cluster,
        &Start::system(&[SESSION, "--", "bash", "-c", keep]).home(N2),
    )?;
    keeper.ready()?;
    let script = "rm plain; exec 3>>safe; head -c 512K /dev/urandom >&3; echo changed 1<>safe; sync safe
        ssictl shm stat safe | grep copies; head -c 1M /dev/urandom >&3; sync safe; head -1 safe; rm safe";
    let wanted = "two copies; pages that have only one now: 0\n\
        sync: error syncing 'safe': No space left on device\nchanged";
    with_option(cluster, N2, "size=1M", || {
        must_print(cluster, &[(N1, script, wanted)])
    })?;
    must_exit(&mut keeper, 0)?;
    must_all_have_none(cluster)
}

/// Programs notice no difference if their memory has two copies.
fn copies_locks(cluster: &Cluster) -> Result<()> {
    with_option(cluster, N1, "copies=2", || {
        ["add", "locks", "kernel"].into_iter().try_for_each(|kind| {
            let nodes = if kind == "kernel" {
                &[N1, N2][..]
            } else {
                &[N1, N2, N3]
            };
            must_pass(&mut start(cluster, kind, nodes)?)
        })
    })
}

/// Python's workers compute the same on three nodes as on one.
fn pool(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "pool.py", &cluster.nodes())?;
    let alone = cluster
        .exec_as_user(N1, &["python3", &script], RUNS)?
        .text();
    let result = alone
        .strip_prefix("on n1 n1 n1\nresult 330 506 ")
        .with_context(|| alone.clone())?;
    let wanted = format!("on n1 n2 n3\nresult 330 506 {}", result.trim_end());
    must_print(
        cluster,
        &[(N1, &format!("python3 {script} n2 n3"), &wanted)],
    )?;
    must_all_have_none(cluster)
}

fn steady<'c>(cluster: &'c Cluster, nodes: &[Node]) -> Result<Vec<Proc<'c>>> {
    let all = start(cluster, "steady", nodes)?;
    all.iter().try_for_each(Proc::ready)?;
    Ok(all)
}

/// Programs that share memory move apart and together. The memory leaves a node with the last of them.
fn moves(cluster: &Cluster) -> Result<()> {
    let mut all = steady(cluster, &[N1, N1])?;
    for (which, to) in [(0, N2), (1, N3), (0, N3), (1, N1), (1, N2)] {
        migrate(cluster, N1, all[which].pid(), to)?;
    }
    must_have_none(cluster, N1)?;
    all.iter_mut().try_for_each(Proc::tell)?;
    must_pass(&mut all)?;
    must_all_have_none(cluster)
}

/// A program does not go where its `/dev/shm` would be another one.
fn off(cluster: &Cluster) -> Result<()> {
    let mut all = steady(cluster, &[N1])?;
    set_common_shm(cluster, N3, false)?;
    let refused = try_migrate(cluster, N1, all[0].pid(), N3);
    let told = cluster.ssictl(N3, &["shm", "ls"]);
    set_common_shm(cluster, N3, true)?;
    for said in [&refused, &told] {
        let said = said.as_ref().map_err(|e| anyhow::anyhow!("{e}"))?;
        ensure!(
            said.evidence().contains("common_shm"),
            "{}",
            said.evidence()
        );
    }
    must_refuse(&refused?, "target-refused")?;
    all[0].must_pass()
}

/// The node that has created a segment is drained and loses power. Its programs lose nothing.
fn drain(cluster: &Cluster) -> Result<()> {
    crate::drain::remove_leftovers(cluster, N3)?;
    let program = cluster.program(Kind::Dynamic, "shm", &cluster.nodes())?;
    let start = format!(
        "cd /home/user; GO=/home/user/drained setsid -f {program} steady /steady 0 2 </dev/null >drained.log 2>&1"
    );
    must_print(cluster, &[(N3, &start, "")])?;
    let words = [SESSION, "--", &program, "steady", "/steady", "1", "2"];
    let mut other = Proc::start(cluster, &Start::system(&words))?;
    other.ready()?;
    let drained = cluster.ssictl_within(N1, &["drain", "n3"], RUNS)?;
    ensure!(
        drained.text().contains("safe to reboot"),
        "{}",
        drained.evidence()
    );
    cluster.kill(N3)?;
    cluster.sh(N1, "touch /home/user/drained.1")?;
    other.tell_on(&[N1])?;
    must_exit(&mut other, PASSED)?;
    eventually(RUNS, || {
        let log = cluster.read(N1, "/home/user/drained.log")?;
        let log = log.context("there is no log")?;
        Ok((!log.trim_end().ends_with("PASSED")).then_some(log))
    })?;
    boot(cluster, N3)?;
    cluster.sh(N1, "ssictl node uncordon n3").map(drop)
}

/// A process of root, which no drain moves, keeps a segment on n3. That does no harm until another node uses the segment, too.
fn drain_pinned(cluster: &Cluster) -> Result<()> {
    const FILE: &str = "/run/ssi_shm/pinned";
    let keep_open = |on| {
        let script =
            format!("exec 3<{FILE}; cd /; setsid sleep 3004 </dev/null >/dev/null 2>&1 & echo $!");
        cluster.sh(on, &script)
    };
    let drain = || cluster.ssictl_within(N1, &["drain", "n3"], RUNS);
    let must_be_safe = || -> Result<()> {
        let said = drain()?;
        ensure!(
            said.text().contains("safe to reboot"),
            "{}",
            said.evidence()
        );
        Ok(())
    };
    cluster.sh(N3, &format!("echo data >{FILE}"))?;
    let service = keep_open(N3)?;
    must_be_safe().context("while only n3 has it")?;
    let worker = keep_open(N2)?;
    let said = drain()?;
    ensure!(
        said.status != 0 && said.errors().contains("ssictl shm ls"),
        "{}",
        said.evidence()
    );
    cluster.sh(N3, &format!("kill {service}"))?;
    must_be_safe().context("after n3 has closed it")?;
    cluster.sh(
        N2,
        &format!("kill {worker}; rm {FILE}; ssictl node uncordon n3"),
    )?;
    must_all_have_none(cluster)
}

/// Boots a node that has lost power, with `common_shm`.
pub(crate) fn boot(cluster: &Cluster, node: Node) -> Result<()> {
    bring_back(cluster, node)?;
    set_common_shm(cluster, node, true)
}

/// Starts `segment orphan`, whose first program runs on n3, and waits until the others sleep at its mutex.
fn orphans(cluster: &Cluster) -> Result<Vec<Proc<'_>>> {
    let all = start(cluster, "orphan", &[N3, N1, N2])?;
    for proc in &all[1..] {
        proc.ready()?;
        let script = format!(
            "until grep -q futex /proc/{}/wchan; do sleep 0.1; done",
            proc.pid()
        );
        cluster.sh(proc.home(), &script)?;
    }
    all[0].wait_line("read 1", RUNS)?;
    Ok(all)
}

/// The leader of a segment dies. Its mutex is free again, and only the pages are lost that no other node had.
fn power_cut(cluster: &Cluster) -> Result<()> {
    let mut all = orphans(cluster)?;
    cluster.kill(N3)?;
    all[0].lost();
    all[1].wait_line("wrote", RECOVERS)?;
    must_pass(&mut all[1..])?;
    let log = cluster.console(N1)? + &cluster.console(N2)?;
    ensure!(
        log.contains("goes on without n3"),
        "no log says why pages are lost"
    );
    boot(cluster, N3)?;
    must_all_have_none(cluster)
}

/// The leader of a segment with two copies dies while it writes. No page is lost, and all fit together.
fn copies_power_cut(cluster: &Cluster) -> Result<()> {
    let mut all = with_option(cluster, N3, "copies=2", || {
        let all = start(cluster, "ledger", &[N3, N1, N2])?;
        all[1..].iter().try_for_each(Proc::ready)?;
        Ok(all)
    })?;
    cluster.kill(N3)?;
    all[0].lost();
    must_pass(&mut all[1..])?;
    let log = cluster.console(N1)? + &cluster.console(N2)?;
    ensure!(
        log.contains("what it had not saved is undone; 0 pages"),
        "no log says what has happened"
    );
    boot(cluster, N3)?;
    must_all_have_none(cluster)
}

/// Starts a program beside the first one of `segment orphan`. It opens the same segment, and keeps reading its first page.
fn start_reader<'c>(first: &Proc<'c>) -> Result<Proc<'c>> {
    let (pid, fd) = (first.pid(), first.wait_report("DESCRIPTOR ", COMMAND)?);
    let read = "import mmap, time\nm = mmap.mmap(3, 0)\nprint(\"READY\", m[0], flush=True)\nwhile m[0]: time.sleep(0.2)";
    let script = format!("exec python3 -c '{read}' 3<>/proc/{pid}/fd/{fd}");
    let start = Start::system(&["bash", "-c", &script]).home(first.home());
    let reader = Proc::start(first.cluster(), &start)?;
    reader.ready()?;
    Ok(reader)
}

/// Waits until a program sleeps in a page fault, and kills it.
fn must_die_in_fault(proc: &mut Proc<'_>) -> Result<()> {
    let (cluster, node, pid) = (proc.cluster(), proc.home(), proc.pid());
    eventually(COMMAND, || {
        // -1 stands for a task that sleeps outside of any system call.
        let call = cluster.sh(node, &format!("cat /proc/{pid}/syscall"))?;
        Ok((!call.starts_with("-1 ")).then(|| format!("{pid} waits for no page: {call}")))
    })?;
    cluster.sh(node, &format!("kill -KILL {pid}"))?;
    proc.must_end(End::Signal(9))
}

/// A node that is cut off has stopped reading its copy before another one writes. Its programs wait, and can be killed. They get
/// an error when it is back.
fn cut_off(cluster: &Cluster) -> Result<()> {
    let mut all = orphans(cluster)?;
    let mut reader = start_reader(&all[0])?;
    let pairs = [(N3, N1), (N3, N2)];
    cluster.cut_all(&pairs)?;
    let wrote = all[1].wait_line("wrote", RECOVERS);
    let reads = all[0].lines().len();
    let passed = wrote
        .and_then(|_| must_pass(&mut all[1..]))
        .and_then(|()| must_die_in_fault(&mut reader));
    cluster.heal_all(&pairs)?;
    passed?;
    must_exit(&mut all[0], PASSED)?;
    let later = &all[0].lines()[reads..];
    ensure!(
        later.iter().all(|(_, line)| !line.starts_with("read")),
        "{later:?}"
    );
    cluster.wait_linked(&cluster.nodes())?;
    must_all_have_none(cluster)
}
