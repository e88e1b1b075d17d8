// SPDX-License-Identifier: GPL-2.0-only

//! Writing an image: the recorded state of the threads, the mappings, and the first pages.

use super::flags::{flags_of, later_flags_of, VM_MAYSHARE};
use super::limits::Limit;
use super::mappings::{follows_as_stack, judge_eager, mappings, way_of};
use super::notes::{Collected, Noted};
use super::own::{Holder, Original, OwnFiles};
use super::refusal::Judged;
use crate::base::clock::in_ms;
use crate::base::index::index;
use crate::image::{self, reg, vdso, Head, Mapping, ProcessRecord, Thread, Way};
use crate::link::Target;
use crate::memory::origin::Range;
use crate::process::groups::Groups;
use crate::process::{devices, inodes, processes, started_on};
use crate::proto::migration::MAX_IMAGE_BYTES;
use crate::proto::uapi::FileId;
use crate::sys::mm::{Content, Memory, Vma, PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::task::{self, SigInfo};
use zerocopy::IntoBytes;

/// Maximum number of pages in a mapping that goes with the image, and in all of them.
const SMALL_PAGES: u64 = 8;
const MAX_SMALL_PAGES: u64 = 32;
/// How long a page that must be in the image may be busy, ms.
const BUSY_MS: u32 = 5000;
/// The program of a process that an earlier release has sent without its own.
const STUB: &[u8] = b"/memfd:stub (deleted)";

struct Out(KVVec<u8>);

impl Out {
    fn record(&mut self, kind: image::Kind, parts: &[&[u8]]) -> Result {
        self.numbered(kind.with_flags(), parts)
    }

    fn numbered(&mut self, kind: u32, parts: &[&[u8]]) -> Result {
        let len: usize = parts.iter().map(|p| p.len()).sum();
        let padded = self.0.len().saturating_add(image::record_bytes(len));
        let is_long = len > image::MAX_RECORD_BYTES && kind != image::Kind::Files as u32;
        if is_long || padded as u64 > MAX_IMAGE_BYTES {
            return Err(E2BIG);
        }
        self.0.extend_from_slice(
            Head {
                kind,
                len: len as u32,
            }
            .as_bytes(),
            GFP_KERNEL,
        )?;
        for p in parts {
            self.0.extend_from_slice(p, GFP_KERNEL)?;
        }
        self.0.resize(padded, 0, GFP_KERNEL)?;
        Ok(())
    }

    fn page(&mut self, a: u64, page: &[u8]) -> Result {
        let (a, data) = image::without_zeros(a, page);
        self.record(image::Kind::Page, &[&a.to_le_bytes(), data])
    }

    fn signals(&mut self, tid: u32, signals: &[SigInfo]) -> Result {
        if signals.is_empty() {
            return Ok(());
        }
        self.record(
            image::Kind::Signals,
            &[&u64::from(tid).to_le_bytes(), signals.as_bytes()],
        )
    }
}

/// What an image is written from.
pub(super) struct Contents<'a> {
    pub(super) target: &'a Target,
    pub(super) pid: u32,
    /// How often the process has moved, with this move.
    pub(super) hops: u32,
    pub(super) threads: &'a [Noted],
    pub(super) shared: &'a Collected,
    /// The record of its open files.
    pub(super) files: &'a [u8],
    pub(super) memory: &'a Memory,
    /// Whether other members may share its pages.
    pub(super) has_kin: bool,
    /// Mapped files that have the same contents at the target.
    pub(super) equal: &'a [FileId],
    /// Whether this image describes the files that only the processes use that move together.
    pub(super) has_own: bool,
}

impl Contents<'_> {
    /// One of the threads.
    fn tid(&self) -> u32 {
        self.threads.first().map_or(self.pid, |n| n.puppet.tid)
    }
}

/// The mappings of an image, by how their pages get to the target.
struct Layout {
    /// All their pages are in the image, except those of a known file.
    eager: KVVec<Range>,
    /// Most of their pages follow the image.
    paged: KVVec<Range>,
    /// For how many more pages of small mappings the image has room.
    room: u64,
    /// Where this kernel's vdso is, if the program uses it directly.
    vdso: Option<u64>,
}

