// SPDX-License-Identifier: MIT OR Apache-2.0

//! Locks and deleted files on NFS go along in a drain, and on the way back. Rivals wait for the locks on the server, n3.

use anyhow::{Context, Result, ensure};

use super::{as_user, end_jobs, job, job_on, must_say, remove_leftovers, spawn};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::SOON;
use crate::harness::suite::{Leg, Test};

const SCRIPT: &str = include_str!(concat!("../../guest/drain/", "locks.py"));
const BACK: &str = "node uncordon n1 --bring-back";
const KINDS: &str = "flock WRITE 0 EOF,flock-w WRITE 0 EOF,ofd WRITE 5 EOF,posix WRITE 0 EOF,posix-w WRITE 0 EOF,\
    ranges READ 10 19,ranges WRITE 0 9,shared READ 0 EOF,unseen WRITE 0 EOF";

pub(crate) fn tests() -> Vec<Test> {
    let on = |leg| {
        [
            Test::new("locks-kinds", kinds),
            Test::new("locks-sqlite", sqlite),
            Test::new("locks-command", command),
            Test::new("locks-deleted", deleted),
            Test::new("locks-refused", refused),
            Test::new("locks-reader", reader),
            Test::new("locks-busy", busy),
        ]
        .map(|test| test.on(leg))
    };
    let all = [Leg::Nfs, Leg::Nfs3].into_iter().flat_map(on);
    all.chain([
        Test::new("locks-outsider", outsider).on(Leg::Nfs),
        Test::new("locks-stuck", stuck).on(Leg::Nfs),
        Test::new("locks-notes", notes).on(Leg::Nfs),
        Test::new("locks-lost", lost).on(Leg::Nfs),
        Test::new("locks-twins", twins).on(Leg::Nfs),
        Test::new("locks-local", local).on(Leg::Nfs3),
    ])
    .collect()
}

/// A new directory on the server.
struct Site<'c> {
    cluster: &'c Cluster,
    /// Below `/srv` there, and below `/nfs` on the clients.
    path: String,
}

impl<'c> Site<'c> {
    fn new(cluster: &'c Cluster) -> Result<Self> {
        remove_leftovers(cluster, N1)?;
        let path = as_user(cluster, N1, "cd /nfs; mktemp -d user/locks-XXXXXX")?;
        Ok(Self { cluster, path })
    }

    fn sh(&self, line: &str) -> Result<String> {
        self.cluster
            .sh(N3, &format!("cd /srv/{}; {line}", self.path))
    }

    fn must_print(&self, line: &str, wanted: &str) -> Result<()> {
        eventually(SOON, || {
            let got = self.sh(line)?;
            Ok((got != wanted).then(|| format!("{got:?} instead of {wanted:?}")))
        })
    }

    fn start(&self, name: &str) -> Result<u32> {
        let code = format!("{SCRIPT}\njob = {name}\nbegin('/nfs/{}', job)", self.path);
        let pid = job(self.cluster, &code, "serve(job)")?;
        self.must_answer(1).map(|()| pid)
    }

    fn must_answer(&self, times: usize) -> Result<()> {
        let wait =
            format!("until [ $(wc -l <answers) -ge {times} ]; do sleep 0.2; done; cat answers");
        let said = self.sh(&wait)?;
        ensure!(said.lines().all(|line| line == "ok"), "{said}");
        Ok(())
    }

    fn ask(&self, on: Node, pid: u32) -> Result<()> {
        self.cluster.sh(on, &format!("kill -USR1 {pid}")).map(drop)
    }

    fn rivals(&self, wishes: &str) -> Result<()> {
        let code = format!("{SCRIPT}\nrivals('/srv/{}', {wishes})", self.path);
        job_on(self.cluster, N3, &code, "").map(drop)
    }

    fn end_rivals(&self) -> Result<()> {
        self.sh("pkill -KILL -x job || true").map(drop)
    }

    fn must_keep_out(&self) -> Result<()> {
        let intruded = self.sh("cat intruded 2>/dev/null || true")?;
        ensure!(intruded.is_empty(), "rivals have got {intruded}");
        Ok(())
    }

