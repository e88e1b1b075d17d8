// SPDX-License-Identifier: MIT OR Apache-2.0

//! Large shared memory whose pages follow its processes after the commit.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, prove_runs_among};
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl;
use crate::harness::suite::{Leg, Test};
use crate::moves::fail::{KILLED, PARENT_TOLD_WITHIN, bring_back, must_be_gone};
use crate::moves::{hop, travel};

const NAME: &str = "following";
const SOON: Duration = Duration::from_secs(60);

/// Checks the data that `following outsider` has in the middle of the file that is the first argument.
const READER: &str = "import sys
with open(sys.argv[1], 'rb') as file:
    file.seek(3 << 20)
    assert file.read(4096) == bytes((i * 7 + 63) & 255 for i in range(4096))";

/// Fills `/dev/shm`, and then takes every block that becomes free.
const FILLER: &str = "import contextlib, os, tempfile
file = tempfile.TemporaryFile(dir='/dev/shm', buffering=0)
with contextlib.suppress(OSError):
    while True:
        file.write(bytes(65536))
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'):
    with contextlib.suppress(OSError):
        file.write(bytes(4096))
os._exit(33)";

/// The tests. Where pages travel only on request, these can be missing when they are first used.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("following-mappings", |cluster| uses(cluster, "mappings")).calm(),
        Test::new("following-descriptors", |cluster| {
            uses(cluster, "descriptors")
        })
        .calm(),
        Test::new("following-needed", needed).calm(),
        Test::new("following-no-room", no_room),
        Test::new("following-lost", lost),
    ]
}

/// The tests that need a node which sends pages only on request.
pub fn lazy() -> Vec<Test> {
    let tests = [
        Test::new("following-outsider", outsider),
        Test::new("following-on", moves_on),
        Test::new("following-full", full),
    ];
    tests.into_iter().map(|test| test.on(Leg::Lazy)).collect()
}

fn start<'c>(cluster: &'c Cluster, kind: &str) -> Result<Proc<'c>> {
    let proc = Proc::start(cluster, &Start::guest(&format!("{NAME} {kind}")))?;
    proc.ready()?;
    Ok(proc)
}

/// Lets the program use its memory.
fn let_use(proc: &mut Proc<'_>) -> Result<()> {
    proc.tell()?;
    proc.wait_line("USED", SOON).map(drop)
}

/// The number of shared mappings of a process whose pages are on their way.
fn missing(cluster: &Cluster, node: Node, pid: u32) -> Result<usize> {
    let flags = cluster.sh(node, &format!("grep VmFlags /proc/{pid}/smaps"))?;
    let is_missing = |line: &&str| line.contains(" sh ") && line.contains(" mm");
    Ok(flags.lines().filter(is_missing).count())
}

fn uses(cluster: &Cluster, kind: &str) -> Result<()> {
    let mut proc = start(cluster, kind)?;
    travel(&proc, NAME, Doing::Computing, &[N2, N1, N3])?;
    if cluster.is_lazy() {
        let count = missing(cluster, N2, proc.pid())?;
        ensure!(count >= 9, "only {count} mappings lack pages");
    }
    let_use(&mut proc)?;
    if cluster.is_lazy() {
        // The program has left one of them alone, or has only touched it.
        eventually(SOON, || {
            let count = missing(cluster, N2, proc.pid())?;
            Ok((!(1..=4).contains(&count)).then(|| format!("{count} mappings lack pages")))
        })?;
    }
    proc.must_pass()
}

/// Memory whose pages cannot follow is there when its process begins to run.
fn needed(cluster: &Cluster) -> Result<()> {
    let mut proc = start(cluster, "needed")?;
    hop(&proc, NAME, Doing::Computing, N2)?;
    ensure!(missing(cluster, N2, proc.pid())? == 0, "pages are missing");
    let_use(&mut proc)?;
    proc.must_pass()
}

/// Moves `following outsider` to n2, where no page of its shared memory arrives. Also returns the path of that.
fn without_pages(cluster: &Cluster) -> Result<(Proc<'_>, String)> {
    let proc = start(cluster, "outsider")?;
    hop(&proc, NAME, Doing::Computing, N2)?;
    let path = format!("/dev/shm/{NAME}.{}", proc.pid());
    let blocks = cluster.sh(N2, &format!("stat -c %b {path}"))?;
    ensure!(blocks.trim() == "0", "{blocks} blocks have arrived");
    Ok((proc, path))
}