impl Layout {
    /// Whether a mapping of this length is small, and goes into the image.
    fn takes(room: &mut u64, bytes: u64) -> bool {
        let takes = bytes / PAGE64 <= SMALL_PAGES.min(*room);
        if takes {
            *room = room.saturating_sub(bytes / PAGE64);
        }
        takes
    }
}

/// Writes the image. Also returns the mappings whose pages follow it. Neither this nor its parts are inlined, so that their stack
/// frames stay small.
#[inline(never)]
pub(super) fn write_image(
    c: &Contents<'_>,
    own: &mut OwnFiles,
) -> Judged<(KVVec<u8>, KVVec<Range>)> {
    let mut out = Out(KVVec::with_capacity(64 * 1024, GFP_KERNEL)?);
    write_process(&mut out, c, own)?;
    let layout = write_mappings(&mut out, c, own)?;
    write_threads(&mut out, c)?;
    write_policies(&mut out, c)?;
    let thread = &c.threads.first().ok_or(ESRCH)?.puppet;
    super::aio::write(c.memory, thread, |parts| {
        out.record(image::Kind::Aio, parts)
    })?;
    write_pages(&mut out, c, &layout)?;
    out.record(image::Kind::End, &[])?;
    Limit::IMAGE_BYTES.judge(out.0.len())?;
    Ok((out.0, layout.paged))
}

/// Writes the state that the threads share, but for the memory.
#[inline(never)]
fn write_process(out: &mut Out, c: &Contents<'_>, own: &mut OwnFiles) -> Judged<()> {
    let shared = c.shared;
    let process = ProcessRecord {
        version: c.target.image_version(own.ipc.has_copies()),
        pid: c.pid,
        threads: c.threads.len() as u32,
        hops: c.hops,
        state: shared.state,
        creds: shared.creds,
        itimer_real_ns: shared.itimer,
        started_ns: shared.started_ns,
        started_on: started_on(c.pid),
    };
    out.record(
        image::Kind::Process,
        &[process.as_bytes(), later::field(c.target.version)],
    )?;
    later::record(out)?;
    if let Some((state, typed)) = own.terminals.iter().find_map(|t| t.record(c.pid)) {
        out.record(image::Kind::Terminal, &[state.as_bytes(), typed])?;
    }
    if let Some(kept) = own.terminals.iter().find_map(|t| t.kept_record(c.pid)) {
        out.record(image::Kind::KeptTerminal, &[&kept?])?;
    }
    if c.has_own {
        own.write_sandboxes(&mut |kind, parts| out.record(kind, parts))?;
        write_own(out, c, own)?;
        own.write_openers(&mut |kind, parts| out.record(kind, parts))?;
        own.write_tails(&mut |kind, parts| out.record(kind, parts))?;
        own.write_attributes(|parts| out.record(image::Kind::Attribute, parts))?;
        own.write_locks(&mut |kind, parts| out.record(kind, parts))?;
        own.write_deleted(&mut |kind, parts| out.record(kind, parts))?;
        own.write_read(c.equal, &mut |kind, parts| out.record(kind, parts))?;
    }
    let known = processes::get(c.pid.into()).and_then(|p| p.groups());
    let groups = Groups::to_send(known.as_ref(), &shared.groups, &shared.group_list);
    out.record(image::Kind::Groups, &[groups.as_bytes()])?;
    if let Some(n) = &shared.namespaces {
        out.record(image::Kind::Namespaces, &[n.as_bytes()])?;
    }
    if !shared.landlock.is_empty() {
        out.record(image::Kind::Landlock, &[&shared.landlock[..]])?;
    }
    for filter in &shared.filters {
        out.record(image::Kind::Seccomp, &[filter])?;
    }
    out.record(
        image::Kind::Later,
        &[
            shared.later.as_bytes(),
            shared.realtime_offset_ns.as_bytes(),
        ],
    )?;
    let history = task::TaskRef::find(c.pid).ok_or(ESRCH)?.history();
    out.record(image::Kind::History, &[history.as_bytes()])?;
    if !shared.timers.is_empty() {
        out.record(image::Kind::Timers, &[shared.timers.as_bytes()])?;
    }
    // Only a member of a family has this.
    if shared.tables != image::SharedTables::default() {
        out.record(image::Kind::SharedTables, &[shared.tables.as_bytes()])?;
    }
    out.record(image::Kind::Auxv, &[shared.auxv.as_bytes()])?;
    write_program(out, c, own)?;
    write_cwd(out, c)?;
    for m in devices::mounts_of(c.pid)? {
        out.record(image::Kind::Device, &[m.shown.as_bytes(), &m.path])?;
    }
    let is_stored = c.target.stored.is_some();
    let mut room = 0..inodes::MAX_FILES;
    let mut record = |parts: &[&[u8]]| out.record(image::Kind::Inode, parts);
    if c.target.takes_files {
        own.write_inodes(c.pid, is_stored, &mut room, &mut record)?;
    }
    own.write_database_inodes(c.pid, is_stored, &mut room, &mut record)?;
    if is_stored {
        own.write_disks(c.pid, &mut room, &mut record)?;
    }
    out.record(image::Kind::Actions, &[shared.actions.as_bytes()])?;
    out.signals(0, &shared.signals)?;
    Ok(out.record(image::Kind::Files, &[c.files])?)
}

