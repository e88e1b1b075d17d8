// SPDX-License-Identifier: MIT OR Apache-2.0

//! Brings this machine into line with the record of a volume, again and again.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{Sender, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use unum_volume::{Disk, FIRST_FORMAT, Phase, Record, Report, SiteRole, View};

use crate::answer::{answer, can_mount, must_have_packages, reach_server};
use crate::drbd::{self, Drbd};
use crate::health::Watch;
use crate::job::{Control, Job};
use crate::machine::{Machine, Unit};
use crate::mount::{self, Probe};
use crate::pair::Pair;
use crate::survey::Survey;
use crate::{cluster, files, room};

/// How often it looks for news.
const TICK: Duration = Duration::from_millis(500);
/// The time between two passes without news: while something is to be done, and otherwise.
const PAUSES: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(60)];

struct Agent {
    machine: Machine,
    view: View,
    report: Report,
    reports: Sender<(View, Report)>,
    probe: Probe,
    pair: Pair,
    watch: Watch,
    job: Option<Job>,
    /// Until DRBD is watched.
    wake: Option<SyncSender<()>>,
    /// Whether the running engines know the present members.
    is_applied: bool,
    /// Why the file system could not be made. That is not tried again and again.
    unmade: Option<String>,
    /// The phase in which it has last tried to remove the volume.
    removing: Option<Phase>,
    /// When the mount was last looked after.
    mounted: Option<Instant>,
}

/// Runs until the volume is removed.
pub fn run(view: View) -> Result<()> {
    let ((wake, woken), (reports, reporter)) = (sync_channel(1), cluster::reporter());
    let (machine, probe) = (Machine::of(&view), Probe::start(view.record.mount.clone()));
    let (report, pair) = Default::default();
    let mut agent = Agent {
        watch: Watch::start(&machine),
        job: None,
        machine,
        view,
        report,
        reports,
        probe,
        pair,
        wake: Some(wake),
        is_applied: false,
        unmade: None,
        removing: None,
        mounted: None,
    };
    loop {
        let news = agent.news();
        let result = agent.pass();
        let trouble = result
            .as_ref()
            .err()
            .map(|e| String::from_iter(format!("{e:#}").chars().take(400)));
        if let Some(text) = trouble.as_ref().filter(|_| trouble != agent.report.trouble) {
            eprintln!("{text}");
        }
        agent.report.trouble = trouble;
        agent.tell(false);
        if agent.view.revision == 0 && result.is_ok() {
            break;
        }
        let until = Instant::now() + PAUSES[usize::from(result.unwrap_or(false))];
        while agent.news() == news && Instant::now() < until && woken.recv_timeout(TICK).is_err() {}
    }
    drop(agent.reports);
    drop(reporter.join());
    cluster::withdraw_report(&agent.view);
    erase(&agent.machine)
}

/// Removes all files of the volume but its data. When the view has gone, `ssid` may bring that of another one.
fn erase(machine: &Machine) -> Result<()> {
    drop(fs::remove_file(machine.agent_link()));
    drop(fs::remove_dir_all(machine.path("nfs")));
    drop(fs::remove_dir(machine.path("mnt")));
    drop(fs::remove_dir(machine.path("partition")));
    let files = "engine settings key secret next.key next.secret begun device block place formatted was-ready has-failed covers aside has-moved is-new is-local mount.new mount.error";
    files
        .split(' ')
        .for_each(|file| drop(fs::remove_file(machine.path(file))));
    fs::remove_file(View::path(&machine.name))?;
    drop(fs::remove_dir(machine.path("")));
    Ok(())
}

/// The record for a machine that had left with its copy, and has joined again under another number.
fn renumbered(view: &View, key: &str) -> Option<Record> {
    let mut record = view.record.clone();
    let old = std::mem::replace(
        &mut record.copies.iter_mut().find(|copy| copy.key == key)?.node,
        view.own,
    );
    for node in record
        .alone
        .iter_mut()
        .chain([&mut record.server])
        .filter(|node| **node == old)
    {
        *node = view.own;
    }
    (!view.members.contains_key(&old) && record.fault().is_none()).then_some(record)
}

