// SPDX-License-Identifier: GPL-2.0-only

//! The answer with which ssid ends the pause of a migration.

use crate::proto::local_files::CarriedFile;
use crate::proto::uapi::{Attr, Attrs, FileId, NewName};
use crate::sys::prelude::*;
use zerocopy::FromBytes;

/// What ssid has found out in the pause.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) has_failed: bool,
    /// The names that sockets get at the target.
    pub(super) names: KVVec<NewName>,
    /// More files that the target cannot open or bind by their names.
    pub(super) forwarded: KVVec<FileId>,
    /// The local files of which it has copies.
    pub(super) carried: KVVec<CarriedFile>,
}

impl Findings {
    pub(super) fn parse(a: &Attrs<'_>) -> Result<Self> {
        Ok(Self {
            has_failed: a.get(Attr::Errno).is_some(),
            names: list(a, Attr::NewNames)?,
            forwarded: list(a, Attr::Forwarded)?,
            carried: list(a, Attr::Carried)?,
        })
    }
}

/// The records of an attribute, which may be missing.
fn list<T: FromBytes>(a: &Attrs<'_>, attr: Attr) -> Result<KVVec<T>> {
    records(a.get(attr).unwrap_or(&[]))
}

pub(super) fn records<T: FromBytes>(bytes: &[u8]) -> Result<KVVec<T>> {
    let mut all = KVVec::new();
    for one in bytes.chunks(size_of::<T>()) {
        all.push(T::read_from_bytes(one).map_err(|_| EINVAL)?, GFP_KERNEL)?;
    }
    Ok(all)
}
