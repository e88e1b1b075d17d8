// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the module which open files a move would leave on this node.

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{Attr, Attrs, Cmd, Device};
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

use super::{Error, Kmod, verdict};

impl Kmod {
    /// Like [`Kmod::why`], with the arguments of [`Kmod::migrate`]. The root is the first of `members`. Returns a PID and a
    /// descriptor for each open file that is not theirs to take along, or `None` if the module does not tell.
    ///
    /// # Errors
    /// [`Error::Refused`] and the rest of [`Error`].
    pub async fn staying(
        &self,
        members: &[u32],
        to: NodeId,
        devices: &[Device],
        manner: &[Attr],
    ) -> Result<Option<BTreeSet<(u32, u32)>>, Error> {
        let answer = self
            .call(Cmd::Why, &|w| {
                for attr in manner {
                    w.bytes(*attr, &[])?;
                }
                w.u32(Attr::Pid, members.first().copied().unwrap_or(0))?;
                w.u32(Attr::Peer, to.get().into())?;
                w.bytes(Attr::Members, members.as_bytes())?;
                w.bytes(Attr::Devices, devices.as_bytes())
            })
            .await?;
        verdict(Cmd::Why, &answer)?;
        let pairs = Attrs::parse(&answer)
            .ok()
            .and_then(|a| a.get(Attr::Staying));
        let pairs = pairs.and_then(|bytes| <[[U32; 2]]>::ref_from_bytes(bytes).ok());
        Ok(pairs.map(|all| all.iter().map(|[pid, fd]| (pid.get(), fd.get())).collect()))
    }
}
