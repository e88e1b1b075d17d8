// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of nodes and processes. Each read at their beginning makes them anew.

use rustix::io::Errno;
use serde_json::json;
use unum_api::{LoadsReply, WhyReply};

use super::{Buffer, File, control};
use crate::daemon::Daemon;
use crate::error::{Error, Result, line};
use crate::lock;
use crate::place::{self, Place};

pub(super) struct Text(pub Place, pub Option<Buffer>);

fn text(daemon: &mut Daemon, place: &Place) -> Result<String> {
    Ok(match *place {
        Place::Status(id) => {
            let n = place::nodes(daemon)?
                .into_iter()
                .find(|n| n.id == id)
                .ok_or(Errno::NOENT)?;
            let word = |is| if is { "yes" } else { "no" };
            let state = if n.state == "self" { "up" } else { &n.state };
            let fields = [
                ("state", state),
                ("name", &n.name),
                ("address", &n.addr),
                ("role", &n.role),
                ("cordoned", word(n.cordoned)),
                ("self", word(n.state == "self")),
            ];
            fields
                .map(|(key, value)| line(&format!("{key} {value}")))
                .concat()
        }
        Place::Load(id) => {
            let found = daemon
                .ask::<LoadsReply>("Loads", json!({}))?
                .nodes
                .into_iter()
                .find(|load| load.node == id);
            let l = found
                .ok_or_else(|| Error::new(Errno::HOSTDOWN, format!("n{id} has told no load")))?;
            format!(
                "{:.2} {} {} {}\n",
                l.demand / f64::from(l.processors.max(1)),
                l.processors,
                l.available_bytes,
                l.memory_bytes
            )
        }
        Place::Host(pid) => format!("n{}\n", place::host(daemon, pid)?),
        Place::Why(pid) => match daemon.ask::<WhyReply>("Why", json!({ "pid": pid })) {
            Ok(reply) => line("movable") + &reply.note.as_deref().map(line).unwrap_or_default(),
            Err(e) if e.errno == Errno::BUSY => line(&e.text),
            Err(e) => return Err(e),
        },
        Place::Error => lock(&daemon.user.last_error).clone(),
        _ => line(control::words(place)),
    })
}

impl File for Text {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>> {
        let buffer = match self.1.take().filter(|_| offset != 0) {
            Some(buffer) => buffer,
            None => text(daemon, &self.0).and_then(|text| Buffer::new(daemon, 0, text.into()))?,
        };
        Ok(self.1.insert(buffer).part(offset, count))
    }

    fn write(&mut self, daemon: &mut Daemon, _: u64, data: &[u8]) -> Result<()> {
        control::obey(daemon, &self.0, &String::from_utf8_lossy(data))
    }
}