impl Agent {
    fn news(&self) -> impl PartialEq + use<> {
        (
            fs::read(View::path(&self.machine.name)).ok(),
            self.machine.serves(),
            self.machine.is_hushed(),
            self.probe.usage(),
            self.job.as_ref().map(Job::has_ended),
            self.watch.news(&self.machine),
        )
    }

    fn tell(&mut self, is_busy: bool) {
        let report = &mut self.report;
        (report.id, report.since) = (self.view.record.id, self.view.since);
        report.generation = self.view.record.generation;
        report.is_busy = is_busy || self.job.as_ref().is_some_and(|job| job.is_long);
        report.progress = self.job.as_ref().and_then(Job::progress);
        report.trouble.take_if(|_| is_busy);
        drop(self.reports.send((self.view.clone(), report.clone())));
    }

    /// Has a job work on the present question, and on no other.
    fn attend(&mut self) {
        let question = self.view.record.question.clone();
        let is_asked = |number| question.as_ref().is_some_and(|one| one.0 == number);
        if let Some(job) = self.job.take_if(|job| job.has_ended()) {
            self.report.answer = Some(job.answer());
        }
        self.report.answer.take_if(|answer| !is_asked(answer.to));
        if let Some(job) = self.job.as_ref().filter(|job| !is_asked(job.number)) {
            job.cancel();
            self.job.take_if(|job| !job.is_long);
        }
        if let (Some(question), None, None) = (question, &self.job, &self.report.answer) {
            let (machine, view, asked) =
                (self.machine.clone(), self.view.clone(), question.clone());
            let work = move |control: &Control| answer(&machine, &view, &asked, control);
            self.job = Some(Job::start(&question, work));
        }
    }

    /// Returns whether nothing is left to do.
    fn pass(&mut self) -> Result<bool> {
        self.view = View::read(&self.machine.name).unwrap_or_else(|| self.view.clone());
        self.is_applied &= !self.machine.configure(&self.view)?;
        self.attend();
        let phase = self.view.record.phase;
        if phase != Phase::Trying {
            files::unprotect(&self.machine, &self.view.record)?;
        }
        let is_settled = match phase {
            Phase::Checking => true,
            Phase::Making => self.hold()?,
            Phase::Trying => self.pass_on().and(self.hold())?,
            Phase::Ready => {
                // Files that were copied out of the volume are out of date as soon as it is mounted again.
                drop(fs::remove_file(self.machine.path("is-local")));
                let (held, mounted) = (self.hold(), self.mount());
                self.pass_on()?;
                held? & mounted?
            }
            Phase::Unmounting => {
                drop(self.hold());
                self.machine.remove(Unit::Mount).map(|()| true)?
            }
            Phase::Removing | Phase::Deleting if self.report.done == phase => true,
            Phase::Removing | Phase::Deleting => self.remove().map(|()| true)?,
        };
        self.report.done = phase;
        Ok(is_settled && self.job.is_none())
    }

    fn pass_on(&self) -> Result<()> {
        if self.view.site != Some(SiteRole::Gateway) {
            return self.machine.remove(Unit::Gateway);
        }
        if !self.machine.is_installed(Unit::Gateway) {
            must_have_packages(&self.view, false)?;
            self.machine.install(Unit::Gateway, true)?;
            self.machine.start(Unit::Gateway)?;
        }
        Ok(())
    }

    /// Before the first mount, the files that this machine has there make way. With `needs_server`, they stay until that answers.
    fn set_aside(&self, needs_server: bool) -> Result<()> {
        if !self.machine.has("aside") {
            if let Some(why) = &self.view.obstacle {
                bail!("{why}");
            }
            can_mount(&self.machine, &self.view)?;
            if needs_server {
                reach_server(&self.machine, &self.view)?;
            }
            self.machine.engine(&["set_aside"])?;
        }
        Ok(())
    }