    /// Checks the locks that the server knows. To open a file there ends its delegations.
    fn must_hold(&self, locks: &str) -> Result<()> {
        let list = r#"stat -c '%i %n' * | while read -r ino name; do : >>$name
            sed -n "s/^[0-9]*: POSIX *ADVISORY *\([A-Z]*\) .*:$ino /$name \1 /p" /proc/locks
            done | LC_ALL=C sort | paste -sd,"#;
        self.must_print(list, locks)
    }

    /// Drains n1, where nothing may be left.
    fn drain(&self) -> Result<()> {
        self.drain_saying(&[]).map(drop)
    }

    /// The same, where the dry run and the drain print each of `parts`. Returns what the drain prints.
    fn drain_saying(&self, parts: &[&str]) -> Result<String> {
        let mut said = String::new();
        for words in ["drain n1 --dry-run", "drain n1"] {
            said = self.cluster.sh(N2, &format!("ssictl {words} 2>&1"))?;
            ensure!(
                said.contains(" n2")
                    && !said.contains(" lose")
                    && parts.iter().all(|part| said.contains(part)),
                "{words}: {said}"
            );
        }
        let none = format!("! ls -l /proc/[0-9]*/fd 2>&1 | grep {}", self.path);
        eventually(SOON, || {
            Ok(self.cluster.sh(N1, &none).err().map(|e| format!("{e:#}")))
        })?;
        Ok(said)
    }

    /// The job goes to n2 and back. In both places, `check` runs before its own.
    fn round_trip(&self, pid: u32, check: impl Fn() -> Result<()>) -> Result<()> {
        for (on, times) in [(N2, 2), (N1, 3)] {
            match on {
                N2 => self.drain()?,
                _ => drop(must_say(self.cluster, BACK, 0, &["1 came back"])?),
            }
            let checked = check().and_then(|()| self.ask(on, pid));
            checked
                .and_then(|()| self.must_answer(times))
                .with_context(|| format!("on {on}"))?;
        }
        Ok(())
    }

    /// The locks end with the job.
    fn end(self) -> Result<()> {
        end_jobs(self.cluster)?;
        self.must_hold("")?;
        self.must_print("ls -A | grep ^.nfs || true", "")
    }
}

impl Drop for Site<'_> {
    /// Also after a failure, so that the next drain finds nothing.
    fn drop(&mut self) {
        let _ = end_jobs(self.cluster);
    }
}

fn kinds(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("kinds()")?;
    site.rivals(
        "[(name, *what) for name in ['flock', 'flock-w', 'posix', 'posix-w', 'ofd'] for what in [[READ], [WRITE, 7, 1]]] \
         + [(name, WRITE, 2**63 - k, 1) for name in ['flock-w', 'posix'] for k in [1, 2]] \
         + [('ranges', READ), ('ranges', READ, 0, 10), ('ranges', WRITE, 8, 1), ('ranges', WRITE, 9, 1), ('ranges', WRITE, 10, 1), ('shared', WRITE)]",
    )?;
    site.round_trip(pid, || {
        site.must_keep_out().and_then(|()| site.must_hold(KINDS))
    })?;
    site.end()
}

/// Random locks. The twins of the generator move without a drain, so their locks stay on the source.
fn twins(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("twins()")?;
    site.round_trip(pid, || site.must_hold(&site.sh("cat held")?))?;
    site.end()
}

fn sqlite(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("databases()")?;
    site.rivals(
        "[(name, READ, 0x40000002, 510) for name in MODES[:-1]] + [('wal-shm', WRITE, 120, 1)]",
    )?;
    site.round_trip(pid, || {
        site.must_keep_out().and_then(|()| site.end_rivals())
    })?;
    site.end()
}

