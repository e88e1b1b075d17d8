// SPDX-License-Identifier: MIT OR Apache-2.0

//! Brings this machine into line with the record of a volume, again and again.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{Sender, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use unum_volume::{Disk, Phase, Record, Report, SiteRole, View};

use crate::answer::{answer, can_mount};
use crate::cluster;
use crate::drbd::{self, Drbd};
use crate::machine::{Machine, Unit};
use crate::mount::{self, Probe};
use crate::pair::Pair;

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
    let files = "engine settings key secret next.key next.secret begun device block place formatted was-ready has-failed covers aside has-moved is-new mount.new mount.error";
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
            self.probe.usage().map(|usage| usage.1),
        )
    }

    fn tell(&mut self, is_busy: bool) {
        let report = &mut self.report;
        (report.id, report.since, report.is_busy) = (self.view.record.id, self.view.since, is_busy);
        report.trouble.take_if(|_| is_busy);
        drop(self.reports.send((self.view.clone(), report.clone())));
    }

    /// Returns whether nothing is left to do.
    fn pass(&mut self) -> Result<bool> {
        self.view = View::read(&self.machine.name).unwrap_or_else(|| self.view.clone());
        self.is_applied &= !self.machine.configure(&self.view)?;
        let (question, phase) = (self.view.record.question.clone(), self.view.record.phase);
        if question.as_ref().map(|question| question.0)
            != self.report.answer.as_ref().map(|answer| answer.to)
        {
            self.tell(question.is_some());
            self.report.answer =
                question.map(|question| answer(&self.machine, &self.view, &question));
        }
        let is_settled = match phase {
            Phase::Checking => true,
            Phase::Making => self.hold()?,
            Phase::Ready => {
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
        Ok(is_settled)
    }

    fn pass_on(&self) -> Result<()> {
        if self.view.site != Some(SiteRole::Gateway) {
            return self.machine.remove(Unit::Gateway);
        }
        if !self.machine.is_installed(Unit::Gateway) {
            self.machine.engine(&["needs", "socat", "socat"])?;
            self.machine.install(Unit::Gateway, true)?;
            self.machine.start(Unit::Gateway)?;
        }
        Ok(())
    }

    /// Before the first mount, the files that this machine has there make way.
    fn set_aside(&self) -> Result<()> {
        if !self.machine.has("aside") {
            can_mount(&self.machine, &self.view)?;
            self.machine.engine(&["set_aside"])?;
        }
        Ok(())
    }

    fn mount(&mut self) -> Result<bool> {
        let (machine, record) = (&self.machine, &self.view.record);
        self.report.usage = self.probe.usage();
        self.report.is_mounted = false;
        // The site may have mounted it.
        if machine.has("aside") || !mount::is_mounted(record)? {
            self.set_aside()?;
            machine.install(Unit::Mount, true)?;
        }
        self.report.is_mounted = self.report.usage.is_some();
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
        ) = Default::default();
        let (machine, view) = (&self.machine, &self.view);
        if machine.copy(view, "key").is_none() {
            if let Some(record) = renumbered(view, &machine.read("key").unwrap_or_default()) {
                return cluster::write(view, &record).map(|()| false);
            }
            machine.remove(Unit::Server)?;
            machine.remove(Unit::Disk)?;
            if view.record.copy_on(view.own).is_none() {
                return Ok(true);
            }
            ensure!(
                machine.copy(view, "next.key").is_some(),
                "it has lost its copy: see `ssictl volume repair`"
            );
            machine.engine(&["make_copy"])?;
        }
        let is_single = view.record.copies.len() == 1;
        if is_single {
            self.set_aside()?;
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
            return applied.map(|()| true);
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
        if view.record.phase == Phase::Making {
            return self.make(drbd);
        }
        if !machine.has("was-ready") {
            machine.engine(&["mark", "was-ready"])?;
        }
        let result = self.pair.tend(machine, view, drbd);
        self.report.serves = machine.serves() && !drbd.is_frozen;
        applied.and(result)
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
            self.set_aside()?;
            self.tell(true);
            self.unmade = self
                .machine
                .engine(&["format"])
                .err()
                .map(|e| e.to_string());
        }
        if let Some(why) = &self.unmade {
            self.machine.engine(&["give_up"])?;
            bail!("the files cannot be copied: {why}");
        }
        cluster::write(
            &self.view,
            &Record {
                phase: Phase::Ready,
                ..self.view.record.clone()
            },
        )
        .map(|()| false)
    }

    fn remove(&mut self) -> Result<()> {
        // A further attempt is no progress, or the command would wait for ever.
        if self.removing.replace(self.view.record.phase) != Some(self.view.record.phase) {
            self.tell(true);
        }
        let (machine, record) = (&self.machine, &self.view.record);
        [Unit::Gateway, Unit::Mount, Unit::Server, Unit::Disk]
            .into_iter()
            .try_for_each(|unit| machine.remove(unit))?;
        let (mut notes, holds) = (Vec::new(), machine.copy(&self.view, "key").is_some());
        if holds && record.phase == Phase::Deleting {
            machine.engine(&["delete_data"])?;
        } else if holds {
            let is_behind = record.alone.is_some_and(|node| node != self.view.own);
            notes.push(format!(
                "{} stays in {}",
                if is_behind {
                    "a stale copy"
                } else {
                    "the data"
                },
                machine
                    .path("device")
                    .read_link()
                    .unwrap_or(record.from.clone().into())
                    .display()
            ));
        }
        // Files that were copied into the volume are out of date by now.
        let is_stale =
            machine.has("formatted") && machine.has("was-ready") && record.from == record.mount;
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
