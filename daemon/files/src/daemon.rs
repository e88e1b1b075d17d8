// SPDX-License-Identifier: MIT OR Apache-2.0

//! Calls the daemon for one request, for as long as its client waits.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use unum_api::INTERFACE;
use unum_api::access::LocateReply;
use unum_api::varlink::{self, Client};

use crate::error::{Error, Result};
use crate::user::{CALLS, Share, User};
use crate::waiter::{self, Calls, Deputy, WRITES, Waiter};

/// How often a request that waits looks at its client.
pub const TICK: Duration = Duration::from_millis(250);
const ANSWER_IN: Duration = Duration::from_secs(60);
/// Longest wait for a daemon that restarts.
const BACK_IN: Duration = Duration::from_secs(5);
/// Longest wait for a thread that has made a request to fall asleep.
const ASLEEP_IN: Duration = Duration::from_secs(2);
/// The answers of these are the same for all local users, so they need no lookup of groups.
const PUBLIC: [&str; 3] = ["Nodes", "Loads", "Locate"];
/// With this, the kernel makes the call again or fails it with `EINTR`, as for any other file. It would reach a program that has
/// no signal.
const ERESTARTSYS: Errno = Errno::from_raw_os_error(512);

/// Is called before each wait. It lets another thread serve the connection, and fails if the client has withdrawn the request.
pub type Yield<'a> = &'a mut dyn FnMut() -> Result<()>;

pub struct Daemon<'a> {
    pub user: Arc<User>,
    before_wait: Yield<'a>,
    share: Option<Share>,
    pub asked: Instant,
    pub deadline: Option<Instant>,
    watch: Option<Watch>,
}

/// The look for the thread of a request that can be interrupted.
struct Watch {
    calls: Calls,
    ino: u64,
    deputy: Option<Deputy>,
    waiters: Option<Vec<Waiter>>,
    ticks: u64,
    was_moving: bool,
}

impl<'a> Daemon<'a> {
    pub fn new(user: &Arc<User>, before_wait: Yield<'a>) -> Self {
        Self {
            user: Arc::clone(user),
            before_wait,
            share: None,
            asked: Instant::now(),
            deadline: Some(Instant::now() + ANSWER_IN),
            watch: None,
        }
    }

    /// From now on the request waits without a deadline, and ends when its thread gets a signal or is to move. The
    /// read of an open file may come from its `deputy`.
    pub fn watch(&mut self, calls: Calls, ino: u64, deputy: Option<&Deputy>) {
        self.deadline = None;
        self.watch = self.user.is_of_mount.then_some(Watch {
            calls,
            ino,
            deputy: deputy.cloned(),
            waiters: None,
            ticks: 0,
            was_moving: false,
        });
    }

    /// The process that has made a watched request, if no other one can have.
    pub fn requester(&mut self) -> Option<u32> {
        let watch = self.watch.as_mut()?;
        // A thread that is still claimed would not be found.
        watch.waiters = None;
        let (calls, ino) = (watch.calls, watch.ino);
        let all = self.waiters(calls, ino).ok()?;
        all.iter().find(|one| one.is_certain).map(|one| one.pid)
    }

    /// The threads that may have made this request. On a busy machine its thread may still wait for a CPU, and `/proc` then
    /// does not show its call.
    pub fn waiters(&mut self, calls: Calls, ino: u64) -> Result<Vec<Waiter>> {
        let began = Instant::now();
        while self.user.is_of_mount && began.elapsed() < ASLEEP_IN {
            self.may_wait()?;
            let all = waiter::find(self.user.uid, calls, ino, self.asked);
            // The writer may be on another node.
            if !all.is_empty() || (calls == WRITES && Deputy::default().find(self.user.uid)) {
                return Ok(all);
            }
            sleep(began.elapsed().min(TICK));
        }
        Ok(Vec::new())
    }

    pub fn may_wait(&mut self) -> Result<()> {
        if self.share.is_none() {
            self.share = Some(CALLS.take(self.user.uid, 1)?);
        }
        if self
            .deadline
            .is_some_and(|deadline| deadline < Instant::now())
        {
            return Err(Error::new(Errno::TIMEDOUT, "ssid does not answer"));
        }
        (self.before_wait)()
    }

