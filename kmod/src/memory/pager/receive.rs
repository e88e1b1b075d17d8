// SPDX-License-Identifier: GPL-2.0-only

//! Frames of pages. They arrive in any order, on several threads at once, and some pages twice. A thread *claims* the addresses
//! that are new, and then installs or keeps their pages.

use super::{pagers, Load, Pager, Parcel};
use crate::base::stat::{self, Counter};
use crate::memory::spans::Room;
use crate::proto::id::NodeId;
use crate::proto::pages::{self, PageRun};
use crate::proto::process::Notice;
use crate::proto::runs::{self, HUGE_BYTES};
use crate::proto::wire::{self, Class, Kind};
use crate::sys::mm::charge::with_swapping;
use crate::sys::mm::insert::{NewPage, INSERTS_HUGE};
use crate::sys::mm::{is_zero, pages_at, PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::task;
use core::ops::Range;
use kernel::sync::{new_mutex, Arc, Mutex};

table! {
    /// Huge pages of which parts have arrived, by the numbers of their frames.
    assemblies: Mutex<Assembly>
}

/// Maximum number of these that have a page. The parts of further ones count as small pages.
const MAX_ASSEMBLIES: usize = 64;

/// A huge page that is arriving.
#[derive(Default)]
pub struct Assembly {
    page: Option<NewPage>,
    arrived_bytes: u64,
}

/// Adds a part to its huge page. Returns what there is to deliver now.
fn assemble(number: u64, part: Load<'_>) -> Result<Option<Load<'_>>> {
    if assemblies::get(number).is_none() {
        let new = Arc::pin_init(new_mutex!(Assembly::default()), GFP_KERNEL)?;
        // Another thread may have been faster.
        let _ = assemblies::insert(number, new);
    }
    let assembly = assemblies::get(number).ok_or(ENOMEM)?;
    let mut a = assembly.lock();
    if a.arrived_bytes == 0 && assemblies::count() <= MAX_ASSEMBLIES {
        // Compaction needs the same right as swapping.
        a.page = with_swapping(|| NewPage::huge(part.node));
    }
    a.arrived_bytes = a.arrived_bytes.saturating_add(part.range.length());
    let is_whole = a.arrived_bytes >= HUGE_BYTES;
    if is_whole {
        assemblies::remove(number);
    }
    let Some(page) = &mut a.page else {
        return Ok(Some(part));
    };
    let start = part.range.start & !(HUGE_BYTES - 1);
    page.write((part.range.start % HUGE_BYTES / PAGE64) as usize, part.data);
    let range = start..start.saturating_add(HUGE_BYTES);
    Ok(is_whole.then(|| Load {
        range,
        node: part.node,
        huge: a.page.take(),
        data: &[],
    }))
}

/// Frees the huge pages whose rest nobody waits for.
pub(super) fn drop_assemblies() {
    for number in assemblies::keys().take_while(|_| pagers::keys().next().is_none()) {
        assemblies::remove(number);
    }
}

/// A load on its way to its pagers.
struct Delivery<'a> {
    load: Load<'a>,
    is_shared: bool,
    /// It has the pages from the moment at which one pager must keep them.
    parcel: Option<Arc<Parcel>>,
}

impl Pager {
    /// Stores a page that came with the image.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn preload(self: &Arc<Self>, addr: u64, data: &[u8]) -> Result {
        let load = Load {
            range: pages_at(addr, 1)?,
            node: None,
            huge: None,
            data,
        };
        self.accept(&mut Delivery {
            load,
            is_shared: false,
            parcel: None,
        })
        .map(drop)
    }

    /// Remembers a huge page that becomes small ones: a part of it has arrived before, or this kernel takes no huge page.
    fn note_split(&self, load: &Load<'_>) -> Result {
        let whole = load.range.clone();
        let Some(page) = load.huge.as_ref().filter(|_| {
            !INSERTS_HUGE || self.inner.lock().arrived.gap(whole.clone()).as_ref() != Some(&whole)
        }) else {
            return Ok(());
        };
        if let Some(index) = page
            .bytes()
            .chunks_exact(PAGE)
            .position(|data| !is_zero(data))
        {
            let (addr, room) = (pages_at(whole.start, index)?.end, Room::new(GFP_KERNEL)?);
            self.inner.lock().split.add(whole, addr, room);
        }
        Ok(())
    }

    /// Takes the pages that are new. Returns the number of those with data.
    fn accept(self: &Arc<Self>, d: &mut Delivery<'_>) -> Result<u64> {
        let (mut left, mut news) = (d.load.range.clone(), 0u64);
        let has_data = d.parcel.is_some() || !d.load.bytes(&left).is_empty();
        self.note_split(&d.load)?;
        while !left.is_empty() {
            let room = Room::new(GFP_KERNEL)?;
            let mut i = self.inner.lock();
            // After the end markers only duplicates come, of pages that the process may have discarded.
            if i.is_ending || i.complete || i.dead {
                break;
            }
            let Some(part) = i.arrived.add(left.clone(), false, room) else {
                break;
            };
            left.start = part.end;
            if !has_data {
                i.arrived.finish(&part);
                continue;
            }
            i.claims = i.claims.saturating_add(1);
            drop(i);
            let put = self.put(&part, d);
            let mut i = self.inner.lock();
            if put.is_err() {
                i.arrived.remove(&part);
                i.short = true;
            }
            i.claims = i.claims.saturating_sub(1);
            drop(i);
            self.end_round();
            put?;
            news = news.saturating_add(part.length() / PAGE64);
        }
        Ok(news)
    }

    /// Installs or keeps a part that the caller has claimed.
    fn put(self: &Arc<Self>, part: &Range<u64>, d: &mut Delivery<'_>) -> Result {
        let place = self.memory.lock().clone();
        let direct = place
            .as_ref()
            .filter(|_| !d.is_shared && d.parcel.is_none());
        if direct.is_some_and(|place| place.give(part, &mut d.load, self)) {
            self.settle(part);
            return Ok(());
        }
        let parcel = match &d.parcel {
            Some(parcel) => parcel.clone(),
            None => Parcel::new(&mut d.load, d.is_shared, place.and_then(|p| p.payer(self)))?,
        };
        d.parcel = Some(parcel.clone());
        let room = Room::new(GFP_KERNEL)?;
        let mut i = self.inner.lock();
        i.kept.add(part.clone(), parcel, room);
        i.kept_bytes = i.kept_bytes.saturating_add(part.length());
        drop(i);
        self.pace_source();
        self.start_installer();
        Ok(())
    }

    /// Pages are lost for lack of memory: the source must send all again.
    fn fall_short(&self) {
        self.inner.lock().short = true;
        self.ask_all();
    }
}

