// SPDX-License-Identifier: GPL-2.0-only

//! The task that creates the files of the arriving processes.

use super::parse::bad;
use super::progress::Progress;
use super::Expected;
use crate::image::{Kind, Records};
use crate::puppet::Puppet;
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// The task that creates the files.
pub struct Root {
    /// It will be the root of the family, or the only process.
    pub puppet: Arc<Puppet>,
    /// Whether it belongs to the user of the process already, as a deputy does.
    pub at_home: bool,
    /// What ssid has found out about the process.
    pub expected: Arc<Expected>,
    /// How far the arrival has come.
    pub progress: Arc<Progress>,
}

impl Root {
    /// The supplementary groups of the first process that count here.
    pub(super) fn groups(&self, images: &[u8]) -> Result<KVec<u32>> {
        let mut records = Records::new(images);
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            if kind == Kind::Groups {
                return self.counting(body);
            }
        }
        Ok(KVec::new())
    }

    /// Those groups of a record that count here.
    pub(super) fn counting(&self, body: &[u8]) -> Result<KVec<u32>> {
        let mut groups = KVec::new();
        for g in body.chunks_exact(4) {
            let g = u32::from_le_bytes(g.try_into().map_err(bad)?);
            if self.expected.counts(g) {
                groups.push(g, GFP_KERNEL)?;
            }
        }
        Ok(groups)
    }
}