/// A process of the target opens the memory by its name, and finds its contents.
fn outsider(cluster: &Cluster) -> Result<()> {
    let (mut proc, path) = without_pages(cluster)?;
    let read = cluster.exec(N2, &["python3", "-c", READER, &path])?;
    ensure!(read.status == 0, "{}", read.evidence());
    let_use(&mut proc)?;
    proc.must_pass()
}

/// A process moves on before the pages have arrived.
fn moves_on(cluster: &Cluster) -> Result<()> {
    let (mut proc, _) = without_pages(cluster)?;
    // n2 too sends pages only on request, so it keeps a task until the program ends.
    ssictl::migrate(cluster, N1, proc.pid(), N3)?;
    prove_runs_among(
        cluster,
        &[N1, N3],
        proc.pid(),
        NAME,
        N1,
        N3,
        Doing::Computing,
    )?;
    ensure!(
        missing(cluster, N3, proc.pid())? == 1,
        "n3 expects no pages"
    );
    let_use(&mut proc)?;
    proc.must_pass()?;
    must_be_gone(cluster, proc.pid(), N2, SOON)
}

/// A target whose `/dev/shm` has no room for the pages refuses the process before the commit.
fn no_room(cluster: &Cluster) -> Result<()> {
    let mut proc = start(cluster, "outsider")?;
    cluster.sh(N2, "mount -o remount,size=64k /dev/shm")?;
    let answer = ssictl::try_migrate(cluster, N1, proc.pid(), N2);
    let used = cluster.sh(N2, "df --output=used /dev/shm | tail -n 1");
    cluster.sh(N2, "mount -o remount,size=50% /dev/shm")?;
    ssictl::must_refuse(&answer?, "target-refused")?;
    let used: u32 = used?.trim().parse()?;
    ensure!(used <= 64, "{used} KiB are still reserved");
    // A thread that went on waiting for the image would hold up `rmmod` for a minute.
    eventually(Duration::from_secs(25), || {
        let waiting = cluster.sh(N2, "grep -hs 'incoming.*expect' /proc/[0-9]*/stack || true")?;
        Ok((!waiting.is_empty()).then_some(waiting))
    })?;
    hop(&proc, NAME, Doing::Computing, N2)?;
    let_use(&mut proc)?;
    proc.must_pass()
}

/// The pages find room although another program has filled `/dev/shm` since the commit, and goes on writing.
fn full(cluster: &Cluster) -> Result<()> {
    cluster.sh(N2, "mount -o remount,size=24M /dev/shm")?;
    let arrive = || {
        let (mut proc, path) = without_pages(cluster)?;
        let mut filler = Proc::start(cluster, &Start::system(&["python3", "-c", FILLER]).home(N2))?;
        filler.ready()?;
        // That waits for all pages. The program itself also touches holes, for which a full tmpfs has no room.
        let read = cluster.exec(N2, &["cp", &path, "/dev/null"])?;
        filler.must_pass()?;
        ensure!(read.status == 0, "{}", read.evidence());
        let_use(&mut proc)?;
        proc.must_pass()
    };
    let arrived = arrive();
    cluster.sh(N2, "mount -o remount,size=50% /dev/shm")?;
    arrived
}

/// The node that has the pages loses power. The process has come home, and has all its private memory.
fn lost(cluster: &Cluster) -> Result<()> {
    cluster.reload_on(&[N2], "push=0 prefetch=1")?;
    let mut proc = start(cluster, "outsider")?;
    hop(&proc, NAME, Doing::Computing, N2)?;
    let pid = proc.pid();
    // A move away from a host ends only when all memory has been transferred. So the command runs into its timeout.
    let words = ["migrate", &pid.to_string(), "--to", "n1", "--timeout", "5"];
    cluster.ssictl(N1, &words)?;
    let path = format!("/dev/shm/{NAME}.{pid}");
    eventually(SOON, || {
        Ok((missing(cluster, N1, pid)? != 1).then(|| "it has not come home".to_owned()))
    })?;
    // The program forks, for which it needs its private memory.
    let_use(&mut proc)?;
    cluster.kill(N2)?;
    let read = cluster.exec_with(N1, &["cat", &path], b"", PARENT_TOLD_WITHIN)?;
    ensure!(
        read.status != 0 && read.errors().contains("Input/output error"),
        "a reader: {}",
        read.errors()
    );
    proc.must_end(KILLED)?;
    cluster
        .sh(N1, &format!("test ! -e {path}"))
        .context("its name is left")?;
    bring_back(cluster, N2)
}