/// Writes the working directory.
#[inline(never)]
fn write_cwd(out: &mut Out, c: &Contents<'_>) -> Result {
    if let Some(directory) = &c.shared.deleted_cwd {
        let head = image::OwnFile {
            number: image::OwnFile::number_of_cwd(c.pid),
            kind: image::OwnKind::Deleted as u32,
            bytes: 0,
        };
        let state = crate::files::own::deleted_state(directory)?;
        out.record(image::Kind::OwnFile, &[head.as_bytes(), &state])?;
    }
    out.record(image::Kind::Cwd, &[&c.shared.cwd])
}

/// Writes which file `/proc/PID/exe` is.
#[inline(never)]
fn write_program(out: &mut Out, c: &Contents<'_>, own: &mut OwnFiles) -> Judged<()> {
    let (path, id) = c.memory.exe()?;
    let file = Original {
        id,
        path: &path,
        is_cache: false,
    };
    if file.is_among(c.equal) {
        out.record(image::Kind::Exe, &[file.name()])?;
    } else if file.path != STUB {
        let number = copy_of(out, own, file, Holder::Program(c.tid()))?;
        out.record(image::Kind::ExeCopy, &[u64::from(number).as_bytes()])?;
    }
    Ok(())
}

/// The number of the copy that the target gets of a file.
fn copy_of(out: &mut Out, own: &mut OwnFiles, file: Original<'_>, holder: Holder) -> Judged<u32> {
    own.copies
        .number(file, holder, &mut |kind, parts| out.record(kind, parts))
}

/// Writes the files that only the processes use, and the terminals of their sessions.
fn write_own(out: &mut Out, c: &Contents<'_>, own: &mut OwnFiles) -> Judged<()> {
    let records = core::cell::RefCell::new(&mut *out);
    own.write(
        &c.threads.first().ok_or(ESRCH)?.puppet,
        |f, state| {
            let parts = [f.as_bytes(), state];
            (*records.borrow_mut()).record(image::Kind::OwnFile, &parts)
        },
        |head, data| {
            let parts = [head.as_bytes(), data];
            (*records.borrow_mut()).record(image::Kind::OwnData, &parts)
        },
    )?;
    for one in own.signals() {
        out.record(image::Kind::FileSignals, &[one.as_bytes()])?;
    }
    own.ipc
        .write(|head, part| out.record(image::Kind::Ipc, &[head.as_bytes(), part]))?;
    own.write_network(|head, part| out.record(image::Kind::Network, &[head.as_bytes(), part]))?;
    for one in own.sessions() {
        out.record(image::Kind::Session, &[one.as_bytes()])?;
    }
    Ok(())
}

