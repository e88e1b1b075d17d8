// SPDX-License-Identifier: MIT OR Apache-2.0

//! The audit log: which nodes were admitted or rejected, and who moved which process. It is a chain of records
//! ([`unum_api::audit::chain`]) on the disk of this node.
//!
//! The log is a directory of files, each named after the number of its first record. When a file is full, a new one is
//! started and the oldest is deleted. A separate thread writes and syncs the records, so nothing waits for the disk.
//! Records that cannot be written are counted. So are those beyond the rate limits, which keep others from filling the
//! disk. The next record contains that number.

mod recent;
mod writer;

use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use unum_api::audit::files::failed;
use unum_state::hlc::Stamp;

use crate::base::clock::Clock;
use crate::base::rate_limit::Limit;
use recent::Recent;
use writer::Writer;

pub use unum_api::audit::Error;

/// Maximum number of records that wait to be written.
const MAX_WAITING: usize = 1024;
/// Rate limit for records that others can cause without any cost to them: at most this many at once,
const BURST: u32 = 100;
/// and then one in this many milliseconds.
const PACE_MS: u64 = 250;
/// Maximum length of a text in a record. Longer texts are truncated.
const MAX_TEXT_BYTES: usize = 512;
/// When the daemon stops, it waits at most this long for the last records to be written.
const CLOSE_IN: Duration = Duration::from_secs(5);

/// An event in the audit log. The names of events and fields are stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event {
    /// The daemon has started.
    Started {
        /// Version of the daemon.
        version: &'static str,
    },
    /// The daemon was told to stop.
    Stopped,
    /// The daemon was told to read its configuration and certificates again.
    Reloaded {
        /// `done`, or the reason why it failed.
        outcome: String,
    },
    /// A node was authenticated.
    NodeAdmitted {
        /// Number of the node.
        peer: u16,
        /// Address of the other end of the connection.
        addr: String,
        /// Purpose of the connection.
        purpose: &'static str,
        /// Whether the other node made the connection.
        incoming: bool,
    },
    /// A connection was rejected, or did not lead to the expected node.
    ConnectionRefused {
        /// Address of the other end of the connection.
        addr: String,
        /// Whether the other side made the connection.
        incoming: bool,
        /// The reason.
        why: String,
    },
    /// A machine tried to join the cluster.
    Join {
        /// Address from which it connected.
        from: String,
        /// Address of its daemon, as the machine reports it.
        addr: String,
        /// The node that the machine has become, or the reason why it was refused.
        outcome: String,
    },
    /// A user requested an administrative action on the cluster.
    Governed {
        /// ID of the user.
        uid: u32,
        /// The requested action.
        action: &'static str,
        /// Object of the action, for example a node.
        subject: String,
        /// `done`, or the reason why it was refused.
        outcome: String,
    },
    /// This node has lost contact to the majority and is fenced off, or has contact again.
    Isolated {
        /// Whether it is fenced off.
        isolated: bool,
    },
    /// There is a change in what slows this node down more than usual, and more than other nodes.
    Load {
        /// Description for people; empty if everything is as usual again.
        unusual: String,
    },
    /// The cluster declared a node dead, possibly this one.
    DeclaredDead {
        /// Number of the node.
        peer: u16,
        /// The epoch in which the liveness epoch of the node had begun.
        since: u64,
    },
    /// This node saw another node commit an offence.
    Offence {
        /// Number of the other node.
        peer: u16,
        /// Code of the offence, see [`unum_state::misbehaviour::Offence`].
        offence: &'static str,
    },
    /// A node accuses another node of an offence. This node may be either of them.
    Accused {
        /// Number of the accused node.
        peer: u16,
        /// Number of the accusing node.
        by: u16,
        /// Code of the offence.
        offence: &'static str,
    },
    /// A node was quarantined because most other nodes accuse it. It cannot come back until it is pardoned.
    Quarantined {
        /// Number of the node.
        peer: u16,
    },
    /// An administrator pardoned a node.
    Pardoned {
        /// Number of the node.
        peer: u16,
    },
    /// A node that had been declared dead came back.
    CameBack {
        /// Number of the node.
        peer: u16,
        /// The epoch in which its new liveness epoch begins.
        since: u64,
    },
    /// This node has ended everything that it shared with another node: that node was silent for too long or declared
    /// dead, or one of the two is fenced off.
    NodeDead {
        /// Number of the other node.
        peer: u16,
    },
    /// A user requested to move a process that ran on this node.
    Migrate {
        /// PID of the process.
        pid: u32,
        /// Number of the target.
        to: u16,
        /// ID of the user who requested it.
        uid: u32,
        /// `moved`, or the reason why it was not.
        outcome: String,
    },
    /// Balancing tried to move a job that ran on this node.
    Balance {
        /// PID of its first process.
        pid: u32,
        /// ID of its user.
        uid: u32,
        /// Number of the target.
        to: u16,
        /// The reason for the move.
        why: String,
        /// `moved`, or the reason why it was not.
        outcome: String,
    },
    /// A program like make has ended, whose jobs have started on other nodes.
    Spread {
        /// Its PID.
        pid: u32,
        /// ID of its user.
        uid: u32,
        /// Its name.
        comm: String,
        /// The number of these jobs.
        jobs: u64,
    },
    /// A node asked to send a process to this node.
    Arrival {
        /// PID of the process.
        pid: u32,
        /// Number of the source.
        from: u16,
        /// `ready`, or the reason why the process was refused.
        outcome: String,
    },
    /// A family of this node does without it from now on, because nothing ties it to this node any more.
    Detached {
        /// PID of its root.
        pid: u32,
        /// Number of the node that runs it.
        host: u16,
    },
    /// Records were left out, because they could not be written or exceeded a rate limit.
    Unrecorded {
        /// Number of missing records.
        count: u64,
    },
    /// The log was damaged when it was opened. It continues in a new file.
    Damaged {
        /// Name of the damaged file.
        file: String,
        /// Number of the first invalid line, counted from 1.
        line: u64,
        /// What is wrong with it.
        why: String,
    },
}