    fn mount(&mut self) -> Result<bool> {
        let (machine, record) = (&self.machine, &self.view.record);
        let usage = self.probe.usage();
        self.report.usage = usage.map(|usage| usage[0]);
        self.report.inodes = usage.map(|usage| usage[1]).filter(|inodes| inodes.0 > 0);
        self.report.is_mounted = false;
        // The site may have mounted it.
        if machine.has("aside") || !mount::is_mounted(record)? {
            // A node that has joined later may not reach the server. The record of a restored backup may have none.
            self.set_aside(self.report.done != Phase::Trying)?;
            machine.install(Unit::Mount, true)?;
        }
        self.report.is_mounted = usage.is_some();
        self.report.is_waiting = usage.is_none();
        let aside = format!("{}.local", record.mount);
        self.report.notes = Vec::from_iter(
            (machine.has("has-moved") && Path::new(&aside).exists())
                .then(|| format!("what it had in {} before is in {aside}", record.mount)),
        );
        self.report.notes.extend(machine.has("covers").then(|| {
            format!(
                "the mount covers files that were written to {} while it was missing",
                record.mount
            )
        }));
        if self.report.is_mounted {
            return Ok(true);
        }
        if machine.is_installed(Unit::Mount)
            && self
                .mounted
                .is_none_or(|last| last.elapsed() > 5 * PAUSES[0])
        {
            self.mounted = Some(Instant::now());
            machine.engine(&["remount"])?;
        }
        machine
            .read("mount.error")
            .map_or(Ok(false), |said| bail!(said))
    }

    /// Looks after the copy of this node.
    fn hold(&mut self) -> Result<bool> {
        (
            self.report.serves,
            self.report.disk,
            self.report.is_connected,
            self.report.synced,
            self.report.differing,
        ) = Default::default();
        self.report.health = self.watch.health(&self.machine);
        let (machine, view) = (&self.machine, &self.view);
        if machine.copy(view, "key").is_none() {
            if let Some(record) = renumbered(view, &machine.read("key").unwrap_or_default()) {
                return cluster::write(view, &record).map(|()| false);
            }
            machine.remove(Unit::Server)?;
            machine.remove(Unit::Disk)?;
            let Some(copy) = view.record.copy_on(view.own) else {
                return Ok(true);
            };
            ensure!(
                machine.copy(view, "next.key").is_some(),
                "it has lost its copy: see `ssictl volume repair`"
            );
            if view.record.copies.len() == 2 && machine.copy(view, "begun").is_none() {
                room::for_copy(machine, &view.record, copy)?;
            }
            machine.engine(&["make_copy"])?;
        }
        let is_single = view.record.copies.len() == 1;
        if is_single && view.record.is_stopped {
            self.report.disk = Disk::UpToDate;
            return machine.remove(Unit::Server).map(|()| true);
        }
        // Files that are shared where they are do not move.
        if is_single && view.record.from == view.record.mount {
            self.set_aside(false)?;
        }
        machine.install(Unit::Server, is_single)?;
        if !is_single {
            machine.install(Unit::Disk, true)?;
        }
        if machine.disk_is("abandoned") {
            machine.stop(Unit::Disk)?;
        }
        if is_single && !machine.serves() || !is_single && !machine.disk_is("ready") {
            machine.start(if is_single { Unit::Server } else { Unit::Disk })?;
        }
        let applied = if self.is_applied {
            Ok(())
        } else {
            machine.engine(&["apply"]).map(drop)
        };
        self.is_applied = applied.is_ok();
        if is_single {
            (self.report.serves, self.report.disk) = (true, Disk::UpToDate);
            return applied.and(self.watch.tend(machine, view, None));
        }
        if let Some(wake) = self.wake.take() {
            drbd::watch(&machine.name, wake);
        }
        let drbd = Drbd::of(&machine.name)?;
        (
            self.report.disk,
            self.report.is_connected,
            self.report.synced,
        ) = (drbd.disk, drbd.is_connected, drbd.synced);
        self.report.differing = drbd.differing_kib * 1024;
        if view.record.phase == Phase::Making {
            return self.make(drbd);
        }
        // Some file systems cannot reserve room.
        drop(room::fill_holes(machine));
        if view.record.phase != Phase::Trying && !machine.has("was-ready") {
            machine.engine(&["mark", "was-ready"])?;
        }
        let result = self.pair.tend(machine, view, drbd);
        let watched = self.watch.tend(machine, view, Some(drbd));
        self.report.serves = machine.serves() && !drbd.is_frozen;
        applied?;
        Ok(result? & watched?)
    }

