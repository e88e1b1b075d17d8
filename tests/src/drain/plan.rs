// SPDX-License-Identifier: MIT OR Apache-2.0

//! `why` and a dry run foresee what a move and a drain refuse.

use anyhow::{Result, ensure};

use super::{end_jobs, job, must_say};
use crate::harness::cluster::{Cluster, N1, N2, REFUSED};
use crate::harness::ssictl::migrate;

/// Runs `check` while n2, the only target, is changed.
fn with_target(
    cluster: &Cluster,
    [change, undo]: [&str; 2],
    check: impl FnOnce() -> Result<()>,
) -> Result<()> {
    cluster.sh(N2, &format!("ssictl node cordon n3 && {change}"))?;
    let checked = check().and(end_jobs(cluster));
    let undone = cluster.sh(N2, &format!("ssictl node uncordon n3 && {undo}"));
    checked.and(undone).map(drop)
}

fn must_stay(cluster: &Cluster, pid: u32, why: &str, of_move: &str) -> Result<()> {
    must_say(cluster, &format!("why {pid} --to n2"), REFUSED, &[why])?;
    must_say(cluster, "drain n1 --dry-run", 0, &[why])?;
    must_say(
        cluster,
        &format!("migrate {pid} --to n2"),
        REFUSED,
        &[of_move],
    )
    .map(drop)
}

fn must_move(cluster: &Cluster, pid: u32) -> Result<()> {
    must_say(cluster, &format!("why {pid} --to n2"), 0, &[])?;
    must_say(cluster, &format!("migrate {pid} --to n2"), 0, &[]).map(drop)
}

/// `/dev/shm` has room for one of two programs.
pub(super) fn tmpfs(cluster: &Cluster) -> Result<()> {
    const FULL: &str = "below the limit of /dev/shm";
    let code = "import mmap
with open(f'/dev/shm/plan-{os.getpid()}', 'w+b', 0) as f: f.write(b'x' * (5 << 20)); data = mmap.mmap(f.fileno(), 0)";
    let small = [
        "mount -o remount,size=$(($(df --output=used /dev/shm | tail -n 1) + 8192))k /dev/shm",
        "mount -o remount,size=50% /dev/shm; rm -f /dev/shm/plan-*",
    ];
    with_target(cluster, small, || {
        let (first, second) = (job(cluster, code, "")?, job(cluster, code, "")?);
        must_say(
            cluster,
            "drain n1 --dry-run",
            0,
            &[FULL, "1 would move, 1 would stay"],
        )?;
        must_move(cluster, first)?;
        must_stay(cluster, second, FULL, "target-refused")?;
        cluster.sh(N1, "rm /dev/shm/plan-*").map(drop)
    })
}

/// A stack that a fork wipes cannot follow its process. Its data counts, and not its size.
pub(super) fn stack(cluster: &Cluster) -> Result<()> {
    let with_data = |mib: u32| {
        let code = format!(
            "import mmap; GROWSDOWN = 0x100; stack = mmap.mmap(-1, 64 << 20, mmap.MAP_PRIVATE | GROWSDOWN)
WIPEONFORK = 18; stack.madvise(WIPEONFORK)
for at in range(0, {mib} << 20, 4096): stack[at] = 1"
        );
        job(cluster, &code, "")
    };
    must_stay(
        cluster,
        with_data(49)?,
        "48 MiB of stack",
        "48 MiB of stack",
    )
    .and_then(|()| must_move(cluster, with_data(1)?))
    .and(end_jobs(cluster))
}

/// n2 has only its first CPU.
pub(super) fn cpus(cluster: &Cluster) -> Result<()> {
    let [off, on] = [0, 1].map(|n| format!("echo {n} >/sys/devices/system/cpu/cpu1/online"));
    with_target(cluster, [&off, &on], || {
        let pid = job(cluster, "os.sched_setaffinity(0, [1])", "")?;
        let note = ["bound to CPU 1", "loses that binding"];
        must_say(cluster, &format!("why {pid} --to n2"), 0, &note)?;
        must_say(cluster, "drain n1 --dry-run", 0, &note)?;
        must_say(cluster, &format!("migrate {pid} --to n2"), 0, &note).map(drop)
    })
}