/// flock(1) in both its forms. One waits for the other, and gets the lock only when that has ended.
fn command(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let script = format!(
        "sh -c 'cd /nfs/{}; (flock 9; : >ready; exec sleep 7011) 9>lock & \
         until [ -e ready ]; do sleep 0.2; done; flock lock touch intruded; wait'",
        site.path
    );
    as_user(cluster, N1, &spawn(&script))?;
    cluster.sh(
        N1,
        "until grep -q -e '-> FLOCK' /proc/locks; do sleep 0.2; done",
    )?;
    site.drain()?;
    site.must_hold("lock WRITE 0 EOF")?;
    site.must_keep_out()?;
    site.sh("! test -e intruded")?;
    cluster.sh(N2, "pkill -xf 'sleep 7011'")?;
    site.must_print("ls intruded || true", "intruded")?;
    site.end()
}

/// The target has room for no further message queue, which only the move finds out.
fn refused(cluster: &Cluster) -> Result<()> {
    let libc = "__import__('ctypes').CDLL(None)";
    let open = format!("{libc}.mq_open(b'/%d' % os.getpid(), os.O_CREAT | os.O_RDWR, 0o600, None)");
    let limit = |most: &str| cluster.sh(N2, &format!("sysctl -qw fs.mqueue.queues_max={most}"));
    let usual = cluster.sh(N2, "sysctl -n fs.mqueue.queues_max")?;
    limit("1")?;
    let stayed = must_stay(cluster, &open, "stays");
    limit(&usual)?;
    cluster.on_all(&[N1, N2], |on| remove_leftovers(cluster, on))?;
    stayed
}

/// The target cannot get a lock that the server does not know. Only NFS 3 has such locks.
fn local(cluster: &Cluster) -> Result<()> {
    let mount = "mkdir -p /unlocked; mount -t nfs -o vers=3,nolock 10.77.0.3:/srv /unlocked";
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, mount))?;
    let lock = "lock(create('/unlocked/user/taken'), WRITE)";
    let stayed = must_stay(cluster, lock, "it cannot lock /unlocked/");
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, "umount -l /unlocked"))?;
    stayed
}

/// The job and a program on the target `take` the same. The job goes on at home, with its locks and its partner.
fn must_stay(cluster: &Cluster, take: &str, why: &str) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start(&format!("with_partner(lambda: {take})"))?;
    job_on(cluster, N2, &format!("{SCRIPT}\n{take}"), "")?;
    site.rivals(
        "[('ranges', READ), ('posix-w', WRITE, 7, 1), ('flock', READ), ('flock-w', READ)]",
    )?;
    must_say(cluster, "drain n1", 1, &[why, "; together with"])?;
    site.must_keep_out()?;
    site.ask(N1, pid)?;
    site.must_answer(2)?;
    site.must_hold(KINDS)?;
    site.end()
}

/// A reader of some bytes gets in. The job does not run until he has left.
fn reader(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("record()")?;
    site.rivals("[('record', READ, 0, 5)]")?;
    cluster.on_all(&[N1, N2], |on| {
        if on == N1 {
            return site.drain();
        }
        cluster.sh(
            N1,
            &format!("while grep -q ' {pid} ' /proc/locks; do sleep 0.2; done"),
        )?;
        site.ask(N2, pid)?;
        site.must_hold("record READ 0 7,record READ 9 9,record WRITE 8 8")?;
        site.must_print("sleep 1; cat answers", "ok")?;
        site.end_rivals()
    })?;
    site.must_answer(2)?;
    site.must_hold("record WRITE 0 9")?;
    site.end()
}

/// That reader never leaves. The wait ends, and the drain does not call it a success.
fn stuck(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    site.start("record()")?;
    site.rivals("[('record', READ, 0, 5)]")?;
    must_say(
        cluster,
        "drain n1",
        1,
        &["killed by SIGKILL after its move"],
    )?;
    site.must_hold("")?;
    site.end()
}

/// Processes of the job take turns with one on the server, so the moves find them holding locks and waiting for them.
fn busy(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    // First, because a client with a delegation does not keep flock(2) and fcntl(2) apart.
    let code = format!(
        "{SCRIPT}\nos.chdir('/srv/{}'); create('counted')",
        site.path
    );
    job_on(cluster, N3, &code, "count(fcntl.lockf, [0], 0)")?;
    let pid = site.start("busy()")?;
    // This file has another length at each step of a move.
    let open = format!("log = open('/srv/{}/growing', 'ab', 0)", site.path);
    job_on(
        cluster,
        N3,
        &open,
        "while log.write(b'x'): time.sleep(0.02)",
    )?;
    site.round_trip(pid, || site.must_keep_out())?;
    site.end()
}

