// SPDX-License-Identifier: GPL-2.0-only

//! Received pages that wait for the installers of all processes that share them.

use crate::proto::pages::PageRun;
use crate::sys::mm::charge::Payer;
use crate::sys::mm::insert::{Frozen, NewPage, Placement};
use crate::sys::mm::{DataPage, PAGE, PAGE64};
use crate::sys::prelude::*;
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use kernel::sync::{new_mutex, Arc, Mutex};

/// Waiting pages take at most this part of the limit of a cgroup. They cannot be swapped, so more could get its processes killed.
const WAITING_PART: u64 = 8;

/// Number of pages in all parcels that count towards a cgroup.
static WAITING: AtomicU64 = AtomicU64::new(0);

/// Pages that have just arrived.
pub struct Load<'a> {
    /// Their addresses.
    pub range: Range<u64>,
    /// Their NUMA node at the source.
    pub node: Option<u32>,
    /// They are this huge page, or else the data.
    pub huge: Option<NewPage>,
    pub(super) data: &'a [u8],
}

impl<'a> Load<'a> {
    pub(super) fn of(run: &PageRun<'a>) -> Self {
        let end = run
            .addr
            .saturating_add((run.count as u64).saturating_mul(PAGE64));
        Self {
            range: run.addr..end,
            node: run.node,
            huge: None,
            data: run.data,
        }
    }

    /// How its pages lay at the source.
    pub fn placement(&self) -> Placement {
        let (node, was_huge) = (self.node, self.huge.is_some());
        Placement { node, was_huge }
    }

    /// The contents of a part of its range. A hole has none.
    pub fn bytes(&self, part: &Range<u64>) -> &[u8] {
        let all = self.huge.as_ref().map_or(self.data, NewPage::bytes);
        let offset = |addr: u64| addr.wrapping_sub(self.range.start) as usize;
        all.get(offset(part.start)..offset(part.end))
            .unwrap_or_default()
    }
}

/// The copies of a parcel's pages that a process has got, and that its relatives can share.
#[derive(Default)]
pub struct Copies {
    /// Of the huge page.
    pub huge: Option<Frozen>,
    /// Of each small one; empty until that is needed.
    pub small: KVec<Option<Frozen>>,
}

/// A [`Load`] that is kept. Its contents never change.
#[pin_data(PinnedDrop)]
pub struct Parcel {
    /// Its addresses.
    pub range: Range<u64>,
    /// Its NUMA node at the source.
    pub node: Option<u32>,
    /// Whether it is for several pagers.
    pub is_shared: bool,
    huge: Option<NewPage>,
    small: KVec<DataPage>,
    /// Its part of [`WAITING`].
    charged: u64,
    /// A bit for each small page that [`Self::take`] has returned.
    taken: AtomicU64,
    /// Held while its pages are put into anonymous memory, and while a pager gives it up. It is taken under the lock of a memory.
    #[pin]
    pub copies: Mutex<Copies>,
}

impl Parcel {
    /// Takes the huge page of `load`, or copies its data.
    pub(super) fn new(
        load: &mut Load<'_>,
        is_shared: bool,
        payer: Option<Payer>,
    ) -> Result<Arc<Self>> {
        let payer = payer.filter(|p| WAITING.load(Relaxed) < p.limit_pages() / WAITING_PART);
        let mut small = KVec::with_capacity(load.data.len() / PAGE, GFP_KERNEL)?;
        for data in load.data.chunks_exact(PAGE) {
            let page = payer
                .as_ref()
                .map_or_else(|| DataPage::new(None, data), |p| p.page(data));
            small.push(page?, GFP_KERNEL)?;
        }
        let charged = payer.map_or(0, |_| small.len() as u64);
        let parcel = pin_init!(Self {
            range: load.range.clone(),
            node: load.node,
            is_shared,
            huge: load.huge.take(),
            small,
            charged,
            taken: AtomicU64::new(0),
            copies <- new_mutex!(Copies::default()),
        });
        let parcel: Arc<Self> = Arc::pin_init(parcel, GFP_KERNEL)?;
        WAITING.fetch_add(charged, Relaxed);
        Ok(parcel)
    }

    /// The number of the page at `addr` in it.
    pub fn index(&self, addr: u64) -> usize {
        (addr.wrapping_sub(self.range.start) / PAGE64) as usize
    }

    /// How its pages lay at the source.
    pub fn placement(&self) -> Placement {
        let (node, was_huge) = (self.node, self.huge.is_some());
        Placement { node, was_huge }
    }

    /// Its contents, if it is a huge page.
    pub fn huge(&self) -> Option<&[u8]> {
        self.huge.as_ref().map(NewPage::bytes)
    }

    /// The small page at `addr`.
    pub fn page(&self, addr: u64) -> Option<&DataPage> {
        self.small.get(self.index(addr))
    }

    /// The same, but only once.
    pub fn take(&self, addr: u64) -> Option<&DataPage> {
        let (page, bit) = (self.page(addr)?, 1u64.checked_shl(self.index(addr) as u32)?);
        (self.taken.fetch_or(bit, Relaxed) & bit == 0).then_some(page)
    }

    /// The contents of the page at `addr`.
    pub fn bytes(&self, addr: u64) -> Option<&[u8]> {
        match self.huge() {
            Some(all) => all.chunks_exact(PAGE).nth(self.index(addr)),
            None => self.page(addr).map(DataPage::bytes),
        }
    }
}

#[pinned_drop]
impl PinnedDrop for Parcel {
    fn drop(self: Pin<&mut Self>) {
        WAITING.fetch_sub(self.charged, Relaxed);
    }
}
