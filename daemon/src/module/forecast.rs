// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the module what a move would leave on this node, and what it would need at its target.

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{Attr, Attrs, Device, MAX_VALUE_BYTES};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, IntoBytes};

use super::{Error, Kmod};

/// What a target would reserve for the segments of a process tree.
#[derive(Clone, Debug, Default)]
pub struct SegmentRoom {
    /// The number of each segment, and its bytes. 0 stands for those that have no number.
    pub needed: Vec<[u64; 2]>,
    /// What the target has left.
    pub free_bytes: u64,
}

/// What the module knows about a move that it would not refuse.
#[derive(Debug, Default)]
pub struct Forecast {
    /// A PID and a descriptor for each open file that is not the processes' own to take along.
    pub staying: Option<BTreeSet<(u32, u32)>>,
    /// Whether there may be more of them.
    pub is_cut: bool,
    /// The room for their segments.
    pub segments: SegmentRoom,
    /// The file systems that the question has named as common to both nodes.
    pub devices: Vec<Device>,
}

impl Forecast {
    fn of(answer: Attrs<'_>) -> Self {
        let staying = answer.get(Attr::Staying);
        let pairs = staying.and_then(|bytes| <[[U32; 2]]>::ref_from_bytes(bytes).ok());
        let needed = answer.get(Attr::Segments).unwrap_or_default();
        let needed = <[[U64; 2]]>::ref_from_bytes(needed).unwrap_or_default();
        Self {
            staying: pairs.map(|all| all.iter().map(|[pid, fd]| (pid.get(), fd.get())).collect()),
            is_cut: staying.is_some_and(|bytes| bytes.len() >= MAX_VALUE_BYTES),
            devices: Vec::new(),
            segments: SegmentRoom {
                needed: needed.iter().map(|pair| pair.map(U64::get)).collect(),
                free_bytes: answer.u64(Attr::SegmentRoom).unwrap_or(0),
            },
        }
    }
}

impl Kmod {
    /// Like [`Kmod::why`], with the arguments of [`Kmod::migrate`]. The root is the first of `members`.
    ///
    /// # Errors
    /// [`Error::Refused`] and the rest of [`Error`].
    pub async fn forecast(
        &self,
        members: &[u32],
        (companions, omitted): (&[u32], &[u32]),
        to: NodeId,
        devices: &[Device],
        manner: &[Attr],
    ) -> Result<Forecast, Error> {
        let answer = self
            .examine(&|w| {
                for attr in manner {
                    w.bytes(*attr, &[])?;
                }
                w.u32(Attr::Pid, members.first().copied().unwrap_or(0))?;
                w.u32(Attr::Peer, to.get().into())?;
                w.bytes(Attr::Companions, companions.as_bytes())?;
                w.bytes(Attr::Omitted, omitted.as_bytes())?;
                w.bytes(Attr::Members, members.as_bytes())?;
                w.bytes(Attr::Devices, devices.as_bytes())
            })
            .await?;
        Ok(Forecast {
            devices: devices.to_vec(),
            ..Attrs::parse(&answer).map(Forecast::of).unwrap_or_default()
        })
    }
}

#[cfg(test)]
mod tests {
    use ssi::proto::uapi::Writer;

    use super::*;

    #[test]
    fn a_list_that_fills_its_attribute_is_cut() {
        let is_cut = |length| {
            let mut buffer = vec![0; 2 * MAX_VALUE_BYTES];
            let mut w = Writer::new(&mut buffer);
            w.bytes(Attr::Staying, &vec![1; length]).unwrap();
            Forecast::of(Attrs::parse(w.finish()).unwrap()).is_cut
        };
        assert!(is_cut(MAX_VALUE_BYTES) && !is_cut(MAX_VALUE_BYTES - 8));
    }
}