fn deleted(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("deleted()")?;
    site.round_trip(pid, || site.must_print("ls -A | grep ^.nfs | wc -l", "1"))?;
    site.end()
}

/// A deleted file and a locked local one go along only if no outsider has them open.
fn outsider(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let opens = "gone, local = open('/nfs/user/gone', 'w+'), open('/tmp/locked', 'w')
os.unlink(gone.name); import fcntl; fcntl.flock(local, fcntl.LOCK_EX)";
    let pid = job(cluster, opens, "")?;
    let plan = format!(
        "exec 3</proc/{pid}/fd/3 4</tmp/locked; ssictl drain n1 --dry-run 2>&1 | grep '{pid} job may lose'"
    );
    let said = cluster.sh(N1, &plan)?;
    ensure!(
        said.contains("/.nfs") && said.contains("/tmp/locked"),
        "{said}"
    );
    site.drain()?;
    as_user(cluster, N2, "! flock -n /tmp/locked true")?;
    end_jobs(cluster)?;
    as_user(cluster, N2, "flock /tmp/locked rm /tmp/locked")?;
    remove_leftovers(cluster, N1)
}

/// What only later programs have to mind is a note. An outsider who has a mapping already keeps the writer here.
fn notes(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let code = format!(
        "{SCRIPT}\nos.chdir('/nfs/{}'); db = connect('wal'); db.execute('create table t(a)')
os.write(create('log'), b'x'); lock(create('/tmp/once'), WRITE)",
        site.path
    );
    let pid = job(cluster, &code, "")?;
    as_user(cluster, N1, &format!("chmod -R a+rX /nfs/{}", site.path))?;
    let plan = format!(
        r#"cd /nfs/{}; python3 -Sc "import mmap, os
log = mmap.mmap(os.open('log', 0), 1, prot=1); os.system('exec 2>&1; ssictl drain n1 --dry-run; runuser -u user -- ssictl why --reboot {pid}')""#,
        site.path
    );
    let warned = cluster.sh(N1, &plan)?;
    let said = site.drain_saying(&[
        &format!(
            "on n2 can safely share its mapping of /nfs/{}/wal-shm;",
            site.path
        ),
        "only programs on n2 see its lock on /tmp/once",
    ])?;
    let warning = format!(
        "what {pid} writes on n2 does not reach the mapping of /nfs/{}/log in",
        site.path
    );
    ensure!(
        ["process", "a process of another user"]
            .iter()
            .all(|who| warned.contains(&format!("{warning} {who}")))
            && warned.contains(&format!("{pid} job (user 1000) stays"))
            && said.contains("safe to reboot"),
        "{warned}\n{said}"
    );
    site.end()?;
    cluster
        .on_all(&[N1, N2], |on| remove_leftovers(cluster, on))
        .map(drop)
}

/// The server forgets n1, as after a long silence. Others may have written since, so the job must not get its lock again.
fn lost(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("lost()")?;
    site.must_hold("lost WRITE 0 EOF")?;
    site.sh("info=$(grep -l '^address: .10.77.0.1:' /proc/fs/nfsd/clients/*/info) && echo expire >${info%info}ctl")?;
    site.ask(N1, pid)?;
    site.must_answer(2)?;
    let loss = format!("may lose /nfs/{}/lost", site.path);
    must_say(cluster, "drain n1 --dry-run", 0, &[&loss])?;
    must_say(
        cluster,
        "drain n1",
        0,
        &[&loss.replace("may lose", "loses")],
    )?;
    site.must_hold("")?;
    site.end()
}

pub(super) fn hdf5(cluster: &Cluster) -> Result<()> {
    let site = Site::new(cluster)?;
    let pid = site.start("__import__('site').main() or hdf5()")?;
    site.rivals("[('data', READ), ('data', WRITE)]")?;
    site.round_trip(pid, || {
        site.must_keep_out()
            .and_then(|()| site.must_hold("data WRITE 0 EOF"))
    })?;
    site.end()
}