    /// Waits a moment.
    pub fn pause(&mut self, time: Duration) -> Result<()> {
        self.may_wait()?;
        sleep(time);
        self.tick()
    }

    fn tick(&mut self) -> Result<()> {
        self.may_wait()?;
        let Some(watch) = &mut self.watch else {
            return Ok(());
        };
        watch.ticks += 1;
        // The signals and moves of a process on another node do not show here. So its read ends soon, and the module there
        // repeats it unless one of them is due.
        if watch.deputy.as_ref().is_some_and(Deputy::waits) {
            // A lost connection to ssid is made again after the first tick.
            return if watch.ticks == 1 {
                Ok(())
            } else {
                Err(Errno::INTR.into())
            };
        }
        // It may have been in a short call of the same kind, or not asleep yet.
        let looks_again = watch.ticks.is_power_of_two();
        watch
            .waiters
            .take_if(|all| !all.iter().all(Waiter::waits) || (all.is_empty() && looks_again));
        let waiters = watch
            .waiters
            .get_or_insert_with(|| waiter::find(self.user.uid, watch.calls, watch.ino, self.asked));
        let is_unexplained = waiters.is_empty() && watch.ticks > 1 && looks_again;
        if is_unexplained
            && watch
                .deputy
                .as_ref()
                .is_some_and(|one| one.find(self.user.uid))
        {
            return Err(Errno::INTR.into());
        }
        let is_due = watch.was_moving || watch.ticks % 4 == 0;
        let is_moving = is_due && waiters.iter().any(|one| is_moving(&self.user, one.pid));
        // The module marks a process a moment before it interrupts its threads.
        let is_stopped = std::mem::replace(&mut watch.was_moving, is_moving) && is_moving;
        match &waiters[..] {
            all if !is_stopped && !all.iter().any(Waiter::has_signal) => Ok(()),
            [one] if is_stopped || one.is_alone() => Err(ERESTARTSYS.into()),
            _ => Err(Errno::INTR.into()),
        }
    }

    /// Makes a call on a new connection.
    pub fn begin(&mut self, method: &str, parameters: Value) -> Result<Client> {
        self.may_wait()?;
        let until = Instant::now() + BACK_IN;
        let mut client = loop {
            match self.user.connect(!PUBLIC.contains(&method), ANSWER_IN) {
                Err(e) if e.is_passing() && Instant::now() < until => self.pause(TICK)?,
                connected => break connected?,
            }
        };
        client.set_timeout(TICK)?;
        if let Some(token) = &self.user.token {
            self.again(
                &mut client,
                "Present",
                json!({ "token": token, "remote": self.user.is_remote }),
            )?;
        }
        client.send(&format!("{INTERFACE}.{method}"), &parameters, Some(true))?;
        Ok(client)
    }

    /// The next reply if there is one within a tick, and whether others follow.
    pub fn poll<T: DeserializeOwned>(&mut self, client: &mut Client) -> Result<Option<(T, bool)>> {
        self.may_wait()?;
        match client.reply() {
            Err(varlink::Error::Timeout) => self.tick().map(|()| None),
            reply => Ok(Some(reply?)),
        }
    }

    pub fn next<T: DeserializeOwned>(&mut self, client: &mut Client) -> Result<(T, bool)> {
        loop {
            if let Some(reply) = self.poll(client)? {
                return Ok(reply);
            }
        }
    }

    /// Makes another call on the same connection.
    pub fn again(&mut self, client: &mut Client, method: &str, parameters: Value) -> Result<()> {
        client.send(&format!("{INTERFACE}.{method}"), &parameters, None)?;
        self.next::<Value>(client).map(drop)
    }

    pub fn ask<T: DeserializeOwned>(&mut self, method: &str, parameters: Value) -> Result<T> {
        let mut client = self.begin(method, parameters)?;
        Ok(self.next(&mut client)?.0)
    }

    pub fn order(&mut self, method: &str, parameters: Value) -> Result<()> {
        self.ask::<Value>(method, parameters).map(drop)
    }
}

/// Whether the module has begun to move a process.
pub fn is_moving(user: &User, pid: u32) -> bool {
    let ask = || -> Result<LocateReply> {
        Ok(user
            .connect(false, 2 * TICK)?
            .ask(&format!("{INTERFACE}.Locate"), &json!({ "pid": pid }))?)
    };
    ask().is_ok_and(|found| found.moving)
}
