// SPDX-License-Identifier: MIT OR Apache-2.0

//! The names in the tree.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use percent_encoding::percent_decode_str;
use rustix::io::Errno;
use serde_json::json;
use unum_api::access::LocateReply;
use unum_api::port::PortsReply;
use unum_api::value::{INTERNAL, ListValuesReply, Value};
use unum_api::{Node, NodesReply, PsReply};

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::lock;
use crate::wire::Body;

const MAX_NAME_BYTES: usize = 256;

/// A file or directory. Those of locks, values and ports have their name, or what the names below them begin with.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub enum Place {
    Root,
    Nodes,
    Node(u32),
    Processes,
    Process(u32),
    Locks(String),
    Values(String),
    Ports(String),
    Status(u32),
    Load(u32),
    NodeControl(u32),
    Host(u32),
    Why(u32),
    Control(u32),
    Lock(String),
    Value(String),
    Port(String),
    Events,
    Error,
}

/// A name with slashes as that of one file.
fn escaped(name: &str) -> String {
    match name {
        "." | ".." => name.replace('.', "%2E"),
        _ => name.replace('%', "%25").replace('/', "%2F"),
    }
}

/// The name of the object that a file in the directory with this prefix stands for.
pub fn joined(prefix: &str, file: &str) -> Result<String> {
    let name = format!("{prefix}{}", percent_decode_str(file).decode_utf8_lossy());
    if file.is_empty()
        || name.len() > MAX_NAME_BYTES
        || !name
            .bytes()
            .all(|b| b.is_ascii_graphic() && !b"\"\\".contains(&b))
    {
        return Err(Error::new(
            Errno::INVAL,
            "a name has at most 256 visible ASCII characters, except \" and \\",
        ));
    }
    Ok(name)
}

/// Whether this is the directory of a user's locks.
fn is_of_user(name: &str) -> bool {
    name.strip_prefix('u')
        .is_some_and(|uid| !uid.is_empty() && uid.bytes().all(|b| b.is_ascii_digit()))
}

/// The entries for those `names` that begin with `prefix`. What comes before the next slash is a directory if it `is_directory`.
pub fn entries(
    names: &BTreeSet<String>,
    prefix: &str,
    is_directory: impl Fn(&str) -> bool,
    [directory, file]: [fn(String) -> Place; 2],
) -> BTreeMap<String, Place> {
    let one = |name: &String| {
        let rest = name.strip_prefix(prefix).filter(|rest| !rest.is_empty())?;
        Some(match rest.split_once('/') {
            Some((head, tail)) if !head.is_empty() && !tail.is_empty() && is_directory(head) => {
                (escaped(head), directory(format!("{prefix}{head}/")))
            }
            _ => (escaped(rest), file(name.clone())),
        })
    };
    names
        .iter()
        .filter_map(one)
        .filter(|one| one.0.len() < MAX_NAME_BYTES)
        .collect()
}

pub fn nodes(daemon: &mut Daemon) -> Result<Vec<Node>> {
    Ok(daemon.ask::<NodesReply>("Nodes", json!({}))?.nodes)
}

/// The node on which a process runs.
pub fn host(daemon: &mut Daemon, pid: u32) -> Result<u32> {
    match daemon.ask::<LocateReply>("Locate", json!({ "pid": pid })) {
        Err(e) if e.is("older-release") => {
            let all = daemon.ask::<PsReply>("Ps", json!({}))?.processes;
            Ok(all
                .iter()
                .find(|one| one.pid == pid)
                .ok_or(Errno::NOENT)?
                .node)
        }
        found => Ok(found?.node),
    }
}

pub fn values(daemon: &mut Daemon, prefix: &str) -> Result<Vec<Value>> {
    Ok(daemon
        .ask::<ListValuesReply>("ListValues", json!({ "prefix": prefix }))?
        .values)
}

