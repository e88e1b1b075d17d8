// SPDX-License-Identifier: GPL-2.0-only

//! Probes on functions of the kernel. Their handlers run with preemption off.

use crate::sys::c;
use crate::sys::compat;
use crate::sys::prelude::*;
use crate::sys::sync::alarm::Alarm;
use crate::sys::sync::single::Initialised;
use core::cell::UnsafeCell;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use kernel::error::to_result;
use kernel::types::Opaque;

/// Runs before a function. It may rely on the prototype of the function with whose name it was registered.
pub(in crate::sys) type Handler = unsafe fn(&mut Entry);
/// Runs after a function, with what [`Entry::watch_return`] has got.
pub(in crate::sys) type ReturnHandler = unsafe fn(Kept);
type Kept = [usize; 2];

/// A call of a probed function, before its first instruction.
pub(in crate::sys) struct Entry {
    regs: *mut c::pt_regs,
    /// The place of the probe.
    ip: usize,
    kept: Option<Kept>,
}

impl Entry {
    #[inline(always)]
    fn register(&self, n: usize) -> *mut usize {
        let r = self.regs;
        // SAFETY: The registers are valid while the handler runs.
        unsafe {
            match n {
                0 => &raw mut (*r).di,
                1 => &raw mut (*r).si,
                2 => &raw mut (*r).dx,
                3 => &raw mut (*r).cx,
                4 => &raw mut (*r).r8,
                _ => &raw mut (*r).r9,
            }
        }
    }

    /// One of the first six arguments. Above a narrower one, the bits are undefined.
    pub(in crate::sys) fn argument(&self, n: usize) -> usize {
        // SAFETY: ftrace has saved these registers.
        unsafe { *self.register(n) }
    }

    /// An argument that is a pointer.
    pub(in crate::sys) fn pointer<T>(&self, n: usize) -> *mut T {
        self.argument(n) as *mut T
    }

    /// The address of the function, if it is one that the kernel calls by a pointer. Such a one begins with `endbr64`.
    pub(in crate::sys) fn function(&self) -> usize {
        self.ip
            .wrapping_sub(if cfg!(CONFIG_X86_KERNEL_IBT) { 4 } else { 0 })
    }

    /// Replaces an argument.
    ///
    /// # Safety
    /// The function can use the value until it returns.
    pub(in crate::sys) unsafe fn set_argument(&mut self, n: usize, value: usize) {
        // SAFETY: ftrace restores these registers.
        unsafe { *self.register(n) = value }
    }

    /// Has `function` run instead, which may sleep.
    ///
    /// # Safety
    /// It is `extern "C"` with the same arguments and result, and the module stays loaded until it returns.
    pub(in crate::sys) unsafe fn divert(&mut self, function: *const ()) {
        // SAFETY: ftrace continues there.
        unsafe { (*self.regs).ip = function as usize }
    }

    /// Has the [`ReturnHandler`] run after this call.
    pub(in crate::sys) fn watch_return(&mut self, kept: Kept) {
        self.kept = Some(kept);
    }
}

#[repr(C)]
struct Registered {
    fprobe: Opaque<c::fprobe>,
    /// The place of each probe, and its handler.
    handlers: KVec<(usize, Handler)>,
    on_return: Option<ReturnHandler>,
}

/// The addresses of names, and the places of their probes. To find one takes a grace period.
static KNOWN: [[AtomicUsize; 2]; 256] = [const { [const { AtomicUsize::new(0) }; 2] }; 256];

fn known_address(name: &'static CStr) -> Option<usize> {
    let [_, address] = KNOWN
        .iter()
        .find(|[key, _]| key.load(SeqCst) == name.as_char_ptr() as usize)?;
    Some(address.load(SeqCst))
}

fn remember(name: &'static CStr, address: usize) {
    // Modules come and go. They lie above the kernel's data.
    if address < &raw const c::init_task as usize && known_address(name).is_none() {
        let take = |[_, free]: &&[AtomicUsize; 2]| {
            free.compare_exchange(0, address, SeqCst, SeqCst).is_ok()
        };
        if let Some([key, _]) = KNOWN.iter().find(take) {
            key.store(name.as_char_ptr() as usize, SeqCst);
        }
    }
}

