// SPDX-License-Identifier: GPL-2.0-only

//! The memory of an arriving process: room for the park area, the mappings, and the pages in the image.

use super::own::OwnFiles;
use super::parse::Parsed;
use super::progress::Progress;
use super::{Expected, Image};
use crate::image::{Mapping, Way};
use crate::memory::pager::Pager;
use crate::puppet::{slots_bytes, Puppet};
use crate::sys::fs::file::Held;
use crate::sys::mm::caller::Caller;
use crate::sys::mm::{self, How, PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::task;
use kernel::sync::Arc;

/// Sets the program of the process, unless it is the right one already. Runs in the puppet.
pub(super) fn name_program(
    p: &Parsed<'_>,
    expected: &Expected,
    own_files: &OwnFiles,
    progress: &Progress,
) -> Result {
    let me = Caller::new()?;
    if let Some(number) = p.exe_copy {
        return me.set_exe(&own_files.map(number)?);
    }
    let Some(path) = p.exe else { return Ok(()) };
    let same = me.memory().exe().is_ok_and(|(now, _)| now == path);
    if same {
        return Ok(());
    }
    let program = expected.open(path).inspect_err(|_| progress.blame(path))?;
    let inside = p.namespaces.filter(|n| n.has_program_inside != 0);
    let root = expected.sandboxes.root_of(inside)?;
    // A link in /proc may have led out.
    if root.is_some_and(|root| root.mounts_key() != program.mounts_key()) {
        progress.blame(path);
        return Err(ESTALE);
    }
    me.set_exe(&program)
}

/// The middle of the largest range in which neither the image nor the caller has a mapping.
pub(super) fn free_place(p: &Parsed<'_>) -> Result<u64> {
    let me = Caller::new()?;
    // The image's mappings are in the order of addresses.
    let mut wanted = p.mappings.iter().map(|m| (m.0.start, m.0.end)).peekable();
    let mut best = (0, 0);
    let mut at = 1 << 30;
    loop {
        // The park area that a deputy has now must be seen, too.
        let mapped = me.mapping_after(at)?;
        while wanted.next_if(|w| w.1 <= at).is_some() {}
        let next = [mapped, wanted.peek().copied()].into_iter().flatten().min();
        let Some((start, end)) = next else { break };
        let free = start.min(1 << 47).saturating_sub(at);
        if free > best.1 {
            best = (at, free);
        }
        at = end;
    }
    // The limit below which programs get addresses by default, even with five levels of page tables.
    let free = mm::task_size().min(1 << 47).saturating_sub(at);
    if free > best.1 {
        best = (at, free);
    }
    if best.1 < 64 << 20 {
        return Err(ENOMEM);
    }
    Ok(best.0.checked_add(best.1 / 2).ok_or(ENOMEM)? & !(PAGE64 - 1))
}

/// Maps a new park area where neither the image nor the puppet has memory.
pub(super) fn place_area(image: &Arc<Image>, leader: &Arc<Puppet>, slots: u64) -> Result<u64> {
    let image = image.clone();
    leader.ask(move || {
        let base = free_place(&*Parsed::new(image.bytes())?)?;
        Caller::new()?.map_area(base, slots_bytes(slots))
    })
}

/// Creates all mappings, and fills in the pages of the image. Runs in the puppet.
pub(super) fn build(
    p: &Parsed<'_>,
    pager: &Option<Arc<Pager>>,
    expected: &Expected,
    own_files: &OwnFiles,
    progress: &Progress,
) -> Result {
    let me = Caller::new()?;
    let (mut last, mut flags_before) = (None, 0);
    let mut records = p.mappings.iter().peekable();
    while let Some((first, path)) = records.next() {
        let (mut m, mut part) = (*first, first);
        // The stacks of many threads may be more than the kernel grants at once.
        let fits = |next: &Mapping| next.end.saturating_sub(first.start) <= mm::total_bytes();
        while let Some((next, _)) = records.next_if(|n| are_one(part, &n.0) && fits(&n.0)) {
            (m.end, part) = (next.end, next);
            if next.is_paged() {
                m.way = next.way;
            }
        }
        let how = how_of(&m, core::mem::replace(&mut flags_before, part.flags));
        if let Err(e) = build_one(&me, (&m, how), path, pager, expected, own_files, &mut last) {
            pr_info!(
                "process {}: mapping {:#x}-{:#x} of {:?}: {:?}\n",
                p.process.pid,
                m.start,
                m.end,
                kernel::str::BStr::from_bytes(path),
                e
            );
            progress.blame(path);
            return Err(e);
        }
    }
    if p.mappings
        .iter()
        .any(|(m, _)| m.flags & Mapping::FORKED != 0)
    {
        expected.relatives.add(&me.memory())?;
    }
    let mut meter = Meter::default();
    let mut page = KVVec::of_zeros(PAGE)?;
    for (a, data) in &p.pages {
        meter.count(PAGE)?;
        let (m, _) = p.mapping_at(*a).ok_or(EBADMSG)?;
        match Way::from_u32(m.way) {
            Some(Way::Eager) if m.prot & 2 != 0 => task::user_write(*a, data)?,
            Some(Way::Eager) if m.flags & Mapping::SHARED != 0 && m.special != 0 => {
                let offset = a.checked_sub(m.start).and_then(|n| n.checked_add(m.offset));
                own_files.write(m.special, offset.ok_or(EBADMSG)?, data)?;
            }
            Some(Way::Eager) => me.write_forced(*a, data)?,
            Some(Way::Paged | Way::FilePaged | Way::File) => {
                let (start, offset) = (*a & !(PAGE64 - 1), *a as usize % PAGE);
                page.fill(0);
                let part = page.get_mut(offset..).and_then(|p| p.get_mut(..data.len()));
                part.ok_or(EBADMSG)?.copy_from_slice(data);
                match m.is_paged() {
                    true => pager.as_ref().ok_or(EBADMSG)?.preload(start, &page)?,
                    false => me.write_forced(start, &page)?,
                }
            }
            // The vdso is in its place.
            Some(Way::Kernel) => {}
            _ => return Err(EBADMSG),
        }
    }
    Ok(())
}

/// Whether two records are anonymous memory that only guard pages divide. The kernel would not merge them while one lacks pages.
fn are_one(a: &Mapping, b: &Mapping) -> bool {
    let is_plain = |m: &Mapping| {
        matches!(Way::from_u32(m.way), Some(Way::Fresh | Way::Paged))
            && m.flags & (Mapping::GROWSDOWN | Mapping::LOCKED) == 0
    };
    let differences = (a.flags ^ b.flags) & !Mapping::FORKED;
    (a.end, a.prot, differences) == (b.start, b.prot, Mapping::GUARD) && is_plain(a) && is_plain(b)
}

/// Mappings stay as many as they were, which mremap(2) notices. Only guard pages divide one into several records.
fn how_of(m: &Mapping, flags_before: u32) -> How {
    let has = |flag| m.flags & flag != 0;
    How {
        prot: m.prot,
        shared: has(Mapping::SHARED),
        growsdown: has(Mapping::GROWSDOWN),
        noreserve: has(Mapping::NORESERVE),
        droppable: has(Mapping::DROPPABLE),
        apart: m.is_paged() || (m.flags | flags_before) & Mapping::GUARD == 0,
        locked: has(Mapping::LOCKED) && !m.is_locked_last(),
        on_fault: !has(Mapping::POPULATED),
        accounted: has(Mapping::ACCOUNTED),
        never_exec: has(Mapping::NEVER_EXEC),
        view: has(Mapping::VIEW),
    }
}

/// `last` is the file that was opened last, with its path. A program may map one file thousands of times.
fn build_one<'a>(
    me: &Caller,
    (m, how): (&Mapping, How),
    path: &'a [u8],
    pager: &Option<Arc<Pager>>,
    expected: &Expected,
    own_files: &OwnFiles,
    last: &mut Option<(&'a [u8], Held)>,
) -> Result {
    let way = Way::from_u32(m.way).ok_or(EBADMSG)?;
    if way == Way::Kernel {
        return Ok(());
    }
    if how.shared && !matches!(way, Way::Eager | Way::File) || how.droppable && way != Way::Fresh {
        return Err(EBADMSG);
    }
    let len = m.bytes();
    let has_file = matches!(way, Way::File | Way::FilePaged);
    if m.special != 0 && (how.shared || has_file) {
        let file = own_files.map(m.special)?;
        me.map(Some(&file), m.start, len, how, m.offset)?;
    } else if has_file {
        if last.as_ref().is_none_or(|l| l.0 != path) {
            *last = Some((path, expected.open(path)?));
        }
        let file = last.as_ref().map(|l| &l.1);
        me.map(file, m.start, len, how, m.offset)?;
    } else {
        me.map(None, m.start, len, how, 0)?;
    }
    if m.is_paged() {
        let pager = pager.as_ref().ok_or(EBADMSG)?;
        crate::memory::private::hook(&me.memory(), m.start, m.end, pager)?;
    }
    Ok(())
}