/// Writes the mappings, without their pages.
#[inline(never)]
fn write_mappings(out: &mut Out, c: &Contents<'_>, own: &mut OwnFiles) -> Judged<Layout> {
    let (vmas, paths) = mappings(c.memory, own)?;
    Limit::MAPPINGS.judge(vmas.len())?;
    let vdso = vdso::address(&c.shared.auxv);
    let has_vdso = |v: &Vma| (v.start..v.end).contains(&vdso);
    // The program was started on another kernel. It uses this kernel's vdso areas only through its old vdso.
    let is_foreign = vmas.iter().any(|v| v.special == 0 && has_vdso(v));
    // Most members of a family need nothing for a while, and their small mappings would hold up those that do.
    let is_idle = |n: &Noted| n.state.is_idle(c.shared.state.monotonic_ns);
    let mut layout = Layout {
        eager: KVVec::new(),
        paged: KVVec::new(),
        room: if c.threads.iter().all(is_idle) {
            0
        } else {
            MAX_SMALL_PAGES
        },
        vdso: None,
    };
    for v in &vmas {
        if is_foreign && matches!(v.special, 1 | 2) {
            continue;
        }
        let path = v.path(&paths);
        let file = Original::of(v, path);
        let way = match way_of(v, path, own)? {
            // The old vdso must be in the image, because the target changes it before the process runs.
            Way::Fresh | Way::Paged if is_foreign && has_vdso(v) => Way::Eager,
            Way::Eager if follows_as_stack(v) => Way::Paged,
            Way::FilePaged => {
                let bytes = v.end.saturating_sub(v.start);
                match own.takes_pages_of(v) || Layout::takes(&mut layout.room, bytes) {
                    true => Way::File,
                    false => Way::FilePaged,
                }
            }
            way => way,
        };
        let (mut flags, shown) = (flags_of(v, way), own.shown_in(v));
        let name = match way {
            _ if flags & Mapping::SHARED != 0 => own.number_of(v),
            Way::File | Way::FilePaged if shown.is_some() || file.is_among(c.equal) => shown,
            Way::File | Way::FilePaged => {
                Some(copy_of(out, own, file, Holder::Mapping(c.tid(), v.start))?)
            }
            _ => None,
        };
        let is_shared_file = way == Way::File && shown.is_none() && v.flags & VM_MAYSHARE != 0;
        if is_shared_file {
            flags |= Mapping::SHARED;
        }
        flags |= later_flags_of(v, way);
        if v.flags & VM_MAYSHARE != 0 && flags & Mapping::SHARED == 0 && way == Way::File {
            flags |= Mapping::VIEW;
        }
        if way == Way::Paged && c.has_kin {
            flags |= Mapping::FORKED;
        }
        // The offset of anonymous memory is that in its file only if a family shares it.
        let offset = if name.is_some() || !path.is_empty() {
            v.pgoff.checked_mul(PAGE64).ok_or(EOVERFLOW)?
        } else {
            0
        };
        let m = Mapping {
            start: v.start,
            end: v.end,
            offset,
            way: way as u32,
            prot: (v.flags & 7) as u32,
            flags,
            special: name.unwrap_or(v.special),
        };
        let with_path = match way {
            Way::File | Way::FilePaged if name.is_none() => file.name(),
            _ => &[],
        };
        out.record(image::Kind::Mapping, &[m.as_bytes(), with_path])?;
        let r = Range {
            start: v.start,
            end: v.end,
            file_known: matches!(way, Way::File | Way::FilePaged),
        };
        match way {
            Way::Paged | Way::FilePaged => layout.paged.push(r, GFP_KERNEL)?,
            Way::File if v.has_anon != 0 => layout.eager.push(r, GFP_KERNEL)?,
            Way::Eager => own.write_pages(v, |start, end| {
                let part = Range { start, end, ..r };
                Ok(layout.eager.push(part, GFP_KERNEL)?)
            })?,
            Way::Kernel if v.special == Mapping::VDSO => layout.vdso = Some(v.start),
            Way::Fresh | Way::File | Way::Kernel => {}
        }
    }
    Ok(layout)
}

/// Writes the state of each thread.
#[inline(never)]
fn write_threads(out: &mut Out, c: &Contents<'_>) -> Judged<()> {
    if c.threads.iter().all(|n| n.puppet.tid != c.pid) {
        let name = task::TaskRef::find(c.pid).ok_or(ESRCH)?.comm();
        out.record(image::Kind::EndedMain, &[&name])?;
    }
    for n in c.threads {
        let t = Thread {
            tid: n.puppet.tid,
            reserved: 0,
            state: *n.state,
        };
        out.record(image::Kind::Thread, &[t.as_bytes(), &n.xstate])?;
        out.signals(n.puppet.tid, &n.signals)?;
        if !n.affinity.is_empty() {
            let tid = u64::from(n.puppet.tid).to_le_bytes();
            out.record(image::Kind::Affinity, &[&tid, &n.affinity])?;
        }
    }
    Ok(())
}

