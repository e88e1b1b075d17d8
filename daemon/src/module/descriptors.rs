// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the module which descriptors of a process are worth a look in `/proc`.

use std::time::Duration;

use ssi::proto::uapi::{self, Attr, Attrs, Cmd, Writer};

use super::ANSWER_IN;
use super::netlink::Family;

/// See [`Attr::Descriptors`]. Blocks.
pub fn of_files(pid: u32) -> Option<Vec<u32>> {
    let (family, _) = Family::resolve(uapi::FAMILY, uapi::EVENTS, uapi::VERSION, ANSWER_IN).ok()?;
    let mut room = [0; 16];
    let mut request = Writer::new(&mut room);
    request.u32(Attr::Pid, pid).ok()?;
    request.bytes(Attr::Descriptors, &[]).ok()?;
    let answer = family
        .request(Cmd::Stat as u8, request.finish().to_vec())
        .ok()?;
    let all = Attrs::parse(&answer).ok()?.get(Attr::Descriptors)?;
    Some(
        all.as_chunks()
            .0
            .iter()
            .copied()
            .map(u32::from_ne_bytes)
            .collect(),
    )
}

/// How much longer the module may take for a request in which it judges each descriptor of a process.
pub(super) fn extra_time(command: Cmd, request: &[u8]) -> Duration {
    let count = || {
        let pid = Attrs::parse(request).ok()?.u32(Attr::Pid).ok()?;
        Some(std::fs::metadata(format!("/proc/{pid}/fd")).ok()?.len())
    };
    Duration::from_millis((command == Cmd::Why).then(count).flatten().unwrap_or(0))
}