    fn format(&self) -> Result<()> {
        let record = &self.view.record;
        let files = Survey::of(record.from.as_ref(), &Control::default())?.files;
        let (inodes, mut words) = ((2 * files).to_string(), vec!["format"]);
        // mkfs.ext4 expects files of 16 KiB.
        if 2 * files >= record.bytes / 16384 {
            words.extend(["-N", &inodes]);
        }
        if record.format == FIRST_FORMAT {
            self.set_aside(false)?;
        } else {
            words.extend(["-O", "quota"]);
        }
        self.machine.engine(&words).map(drop)
    }

    fn make(&mut self, drbd: Drbd) -> Result<bool> {
        if self.view.record.server != self.view.own {
            return Ok(true);
        }
        if !self.machine.has("formatted") && self.unmade.is_none() {
            ensure!(
                drbd.is_connected,
                "it does not reach the other copy at UDP port {}",
                570 + u32::from(self.view.record.slot)
            );
            self.tell(true);
            self.unmade = self.format().err().map(|e| e.to_string());
        }
        if let Some(why) = &self.unmade {
            self.machine.engine(&["give_up"])?;
            bail!("the files cannot be copied: {why}");
        }
        let phase = match self.view.record.format {
            FIRST_FORMAT => Phase::Ready,
            _ => Phase::Trying,
        };
        cluster::write(
            &self.view,
            &Record {
                phase,
                ..self.view.record.clone()
            },
        )
        .map(|()| false)
    }

    fn remove(&mut self) -> Result<()> {
        ensure!(self.job.is_none(), "it waits for the end of its last job");
        // A further attempt is no progress, or the command would wait for ever.
        if self.removing.replace(self.view.record.phase) != Some(self.view.record.phase) {
            self.tell(true);
        }
        let (machine, record) = (&self.machine, &self.view.record);
        [Unit::Gateway, Unit::Mount, Unit::Server, Unit::Disk]
            .into_iter()
            .try_for_each(|unit| machine.remove(unit))?;
        let mut notes = Vec::new();
        let place = machine.copy(&self.view, "key").map(|copy| {
            // A name like /dev/sdb may be another disk by now.
            let link = machine.path("device").read_link().ok();
            let link = link.filter(|link| link.starts_with("/dev"));
            link.map_or(record.place_of(copy), |link| link.display().to_string())
        });
        if let Some(place) = place.as_ref().filter(|_| record.phase == Phase::Deleting) {
            machine.engine(&["delete_data"])?;
            notes.push(format!("the data in {place} is deleted"));
        } else if let Some(place) = place {
            let is_behind = record.alone.is_some_and(|node| node != self.view.own);
            notes.push(format!(
                "{} stays in {place}",
                if is_behind {
                    "a stale copy"
                } else {
                    "the data"
                }
            ));
        }
        // Files that were copied into the volume are out of date by now.
        let is_stale =
            machine.has("formatted") && machine.has("was-ready") && record.from == record.mount
                || machine.has("is-local");
        if machine.has("has-moved") && (is_stale || machine.engine(&["put_back"]).is_err()) {
            let place = if Path::new(&record.mount).join(".unum-local").exists() {
                "/.unum-local"
            } else {
                ".local"
            };
            notes.push(format!(
                "what it had in {0} before stays in {0}{place}",
                record.mount
            ));
        }
        machine.engine(&["forget"])?;
        self.report = Report {
            notes,
            ..Report::default()
        };
        Ok(())
    }
}