/// The kinds of parties that can cause records without any cost to them. Each kind has its own rate limit, so that none
/// can hide the actions of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Stranger,
    Node,
    Offender,
    Sender,
    User,
}

/// Number of [`Cause`]s.
const CAUSES: usize = 5;

impl Event {
    /// The party that can cause any number of these events. None if the event takes real work.
    fn cause(&self) -> Option<Cause> {
        match self {
            Event::ConnectionRefused { .. } => Some(Cause::Stranger),
            // A machine that is admitted has used up a token.
            Event::Join { outcome, .. } if !is_node(outcome) => Some(Cause::Stranger),
            Event::NodeAdmitted { .. } => Some(Cause::Node),
            Event::Offence { .. } => Some(Cause::Offender),
            // Users cause these.
            Event::Arrival { .. } => Some(Cause::Sender),
            Event::Migrate { outcome, .. } | Event::Balance { outcome, .. } if outcome != MOVED => {
                Some(Cause::User)
            }
            Event::Governed { outcome, .. } if outcome != DONE => Some(Cause::User),
            Event::Governed {
                uid: 1..,
                action:
                    "PutFile" | "RemoveFile" | "Signal" | "UseCapability" | "CreateCapability"
                    | "RevokeCapability",
                ..
            } => Some(Cause::User),
            _ => None,
        }
    }

    fn cut(mut self) -> Self {
        if let Event::Join { addr, .. }
        | Event::Balance { why: addr, .. }
        | Event::Governed { subject: addr, .. } = &mut self
        {
            addr.truncate(addr.floor_char_boundary(MAX_TEXT_BYTES));
        }
        if let Event::ConnectionRefused { why: text, .. }
        | Event::Join { outcome: text, .. }
        | Event::Governed { outcome: text, .. }
        | Event::Migrate { outcome: text, .. }
        | Event::Balance { outcome: text, .. }
        | Event::Arrival { outcome: text, .. }
        | Event::Reloaded { outcome: text }
        | Event::Damaged { why: text, .. } = &mut self
        {
            text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        }
        self
    }
}

/// Whether the outcome of a join is the name of a node, such as `n4`.
fn is_node(outcome: &str) -> bool {
    let number = outcome.strip_prefix('n');
    number.is_some_and(|n| n.parse::<u16>().is_ok())
}

/// Outcome of a successful action.
pub const DONE: &str = "done";
/// Outcome of a successful move.
pub const MOVED: &str = "moved";
/// Outcome of an arrival for which this node is ready.
pub const READY: &str = "ready";

