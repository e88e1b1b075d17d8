// SPDX-License-Identifier: MIT OR Apache-2.0

//! Has the module drop the packets of some TCP connections, or let them pass again. Blocks, and needs no running daemon.

use std::time::Duration;

use anyhow::anyhow;
use ssi::proto::uapi::{self, Attr, Cmd, ConnectionEnds, MAX_VALUE_BYTES, Writer};
use zerocopy::IntoBytes;

use super::ANSWER_IN;
use super::netlink::Family;

/// Drops the packets of these connections, and of those named before, for so long from now on.
///
/// # Errors
/// When the module is missing, too old, or has too many connections.
pub fn shut(connections: &[ConnectionEnds], time: Duration) -> anyhow::Result<()> {
    tell(connections, Some(u32::try_from(time.as_millis())?))
}

/// Lets the packets of these connections pass.
///
/// # Errors
/// When the module is missing or too old.
pub fn open(connections: &[ConnectionEnds]) -> anyhow::Result<()> {
    tell(connections, None)
}

fn tell(connections: &[ConnectionEnds], for_ms: Option<u32>) -> anyhow::Result<()> {
    let (family, _) = Family::resolve(uapi::FAMILY, uapi::EVENTS, uapi::VERSION, ANSWER_IN)?;
    let mut room = vec![0; MAX_VALUE_BYTES + 16];
    for some in connections.chunks(MAX_VALUE_BYTES / size_of::<ConnectionEnds>()) {
        let mut request = Writer::new(&mut room);
        let written = request.bytes(Attr::Connections, some.as_bytes());
        written
            .and_then(|()| for_ms.map_or(Ok(()), |ms| request.u32(Attr::ForMs, ms)))
            .map_err(|e| anyhow!("{e:?}"))?;
        family.request(Cmd::Gate as u8, request.finish().to_vec())?;
    }
    Ok(())
}
