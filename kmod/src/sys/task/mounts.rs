// SPDX-License-Identifier: GPL-2.0-only

//! The connection to ssi_proc.ko, which may be loaded before this module, after it, or not at all.

use super::view::Place;
use super::view::{OwnProc, OWN_PROC};
use crate::procfs::listing::is_kernel_thread;
use crate::proto::view::{Hiding, Record};
use crate::sys::c;
use crate::sys::modules::{Symbol, Watch};
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use crate::sys::sync::slot::Slot;
use kernel::sync::Arc;

/// `SSI_VIEW_RELATE` of proc/view.h.
const RELATE: u32 = 100;

type Print<'a> = &'a mut dyn FnMut(&[u8]);
type Look<'a> = &'a mut dyn FnMut(&Record, Hiding);

/// What the mounts of ssi_proc.ko show. `show` and `show_machine` print to their last argument. Like `refresh` and
/// `related_status`, they may sleep; the others must not.
#[allow(missing_docs, reason = "each is a function of the same name in `view`")]
pub struct ViewHandlers {
    pub refresh: fn(u32),
    pub place: fn(u32) -> Place,
    pub next: fn(u32) -> Option<u32>,
    pub next_thread: fn(u32, u32) -> Option<u32>,
    pub with_record: fn(u32, u32, Look<'_>) -> Option<()>,
    /// Whether the user ID of a process belongs to somebody else here than at its home.
    pub is_strangers: fn(u32, u32) -> bool,
    pub show: fn(u32, u32, u32, Print<'_>) -> Result,
    pub related_status: fn(u32, &[u8]) -> Result<KVVec<u8>>,
    pub show_machine: fn(u32, Print<'_>) -> Result,
}

/// Answers ssi_proc.ko.
pub trait View {
    /// Its functions.
    const OF: ViewHandlers;
}

extern "C" fn refresh<V: View>(wanted: u32) {
    (V::OF.refresh)(wanted);
}

extern "C" fn place<V: View>(pid: u32) -> c_int {
    (V::OF.place)(pid) as c_int
}

extern "C" fn next<V: View>(from: u32) -> u32 {
    (V::OF.next)(from).unwrap_or(0)
}

extern "C" fn next_thread<V: View>(pid: u32, from: u32) -> u32 {
    (V::OF.next_thread)(pid, from).unwrap_or(0)
}

/// # Safety
/// `to` can be written.
unsafe extern "C" fn owner<V: View, const BYTES: usize>(
    pid: u32,
    tid: u32,
    to: *mut c::ssi_view_owner,
) -> c_int {
    let known = (V::OF.with_record)(pid, tid, &mut |r, hiding| {
        let found = c::ssi_view_owner {
            uid: r.uid,
            gid: r.gid,
            // Nobody here is its user then.
            dumpable: match (V::OF.is_strangers)(pid, r.uid[0]) {
                true => 0,
                false => r.dumpable,
            },
            kthread: is_kernel_thread(r).into(),
            capabilities: r.capabilities[1],
            hidepid: hiding.hidepid.get(),
            hidepid_gid: hiding.gid.get(),
        };
        // SAFETY: The record of this version of ssi_proc.ko has so many bytes.
        unsafe { to.cast::<u8>().copy_from((&raw const found).cast(), BYTES) };
    });
    known.map_or(ESRCH.to_errno(), |()| 0)
}

/// # Safety
/// `m` is a file that is being read.
unsafe extern "C" fn show<V: View>(m: *mut c::seq_file, pid: u32, tid: u32, file: u32) -> c_int {
    let mut print = |text: &[u8]| {
        // SAFETY: `m` is the file that is being read; the text has that many bytes.
        unsafe { c::seq_write(m, text.as_ptr().cast(), text.len()) };
    };
    if file == RELATE {
        // SAFETY: The reader has locked `m`, whose buffer has so many bytes of text. The slice is not used after they change.
        let native = unsafe { core::slice::from_raw_parts((*m).buf.cast::<u8>(), (*m).count) };
        return (V::OF.related_status)(pid, native).map_or_else(Error::to_errno, |text| {
            // SAFETY: As above.
            unsafe { (*m).count = 0 };
            print(&text);
            0
        });
    }
    (V::OF.show)(pid, tid, file, &mut print).map_or_else(Error::to_errno, |()| 0)
}

/// # Safety
/// As for [`show`].
unsafe extern "C" fn show_machine<V: View>(m: *mut c::seq_file, file: u32) -> c_int {
    let mut print = |text: &[u8]| {
        // SAFETY: As above.
        unsafe { c::seq_write(m, text.as_ptr().cast(), text.len()) };
    };
    (V::OF.show_machine)(file, &mut print).map_or_else(Error::to_errno, |()| 0)
}

fn table<V: View, const OWNER_BYTES: usize>() -> &'static c::ssi_view {
    const {
        &c::ssi_view {
            refresh: Some(refresh::<V>),
            place: Some(place::<V>),
            next: Some(next::<V>),
            next_thread: Some(next_thread::<V>),
            owner: Some(owner::<V, OWNER_BYTES>),
            show: Some(show::<V>),
            show_machine: Some(show_machine::<V>),
        }
    }
}

/// Keeps ssi_proc.ko loaded.
struct Attached {
    detach: Symbol<unsafe extern "C" fn()>,
    pid_of: Option<Symbol<unsafe extern "C" fn(*const c::file) -> u32>>,
}

static ATTACHED: Slot<Attached> = Slot::new();

/// Finds ssi_proc.ko if it is loaded. Mounts keep that loaded, so it may be older than this module, and know less of an owner.
fn attach<V: View>() -> Option<()> {
    const NEW: usize = size_of::<c::ssi_view_owner>();
    const OLD: usize = core::mem::offset_of!(c::ssi_view_owner, capabilities);
    // SAFETY: The types are those of proc/view.h. `Mounts` detaches the table before this module goes.
    unsafe {
        let (detach, pid_of) = (
            Symbol::get(c"ssi_proc_detach")?,
            Symbol::get(c"ssi_proc_pid_of"),
        );
        let (to, table): (Symbol<unsafe extern "C" fn(&c::ssi_view) -> c_int>, _) =
            match Symbol::get(c"ssi_proc_attach_v2") {
                Some(to) => (to, table::<V, NEW>()),
                None => (Symbol::get(c"ssi_proc_attach")?, table::<V, OLD>()),
            };
        // Of two callers, only one gets past this.
        ATTACHED
            .put(Arc::new(Attached { detach, pid_of }, GFP_KERNEL).ok()?)
            .ok()?;
        if (to.address)(table) != 0 {
            ATTACHED.take();
        }
    }
    Some(())
}

/// The process on another node whose directory in a mount of ssi_proc.ko this is, or 0. Does not sleep.
///
/// # Safety
/// The file is referenced.
pub(in crate::sys) unsafe fn directory_of(file: *const c::file) -> u32 {
    // SAFETY: The caller guarantees this, and the symbol keeps its module.
    let ask = |to: Arc<Attached>| Some(unsafe { (to.pid_of.as_ref()?.address)(file) });
    ATTACHED.get().and_then(ask).unwrap_or(0)
}

/// Serves the mounts of ssi_proc.ko until this is dropped.
pub struct Mounts {
    watch: Option<Watch>,
    _claim: Claim,
}

impl Mounts {
    /// Starts to serve them.
    ///
    /// # Errors
    /// `EBUSY` when they are served already; `ENOMEM`.
    pub fn new<V: View>() -> Result<Self> {
        static MOUNTS: Single = Single::new();
        let _claim = MOUNTS.claim()?;
        OWN_PROC.put(OwnProc::new()?)?;
        let mut new = Self {
            watch: None,
            _claim,
        };
        new.watch = Some(Watch::new(b"ssi_proc", c::MODULE_STATE_LIVE, || {
            _ = attach::<V>()
        })?);
        attach::<V>();
        Ok(new)
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        self.watch = None;
        // SAFETY: After the detachment, no task is in a function of the table any more.
        unsafe {
            if let Some(attached) = ATTACHED.take() {
                (attached.detach.address)();
            }
        }
        OWN_PROC.take();
    }
}
