// SPDX-License-Identifier: MIT OR Apache-2.0

//! The orders that are written to the files of nodes and processes, one with each write.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use serde_json::json;
use unum_api::access::signal_number;
use unum_api::admin::DrainReply;
use unum_api::varlink::Client;
use unum_api::{ChooseReply, MigrateReply};

use crate::daemon::{Daemon, is_moving};
use crate::error::{Error, Result, line};
use crate::lock;
use crate::place::{self, Place};
use crate::waiter::WRITES;

const MAX_BYTES: usize = 256;
/// Longest silence of the daemon in a move or a drain.
const REPORTS_IN: Duration = Duration::from_mins(20);
/// The module waits three seconds for a thread.
const STOPPED_IN: Duration = Duration::from_secs(2);
const MOMENT: Duration = Duration::from_millis(50);

/// What a file takes.
pub(super) fn words(place: &Place) -> &'static str {
    match place {
        Place::NodeControl(_) => "cordon, uncordon, drain",
        Place::Control(_) => "stop, start, kill, signal SIGNAL, move NODE, pin, unpin",
        _ => "NODE, best",
    }
}

pub(super) fn obey(daemon: &mut Daemon, place: &Place, text: &str) -> Result<()> {
    let wrong = || {
        Error::new(
            Errno::INVAL,
            format!("that file takes one of: {}", words(place)),
        )
    };
    let mut signal = |pid, name| {
        daemon.order("Signal", json!({ "pid": pid, "signal": signal_number(name).map_err(|why| Error::new(Errno::INVAL, why))? }))
    };
    match (place, &Vec::from_iter(text.split_whitespace())[..]) {
        _ if text.len() > MAX_BYTES => Err(wrong()),
        // Some programs write the end of the line apart.
        (_, []) => Ok(()),
        (Place::Control(pid), ["stop"]) => signal(pid, "STOP"),
        (Place::Control(pid), ["start"]) => signal(pid, "CONT"),
        (Place::Control(pid), ["kill"]) => signal(pid, "KILL"),
        (Place::Control(pid), ["signal", name]) => signal(pid, name),
        (Place::Control(pid), [word @ ("pin" | "unpin")]) if !daemon.user.is_remote => {
            daemon.order("Pin", json!({ "pid": pid, "pinned": *word == "pin" }))
        }
        (Place::Control(pid), ["move", to]) | (Place::Host(pid), [to]) => {
            match migrate(daemon, place, *pid, to) {
                Err(e) if e.is("already-there") => Ok(()),
                moved => moved,
            }
        }
        (Place::NodeControl(id), [word @ ("cordon" | "uncordon")]) => daemon.order(
            "Cordon",
            json!({ "node": id.to_string(), "cordoned": *word == "cordon" }),
        ),
        (Place::NodeControl(id), ["drain"]) => drain(daemon, place, *id),
        _ => Err(wrong()),
    }
}

/// A writer that is to move itself cannot be stopped within its write. So it gets its answer when all checks have passed and the
/// module waits for it: it then stops on its way out of the kernel, and executes its next instruction on the target.
fn migrate(daemon: &mut Daemon, place: &Place, pid: u32, to: &str) -> Result<()> {
    let mut to = to.to_owned();
    if to == "best" {
        let all = daemon
            .ask::<ChooseReply>("Choose", json!({ "pid": pid }))?
            .considered;
        to = all.first().ok_or(Errno::BUSY)?.node.to_string();
    }
    let itself = daemon
        .waiters(WRITES, place.ino())?
        .iter()
        .find(|one| one.descends_from(pid))
        .map(|one| one.pid);
    let mut client = daemon.begin("Migrate", json!({ "pid": pid, "to": to }))?;
    daemon.deadline = Some(Instant::now() + REPORTS_IN);
    while let (MigrateReply { phase, .. }, true) = daemon.next(&mut client)? {
        if let Some(writer) = itself.filter(|_| phase.as_deref() == Some("moving")) {
            return let_go(daemon, client, writer);
        }
    }
    Ok(())
}

fn let_go(daemon: &mut Daemon, mut client: Client, writer: u32) -> Result<()> {
    client.set_timeout(MOMENT)?;
    let (until, mut is_awaited) = (Instant::now() + STOPPED_IN, false);
    while !is_awaited {
        is_awaited = is_moving(&daemon.user, writer) || Instant::now() > until;
        if let Some((_, false)) = daemon.poll::<MigrateReply>(&mut client)? {
            return Ok(());
        }
    }
    let user = Arc::clone(&daemon.user);
    client.set_timeout(REPORTS_IN)?;
    thread::Builder::new().spawn(move || {
        let last = std::iter::repeat_with(|| client.reply::<MigrateReply>())
            .find(|reply| !matches!(reply, Ok((_, true))));
        if let Some(Err(e)) = last {
            *lock(&user.last_error) = line(&Error::from(e).text);
        }
    })?;
    Ok(())
}

/// A write cannot show warnings, so the drain is strict.
fn drain(daemon: &mut Daemon, place: &Place, id: u32) -> Result<()> {
    let is_own = place::nodes(daemon)?
        .iter()
        .any(|n| n.id == id && n.state == "self");
    let writers = is_own.then(|| daemon.waiters(WRITES, place.ino()));
    let spare = writers.transpose()?.and_then(|all| Some(all.first()?.pid));
    let mut client = daemon.begin(
        "Drain",
        json!({ "node": id.to_string(), "strict": true, "spare": spare }),
    )?;
    let (mut harm, mut continues) = (None, true);
    while continues {
        daemon.deadline = Some(Instant::now() + REPORTS_IN);
        let reply: DrainReply;
        (reply, continues) = daemon.next(&mut client)?;
        harm = harm.or(reply.warning).or(reply.loss).or(reply
            .program
            .filter(|one| one.to.is_none())
            .map(|one| format!("process {} stays", one.pid)));
    }
    harm.map_or(Ok(()), |text| Err(Error::new(Errno::BUSY, text)))
}
