// SPDX-License-Identifier: MIT OR Apache-2.0

//! Kinds of state by the ways in which a program moves or is stored. One program has all kinds that a way must keep.

use anyhow::{Result, ensure};

use super::{as_user, end_jobs, job, must_say, remove_leftovers, spawn};
use crate::cluster::rounds::rounds_or;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};

const SCRIPT: &str = include_str!(concat!("../../guest/drain/", "ways.py"));

#[derive(Clone, Copy, PartialEq)]
enum Way {
    Migrate,
    Drain,
    BringBack,
    Suspend,
    Checkpoint,
    /// A suspend on a single server, which then loses its power and its temporary files.
    Boot,
    /// A single server parks it, boots, and resumes it by itself.
    Park,
    /// It is protected when a single server loses its power.
    Protect,
}

use Way::{Boot, BringBack, Checkpoint, Drain, Migrate, Park, Protect, Suspend};

const ALL: &[Way] = &[
    Migrate, Drain, BringBack, Suspend, Checkpoint, Boot, Park, Protect,
];
/// After `migrate`, the home keeps what it can forward.
const WITHOUT_HOME: &[Way] = &[Drain, BringBack, Suspend, Checkpoint, Boot, Park, Protect];
const WITH_NFS: &[Way] = &[Migrate, Drain, BringBack, Suspend, Checkpoint];

/// Calls of functions of the script, with the ways after which their checks pass.
const TABLE: [(&str, &[Way]); 32] = [
    ("scratch()", WITHOUT_HOME),
    ("orphan()", ALL),
    ("log('/tmp')", WITHOUT_HOME),
    ("log('/var/tmp')", WITHOUT_HOME),
    ("log('/nfs/user')", &[Drain, BringBack, Suspend, Checkpoint]),
    ("linkable('/tmp')", ALL),
    ("linkable('/var/tmp')", ALL),
    ("counters()", WITHOUT_HOME),
    ("fifo()", ALL),
    ("control()", WITHOUT_HOME),
    ("no_watches()", WITHOUT_HOME),
    ("clamped()", ALL),
    ("full()", ALL),
    ("core_filter()", ALL),
    (
        "links()",
        &[Migrate, Drain, BringBack, Suspend, Checkpoint, Boot, Park],
    ),
    ("unmapped()", ALL),
    ("reset()", ALL),
    ("relative('/tmp')", ALL),
    ("relative('/nfs/user')", WITH_NFS),
    ("datagram('/nfs/user')", WITH_NFS),
    ("handed()", ALL),
    ("peers()", ALL),
    ("mailbox('/tmp')", WITHOUT_HOME),
    ("bound('/tmp')", WITHOUT_HOME),
    ("syslog()", WITHOUT_HOME),
    ("aio()", ALL),
    ("ring_waiter()", ALL),
    ("relatives()", ALL),
    ("outsider(lives=True)", &[Suspend, Checkpoint]),
    (
        "outsider(lives=False)",
        &[Drain, BringBack, Boot, Park, Protect],
    ),
    ("timers()", ALL),
    ("watcher('/var/tmp')", &[Suspend, Checkpoint]),
];

pub(crate) fn tests() -> Vec<Test> {
    let of = |name, way, leg| Test::new(name, move |cluster| keeps(cluster, way)).on(leg);
    vec![
        of("ways-migrate", Migrate, Leg::Nfs),
        of("ways-drain", Drain, Leg::Nfs),
        of("ways-back", BringBack, Leg::Nfs),
        of("ways-suspend", Suspend, Leg::Nfs),
        of("ways-checkpoint", Checkpoint, Leg::Nfs),
        of("ways-boot", Boot, Leg::Single),
        of("ways-park", Park, Leg::Single),
        of("ways-protect", Protect, Leg::Single),
        Test::new("ways-guards", guards).on(Leg::Nfs),
        Test::new("ways-large-library", large_library).on(Leg::Nfs),
        Test::new("ways-late-listener", late_listener),
        Test::new("ways-busy-loader", busy_loader),
    ]
}

/// Gives a node a system log.
fn start_syslog(cluster: &Cluster, on: Node) -> Result<String> {
    let start =
        spawn("socat -u UNIX-RECV:/dev/log,mode=666 OPEN:/run/syslog,creat,append,mode=644");
    cluster.sh(
        on,
        &format!("{start}; until test -e /run/syslog; do sleep 0.2; done"),
    )
}

