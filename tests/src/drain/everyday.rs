// SPDX-License-Identifier: MIT OR Apache-2.0

//! Everyday programs with default settings outlive an upgrade, a drain and a reboot. Each gets a verdict of its own.
//! `EVERYDAY=java,node` in the environment chooses some of them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node, top};
use crate::harness::guide;
use crate::harness::host::stretched;
use crate::harness::members::{ok, whole};

/// The names in `person.py`.
pub(crate) const ALL: &str = "java,node,mpi,sudo,bubblewrap,r-tempfile,tempdir,mktemp,hdf5,manager,r-cluster,jupyter,redis,\
    emacs,top,numpy,sqlite,sqlite-wal,pool,deleted,imports,r,ruby,octave,flock,service,screen,ipython,vim,htop,tail";
/// Longest time in which all programs start, or move.
const LONG: Duration = Duration::from_secs(900);
/// Longest time in which all programs answer.
const ANSWER: Duration = Duration::from_secs(120);

/// Like dpkg, it renames new files over those of libc and Python. No node keeps a file with the old content.
pub(crate) const UPGRADE: &str = r#"dpkg -L libc6 'python3.13-minimal' libpython3.13-{minimal,stdlib} |
    perl -lne 'next if -l || !-f || /gconv|^.etc/ || !/\.so|bin\//;
        open(OLD, "<", $_) && defined(read(OLD, $bytes, -s $_)) && open(NEW, ">", "$_.new") && print(NEW $bytes, "new") &&
            close(NEW) && chmod((stat)[2] & 07777, "$_.new") && rename("$_.new", $_) or die "$_: $!";
        $count++; END { $count > 20 or die "only $count files" }'"#;

/// The tutorial asks for this. QEMU's hardware clocks begin at a whole second, so they differ by up to one. If a client is
/// behind, NFS gives its new files another time two minutes later, also without a move, and editors notice that.
fn synchronize_clocks(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "clocks.py", &[N1, N2, N3])?;
    let said = cluster.on_all(&[N1, N2, N3], |on| {
        let server = if on == N3 { "" } else { "10.77.0.3" };
        cluster.sh(on, &format!("python3 {script} {server}"))
    })?;
    eprintln!("      clocks of n1 and n2: {:?}", &said[..2]);
    Ok(())
}

/// The programs of a person who logs in from n3.
pub(crate) struct Programs<'a> {
    cluster: &'a Cluster,
    user: &'a str,
    step: u32,
    /// For each program, its first answer or its first fault.
    verdicts: BTreeMap<String, Result<String, String>>,
}

impl<'a> Programs<'a> {
    /// Starts them on n1. Then both nodes get an upgrade.
    pub(crate) fn start(cluster: &'a Cluster, user: &'a str, names: &str) -> Result<Self> {
        for file in top()?.join("tests/guest/drain/everyday").read_dir()? {
            let file = file?;
            let to = format!("/tests/everyday/{}", file.file_name().to_string_lossy());
            cluster.push(N1, &file.path(), &to)?;
        }
        cluster.on_all(&[N1, N2], |on| allow_sudo(cluster, on, user))?;
        let names = std::env::var("EVERYDAY").unwrap_or(names.into());
        let verdicts = names.split(',').map(|n| (n.into(), Ok(String::new())));
        let mut programs = Self {
            cluster,
            user,
            step: 0,
            verdicts: verdicts.collect(),
        };
        if names.contains("vim") || names.contains("emacs") {
            synchronize_clocks(cluster)?;
        }
        programs.ask(N1, "at the start")?;
        cluster.on_all(&[N1, N2], |on| cluster.sh(on, UPGRADE))?;
        Ok(programs)
    }

    /// The person logs in, and uses each program that has worked so far.
    pub(crate) fn ask(&mut self, on: Node, when: &str) -> Result<()> {
        self.step += 1;
        let (step, began) = (self.step, Instant::now());
        let (copy, limit) = match step {
            1 => ("cp -r /tests/everyday . &&", LONG),
            _ => ("", ANSWER),
        };
        let working = Vec::from_iter(self.verdicts.iter_mut().filter(|(_, v)| v.is_ok()));
        let names = Vec::from_iter(working.iter().map(|(name, _)| name.as_str())).join(" ");
        let seconds = stretched(limit).as_secs();
        let line = format!("{copy} python3 everyday/person.py {step} {seconds} {names}");
        let login = ["ssh", &format!("{}@{on}", self.user), &line];
        let said = ok(self.cluster.exec_as_user(N3, &login, 2 * limit)?)?;
        for (name, verdict) in working {
            let mut lines = said.lines().filter_map(|line| line.split_once(' '));
            let now = lines.find(|l| l.0 == name).map_or("hangs", |l| l.1);
            if now.starts_with("ok ") && (step == 1 || verdict.as_deref() == Ok(now)) {
                *verdict = Ok(now.into());
            } else {
                eprintln!("      {name} {when}: {now}; before: {verdict:?}");
                *verdict = Err(when.into());
            }
        }
        eprintln!("      asked {when} in {} s", began.elapsed().as_secs());
        Ok(())
    }