/// The pager with this token, if that node is its source.
pub fn pager_of(peer: NodeId, token: u64) -> Option<Arc<Pager>> {
    pagers::get(token).filter(|g| g.source == peer)
}

/// Hands a run to all pagers that it is for.
pub fn deliver(peer: NodeId, token: u64, huge: u64, run: &PageRun<'_>) {
    let tokens = Iterator::chain([token].into_iter(), run.sharers.iter().map(|t| t.get()));
    let mut all = tokens.filter_map(|token| pager_of(peer, token)).peekable();
    if all.peek().is_none() {
        assemblies::remove(huge);
        return;
    }
    let load = match huge {
        0 => Load::of(run),
        _ => match assemble(huge, Load::of(run)) {
            Ok(Some(load)) => load,
            Ok(None) => return,
            Err(_) => return all.for_each(|g| g.fall_short()),
        },
    };
    let mut d = Delivery {
        load,
        is_shared: !run.sharers.is_empty(),
        parcel: None,
    };
    for g in all {
        let began_ns = task::now_ns();
        match g.accept(&mut d) {
            Ok(news) => {
                stat::add(Counter::PagesReceived, news as i64);
                if huge == 0 && d.parcel.is_none() {
                    let took_ns = task::now_ns().saturating_sub(began_ns);
                    g.inner.lock().prefetch.handled(news, took_ns);
                }
            }
            Err(_) => g.fall_short(),
        }
        g.wait.wake();
        g.end_if_unused();
    }
}

/// Handles received pages and end markers.
pub fn frame(peer: NodeId, class: Class, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::Pages => {
            let (end, all) = pages::pages(payload).map_err(|_| EINVAL)?;
            all.for_each(|run| deliver(peer, end.token.get(), 0, &run));
        }
        Kind::PageRuns => {
            let (end, all) = runs::runs(payload).map_err(|_| EINVAL)?;
            all.for_each(|run| deliver(peer, end.token.get(), end.huge.get(), &run));
        }
        Kind::PagesEnd => {
            let (v, _) = wire::split::<Notice>(payload).map_err(|_| EINVAL)?;
            if let Some(g) = pager_of(peer, v.token.get()) {
                if v.errno.get() == 0 {
                    g.sent_all(class, v.round());
                } else {
                    pr_err!("process {}: its memory on n{} is gone\n", g.pid, peer.get());
                    g.cut_off();
                }
            }
        }
        _ => return Err(EINVAL),
    }
    Ok(())
}