/// Takes a program of n1 along a way. Returns where it runs then.
fn take(cluster: &Cluster, way: Way, pid: u32) -> Result<Node> {
    const MEANWHILE: &str = "sleep 3; echo >>/var/tmp/busy/file";
    let sh = |line: &str| as_user(cluster, N1, &format!("p={pid}; {line}"));
    match way {
        Migrate => sh("ssictl migrate $p --to n2")?,
        Drain | BringBack => must_say(
            cluster,
            "drain n1 --strict",
            0,
            &["moved to n2", "is empty: safe to reboot"],
        )?,
        // The second image is made of what the first has created.
        Suspend => sh(&format!(
            "for _ in 1 2; do ssictl suspend $p; {MEANWHILE}; ssictl resume $p; done"
        ))?,
        Checkpoint => sh(&format!(
            "ssictl checkpoint $p; kill -9 $p; {MEANWHILE}; ssictl restart $p"
        ))?,
        Boot => {
            sh("ssictl suspend $p")?;
            boot(cluster, N1)?;
            start_syslog(cluster, N1)?;
            sh("ssictl resume $p")?
        }
        Park | Protect => {
            match way {
                Park => cluster.sh(N1, "ssictl drain --self --park --strict")?,
                _ => sh("ssictl protect $p --copy-files")?,
            };
            boot(cluster, N1)?;
            start_syslog(cluster, N1)?;
            cluster.sh(
                N1,
                &format!(
                    "until grep -q 'Restart: done.*{pid}' /var/log/ssid.log; do sleep 1; done"
                ),
            )?
        }
    };
    if way == BringBack {
        must_say(
            cluster,
            "node uncordon n1 --bring-back",
            0,
            &["1 came back"],
        )?;
    }
    Ok(if matches!(way, Migrate | Drain) {
        N2
    } else {
        N1
    })
}

fn keeps(cluster: &Cluster, way: Way) -> Result<()> {
    let clear = || cluster.on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on));
    clear()?;
    cluster.on_all(&cluster.nodes(), |on| start_syslog(cluster, on))?;
    let kinds = TABLE.iter().filter(|row| row.1.contains(&way));
    let kinds = Vec::from_iter(kinds.map(|row| row.0)).join(", ");
    let code = format!("{SCRIPT}\nkinds = [{kinds}]\nbegin(kinds)");
    // With status 0, the image of a resume goes.
    let pid = job(cluster, &code, "serve(kinds); os._exit(0)")?;
    let host = take(cluster, way, pid)?;
    if way == Migrate {
        cluster.sh(
            N1,
            "until grep -qx 0 /proc/sys/fs/aio-nr; do sleep 0.2; done",
        )?;
    }
    if way == Drain {
        // The pidfd gets the lowest descriptor: none is left open for the keeper of the PID.
        let lowest = format!(
            "until grep -q ssi-keeper /proc/{pid}/comm; do sleep 0.2; done
            python3 -c 'import os; os.closerange(3, 9); assert os.pidfd_open({pid}) == 3'"
        );
        as_user(cluster, N1, &lowest)?;
    }
    let ask = format!(
        "kill -USR1 {pid}; while test -e /proc/{pid}/exe; do sleep 0.2; done; cat /tmp/verdict"
    );
    let verdict = as_user(cluster, host, &ask)?;
    ensure!(verdict == "equal", "{verdict}");
    match way {
        Drain => end_jobs(cluster)?,
        Checkpoint => drop(as_user(
            cluster,
            N1,
            &format!("ssictl checkpoint rm {pid}"),
        )?),
        _ => {}
    }
    let end_syslog = "fuser -sk /run/syslog; rm -f /dev/log /run/syslog";
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, end_syslog))?;
    clear().map(drop)
}

/// The target maps a large library in `/home` without reading it, and without a copy.
fn large_library(cluster: &Cluster) -> Result<()> {
    const FILE: &str = "/nfs/user/large-library";
    const READ_BYTES: &str =
        "awk '$1 == \"bytes:\" { sum += $2 } END { print sum }' /proc/self/mountstats";
    as_user(cluster, N1, &format!("truncate -s 40M {FILE}"))?;
    let map = format!(
        "import mmap\nwith open('{FILE}') as file: kept = mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, trackfd=False)"
    );
    let pid = job(cluster, &map, "time.sleep(999)")?;
    let read = || Ok::<u64, anyhow::Error>(cluster.sh(N2, READ_BYTES)?.parse()?);
    let before = read()?;
    as_user(cluster, N1, &format!("ssictl migrate {pid} --to n2 --wait"))?;
    let bytes = read()? - before;
    ensure!(bytes < 1 << 20, "n2 has read {bytes} bytes");
    let look = format!(
        "grep -c \" $(stat -c %i {FILE}) .*{FILE}$\" /proc/{pid}/maps; kill {pid}; rm {FILE}"
    );
    let found = as_user(cluster, N2, &look)?;
    ensure!(found == "1", "it has {found} mappings of the file");
    Ok(())
}

