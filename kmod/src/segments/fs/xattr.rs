// SPDX-License-Identifier: GPL-2.0-only

//! The extended attributes through which ssictl looks at segments, and asks for two copies. [`crate::dsm::wire`] describes them.

use super::open::change_range;
use crate::base::bytes::joined;
use crate::dsm::wire::{Attributes, Change, COPIES, FIGURES, FIGURES_OF, ROOT, UNNAMED};
use crate::segments::{alias, files, leader, segment::Mount};
use crate::sys::fs::segment::fsuid;
use crate::sys::mm::segment::Node;
use crate::sys::prelude::*;
use crate::sys::sync::work::cond_resched;
use zerocopy::IntoBytes;

/// The first segment without a path above the ID `after` that the caller may know of.
fn next_unnamed(mut after: u64) -> Result<Attributes> {
    loop {
        let found = files::next_unnamed(after)?;
        if !found.is_directory() && (fsuid() == 0 || fsuid() == found.uid.get()) {
            return Ok(found);
        }
        after = found.id.get();
        cond_resched();
    }
}

/// The number at the end of the name of an attribute of the top directory.
fn number(node: &Node, text: &[u8]) -> Result<u64> {
    let number = core::str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok());
    number
        .filter(|_| node.id() == ROOT)
        .ok_or(if text.is_empty() { EINVAL } else { ENODATA })
}

pub(super) fn get(node: &Node, name: &[u8], room: usize) -> Result<KVec<u8>> {
    let figures = |id| joined(&[files::figures(id)?.as_slice().as_bytes()]);
    let segment = (!node.is_directory()).then_some(node.id()).ok_or(ENODATA);
    if name == FIGURES.as_bytes() {
        figures(segment?)
    } else if name == COPIES.as_bytes() {
        let found = leader::find(&*Mount::get()?, segment?)?;
        joined(&[&[b'0'.saturating_add(found.copies() as u8)]])
    } else if let Some(text) = name.strip_prefix(FIGURES_OF.as_bytes()) {
        let id = number(node, text)?;
        next_unnamed(id.wrapping_sub(1))
            .ok()
            .filter(|found| found.id.get() == id)
            .ok_or(ENODATA)?;
        figures(id)
    } else {
        let after = number(
            node,
            name.strip_prefix(UNNAMED.as_bytes()).ok_or(EOPNOTSUPP)?,
        )?;
        let mut value = KVec::of_zeros(const { size_of::<Attributes>() + alias::NAME_BYTES })?;
        // Otherwise the caller only learns the size of the longest value.
        if room >= value.len() {
            let (found, (head, rest)) = (
                next_unnamed(after)?,
                value.split_at_mut(size_of::<Attributes>()),
            );
            head.copy_from_slice(found.as_bytes());
            let bytes = head.len().saturating_add(alias::name(found.id.get(), rest));
            value.truncate(bytes);
        }
        Ok(value)
    }
}

pub(super) fn set(node: &Node, name: &[u8], value: &[u8]) -> Result {
    match value {
        _ if name != COPIES.as_bytes() => Err(EOPNOTSUPP),
        [digit @ (b'1' | b'2')] if !node.is_directory() => change_range(
            node.id(),
            Change::COPIES,
            0,
            digit.saturating_sub(b'0').into(),
        )
        .map(drop),
        _ => Err(EINVAL),
    }
}