/// Writes the memory policies of the threads and of the mappings.
#[inline(never)]
fn write_policies(out: &mut Out, c: &Contents<'_>) -> Judged<()> {
    let mut count = 0usize;
    let mut write = |policy: &image::policy::Policy| -> Judged<()> {
        count = count.saturating_add(1);
        Limit::POLICIES.judge(count)?;
        Ok(out.record(image::Kind::Policy, &[policy.as_bytes()])?)
    };
    for t in c
        .threads
        .iter()
        .filter_map(|n| task::TaskRef::find(n.puppet.tid))
    {
        if let Some(policy) = t.memory_policy() {
            write(&policy)?;
        }
    }
    let mut at = 0;
    while let Some(policy) = c.memory.policy_from(at) {
        write(&policy)?;
        at = policy.end;
    }
    Ok(())
}

/// Writes the pages that must be in the image, and those that the process needs first.
#[inline(never)]
fn write_pages(out: &mut Out, c: &Contents<'_>, layout: &Layout) -> Judged<()> {
    let mut buf = KVVec::with_capacity(PAGE, GFP_KERNEL)?;
    let mut page = |out: &mut Out, a: u64, file_known: bool, may_follow: bool| -> Judged<bool> {
        let end_ns = in_ms(BUSY_MS);
        loop {
            buf.clear();
            match c.memory.read(a, &mut buf, file_known, false) {
                // The process may never touch this page of its file.
                Err(_) if file_known && may_follow => return Ok(false),
                Err(e) if e == EAGAIN && task::now_ns() < end_ns => task::sleep_ms(1),
                Err(e) => return Err(e.into()),
                Ok(Content::Data) => {
                    out.page(a, &buf)?;
                    return Ok(true);
                }
                Ok(_) => return Ok(false),
            }
        }
    };
    let mut pages = 0usize;
    for r in &layout.eager {
        // All pages of these mappings that contain data are in the image.
        for a in (r.start..r.end).step_by(PAGE) {
            pages = pages.saturating_add(page(out, a, r.file_known, false)?.into());
            judge_eager(pages, r.start)?;
        }
    }
    if let Some(vdso) = layout.vdso {
        let addresses = (vdso..u64::MAX).step_by(PAGE);
        for (a, page) in addresses.zip(c.shared.vdso.chunks(PAGE)) {
            out.record(image::Kind::Page, &[&a.to_le_bytes(), page])?;
        }
    }
    // The pages that each thread touches first.
    let hot = c.threads.iter().map(|n| &n.state).flat_map(|s| {
        [
            s.regs[reg::IP],
            s.regs[reg::SP],
            s.regs[reg::FS_BASE],
            s.rseq_ptr,
        ]
    });
    let hot = index(hot.map(|a| (a & !(PAGE64 - 1), ())))?;
    for a in hot.keys() {
        let next = layout.paged.partition_point(|r| r.end <= *a);
        if let Some(r) = layout.paged.get(next).filter(|r| r.start <= *a) {
            page(out, *a, r.file_known, true)?;
        }
    }
    // Small mappings are mostly variables of the program and its libraries, which it needs next. To request them takes
    // longer than to send them now.
    let mut room = layout.room;
    for r in layout
        .paged
        .iter()
        .filter(|r| Layout::takes(&mut room, r.end.saturating_sub(r.start)))
    {
        for a in (r.start..r.end)
            .step_by(PAGE)
            .filter(|a| hot.get(a).is_none())
        {
            buf.clear();
            // A page for which this would have to wait is sent later.
            if let Ok(Content::Data) = c.memory.read(a, &mut buf, r.file_known, true) {
                out.page(a, &buf)?;
            }
        }
    }
    Ok(())
}

/// What the next release might add to images. Builds for tests write it, to prove that today's modules accept it.
mod later {
    use super::*;

    /// The bytes of another field at the end of the process record.
    pub(super) fn field(_version: u16) -> &'static [u8] {
        #[cfg(SSI_BENCH)]
        if _version > crate::proto::wire::SPOKEN.newest {
            return &[1; 8];
        }
        &[]
    }

    /// An optional record of another kind.
    pub(super) fn record(_out: &mut Out) -> Result {
        #[cfg(SSI_BENCH)]
        if crate::sys::net::speaks_next() {
            return _out.numbered(image::OPTIONAL | 5000, &[b"later"]);
        }
        Ok(())
    }
}