#[derive(Debug, Serialize)]
struct Record {
    hlc: String,
    time: String,
    node: u16,
    #[serde(flatten)]
    event: Event,
}

impl Record {
    /// A record of an event that has just happened. `at` is its timestamp.
    fn now(at: Stamp, node: &AtomicU16, event: Event) -> Self {
        // Times after the year 9999 cannot be written in this format.
        let time = OffsetDateTime::now_utc();
        Self {
            hlc: at.to_string(),
            time: time.format(&Rfc3339).unwrap_or_default(),
            node: node.load(Ordering::Relaxed),
            event: event.cut(),
        }
    }
}

struct State {
    limits: [Limit; CAUSES],
    left_out: u64,
    recent: Recent,
    /// None after the log was closed.
    records: Option<SyncSender<Record>>,
}

/// A handle to the log.
pub struct Audit {
    node: Arc<AtomicU16>,
    start: Instant,
    clock: Arc<Clock>,
    state: Mutex<State>,
    closed: Mutex<Receiver<()>>,
}

impl std::fmt::Debug for Audit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Audit").finish_non_exhaustive()
    }
}

impl Audit {
    /// Opens the log in `dir`, or creates it. Records belong to `node` until [`Audit::set_node`] is called.
    ///
    /// # Errors
    /// When the log cannot be read or created.
    pub fn open(dir: &Path, node: u16) -> Result<Self, Error> {
        let node = Arc::new(AtomicU16::new(node));
        let clock = Arc::<Clock>::default();
        let (writer, damage) = Writer::open(dir, Arc::clone(&node), Arc::clone(&clock))?;
        let (records, waiting) = sync_channel(MAX_WAITING);
        let (close, closed) = sync_channel(1);
        std::thread::Builder::new()
            .name("audit".into())
            .spawn(move || {
                writer.run(&waiting);
                drop(close);
            })
            .map_err(failed("write", dir))?;
        let audit = Self {
            node,
            start: Instant::now(),
            clock,
            state: Mutex::new(State {
                limits: [Limit::new(BURST, PACE_MS); CAUSES],
                left_out: 0,
                recent: Recent::default(),
                records: Some(records),
            }),
            closed: Mutex::new(closed),
        };
        if let Some(damage) = damage {
            tracing::error!("the audit log is damaged: {damage:?}");
            audit.record(damage);
        }
        Ok(audit)
    }

    /// Records `event`. Does not block.
    pub fn record(&self, event: Event) {
        let now_ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cause) = event.cause()
            && !state.limits[cause as usize].take(now_ms)
        {
            state.left_out += 1;
            return;
        }
        let State {
            left_out,
            records,
            recent,
            ..
        } = &mut *state;
        let Some(records) = records else { return };
        if *left_out > 0 {
            let unrecorded = Event::Unrecorded { count: *left_out };
            let record = Record::now(self.clock.tick(), &self.node, unrecorded);
            if records.try_send(record).is_ok() {
                *left_out = 0;
            }
        }
        let at = self.clock.tick();
        let record = Record::now(at, &self.node, event);
        // Serializing a record cannot fail.
        if let Ok(text) = serde_json::to_string(&record) {
            recent.push(at, text);
        }
        if records.try_send(record).is_err() {
            *left_out += 1;
        }
    }

    /// The most recent records with a later timestamp than `after`, as JSON and ordered by timestamp.
    pub fn recent(&self, after: Stamp) -> Vec<(Stamp, String)> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.recent.after(after)
    }

    /// The clock that provides the timestamps.
    pub fn clock(&self) -> &Arc<Clock> {
        &self.clock
    }

    /// Sets the node that the following records belong to. 0 stands for a machine that is in no cluster.
    pub fn set_node(&self, node: u16) {
        self.node.store(node, Ordering::Relaxed);
    }

    /// Records `event` as the last one, and waits for a limited time until it is on the disk.
    pub fn close(&self, event: Event) {
        self.record(event);
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.records = None;
        drop(state);
        let closed = self.closed.lock().unwrap_or_else(PoisonError::into_inner);
        if closed.recv_timeout(CLOSE_IN) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the last records of the audit log are not on the disk");
        }
    }
}

#[cfg(test)]
mod tests;
