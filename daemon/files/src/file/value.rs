// SPDX-License-Identifier: MIT OR Apache-2.0

//! A value. Each write stores it, because nobody learns of an error in a close. To empty or create it counts only with the first
//! write or the close, so `echo` changes it in one step.

use std::sync::Arc;

use rustix::io::Errno;
use serde_json::json;
use unum_api::access::CheckAccessReply;
use unum_api::value::{self, INTERNAL, MAX_VALUE_BYTES, SetValueParameters};

use super::{Buffer, File};
use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::lock;
use crate::place::{self, Place};
use crate::user::User;
use crate::wire::Flags;

/// Of one user.
const MAX_FRESH: usize = 256;
/// The revision of a value that the user may only write.
const UNKNOWN: u64 = u64::MAX;

pub struct Value {
    user: Arc<User>,
    name: String,
    appends: bool,
    /// What was read last, or written.
    known: Option<Buffer>,
    /// Whether this file has emptied it. From then on it writes whole values, and so never mixes its own with another writer's.
    replaces: bool,
    /// The revision that a close has to empty. A later one stays.
    due: Option<u64>,
    is_new: bool,
}

pub fn get(daemon: &mut Daemon, name: &str) -> Result<value::Value> {
    match daemon.ask("GetValue", json!({ "name": name })) {
        Err(e) if e.is("no-value") => Ok(value::Value::default()),
        found => found,
    }
}

fn revision(daemon: &mut Daemon, name: &str) -> Result<u64> {
    match get(daemon, name) {
        Err(e) if e.errno == Errno::ACCESS => Ok(UNKNOWN),
        found => Ok(found?.revision),
    }
}

fn set(daemon: &mut Daemon, name: &str, value: &[u8], expected: Option<u64>) -> Result<()> {
    daemon.order(
        "SetValue",
        json!(SetValueParameters {
            name: name.to_owned(),
            value: value.to_vec(),
            expected,
            internal: None
        }),
    )
}

pub fn must_write(daemon: &mut Daemon, name: &str) -> Result<()> {
    let checked: CheckAccessReply = daemon.ask(
        "CheckAccess",
        json!({ "action": "write", "object": format!("kv:{name}") }),
    )?;
    // For the refusal and its audit record. No value has that revision.
    if checked.allowed && !name.starts_with(INTERNAL) {
        Ok(())
    } else {
        set(daemon, name, &[], Some(u64::MAX))
    }
}

fn length(bytes: u64) -> Result<usize> {
    let length = bytes
        .try_into()
        .ok()
        .filter(|length| *length <= MAX_VALUE_BYTES);
    length.ok_or_else(|| {
        Error::new(
            Errno::FBIG,
            format!("a value has at most {MAX_VALUE_BYTES} bytes"),
        )
    })
}