/// A program binds a socket in a new directory of its host, as each epoch of PyTorch's loader does. It reaches that after further moves,
/// also with a socket that it has made before them. No other file goes along.
fn late_listener(cluster: &Cluster) -> Result<()> {
    const BEGIN: &str = "import signal, socket; signal.pthread_sigmask(0, [10])";
    const REST: &str =
        "signal.sigwait([10]); os.mkdir('/tmp/pymp-late'); path = '/tmp/pymp-late/listener'
server, client = socket.create_server(path, family=socket.AF_UNIX), socket.socket(socket.AF_UNIX)
for step in range(9):
    client.connect(path)
    while os.path.exists('/tmp/busy'): open('/tmp/connected', 'w').close(); time.sleep(0.2)
    server.accept()[0].close(); client.close(); client = socket.socket(socket.AF_UNIX)
    with open('/proc/self/comm', 'w') as name: name.write(f'job{step}')
    signal.sigwait([10])";
    let pid = job(cluster, BEGIN, REST)?;
    for (step, to) in [N2, N3, N2, N1].into_iter().enumerate() {
        let migrate = |to| format!("ssictl migrate {pid} --to {to}");
        as_user(cluster, N1, &migrate(to))?;
        let waits = format!(
            "until grep -qx job{step} /proc/{pid}/comm; do test -e /proc/{pid}/exe || exit; sleep 0.2; done"
        );
        let connects = match step {
            0 => format!("touch /tmp/bystander && kill -USR1 {pid}"),
            1 => format!(
                "test ! -e /tmp/bystander && touch /tmp/busy && kill -USR1 {pid} && until test -e /tmp/connected; do
                test -e /proc/{pid}/exe || exit; sleep 0.2; done && {} 2>&1 | grep 'about to accept' && rm /tmp/busy",
                migrate(N2)
            ),
            _ => format!("kill -USR1 {pid}"),
        };
        as_user(cluster, to, &format!("{connects} && {waits}"))?;
    }
    as_user(cluster, N1, &format!("kill {pid}"))?;
    let clear = |on| remove_leftovers(cluster, on);
    cluster.on_all(&cluster.nodes(), clear).map(drop)
}

/// A worker that was started on a host hands over descriptors without a pause, while its program moves `ROUNDS` times.
fn busy_loader(cluster: &Cluster) -> Result<()> {
    const BEGIN: &str =
        "import multiprocessing as mp, signal; from multiprocessing.reduction import DupFd
signal.pthread_sigmask(0, [10]); os.dup2(os.open('/tmp/loader.log', os.O_WRONLY | os.O_CREAT), 2)";
    const REST: &str = "signal.sigwait([10]); open('/tmp/loaded', 'w').close(); ask, answer = mp.Queue(), mp.Queue()
def work():
    while ask.get(): answer.put(DupFd(1))
mp.get_context('fork').Process(target=work).start()
while True:
    ask.put(1); os.close(answer.get().detach())
    if signal.sigtimedwait([10], 0): open('/tmp/loaded', 'w').close()";
    let rounds = rounds_or(5)?;
    let pid = job(cluster, BEGIN, REST)?;
    let loads = format!(
        "rm -f /tmp/loaded; kill -USR1 {pid}; until test -e /tmp/loaded; do test -e /proc/{pid}/exe || exit; sleep 0.2; done"
    );
    for to in [N2, N3].into_iter().cycle().take(rounds).chain([N1]) {
        as_user(cluster, N1, &format!("ssictl migrate {pid} --to {to}"))?;
        as_user(cluster, to, &format!("{loads}; {loads}"))?;
    }
    end_jobs(cluster)?;
    let clear = |on| remove_leftovers(cluster, on);
    cluster.on_all(&cluster.nodes(), clear).map(drop)
}

/// No image gets a deleted file that an outsider has open, or one of root that the user may only write.
fn guards(cluster: &Cluster) -> Result<()> {
    let start = spawn("setpriv --reuid user --regid user --init-groups sleep 3000 3>>$f 4<&-");
    for before in ["chown user $f; exec 4<$f", "chmod 600 $f"] {
        let said = cluster.sh(
            N1,
            &format!(
                "f=/var/tmp/guarded; echo secret >$f; {before}; {start}
            until grep -qx sleep /proc/$!/comm; do sleep 0.2; done; rm $f
            runuser -u user ssictl suspend $! 2>&1; kill $!"
            ),
        )?;
        ensure!(
            said.contains("guarded (deleted): it could not be opened again"),
            "after `{before}`: {said}"
        );
    }
    Ok(())
}
