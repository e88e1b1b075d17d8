// SPDX-License-Identifier: GPL-2.0-only

//! The records about the sandboxes of an image.

use crate::base::bytes::joined;
use crate::capture::refusal::Refusal;
use crate::image::{SandboxHead, SandboxPart, MAX_PATH_BYTES};
use crate::proto::uapi::Reason;
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

const MAX_RECORDS: usize = 32_768;

/// Refuses a sandbox. The path follows the reason.
pub(crate) fn no(why: &[u8], path: &[u8]) -> Refusal {
    let text: KVec<u8> = joined(&[why, path]).unwrap_or_default();
    Refusal::named(Reason::Namespace, 0, &text)
}

#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) records: KVVec<KVVec<u8>>,
    /// Otherwise files are only counted.
    pub(crate) has_contents: bool,
    /// The number of files in tmpfs, and their total length.
    pub(super) files: usize,
    pub(super) bytes: u64,
}

impl Plan {
    pub(crate) fn add(
        &mut self,
        part: SandboxPart,
        numbers: &[u64],
        path: &[u8],
        data: &[&[u8]],
    ) -> Result {
        if self.records.len() >= MAX_RECORDS || path.len() >= MAX_PATH_BYTES {
            return Err(E2BIG);
        }
        let head = SandboxHead {
            part: part as u32,
            path_bytes: path.len() as u32,
            numbers: core::array::from_fn(|k| numbers.get(k).copied().unwrap_or(0)),
        };
        let mut record: KVVec<u8> = joined(&[head.as_bytes(), path])?;
        for one in data {
            record.extend_from_slice(one, GFP_KERNEL)?;
        }
        Ok(self.records.push(record, GFP_KERNEL)?)
    }
}
