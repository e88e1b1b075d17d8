// SPDX-License-Identifier: MIT OR Apache-2.0

//! The events that the module reports.

use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{self, Attr, Attrs, Cmd, Reason, Report};
use ssi::proto::wire::Class;
use tokio::sync::mpsc;
use unum_api::failure::{Cause, Refusal};
use zerocopy::FromBytes;

use super::netlink::{Events, Heard};
use super::starts::Held;

/// The error with which the target says that it cannot create the processes of a family in any order.
const NO_ORDER: i32 = nix::errno::Errno::EPROTOTYPE as i32;

/// An event that the module reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A link broke and must be connected again.
    LinkDown {
        /// The node at the other end.
        peer: NodeId,
        /// Class of the link.
        class: Class,
        /// Error number of the cause.
        errno: u32,
    },
    /// A link has almost reached the limit for the use of its keys, and must be connected again.
    Renew {
        /// The node at the other end.
        peer: NodeId,
        /// Class of the link.
        class: Class,
    },
    /// A migration from this node has ended.
    Migrated {
        /// Token of the migration.
        token: u64,
        /// The result.
        outcome: Result<Report, Refusal>,
    },
    /// All memory of a process that left this node has arrived at the target.
    Filled {
        /// Token of the migration.
        token: u64,
        /// The final report.
        report: Report,
    },
    /// This node does not wait any more for the process of a migration: it runs here, or does not come.
    Arrived {
        /// Token of the migration.
        token: u64,
    },
    /// The processes of a migration stand still, and the module waits for this daemon.
    Paused {
        /// Token of the migration.
        token: u64,
    },
    /// A new job waits for the decision where it starts.
    Held(Held),
    /// A process has got huge pages as small ones.
    Collapse {
        /// The process.
        pid: u32,
        /// Their addresses.
        starts: Vec<u64>,
    },
    /// Events were lost. The daemon must ask for the current state.
    Lost,
}

/// The refusal in an answer, if there is one.
pub(super) fn refusal(attrs: Attrs<'_>) -> Option<Refusal> {
    let reason = Reason::from_u32(attrs.u32(Attr::Reason).ok()?).unwrap_or(Reason::TargetRefused);
    let text = String::from_utf8_lossy(attrs.get(Attr::Text).unwrap_or_default()).into_owned();
    let detail = attrs.u64(Attr::Detail).unwrap_or(0);
    (reason != Reason::None).then(|| Refusal {
        detail,
        ..decode_refusal(reason, &text)
    })
}

/// Decodes the text of a module's refusal, which has the form `[process PID[, ]][TYPE ]NAME` in all releases.
pub(crate) fn decode_refusal(reason: Reason, text: &str) -> Refusal {
    let mut refusal = Refusal::new(reason, text);
    refusal.member = text
        .split(", ")
        .next()
        .and_then(|first| first.strip_prefix("process ")?.parse().ok());
    if reason == Reason::FileKind
        && ["character device", "block device"]
            .iter()
            .any(|kind| refusal.object().starts_with(kind))
    {
        refusal.cause = Cause::Device;
    }
    refusal
}

/// Reads events until the receiver is dropped.
pub(super) fn listen(mut events: Events, sender: &mpsc::Sender<Event>) {
    loop {
        let heard = match events.wait() {
            Ok(heard) => heard,
            Err(e) => {
                tracing::error!("events of the module: {e}");
                std::thread::sleep(Duration::from_secs(1));
                vec![Heard::Lost]
            }
        };
        for heard in heard {
            let event = match heard {
                Heard::Lost => Event::Lost,
                Heard::Message(m) => match event(m.cmd, &m.payload) {
                    Ok(Some(event)) => event,
                    Ok(None) => continue,
                    Err(e) => {
                        tracing::warn!(cmd = m.cmd, "invalid event from the module: {e:?}");
                        continue;
                    }
                },
            };
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    }
}

/// Parses an event. `None` if the command is not an event.
pub(crate) fn event(cmd: u8, payload: &[u8]) -> Result<Option<Event>, uapi::Error> {
    let attrs = Attrs::parse(payload)?;
    let class = || Class::from_u32(attrs.u32(Attr::Class)?).ok_or(uapi::Error::Malformed);
    let report =
        || Report::read_from_bytes(attrs.bytes(Attr::Report)?).map_err(|_| uapi::Error::Malformed);
    Ok(Some(match Cmd::from_u8(cmd) {
        Some(Cmd::LinkDown) => Event::LinkDown {
            peer: attrs.node(Attr::Peer)?,
            class: class()?,
            errno: attrs.u32(Attr::Errno).unwrap_or(0),
        },
        Some(Cmd::Renew) => Event::Renew {
            peer: attrs.node(Attr::Peer)?,
            class: class()?,
        },
        Some(Cmd::Migrated) => {
            let errno = attrs.u32(Attr::Errno)?;
            let outcome = if errno == 0 {
                Ok(report()?)
            } else {
                let mut refusal = refusal(attrs)
                    .unwrap_or_else(|| Refusal::new(Reason::TargetLost, String::new()));
                // Other reasons need no further explanation.
                if refusal.reason == Reason::TargetRefused {
                    let number = match refusal.detail {
                        0 => errno.into(),
                        its => its,
                    };
                    let number = i32::try_from(number).unwrap_or(i32::MAX);
                    let error = if number == NO_ORDER {
                        "no way is known to create processes with these parents, sessions and groups".into()
                    } else {
                        std::io::Error::from_raw_os_error(number).to_string()
                    };
                    refusal.text = match &*refusal.text {
                        "" => error,
                        step => format!("{step}: {error}"),
                    };
                }
                Err(refusal)
            };
            Event::Migrated {
                token: attrs.u64(Attr::Token)?,
                outcome,
            }
        }
        Some(Cmd::Filled) => Event::Filled {
            token: attrs.u64(Attr::Token)?,
            report: report()?,
        },
        Some(Cmd::Arrived) => Event::Arrived {
            token: attrs.u64(Attr::Token)?,
        },
        Some(Cmd::Paused) => Event::Paused {
            token: attrs.u64(Attr::Token)?,
        },
        Some(Cmd::Held) => Event::Held(Held {
            pid: attrs.u32(Attr::Pid)?,
            parent: attrs.u32(Attr::Parent)?,
            starts: attrs.u32(Attr::Starts)?,
        }),
        Some(Cmd::Collapse) => Event::Collapse {
            pid: attrs.u32(Attr::Pid)?,
            starts: attrs
                .bytes(Attr::HugePages)?
                .as_chunks()
                .0
                .iter()
                .map(|bytes| u64::from_ne_bytes(*bytes))
                .collect(),
        },
        _ => return Ok(None),
    }))
}
