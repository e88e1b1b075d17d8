// SPDX-License-Identifier: GPL-2.0-only

//! A parsed image, with every value checked.

use crate::base::params::spoken;
use crate::image::history::History;
use crate::image::{
    self, fixed, Kind, Later, Mapping, PosixTimer, ProcessRecord, Records, SharedTables, Thread,
    MAX_TIMERS,
};
use crate::process::devices::MAX_MOUNTS;
use crate::sys::mm::{self, PAGE64};
use crate::sys::prelude::*;
use crate::sys::task::{self, Action, SigInfo};
use kernel::rbtree::RBTree;
use zerocopy::FromBytes;

/// A parsed image. It borrows the bytes of the image.
pub(super) struct Parsed<'a> {
    pub(super) process: ProcessRecord,
    pub(super) groups: &'a [u8],
    pub(super) namespaces: Option<&'a image::Namespaces>,
    pub(super) filters: KVVec<&'a [u8]>,
    pub(super) auxv: [u64; 64],
    pub(super) exe: Option<&'a [u8]>,
    /// The number of the program's copy.
    pub(super) exe_copy: Option<u32>,
    pub(super) cwd: &'a [u8],
    /// The device numbers that it sees, with their mount points.
    pub(super) devices: KVec<(u32, &'a [u8])>,
    pub(super) actions: KVec<Action>,
    pub(super) files: &'a [u8],
    pub(super) mappings: KVVec<(Mapping, &'a [u8])>,
    pub(super) threads: KVVec<(Thread, &'a [u8])>,
    /// Their places in that list, by thread ID.
    places: RBTree<u32, usize>,
    pub(super) signals: KVVec<(u32, &'a [u8])>,
    pub(super) pages: KVVec<(u64, &'a [u8])>,
    /// The contexts for asynchronous I/O, with their unread events.
    pub(super) aio: KVVec<(image::AioContext, &'a [u8])>,
    pub(super) later: Later,
    /// See [`PosixTimer::RELATIVE`].
    pub(super) realtime_offset_ns: Option<u64>,
    pub(super) history: Option<&'a History>,
    /// The name of the main thread, if that has ended.
    pub(super) ended_main: Option<[u8; 16]>,
    pub(super) timers: &'a [PosixTimer],
    pub(super) tables: SharedTables,
    /// The processors on which threads may run, by thread ID.
    pub(super) affinity: KVVec<(u64, &'a [u8])>,
}

/// Any value that does not fit makes the image invalid.
pub(super) fn bad<T>(_: T) -> Error {
    EBADMSG
}

/// The signal dispositions in a record's body.
fn actions_in(body: &[u8]) -> Result<KVec<Action>> {
    if body.len() != size_of::<[Action; task::SIGNALS]>() {
        return Err(EBADMSG);
    }
    let mut v = KVec::with_capacity(task::SIGNALS, GFP_KERNEL)?;
    for one in body.chunks(size_of::<Action>()) {
        v.push(Action::read_from_bytes(one).map_err(bad)?, GFP_KERNEL)?;
    }
    Ok(v)
}

/// The signals in a record's body.
pub(super) fn signals_in(list: &[u8]) -> Result<KVVec<SigInfo>> {
    let mut v = KVVec::new();
    for one in list.chunks(size_of::<SigInfo>()) {
        let s = SigInfo::read_from_bytes(one).map_err(bad)?;
        if !s.is_sound() || v.len() >= image::MAX_SIGNALS {
            return Err(EBADMSG);
        }
        v.push(s, GFP_KERNEL)?;
    }
    Ok(v)
}

impl<'a> Parsed<'a> {
    /// The supplementary groups for which `wanted` is true.
    pub(super) fn groups_where(&self, wanted: impl Fn(&u32) -> bool) -> Result<KVec<u32>> {
        let mut groups = KVec::new();
        for g in self.groups.chunks_exact(4) {
            let g = u32::from_le_bytes(g.try_into().map_err(bad)?);
            if wanted(&g) {
                groups.push(g, GFP_KERNEL)?;
            }
        }
        Ok(groups)
    }

    #[inline(never)]
    fn empty() -> Result<KBox<Self>> {
        Ok(KBox::new(
            Parsed {
                process: ProcessRecord::default(),
                groups: &[],
                namespaces: None,
                filters: KVVec::new(),
                auxv: [0; 64],
                exe: None,
                exe_copy: None,
                cwd: b"/",
                devices: KVec::new(),
                actions: KVec::new(),
                files: &[],
                mappings: KVVec::new(),
                threads: KVVec::new(),
                places: RBTree::new(),
                signals: KVVec::new(),
                pages: KVVec::new(),
                aio: KVVec::new(),
                later: Later::default(),
                realtime_offset_ns: None,
                history: None,
                ended_main: None,
                timers: &[],
                tables: SharedTables::default(),
                affinity: KVVec::new(),
            },
            GFP_KERNEL,
        )?)
    }

    pub(super) fn new(bytes: &'a [u8]) -> Result<KBox<Self>> {
        let size = mm::task_size();
        let mut p = Self::empty()?;
        let mut records = Records::new(bytes);
        let mut ended = false;
        while let Some((kind, body)) = records.next_record().map_err(bad)? {
            if ended || (p.process.version == 0) != (kind == Kind::Process) {
                return Err(EBADMSG);
            }
            match kind {
                Kind::Process => {
                    p.process = fixed::<ProcessRecord>(body).map_err(bad)?.0;
                    let is_stored = (crate::proto::tape::OLDEST_STORED..=spoken().newest.into())
                        .contains(&p.process.version);
                    if spoken().find(p.process.version).is_none() && !is_stored {
                        return Err(EPROTONOSUPPORT);
                    }
                }
                Kind::Groups => {
                    if body.len() > 4 * task::MAX_GROUPS || body.len() % 4 != 0 {
                        return Err(EBADMSG);
                    }
                    p.groups = body;
                }
                Kind::Auxv => p.auxv = <[u64; 64]>::read_from_bytes(body).map_err(bad)?,
                Kind::Exe | Kind::Cwd => {
                    if body.is_empty() || body.len() >= image::MAX_PATH_BYTES || body.contains(&0) {
                        return Err(EBADMSG);
                    }
                    if kind == Kind::Exe {
                        p.exe = Some(body);
                    } else {
                        p.cwd = body;
                    }
                }
                Kind::ExeCopy => {
                    let (number, _) = fixed::<u64>(body).map_err(bad)?;
                    p.exe_copy = Some(number.try_into().map_err(bad)?);
                }
                Kind::Mapping => {
                    let (m, path) = fixed::<Mapping>(body).map_err(bad)?;
                    let after = p.mappings.last().map_or(0, |l| l.0.end);
                    if !m.is_sound(size)
                        || m.start < after
                        || path.len() >= image::MAX_PATH_BYTES
                        || path.contains(&0)
                        || p.mappings.len() >= image::MAX_MAPPINGS
                    {
                        return Err(EBADMSG);
                    }
                    p.mappings.push((m, path), GFP_KERNEL)?;
                }
                Kind::Thread => {
                    let (t, x) = fixed::<Thread>(body).map_err(bad)?;
                    if !t.is_sound(size)
                        || x.len() < 576
                        || x.len() > image::MAX_XSTATE_BYTES
                        || p.threads.len() >= image::MAX_THREADS
                        || p.has_thread(t.tid)
                    {
                        return Err(EBADMSG);
                    }
                    let place = p.threads.len();
                    p.places.try_create_and_insert(t.tid, place, GFP_KERNEL)?;
                    p.threads.push((t, x), GFP_KERNEL)?;
                }
                Kind::Actions => {
                    p.actions = actions_in(body)?;
                    for a in &p.actions {
                        if (a.handler >= size && a.handler > 1) || a.restorer >= size {
                            return Err(EBADMSG);
                        }
                    }
                }
                Kind::Signals => {
                    let (tid, list) = fixed::<u64>(body).map_err(bad)?;
                    let tid = u32::try_from(tid).map_err(bad)?;
                    signals_in(list)?;
                    p.signals.push((tid, list), GFP_KERNEL)?;
                }
                Kind::Device if p.devices.len() >= MAX_MOUNTS => return Err(EBADMSG),
                Kind::Device => p.devices.push(fixed(body).map_err(bad)?, GFP_KERNEL)?,
                // These are read when the threads exist.
                Kind::Policy | Kind::Inode => {}
                Kind::Aio if p.aio.len() >= image::MAX_AIO_CONTEXTS => return Err(EBADMSG),
                Kind::Aio => p.aio.push(fixed(body).map_err(bad)?, GFP_KERNEL)?,
                Kind::Files => p.files = body,
                Kind::Page => {
                    let (a, data) = fixed::<u64>(body).map_err(bad)?;
                    if (a % PAGE64).saturating_add(data.len() as u64) > PAGE64
                        || p.pages.len() >= image::MAX_PAGES + 4 * image::MAX_THREADS
                    {
                        return Err(EBADMSG);
                    }
                    p.pages.push((a, data), GFP_KERNEL)?;
                }
                Kind::Later => {
                    let rest;
                    (p.later, rest) = fixed::<Later>(body).map_err(bad)?;
                    p.realtime_offset_ns = fixed::<u64>(rest).ok().map(|offset| offset.0);
                }
                Kind::History => p.history = Some(History::ref_from_prefix(body).map_err(bad)?.0),
                Kind::SharedTables => p.tables = fixed(body).map_err(bad)?.0,
                Kind::EndedMain => p.ended_main = Some(fixed(body).map_err(bad)?.0),
                Kind::Timers => {
                    p.timers = <[PosixTimer]>::ref_from_bytes(body).map_err(bad)?;
                    if p.timers.len() > MAX_TIMERS {
                        return Err(EBADMSG);
                    }
                }
                Kind::Affinity => {
                    let (tid, mask) = fixed::<u64>(body).map_err(bad)?;
                    if mask.len() % 8 != 0
                        || mask.len() > task::later::MAX_MASK_BYTES
                        || p.affinity.len() >= image::MAX_THREADS
                    {
                        return Err(EBADMSG);
                    }
                    p.affinity.push((tid, mask), GFP_KERNEL)?;
                }
                // These were created before.
                Kind::Network => {}
                Kind::Opener | Kind::OpenedBy | Kind::Sandbox => {}
                Kind::Namespaces => {
                    p.namespaces = Some(image::Namespaces::ref_from_bytes(body).map_err(bad)?)
                }
                Kind::Seccomp => p.filters.push(body, GFP_KERNEL)?,
                Kind::OwnFile | Kind::OwnData | Kind::Terminal | Kind::Session => {}
                Kind::KeptTerminal | Kind::Landlock => {}
                // These are created for all processes together.
                Kind::Ipc | Kind::Attribute | Kind::Lock | Kind::Deleted | Kind::FileSignals => {}
                // The migration has taken the images of a family apart.
                Kind::Family | Kind::Zombie => return Err(EBADMSG),
                Kind::End => ended = true,
            }
        }
        let pid = p.process.pid;
        if !ended
            || p.process.threads as usize != p.threads.len()
            || p.threads.is_empty()
            || p.has_thread(pid) == p.ended_main.is_some()
        {
            return Err(EBADMSG);
        }
        Ok(p)
    }

    pub(super) fn has_thread(&self, tid: u32) -> bool {
        self.thread(tid).is_some()
    }

    pub(super) fn thread(&self, tid: u32) -> Option<&(Thread, &'a [u8])> {
        self.threads.get(*self.places.get(&tid)?)
    }

    pub(super) fn mapping_at(&self, a: u64) -> Option<&(Mapping, &'a [u8])> {
        // They are in the order of addresses.
        let next = self.mappings.partition_point(|m| m.0.end <= a);
        self.mappings.get(next).filter(|m| m.0.start <= a)
    }

    pub(super) fn needs_pager(&self) -> bool {
        self.mappings.iter().any(|m| m.0.is_paged())
    }
}
