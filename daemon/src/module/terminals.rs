// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the module about the terminals of sessions that have moved.

use ssi::proto::uapi::{Attr, Attrs, Cmd};
use zerocopy::FromBytes;
use zerocopy::little_endian::U32;

use super::{Error, Kmod};

fn value(answer: &[u8], attr: Attr) -> &[u8] {
    Attrs::parse(answer)
        .and_then(|all| all.bytes(attr))
        .unwrap_or_default()
}

impl Kmod {
    /// [`Attr::Terminals`] for a user.
    pub(crate) async fn terminals(&self, uid: u32) -> Result<Vec<[u32; 3]>, Error> {
        let answer = self
            .call(Cmd::Terminal, &|w| w.u32(Attr::Uids, uid))
            .await?;
        let all = <[[U32; 3]]>::ref_from_bytes(value(&answer, Attr::Terminals)).unwrap_or_default();
        Ok(all.iter().map(|one| one.map(U32::get)).collect())
    }

    /// Sends an [`Attr::Exchange`] for the terminal of a session, and returns that of the answer.
    pub(crate) async fn exchange(&self, leader: u32, request: &[u8]) -> Result<Vec<u8>, Error> {
        let answer = self
            .call(Cmd::Terminal, &|w| {
                w.u32(Attr::Pid, leader)?;
                w.bytes(Attr::Exchange, request)
            })
            .await?;
        Ok(value(&answer, Attr::Exchange).to_vec())
    }
}