/// The daemon of n2 is bound to a CPU, which is nothing to its guests.
pub(super) fn bound_daemon(cluster: &Cluster) -> Result<()> {
    let [bind, undo] =
        ["1", "ffffffff"].map(|mask| format!("taskset -ap {mask} $(pgrep -ox ssid)"));
    with_target(cluster, [&bind, &undo], || {
        let pid = job(cluster, "", "")?;
        must_say(cluster, &format!("migrate {pid} --to n2"), 0, &[])?;
        let mask = cluster.sh(N2, &format!("taskset -p {pid}"))?;
        ensure!(mask.trim().ends_with(": 3"), "{mask}");
        Ok(())
    })
}

/// The refusal names the limit.
pub(super) fn policies(cluster: &Cluster) -> Result<()> {
    let code = "import ctypes, mmap; c = ctypes.CDLL(None); MBIND, LOCAL = 237, 4
m = mmap.mmap(-1, 16400 * 4096, mmap.MAP_PRIVATE); at = ctypes.addressof(ctypes.c_char.from_buffer(m))
assert c.syscall(MBIND, *map(ctypes.c_long, [at, len(m), LOCAL, 0, 0, 0])) == 0
for k in range(0, len(m), 8192): m.madvise(mmap.MADV_DONTDUMP, k, 4096)";
    let pid = job(cluster, code, "")?;
    let limit = ["more than 16384 threads and mappings with a memory policy"];
    must_say(cluster, &format!("migrate {pid} --to n2"), REFUSED, &limit)
        .map(drop)
        .and(end_jobs(cluster))
}

/// n2 allows io_uring only to a group, and has a queue of the same name.
pub(super) fn objects(cluster: &Cluster) -> Result<()> {
    let code = "import ctypes; c = ctypes.CDLL(None); IO_URING_SETUP = 425
c.syscall(IO_URING_SETUP, 4, ctypes.create_string_buffer(120))
c.mq_open(b'/plan', os.O_CREAT | os.O_RDWR, 0o600, None)";
    let queue =
        |verb: &str| format!("unshare -m sh -c 'mount -t mqueue none /mnt && {verb} /mnt/plan'");
    let undo = queue("rm -f") + "; sysctl -qw kernel.io_uring_disabled=0 kernel.io_uring_group=-1";
    with_target(
        cluster,
        ["sysctl -qw kernel.io_uring_disabled=1", &undo],
        || {
            let pid = job(cluster, code, "")?;
            must_stay(cluster, pid, "io_uring_disabled", "io_uring")?;
            cluster.sh(N2, "sysctl -qw kernel.io_uring_group=$(id -g user)")?;
            cluster.sh(N2, &queue("touch"))?;
            must_stay(cluster, pid, "/dev/mqueue/plan is in use", "target-refused")?;
            cluster.sh(N2, &queue("rm"))?;
            must_move(cluster, pid)
        },
    )
}

/// A thread that was born on n2 has left, and another task gets its ID there.
pub(super) fn thread_id(cluster: &Cluster) -> Result<()> {
    let later = "while not os.path.exists('/run/plan'): time.sleep(0.2)
_thread.start_new_thread(time.sleep, (3000,))";
    with_target(cluster, ["touch /run/plan", "rm /run/plan"], || {
        let pid = job(cluster, "import _thread", later)?;
        migrate(cluster, N1, pid, N2)?;
        let born = format!("until ls /proc/{pid}/task | grep -vx {pid}; do sleep 0.2; done");
        let id = cluster.sh(N2, &born)?;
        migrate(cluster, N1, pid, N1)?;
        let take = format!(
            "setsid -w python3 -Sc 'import ctypes as c, time; CLONE3, SIGCHLD, tid = 435, 17, c.c_int({id})
how = (c.c_uint64 * 10)(0, 0, 0, 0, SIGCHLD, 0, 0, 0, c.addressof(tid), 1)
while (child := c.PyDLL(None).syscall(CLONE3, how, c.c_size_t(80))) < 0: time.sleep(0.2)
child or time.sleep(3000)' </dev/null >/dev/null 2>&1"
        );
        cluster.sh(N2, &take)?;
        must_stay(
            cluster,
            pid,
            &format!("ID {id} is in use"),
            "target-refused",
        )?;
        cluster.sh(N2, &format!("kill -KILL {id}"))?;
        must_move(cluster, pid)?;
        // Its deputies have both IDs.
        must_say(cluster, &format!("why {pid} --to n1"), 0, &[]).map(drop)
    })
}