fn places_of(names: &[&'static CStr]) -> Result<KVec<usize>> {
    let (mut symbols, mut places) = (KVec::new(), KVec::new());
    for name in names {
        symbols.push(name.as_char_ptr(), GFP_KERNEL)?;
        places.push(known_address(name).unwrap_or(0), GFP_KERNEL)?;
    }
    if places.contains(&0) {
        // SAFETY: The names end with zero, and there is room for each place.
        to_result(unsafe {
            c::ssi_probe_places(symbols.as_ptr(), places.as_mut_ptr(), names.len() as c_int)
        })?;
        for (name, place) in names.iter().zip(&places) {
            remember(name, *place);
        }
    }
    Ok(places)
}

/// A registered fprobe. Each one takes some 20 ms to add and remove, however many functions it has. The drop waits for its handlers.
pub struct Probe(NonNull<Registered>);

// SAFETY: Any task may unregister it.
unsafe impl Send for Probe {}
// SAFETY: `&self` offers nothing.
unsafe impl Sync for Probe {}

impl Probe {
    /// Probes functions, each with its handler. A probe with `on_return` makes every fork on this machine slower.
    ///
    /// # Safety
    /// Each handler suits its function.
    ///
    /// # Errors
    /// `ENOENT` when this kernel lacks a function; `ENOMEM`.
    pub(in crate::sys) unsafe fn new(
        functions: &[(&'static CStr, Handler)],
        on_return: Option<ReturnHandler>,
    ) -> Result<Self> {
        Self::register(&mut functions.iter().copied(), on_return)
    }

    /// Like [`Probe::new`], with one handler for all functions.
    ///
    /// # Safety
    /// It suits all of them.
    pub(in crate::sys) unsafe fn all(
        names: impl IntoIterator<Item = &'static CStr>,
        handler: Handler,
    ) -> Result<Self> {
        Self::register(&mut names.into_iter().map(|name| (name, handler)), None)
    }

    fn register(
        functions: &mut dyn Iterator<Item = (&'static CStr, Handler)>,
        on_return: Option<ReturnHandler>,
    ) -> Result<Self> {
        let (mut names, mut handlers) = (KVec::new(), KVec::new());
        for (name, handler) in functions {
            names.push(name, GFP_KERNEL)?;
            handlers.push((0, handler), GFP_KERNEL)?;
        }
        let mut places = places_of(&names)?;
        for (handler, place) in handlers.iter_mut().zip(&places) {
            handler.0 = *place;
        }
        // SAFETY: All its fields may be zero.
        let mut fprobe: c::fprobe = unsafe { core::mem::zeroed() };
        fprobe.entry_handler = Some(entered);
        if on_return.is_some() {
            fprobe.exit_handler = Some(returned);
            fprobe.entry_data_size = size_of::<Kept>();
            compat::reserve_returns(&mut fprobe);
        }
        let fprobe = Opaque::new(fprobe);
        let new = KBox::new(
            Registered {
                fprobe,
                handlers,
                on_return,
            },
            GFP_KERNEL,
        )?;
        // SAFETY: The probe stays in its place until it is unregistered.
        to_result(unsafe {
            c::register_fprobe_ips(new.fprobe.get(), places.as_mut_ptr(), places.len() as c_int)
        })?;
        NonNull::new(KBox::into_raw(new)).map(Self).ok_or(ENOMEM)
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // SAFETY: It is registered, and no handler runs any more when it is freed.
        unsafe {
            c::unregister_fprobe(self.0.as_ptr().cast());
            drop(KBox::from_raw(self.0.as_ptr()));
        }
    }
}

/// # Safety
/// Only the kernel calls this.
unsafe extern "C" fn entered(
    fprobe: *mut c::fprobe,
    ip: c_ulong,
    _caller: c_ulong,
    regs: *mut compat::ProbeRegisters,
    data: *mut c_void,
) -> c_int {
    // SAFETY: The fprobe is the first field of a `Registered`, whose creator vouches for the handlers. With a handler for the
    // return, `data` has room for a `Kept`.
    unsafe {
        let this = &*fprobe.cast::<Registered>();
        let mut entry = Entry {
            regs: regs.cast(),
            ip,
            kept: None,
        };
        if let Some((_, handler)) = this.handlers.iter().find(|(place, _)| *place == ip) {
            handler(&mut entry);
        }
        let Some(kept) = entry
            .kept
            .filter(|_| this.on_return.is_some() && !data.is_null())
        else {
            return 1;
        };
        data.cast::<Kept>().write(kept);
        0
    }
}

/// # Safety
/// Only the kernel calls this.
unsafe extern "C" fn returned(
    fprobe: *mut c::fprobe,
    _ip: c_ulong,
    _caller: c_ulong,
    _regs: *mut compat::ProbeRegisters,
    data: *mut c_void,
) {
    // SAFETY: As in `entered`, which has written the data.
    unsafe {
        if let Some(handler) = (*fprobe.cast::<Registered>()).on_return {
            handler(data.cast::<Kept>().read());
        }
    }
}

kernel::sync::global_lock! {
    // SAFETY: Used only when `INITIALISED` says so.
    unsafe(uninit) static MAY_OPEN: Mutex<bool> = true;
}
static INITIALISED: Initialised = Initialised::new();

/// Must be called when the module is loaded.
pub(super) fn init() {
    // SAFETY: This runs once, and nothing uses the lock before it has returned.
    INITIALISED.once(|| unsafe { MAY_OPEN.init() });
}

/// The module is being unloaded: no [`OnDemand`] opens any more.
pub fn forbid_opening() {
    if INITIALISED.is_done() {
        *MAY_OPEN.lock() = false;
    }
}

/// Has [`Alarm::Probes`] ring after a time in which a series of moves would have gone on.
pub fn review_later() {
    const LINGER_MS: u32 = 5_000;
    Alarm::Probes.set_within(LINGER_MS);
}

/// A probe that is registered when it is needed. It must be closed before the module is unloaded.
pub(in crate::sys) struct OnDemand<P = Probe>(UnsafeCell<Option<P>>);

// SAFETY: `MAY_OPEN` protects the cell.
unsafe impl<P: Send> Sync for OnDemand<P> {}

impl<P> OnDemand<P> {
    pub(in crate::sys) const fn new() -> Self {
        Self(UnsafeCell::new(None))
    }

    fn with<R>(&self, f: impl FnOnce(&mut Option<P>, bool) -> R) -> Option<R> {
        let may_open = INITIALISED.is_done().then(|| MAY_OPEN.lock())?;
        // SAFETY: The lock is held.
        Some(f(unsafe { &mut *self.0.get() }, *may_open))
    }

    /// Has `register` create the probe, unless it exists.
    pub(in crate::sys) fn open(&self, register: impl FnOnce() -> Result<P>) -> Result {
        let opened = self.with(|probe, may_open| match probe {
            Some(_) => Ok(()),
            None if !may_open => Err(ENODEV),
            None => register().map(|new| {
                *probe = Some(new);
                review_later();
            }),
        });
        opened.ok_or(ENODEV)?
    }

    /// Removes the probe, if it exists.
    pub(in crate::sys) fn close(&self) {
        self.with(|probe, _| *probe = None);
    }
}

/// An [`OnDemand`], for those who decide when it is off.
pub trait Switch: Sync {
    /// Removes the probe unless it is needed, and returns whether it is on. Whoever first makes `is_needed` true, and then opens
    /// the probe, has it. After [`forbid_opening`], none is needed.
    fn keep_if(&self, is_needed: &dyn Fn() -> bool) -> bool;
}

impl<P: Send> Switch for OnDemand<P> {
    fn keep_if(&self, is_needed: &dyn Fn() -> bool) -> bool {
        let is_on = self.with(|probe, may_open| {
            probe.take_if(|_| !may_open || !is_needed());
            probe.is_some()
        });
        is_on == Some(true)
    }
}

/// Counts the objects of one kind that need a probe.
pub struct Users(AtomicUsize);

/// One of the [`Users`]. Its drop does not sleep.
pub struct User(&'static Users);

impl Users {
    /// There are none.
    pub const fn none() -> Self {
        Self(AtomicUsize::new(0))
    }

    /// Counts one more.
    pub fn join(&'static self) -> User {
        self.0.fetch_add(1, SeqCst);
        User(self)
    }

    /// Whether there is one.
    pub fn any(&self) -> bool {
        self.0.load(SeqCst) != 0
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.0 .0.fetch_sub(1, SeqCst);
    }
}
