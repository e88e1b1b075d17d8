// SPDX-License-Identifier: MIT OR Apache-2.0

//! Forks, shared pages, huge pages and calls on ranges, while memory follows its process.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::Doing;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::ssictl;
use crate::harness::suite::{Leg, Test};
use crate::memory::pressure::limit;
use crate::moves::{hop, trip};

const LIMIT: Duration = Duration::from_secs(60);

/// The tests.
pub fn tests() -> Vec<Test> {
    let once = |name, words: &'static str| {
        let moves = move |c: &Cluster| trip(c, &Start::guest(words), Doing::Computing, &[N2]);
        Test::new(name, moves).calm()
    };
    let huge_storm = |c: &Cluster| with_huge_pages(c, &c.nodes(), || storm(c));
    vec![
        once("paging-stack", "paging stack"),
        Test::new("paging-pool", |c| pool(c, "paging pool", "0")).calm(),
        Test::new("paging-pool-huge", |c| {
            with_huge_pages(c, &[N1, N2], || pool(c, "paging pool", "7"))
        }),
        Test::new("paging-pool-torn", |c| {
            with_huge_pages(c, &[N1, N2], || pool(c, "paging torn", "7"))
        }),
        Test::new("paging-storm", storm),
        Test::new("paging-storm-huge", huge_storm),
        Test::new("paging-storm-huge", huge_storm).on(Leg::Checkers),
        Test::new("paging-split", |c| {
            with_huge_pages(c, &[N1, N2], || on_n2(c, "paging split")?.must_pass())
        })
        .on(Leg::Lazy),
        once("paging-ranges", "paging ranges").on(Leg::Lazy),
        once("paging-forks", "paging forks").on(Leg::Lazy),
        once("paging-pool", "paging pool").on(Leg::Lazy),
        once("paging-clean", "paging clean").on(Leg::Lazy),
        once("paging-regrow", "paging regrow").on(Leg::Lazy),
        once("paging-uring", "paging uring").on(Leg::Lazy),
        once("paging-uring-shared", "paging uring-shared").on(Leg::Lazy),
        once("paging-collapse", "paging collapse").on(Leg::Lazy),
        once("paging-fork32", "paging fork32").on(Leg::Lazy),
        Test::new("paging-early", early).on(Leg::Lazy),
        once("paging-withheld", "paging withheld").on(Leg::Lazy),
        once("paging-guarded", "paging guarded").on(Leg::Lazy),
        once("paging-pagemap", "paging pagemap").on(Leg::Lazy),
        once("paging-locked", "paging locked").on(Leg::Lazy),
        once("paging-zeros", "paging zeros").on(Leg::Large),
        Test::new("paging-orphan", |c| orphan(c, "paging orphan"))
            .calm()
            .on(Leg::Lazy),
        Test::new("paging-sharer", |c| orphan(c, "paging sharer"))
            .calm()
            .on(Leg::Lazy),
        Test::new("paging-core", core).calm().on(Leg::Lazy),
        Test::new("paging-freed", freed).on(Leg::Lazy),
        Test::new("paging-lost", lost).on(Leg::Lazy),
    ]
}

/// Runs `test` with huge pages as Debian has them. The kernel turns them off on machines as small as these.
fn with_huge_pages(
    cluster: &Cluster,
    nodes: &[Node],
    test: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let set = |value: &str| {
        let script = format!("echo {value} >/sys/kernel/mm/transparent_hugepage/enabled");
        cluster
            .on_all(nodes, |node| cluster.sh(node, &script))
            .map(drop)
    };
    // They have too few free blocks, once other tests have run.
    let tidy = "echo 3 >/proc/sys/vm/drop_caches; echo 1 >/proc/sys/vm/compact_memory";
    cluster.on_all(nodes, |node| cluster.sh(node, tidy))?;
    set("always")?;
    test().and(set("never"))
}

fn on_n2<'c>(cluster: &'c Cluster, words: &str) -> Result<Proc<'c>> {
    let proc = Proc::start(cluster, &Start::guest(words))?;
    proc.ready()?;
    hop(&proc, "paging", Doing::Computing, N2)?;
    Ok(proc)
}

