// SPDX-License-Identifier: GPL-2.0-only

//! What an alias asks of other nodes.

use crate::dsm::wire::{Name, Op, HIDDEN};
use crate::procfs::text::Text;
use crate::proto::wire;
use crate::segments::calls;
use crate::segments::leader::patiently;
use crate::segments::segment::Mount;
use crate::sys::prelude::*;
use core::fmt::Write;
use zerocopy::little_endian::U64;

/// Calls all other nodes, because one with an alias need not be a member. Returns the sum of their answers.
pub(super) fn ask_all(id: u64, op: Op) -> Result<u64> {
    let (me, call) = (Mount::get()?.me, calls::call(op, id));
    patiently(|| {
        let mut sum = 0u64;
        calls::ask_around(me, &call, &[], |_, answer| {
            sum = sum.saturating_add(wire::split::<U64>(&answer)?.0.get());
            Ok(None::<()>)
        })?;
        Ok(sum)
    })
}

/// The name that a segment has while it has aliases.
pub(super) fn hidden_name(id: u64) -> Name {
    let (directory, mut text) = (HIDDEN.into(), [0; 256]);
    let _ = write!(Text::new(&mut text), "{id}");
    Name { directory, text }
}