impl Place {
    pub fn is_directory(&self) -> bool {
        use Place::{Locks, Node, Nodes, Ports, Process, Processes, Root, Values};
        matches!(
            self,
            Root | Nodes | Node(_) | Processes | Process(_) | Locks(_) | Values(_) | Ports(_)
        )
    }

    /// All users share the kernel's inode, so this says only what somebody can do.
    pub fn mode(&self) -> u64 {
        match self {
            Self::Values(prefix) if !prefix.starts_with(INTERNAL) => 0o40_777,
            Self::Value(name) if name.starts_with(INTERNAL) => 0o100_444,
            _ if self.is_directory() => 0o40_555,
            Self::Status(_) | Self::Load(_) | Self::Why(_) | Self::Events | Self::Error => {
                0o100_444
            }
            _ => 0o100_666,
        }
    }

    fn path(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self) >> 1
    }

    /// The number that Linux gives to its inode.
    pub fn ino(&self) -> u64 {
        self.path() + 2
    }

    /// Version 0 tells Linux to cache nothing.
    pub fn qid(&self) -> Body {
        Body::default()
            .bytes(&[if self.is_directory() { 0x80 } else { 0 }])
            .number(4, 0)
            .number(8, self.path())
    }

    fn parent(&self) -> Self {
        let above = |prefix: &str| {
            prefix[..prefix.len() - 1]
                .trim_end_matches(|c| c != '/')
                .to_owned()
        };
        match self {
            Self::Node(_) => Self::Nodes,
            Self::Process(_) => Self::Processes,
            Self::Locks(prefix) if !prefix.is_empty() => Self::Locks(above(prefix)),
            Self::Values(prefix) if !prefix.is_empty() => Self::Values(above(prefix)),
            Self::Ports(prefix) if !prefix.is_empty() => Self::Ports(above(prefix)),
            _ => Self::Root,
        }
    }

    /// The entries that a directory always has.
    fn fixed(&self) -> Vec<(&'static str, Self)> {
        let mut all = vec![(".", self.clone()), ("..", self.parent())];
        match *self {
            Self::Root => all.extend([
                ("error", Self::Error),
                ("events", Self::Events),
                ("kv", Self::Values(String::new())),
                ("lock", Self::Locks(String::new())),
                ("node", Self::Nodes),
                ("port", Self::Ports(String::new())),
                ("proc", Self::Processes),
            ]),
            Self::Node(n) => all.extend([
                ("ctl", Self::NodeControl(n)),
                ("load", Self::Load(n)),
                ("status", Self::Status(n)),
            ]),
            Self::Process(pid) => all.extend([
                ("ctl", Self::Control(pid)),
                ("node", Self::Host(pid)),
                ("why", Self::Why(pid)),
            ]),
            _ => {}
        }
        all
    }

    /// Each lock and port exists. To create one, the kernel would lock the directory for as long as the open waits.
    pub fn child(&self, daemon: &mut Daemon, name: &str) -> Result<Self> {
        if !self.is_directory() {
            return Err(Errno::NOTDIR.into());
        }
        if let Some((_, place)) = self.fixed().into_iter().find(|one| one.0 == name) {
            return Ok(place);
        }
        let found = match self {
            Self::Nodes => {
                let mut all = nodes(daemon)?.into_iter();
                let number = name.strip_prefix('n').unwrap_or(name);
                all.clone()
                    .find(|n| n.id.to_string() == number)
                    .or_else(|| all.find(|n| n.name == name))
                    .map(|n| Self::Node(n.id))
            }
            Self::Processes => name
                .parse()
                .ok()
                .map(|pid| host(daemon, pid).map(|_| Self::Process(pid)))
                .transpose()?,
            Self::Locks(prefix) if prefix.is_empty() && is_of_user(name) => {
                Some(Self::Locks(joined(prefix, name)? + "/"))
            }
            Self::Locks(prefix) => Some(Self::Lock(joined(prefix, name)?)),
            Self::Ports(prefix)
                if prefix.is_empty() && name.starts_with('~') && !name.contains('%') =>
            {
                Some(Self::Ports(joined(prefix, name)? + "/"))
            }
            Self::Ports(prefix) => Some(Self::Port(joined(prefix, name)?)),
            Self::Values(prefix) => {
                let (name, fresh) = (joined(prefix, name)?, lock(&daemon.user.fresh).clone());
                let (all, below) = (
                    BTreeSet::from_iter(
                        values(daemon, &name)?
                            .into_iter()
                            .map(|value| value.name)
                            .chain(fresh),
                    ),
                    format!("{name}/"),
                );
                match all.contains(&name) {
                    true => Some(Self::Value(name)),
                    false if below == INTERNAL => Some(Self::Values(below)),
                    false => all
                        .iter()
                        .any(|one| one.starts_with(&below))
                        .then_some(Self::Values(below)),
                }
            }
            _ => None,
        };
        Ok(found.ok_or(Errno::NOENT)?)
    }

    fn changing(&self, daemon: &mut Daemon) -> Result<BTreeMap<String, Self>> {
        Ok(match self {
            Self::Nodes => nodes(daemon)?
                .iter()
                .map(|n| (format!("n{}", n.id), Self::Node(n.id)))
                .collect(),
            Self::Processes => daemon
                .ask::<PsReply>("Ps", json!({}))?
                .processes
                .iter()
                .map(|p| (p.pid.to_string(), Self::Process(p.pid)))
                .collect(),
            Self::Locks(prefix) if prefix.is_empty() && daemon.user.token.is_none() => {
                let own = format!("u{}", daemon.user.uid);
                [(own.clone(), Self::Locks(own + "/"))].into()
            }
            Self::Values(prefix) if !prefix.starts_with(INTERNAL) => {
                let names = values(daemon, prefix)?
                    .into_iter()
                    .map(|value| value.name)
                    .collect();
                let mut all = entries(
                    &names,
                    prefix,
                    |head| !names.contains(&format!("{prefix}{head}")),
                    [Self::Values, Self::Value],
                );
                for fresh in lock(&daemon.user.fresh).iter() {
                    if let Some((head, "")) = fresh
                        .strip_prefix(prefix)
                        .and_then(|rest| rest.split_once('/'))
                    {
                        all.entry(escaped(head))
                            .or_insert(Self::Values(fresh.clone()));
                    }
                }
                all
            }
            // To ask would start the broker, for each `find /`.
            Self::Ports(prefix) if daemon.user.socket.with_file_name("ports/process").exists() => {
                let ports = daemon
                    .ask::<PortsReply>("Ports", json!({}))?
                    .ports
                    .into_iter();
                let names = ports
                    .map(|port| {
                        port.uid.map(|uid| format!("~{uid}/")).unwrap_or_default() + &port.name
                    })
                    .collect();
                let prefix = prefix.replace("~/", &format!("~{}/", daemon.user.uid));
                entries(
                    &names,
                    &prefix,
                    |head| head.starts_with('~'),
                    [Self::Ports, Self::Port],
                )
            }
            _ => BTreeMap::new(),
        })
    }

    /// The entries of a directory. On a machine without a cluster, they are empty.
    ///
    /// A backup reads all that is listed. So only their names lead to locks, whose open waits, to `events`, which has no end, and
    /// to Unum's own values, which hold Secrets.
    pub fn list(&self, daemon: &mut Daemon) -> Result<Vec<(String, Self)>> {
        let changing = self.changing(daemon).or_else(|e| {
            if e.errno == Errno::NXIO {
                Ok(BTreeMap::new())
            } else {
                Err(e)
            }
        })?;
        Ok(self
            .fixed()
            .into_iter()
            .filter(|(_, place)| *place != Self::Events)
            .map(|(name, place)| (name.to_owned(), place))
            .chain(changing)
            .collect())
    }
}