/// Changes the present value, and loses no change of another writer.
fn change(
    daemon: &mut Daemon,
    name: &str,
    edit: impl Fn(&mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    loop {
        let mut old = get(daemon, name)?;
        edit(&mut old.value)?;
        match set(daemon, name, &old.value, Some(old.revision)) {
            Err(e) if e.is("value-differs") => {}
            done => return done,
        }
    }
}

pub fn truncate(daemon: &mut Daemon, name: &str, bytes: u64) -> Result<()> {
    change(daemon, name, |value| {
        length(bytes).map(|length| value.resize(length, 0))
    })
}

/// The cluster has no directories, so only its maker sees an empty one.
pub fn make_directory(daemon: &Daemon, name: String) -> Place {
    let mut fresh = lock(&daemon.user.fresh);
    if fresh.len() >= MAX_FRESH {
        fresh.retain(|name| !name.ends_with('/'));
    }
    fresh.insert(format!("{name}/"));
    Place::Values(name + "/")
}

pub fn remove(daemon: &mut Daemon, place: &Place) -> Result<()> {
    match place {
        Place::Value(name) => {
            daemon.order("DeleteValue", json!({ "name": name }))?;
            // `rm -r` goes on with the directories above it.
            for (end, _) in name.match_indices('/') {
                make_directory(daemon, name[..end].to_owned());
            }
            Ok(())
        }
        Place::Values(prefix) if !prefix.is_empty() => {
            if !place::values(daemon, prefix)?.is_empty() {
                return Err(Errno::NOTEMPTY.into());
            }
            lock(&daemon.user.fresh).retain(|name| !name.starts_with(prefix));
            Ok(())
        }
        _ => Err(Errno::PERM.into()),
    }
}

impl Value {
    pub fn open(daemon: &mut Daemon, name: &str, flags: Flags, is_new: bool) -> Result<Self> {
        let is_claimed = is_new && flags.has(Flags::EXCLUSIVE);
        if is_claimed {
            set(daemon, name, &[], Some(0))?;
        } else if flags.writes() || is_new {
            must_write(daemon, name)?;
        }

        let (appends, empties) = (
            flags.has(Flags::APPEND),
            flags.has(Flags::TRUNCATE) && flags.writes(),
        );
        let (replaces, is_due) = (
            empties || is_new && !appends,
            empties || is_new && !is_claimed,
        );
        let due = is_due
            .then(|| {
                if is_new {
                    Ok(0)
                } else {
                    revision(daemon, name)
                }
            })
            .transpose()?;
        lock(&daemon.user.fresh).extend(is_new.then(|| name.to_owned()));
        Ok(Self {
            user: Arc::clone(&daemon.user),
            name: name.to_owned(),
            appends,
            known: None,
            replaces,
            due,
            is_new,
        })
    }

    fn edit(
        &mut self,
        daemon: &mut Daemon,
        edit: impl Fn(&mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        // If the write fails, the old value stays.
        self.due = None;
        if !self.replaces {
            self.known = None;
            return change(daemon, &self.name, edit);
        }
        let mut bytes = self
            .known
            .as_ref()
            .map(|known| known.bytes.clone())
            .unwrap_or_default();
        edit(&mut bytes)?;
        let new = Buffer::new(daemon, 0, bytes)?;
        set(daemon, &self.name, &new.bytes, None).map(|()| self.known = Some(new))
    }
}

impl File for Value {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>> {
        if self.due.is_none() && (offset == 0 || self.known.is_none()) {
            let value: value::Value = daemon.ask("GetValue", json!({ "name": self.name }))?;
            self.known = Some(Buffer::new(daemon, 0, value.value)?);
        }
        Ok(self
            .known
            .as_ref()
            .map(|known| known.part(offset, count))
            .unwrap_or_default())
    }

    fn write(&mut self, daemon: &mut Daemon, offset: u64, data: &[u8]) -> Result<()> {
        let appends = self.appends;
        self.edit(daemon, |value| {
            let end = length(
                (if appends { value.len() as u64 } else { offset })
                    .saturating_add(data.len() as u64),
            )?;
            value.resize(value.len().max(end), 0);
            value[end - data.len()..end].copy_from_slice(data);
            Ok(())
        })
    }

    fn resize(&mut self, daemon: &mut Daemon, bytes: u64) -> Result<()> {
        if bytes != 0 {
            return self.edit(daemon, |value| {
                length(bytes).map(|length| value.resize(length, 0))
            });
        }
        (self.known, self.replaces, self.due) = (None, true, Some(revision(daemon, &self.name)?));
        Ok(())
    }

    fn sync(&mut self, daemon: &mut Daemon) -> Result<()> {
        let Some(due) = self.due.take() else {
            return Ok(());
        };
        set(daemon, &self.name, &[], (due != UNKNOWN).then_some(due)).or_else(|e| {
            if e.is("value-differs") {
                Ok(())
            } else {
                Err(e)
            }
        })
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        if self.is_new {
            lock(&self.user.fresh).remove(&self.name);
        }
    }
}
