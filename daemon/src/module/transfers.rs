// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the module about memory that is on its way.

use ssi::proto::uapi::{Attr, Attrs, Cmd};
use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, IntoBytes};

use super::Kmod;

const PAGE_BYTES: u64 = 4096;

/// One record of [`Attr::Transfers`].
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    /// The token of the migration, or the number of the segment.
    pub token: u64,
    /// The first process of the migration.
    pub root: u32,
    /// How far it has come.
    pub bytes: u64,
}

impl Kmod {
    /// The memory that is leaving this node.
    pub async fn transfers(&self) -> Option<Vec<Sent>> {
        let answer = self
            .call(Cmd::Stat, &|w| w.bytes(Attr::Transfers, &[]))
            .await
            .ok()?;
        let bytes = Attrs::parse(&answer).ok()?.get(Attr::Transfers)?;
        let sent = |[token, root, bytes]: &[U64; 3]| Sent {
            token: token.get(),
            root: u32::try_from(root.get()).unwrap_or(0),
            bytes: bytes.get(),
        };
        Some(
            <[[U64; 3]]>::ref_from_bytes(bytes)
                .ok()?
                .iter()
                .map(sent)
                .collect(),
        )
    }

    /// The counter of pages with this name, in bytes.
    pub async fn counted_bytes(&self, name: &str) -> Option<u64> {
        let (_, pages) = self.stats().await.ok()?.into_iter().find(|s| s.0 == name)?;
        Some(pages.saturating_mul(PAGE_BYTES))
    }

    /// Requests all pages that these processes still have on other nodes. Returns whether there are any.
    pub async fn fetch(&self, pids: &[u32]) -> bool {
        let asked = self
            .call(Cmd::Fetch, &|w| w.bytes(Attr::Members, pids.as_bytes()))
            .await;
        asked.err().and_then(|e| e.errno()) == Some(libc::EINPROGRESS)
    }
}
