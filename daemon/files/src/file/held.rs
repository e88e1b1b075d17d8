// SPDX-License-Identifier: MIT OR Apache-2.0

//! A lock, for as long as its file is open. The file has the fencing token.
//!
//! The holder does not notice if this server dies. The daemon then keeps the lock for its lease (`Linger`), and for as long as
//! the process that has opened it lives (`Guard`).

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use serde_json::{Value, json};
use unum_api::boot_clock::now;
use unum_api::lock::AcquireReply;
use unum_api::varlink::Client;

use super::{Buffer, File};
use crate::daemon::{Daemon, TICK};
use crate::error::{Error, Result, line};
use crate::lock;
use crate::user::{HELD, User};
use crate::waiter::OPENS;
use crate::wire::Flags;

const MAX_WAIT: Duration = Duration::from_hours(24);
/// Nothing can stop the holder of a lost lock, so the lease outlasts an election and a slow restart of the daemon.
const TTL: Duration = Duration::from_secs(30);
const CALL_IN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Held {
    token: u64,
    /// When the last successful renewal was asked for, unless the lock is lost.
    renewed: Arc<Mutex<Option<Duration>>>,
    /// The thread that renews it, until the sender is dropped. The receiver ends when that thread has tried to release it.
    keeper: Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
}

struct Lease {
    user: Arc<User>,
    name: String,
    session: String,
    client: Option<Client>,
    /// A connection whose answer is late. The session would end with its last one.
    late: Option<Client>,
}

fn linger(daemon: &mut Daemon, client: &mut Client) -> Result<()> {
    match daemon.again(client, "Linger", json!({})) {
        // The daemon of 0.3.0 does not know the method.
        Err(e) if e.errno == Errno::IO => Ok(()),
        done => done,
    }
}

impl Lease {
    fn call(&mut self, method: &str, parameters: Value) -> Result<()> {
        let mut stay = || Ok(());
        let mut daemon = Daemon::new(&self.user, &mut stay);
        daemon.deadline = Some(Instant::now() + CALL_IN);
        let mut client = match self.client.take().filter(|client| !client.is_closed()) {
            Some(client) => client,
            None => {
                let mut client = daemon.begin("Resume", json!({ "session": self.session }))?;
                daemon.next::<Value>(&mut client)?;
                linger(&mut daemon, &mut client)?;
                client
            }
        };
        let done = daemon.again(&mut client, method, parameters);
        *(if done.is_ok() {
            &mut self.client
        } else {
            &mut self.late
        }) = Some(client);
        done
    }

    fn keep(&mut self, closed: &mpsc::Receiver<()>, renewed: &Mutex<Option<Duration>>) {
        while closed.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
            let (asked, last) = (now(), lock(renewed).unwrap_or_default());
            if asked < last + TTL / 6
                && self
                    .client
                    .as_ref()
                    .is_some_and(|client| !client.is_closed())
            {
                continue;
            }
            match self.call("Renew", json!({})) {
                Ok(()) => (*lock(renewed), self.late) = (Some(asked), None),
                // After a long outage, the cluster still knows whether it has given the lock on.
                Err(e) if e.reason.is_none() => {}
                Err(e) => {
                    *lock(renewed) = None;
                    *lock(&self.user.last_error) =
                        line(&format!("the lock {} is lost: {}", self.name, e.text));
                    return;
                }
            }
        }
    }

    /// Returns whether the daemon has released the lock, or never will.
    fn release(&mut self) -> bool {
        let done = self.call("Release", json!({ "name": self.name }));
        !done.is_err_and(|e| {
            e.is_passing() || [Errno::TIMEDOUT, Errno::MFILE, Errno::NFILE].contains(&e.errno)
        })
    }
}

impl Held {
    pub(super) fn acquire(daemon: &mut Daemon, name: &str, flags: Flags) -> Result<Self> {
        let share = HELD.take(daemon.user.uid, 1)?;
        let wait_ms = (!flags.has(Flags::NONBLOCK)).then_some(MAX_WAIT.as_millis());
        let parameters =
            json!({ "name": name, "mode": "write", "wait_ms": wait_ms, "ttl_ms": TTL.as_millis() });
        daemon.watch(OPENS, 0, None);
        daemon.deadline = Some(Instant::now() + MAX_WAIT + TTL);
        let mut back_by = Duration::ZERO;
        let (mut asked, reply, mut client) = loop {
            let asked = now();
            let got = daemon
                .begin("Acquire", parameters.clone())
                .and_then(|mut client| {
                    Ok((asked, daemon.next::<AcquireReply>(&mut client)?.0, client))
                });
            match got {
                // A daemon that refuses a connection closes it at once.
                Err(e) if e.errno == Errno::CONNRESET && now() > asked + LOOK_EVERY => {
                    back_by = now() + TTL
                }
                Err(e) if e.is_passing() && now() < back_by => daemon.pause(TICK)?,
                got => break got?,
            }
        };
        // The daemon has renewed the lease during the wait, but does not say when.
        if now() > asked + TTL / 6 {
            asked = now();
            daemon.again(&mut client, "Renew", json!({}))?;
        }
        let opener = daemon.requester();
        let mut lease = Lease {
            user: Arc::clone(&daemon.user),
            name: name.to_owned(),
            session: reply.session,
            client: Some(client),
            late: None,
        };
        drop(lease.call("Linger", json!({})));
        let (releasing, released) = mpsc::channel();
        let ((open, closed), renewed) = (mpsc::channel(), Arc::new(Mutex::new(Some(asked))));
        let told = Arc::clone(&renewed);
        thread::Builder::new().spawn(move || {
            if let Some(pid) = opener {
                drop(lease.call("Guard", json!({ "pid": pid })));
            }
            lease.keep(&closed, &told);
            let mut is_released = lease.release();
            drop(releasing);
            // A guarded lock does not lapse while its opener lives.
            let until = now() + MAX_WAIT;
            while !is_released && opener.is_some() && now() < until {
                sleep(LOOK_EVERY);
                is_released = lease.release();
            }
            drop(share);
        })?;
        Ok(Self {
            token: reply.token,
            renewed,
            keeper: Some((open, released)),
        })
    }

    fn must_hold(&self) -> Result<()> {
        let holds = lock(&self.renewed).is_some_and(|renewed| now() < renewed + TTL);
        holds.then_some(()).ok_or_else(|| {
            Error::new(
                Errno::NOLCK,
                "the lock is lost, or its lease could not be renewed",
            )
        })
    }
}

impl File for Held {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>> {
        self.must_hold()?;
        Ok(Buffer::new(daemon, 0, format!("{}\n", self.token).into())?.part(offset, count))
    }

    fn write(&mut self, _: &mut Daemon, _: u64, _: &[u8]) -> Result<()> {
        self.must_hold()
    }

    fn close(&mut self, daemon: &mut Daemon) -> Result<()> {
        let released = self.keeper.take().map(|keeper| keeper.1);
        daemon.may_wait()?;
        if let Some(released) = released {
            let _ = released.recv();
        }
        Ok(())
    }
}