/// The pages of a pool travel once, there and back. Compaction moves them in between, by their reverse map.
fn pool(cluster: &Cluster, words: &str, huge_pages: &str) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest(words))?;
    proc.ready()?;
    let huge = proc.wait_line("HUGE ", LIMIT)?;
    ensure!(huge.ends_with(huge_pages), "it begins with {huge}");
    for to in [N2, N1] {
        let output = ssictl::try_migrate_with(cluster, N1, proc.pid(), to, &["--wait"])?;
        let report = ssictl::last_json(&output)?;
        let bytes = |key| ssictl::find(&report, key)?.as_u64();
        let sent = bytes("fetched_bytes")
            .zip(bytes("pushed_bytes"))
            .map(|(a, b)| a + b);
        ensure!(
            (16..19).contains(&(sent.with_context(|| output.evidence())? >> 20)),
            "{report}"
        );
        cluster.sh(to, "echo 1 >/proc/sys/vm/compact_memory")?;
    }
    proc.must_pass()
}

fn storm(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("paging-storm"))?;
    proc.ready()?;
    for to in [N2, N3, N1, N2, N1, N3] {
        ssictl::migrate(cluster, N1, proc.pid(), to).with_context(|| proc.evidence())?;
    }
    proc.must_pass()
}

fn must_become_true(cluster: &Cluster, node: Node, script: &str) -> Result<()> {
    eventually(LIMIT, || {
        Ok(cluster.sh(node, script).err().map(|e| e.to_string()))
    })
}

/// A child gets its pages after its parent, and the deputy with it, has ended.
fn orphan(cluster: &Cluster, words: &str) -> Result<()> {
    let mut proc = on_n2(cluster, words)?;
    proc.must_pass()?;
    must_become_true(cluster, N2, &format!("rm /tmp/orphan.{}", proc.pid()))
}

/// `ps` on the target reads shared pages of some members while others are still being built.
fn early(cluster: &Cluster) -> Result<()> {
    let script = "until [ -e $GO.1 ]; do cat /proc/[0-9]*/cmdline; done >/dev/null 2>&1; exit 33";
    let mut ps = Proc::start(cluster, &Start::system(&["sh", "-c", script]).home(N2))?;
    on_n2(cluster, "paging early")?.must_pass()?;
    ps.must_pass()
}

/// A core dump has the pages that had not arrived.
fn core(cluster: &Cluster) -> Result<()> {
    let mut proc = on_n2(cluster, "paging core")?;
    proc.must_pass()?;
    let script = format!("rm $(grep -l 'core of {}' /tmp/core*)", proc.pid());
    cluster.sh(N2, &script).map(drop)
}

/// While the target has room for only a part of the memory, the source has already freed that.
fn freed(cluster: &Cluster) -> Result<()> {
    let mut proc = on_n2(cluster, "paging freed")?;
    let pid = proc.pid();
    cluster.sh(N2, &format!("echo -1000 >/proc/{pid}/oom_score_adj"))?;
    limit(cluster, pid, "40M", "0")?;
    proc.tell()?;
    let left =
        format!("awk '/RssAnon/ {{ print; exit $2 < 8000 || $2 > 34000 }}' /proc/{pid}/status");
    let was_freed = must_become_true(cluster, N1, &left);
    limit(cluster, pid, "max", "0")?;
    was_freed.and(proc.must_end(End::Exit(PASSED)))
}

/// A child that lacks pages ends with the node that has them.
fn lost(cluster: &Cluster) -> Result<()> {
    let mut proc = on_n2(cluster, "paging idle")?;
    proc.tell()?;
    let child = proc.wait_line("CHILD ", LIMIT)?.replace("CHILD ", "");
    let lives = format!("grep -q RssAnon /proc/{child}/status");
    cluster.sh(N2, &lives)?;
    cluster.kill(N1)?;
    proc.lost();
    must_become_true(cluster, N2, &format!("! {lives}"))?;
    cluster.start(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    cluster.make_lazy()
}
