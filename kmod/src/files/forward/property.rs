// SPDX-License-Identifier: GPL-2.0-only

//! The file system, the flags and the extended attributes of a file that is open on another node.

use super::answer::Outcome;
use super::guest::Proxy;
use super::request::OnSignal;
use crate::proto::file::{property, Op, Property, What, MAX_DATA_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

/// Has the home of a file get a property into `to`, or change it. Returns its size.
///
/// # Errors
/// Those of [`answer`].
pub(super) fn ask(
    file: &Proxy,
    which: Property,
    parts: [&[u8]; 2],
    flags: u32,
    to: &mut [u8],
) -> Result<usize> {
    let mut data = KVVec::new();
    for part in parts {
        data.extend_from_slice(part, GFP_KERNEL)?;
    }
    let fill = |o: &mut Op| {
        o.arg.set(which as u64);
        o.offset.set(flags.into());
        o.len.set(to.len().min(MAX_DATA_BYTES) as u32);
    };
    let answer = file.ask(None, OnSignal::Wait, fill, &data, What::Property)?;
    let bytes = answer.result as usize;
    if !to.is_empty() {
        let value = answer.data().get(..bytes).ok_or(EIO)?;
        to.get_mut(..bytes).ok_or(EIO)?.copy_from_slice(value);
    }
    Ok(bytes)
}

/// Like [`ask`], for a property without a name.
///
/// # Errors
/// Those of [`ask`].
pub(super) fn get(file: &Proxy, which: Property, to: &mut [u8]) -> Result<usize> {
    ask(file, which, [&[], &[]], 0, to)
}

/// Carries that out on a file of this node.
///
/// # Errors
/// Those of the system calls.
#[inline(never)]
pub(super) fn answer(file: &Held, o: &Op, data: &[u8]) -> Result<Outcome> {
    let (which, name, value) = property(o, data).map_err(|_| EINVAL)?;
    let name = name.strip_suffix(&[0]).unwrap_or_default();
    let mut to = KVVec::of_zeros(o.len.get() as usize)?;
    let bytes = match which {
        Property::Set | Property::Remove => {
            let value = (which == Property::Set).then_some(value);
            file.set_xattr(name, value, o.offset.get() as u32)?;
            0
        }
        Property::List => list(file, &mut to)?,
        _ => file.property(which, name, &mut to)?,
    };
    to.truncate(bytes);
    Outcome::with(bytes as i64, &to)
}

/// Lists only the attributes that the caller can get.
fn list(file: &Held, to: &mut [u8]) -> Result<usize> {
    let mut all = KVVec::of_zeros(MAX_DATA_BYTES)?;
    let found = file.property(Property::List, b"", &mut all)?;
    all.truncate(found);
    let names = all.split_inclusive(|&b| b == 0);
    let mut bytes = 0usize;
    for name in names.filter(|name| name.starts_with(b"user.")) {
        let end = bytes.saturating_add(name.len());
        if !to.is_empty() {
            let room = to.get_mut(bytes..end).ok_or(ERANGE)?;
            room.copy_from_slice(name);
        }
        bytes = end;
    }
    Ok(bytes)
}
