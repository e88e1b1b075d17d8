// SPDX-License-Identifier: MIT OR Apache-2.0

//! A port. If it is open only for writing, each write is a message. Otherwise a read sends what was written as a request, and
//! returns the answer.

use rustix::io::Errno;
use serde_json::json;
use unum_api::port::{CallPortParameters, CallPortReply, MAX_CALL_BYTES};
use unum_api::varlink::Client;

use super::{Buffer, File};
use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::place::Place;
use crate::waiter::{Deputy, READS};
use crate::wire::Flags;

const TIMEOUT_S: u64 = 30;

pub(super) struct Port {
    name: String,
    one_way: bool,
    /// After a write has failed, no part of it is sent.
    request: Option<Result<Buffer>>,
    /// A read that was interrupted must not send the request again.
    call: Option<Client>,
    answer: Buffer,
    deputy: Deputy,
}

impl Port {
    pub(super) fn new(name: &str, flags: Flags) -> Self {
        Self {
            name: name.to_owned(),
            one_way: !flags.reads(),
            request: None,
            call: None,
            answer: Buffer::default(),
            deputy: Deputy::default(),
        }
    }

    fn begin(&self, daemon: &mut Daemon, data: Vec<u8>) -> Result<Client> {
        daemon.begin(
            "CallPort",
            json!(CallPortParameters {
                name: self.name.clone(),
                data,
                one_way: self.one_way,
                timeout_s: TIMEOUT_S
            }),
        )
    }
}

impl File for Port {
    fn read(&mut self, daemon: &mut Daemon, offset: u64, count: usize) -> Result<Vec<u8>> {
        if let Some(request) = self.request.take() {
            self.answer = Buffer::default();
            self.call = Some(self.begin(daemon, request?.bytes)?);
        }
        if let Some(mut call) = self.call.take() {
            daemon.watch(
                READS,
                Place::Port(self.name.clone()).ino(),
                Some(&self.deputy),
            );
            let reply = daemon.next::<CallPortReply>(&mut call);
            self.call = reply
                .as_ref()
                .is_err_and(|e| e.text.is_empty())
                .then_some(call);
            self.answer = Buffer::new(daemon, offset, reply?.0.answer)?;
        }
        Ok(self.answer.part(offset, count))
    }

    fn write(&mut self, daemon: &mut Daemon, _: u64, data: &[u8]) -> Result<()> {
        let whole = self.request.take().transpose().and_then(|begun| {
            let bytes = [&begun.unwrap_or_default().bytes, data].concat();
            if bytes.len() > MAX_CALL_BYTES {
                return Err(Error::new(
                    Errno::MSGSIZE,
                    format!("a message in a file has at most {MAX_CALL_BYTES} bytes"),
                ));
            }
            Buffer::new(daemon, 0, bytes)
        });
        if self.one_way {
            let mut call = self.begin(daemon, whole?.bytes)?;
            return daemon.next::<CallPortReply>(&mut call).map(drop);
        }
        self.request
            .insert(whole)
            .as_ref()
            .map(drop)
            .map_err(|e| Error::new(e.errno, e.text.clone()))
    }
}