    /// Prints all verdicts. All programs must have gone on.
    pub(crate) fn must_have_survived(&self) -> Result<()> {
        let mut failed = Vec::new();
        for (name, verdict) in &self.verdicts {
            match verdict {
                Ok(_) => eprintln!("      {name}: goes on"),
                Err(when) => failed.push(format!("{name} {when}")),
            }
        }
        let (count, all) = (failed.len(), self.verdicts.len());
        ensure!(count == 0, "{count} of {all} failed: {}", failed.join(", "));
        Ok(())
    }

    /// Ends the programs on n1 whose names match a pattern of the shell.
    pub(crate) fn end(&self, names: &str) -> Result<()> {
        let find = format!("find /proc/[0-9]*/cwd -lname '*/everyday/{names}' | cut -d / -f 3");
        self.cluster
            .sh(N1, &format!("kill -KILL $({find}); true"))
            .map(drop)
    }
}

/// The accounts of the test machines have no passwords.
fn allow_sudo(cluster: &Cluster, on: Node, user: &str) -> Result<String> {
    let rule = "echo '%sudo ALL=(ALL:ALL) NOPASSWD: ALL' >/etc/sudoers.d/everyday";
    cluster.sh(on, &format!("gpasswd -a {user} sudo && {rule}"))
}

/// Types a block of the guide's "Reboot a server" on n1, and goes on after errors. Prints and returns what it has said.
pub(crate) fn administer(cluster: &Cluster, block: usize) -> Result<String> {
    let began = Instant::now();
    let script = guide::whole_script("## Reboot a server", block)?;
    let script = script.replace("set -e", "exec 2>&1; trap 'echo status $?' ERR");
    let output = cluster.exec_with(N1, &["bash", "-c", &script], b"", LONG)?;
    let said = output.text().trim_end().to_owned();
    let (shown, took) = (said.replace('\n', "\n      | "), began.elapsed().as_secs());
    eprintln!("      | {shown}\n      that took {took} s");
    Ok(said)
}

/// Neither the dry run nor the drain has named a program that stays, or a loss.
pub(crate) fn must_be_safe(said: &str) -> Result<()> {
    let is_foretold = said.contains(" would move, 0 would stay") && !said.contains(" lose");
    ensure!(is_foretold, "a program stays or loses something");
    ensure!(said.ends_with("safe to reboot"), "the drain is not safe");
    Ok(())
}

/// All programs are at home again, and need their host for nothing.
pub(crate) fn must_be_back(said: &str) -> Result<()> {
    ensure!(said.ends_with(" came back to n1"), "not all came back");
    ensure!(!said.contains(" still needs "), "a program needs its host");
    Ok(())
}

/// Gives a machine without systemd its `/home` by NFS, and logins that are no cluster sessions, as after an installation.
fn set_up(cluster: &Cluster, on: Node) -> Result<String> {
    let script = "set -e; modprobe nfsv4
        mount -i -t nfs4 -o vers=4.2,addr=10.77.0.3,clientaddr=0.0.0.0 10.77.0.3:/ /home
        systemd-tmpfiles --create --prefix /run/screen --prefix /run/lock; ssictl logins off";
    cluster.sh(on, script)
}

/// The quick way, without packages and systemd, and so without the service. A power cut stands for the reboot.
pub(super) fn reboot(cluster: &Cluster) -> Result<()> {
    cluster.sh(N3, "ssictl node cordon n3 && chmod 700 /srv/user")?;
    cluster.on_all(&[N1, N2], |on| set_up(cluster, on))?;
    let mut programs = Programs::start(cluster, "user", &ALL.replace(",service", ""))?;
    let drained = administer(cluster, 0)?;

    cluster.kill(N1)?;
    cluster.start(N1)?;
    // It has its original disk again.
    set_up(cluster, N1)?;
    allow_sudo(cluster, N1, "user")?;
    cluster.sh(N1, UPGRADE)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    programs.ask(N2, "after the reboot")?;

    let back = administer(cluster, 1)?;
    // Nothing of them may need n2 any more.
    cluster.kill(N2)?;
    cluster.start(N2)?;
    set_up(cluster, N2)?;
    programs.ask(N1, "after the return")?;
    programs.must_have_survived()?;
    must_be_back(&back)?;
    must_be_safe(&drained)
}
