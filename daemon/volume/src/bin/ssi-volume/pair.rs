// SPDX-License-Identifier: MIT OR Apache-2.0

//! Carries out what is decided about one of two copies.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use unum_volume::{Disk, Record, View};

use crate::cluster;
use crate::decide::{Seen, Step, verdict};
use crate::drbd::{Drbd, device};
use crate::machine::{Machine, Unit, output};

/// After two failed starts, a server leaves the other copy its turn.
const RETRY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Pair {
    /// Connection and roles, and since when they are so.
    roles: Option<([bool; 4], Instant)>,
    /// The revision of the record for which this node has made way.
    yielded: Option<u64>,
    was_equal: bool,
    failures: u32,
    failed: Option<(Instant, String)>,
}

impl Pair {
    /// Returns whether all is as it should be. An error also says what this node waits for.
    pub fn tend(&mut self, machine: &Machine, view: &View, drbd: Drbd) -> Result<bool> {
        let (record, roles) = (
            &view.record,
            [
                drbd.is_connected,
                drbd.is_primary,
                drbd.peer_is_primary,
                drbd.is_frozen,
            ],
        );
        let other = record.other_than(view.own).context("it has one copy")?.node;
        self.roles.take_if(|before| before.0 != roles);
        self.was_equal = drbd.is_in_sync() || self.was_equal && drbd.is_connected;
        if drbd.is_in_sync() {
            drop(std::fs::remove_file(machine.path("has-failed")));
        }
        let seen = Seen {
            own: view.own,
            other,
            other_is_alive: view.members.get(&other).is_some_and(|member| member.1),
            drbd,
            serves: machine.serves(),
            lasted_s: self
                .roles
                .get_or_insert((roles, Instant::now()))
                .1
                .elapsed()
                .as_secs(),
            was_equal: self.was_equal,
            has_yielded: self.yielded == Some(view.revision),
        };
        let hushed = machine.hush(drbd.is_frozen);
        let (next, step) = (seen.amended(record), seen.step(record));
        let is_noted = next == *record;
        if !is_noted {
            cluster::propose(view, next);
        }
        match step {
            Step::Rest => return hushed.map(|()| is_noted && drbd.synced.is_none()),
            Step::Wait(why) => bail!(why),
            Step::Serve => self.serve(machine, view, drbd)?,
            Step::Yield => {
                self.yielded = Some(view.revision);
                machine.stop(Unit::Server)?;
            }
            Step::Abandon => machine.stop(Unit::Disk)?,
            Step::Connect => {
                let has_lost = !drbd.is_primary
                    && cluster::confirmed(view).is_ok_and(|now| now.record.alone == Some(other));
                let resource = format!("unum-{}", machine.name);
                let mut words = vec!["drbdadm", "connect", &resource];
                if has_lost {
                    words.insert(2, "--discard-my-data");
                }
                output("300", &words)?;
                sleep(Duration::from_secs(1));
            }
        }
        eprintln!("done: {step:?}, at {drbd:?}");
        Ok(false)
    }

    fn serve(&mut self, machine: &Machine, view: &View, drbd: Drbd) -> Result<()> {
        if let Some((_, why)) = self
            .failed
            .as_ref()
            .filter(|last| self.failures > 1 && last.0.elapsed() < RETRY)
        {
            bail!("{why}");
        }
        if drbd.peer_disk == Disk::Unknown {
            cluster::confirmed(view).context("it cannot tell whether its copy is the newer one")?;
        }
        let started = machine.start(Unit::Server);
        self.failed = started
            .as_ref()
            .err()
            .map(|e| (Instant::now(), e.to_string()));
        self.failures = if started.is_ok() {
            0
        } else {
            self.failures.saturating_add(1)
        };
        started
    }
}

/// DRBD asks whether this copy may go on alone. A server asks only once, so its question stays open for as long as it is frozen.
pub fn fence(view: &View) -> Result<()> {
    let machine = Machine::of(view);
    ask_for_verdict(&machine, view)?;
    // DRBD would go on by itself after the answer, but on that path Linux 7.3 sleeps in an RCU critical section.
    if Drbd::of(&machine.name).is_ok_and(|drbd| drbd.is_frozen && drbd.disk == Disk::UpToDate) {
        drop(output(
            "300",
            &["drbdsetup", "resume-io", &device(&view.record)],
        ));
    }
    drop(machine.hush(false));
    Ok(())
}

fn ask_for_verdict(machine: &Machine, view: &View) -> Result<()> {
    loop {
        if let Ok(now) = cluster::confirmed(view) {
            machine
                .copy(&now, "key")
                .context("this copy was replaced")?;
            let may_be_behind = machine.has("has-failed") && now.record.alone != Some(now.own);
            ensure!(
                !may_be_behind && !machine.disk_is("abandoned"),
                "its disk has failed"
            );
            // An equal record is written too: a new revision stops an attempt to clear the verdict.
            if cluster::write(
                &now,
                &verdict(&now.record, now.own).context("the other copy goes on")?,
            )
            .is_ok()
            {
                return Ok(());
            }
        }
        if Drbd::of(&view.record.name).is_ok_and(|drbd| !drbd.is_frozen) {
            bail!("there is no verdict");
        }
        sleep(Duration::from_secs(1));
    }
}

/// If the server shuts down, the other copy need not wait for its turn.
pub fn leave(view: &View) -> Result<()> {
    if let Some(other) = view
        .record
        .other_than(view.own)
        .filter(|_| Machine::of(view).serves())
        && output(
            "30",
            &["systemctl", "show", "--value", "--property=SystemState"],
        )? == "stopping"
    {
        cluster::write(
            view,
            &Record {
                wanted: Some(other.node),
                ..view.record.clone()
            },
        )?;
    }
    Ok(())
}
