// SPDX-License-Identifier: GPL-2.0-only

//! Landlock domains, and the rights that they have left to open files.

use super::identity::own;
use super::{opener, TaskRef};
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

/// What a layer restricts: access to files, access to ports, and scopes. `struct landlock_ruleset_attr` begins so.
pub type Layer = [u64; 3];

/// Opening a file for reading or writing.
pub const OPEN: Layer = [0b110, 0, 0];
/// Truncating a file.
pub const TRUNCATE: Layer = [1 << 14, 0, 0];
/// ioctl(2) on a device.
pub const IOCTL: Layer = [1 << 15, 0, 0];
/// What is decided when a file is opened: truncating it, and ioctl(2) on a device.
pub const CACHED: Layer = [0b11 << 14, 0, 0];
/// Creating a socket with a path.
pub const MAKE_SOCKET: Layer = [1 << 9, 0, 0];
/// Reaching such a socket.
pub const FIND_SOCKET: Layer = [1 << 16, 0, 0];
/// Reaching a socket with an abstract name.
pub const ABSTRACT_SOCKET: Layer = [0, 0, 1];
/// Signalling a process outside of the domain.
pub const SIGNALS: Layer = [0, 0, 2];
/// Any use of a port.
pub const PORTS: Layer = [0, u64::MAX, 0];

const MAX_LAYERS: usize = c::SSI_LANDLOCK_LAYERS as usize;

/// A domain. Its addresses are only compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Domain {
    address: usize,
    /// The same for all domains that share their first layer.
    pub root: usize,
    /// The number of its layers, unless it has rules.
    pub layers: Option<usize>,
}

/// The size of Landlock's data in credentials, if they come first there and in files, as on Debian. Otherwise 0, and Landlock counts
/// as any other security module. The kernel does not export the offset, but all others begin with a label, even for the initial task.
pub(super) fn bytes() -> usize {
    // SAFETY: The initial task keeps its credentials. The data of each module have at least one word.
    match unsafe { (*c::init_task.cred).security.cast::<usize>().as_ref() } {
        Some(&0) => c::SSI_LANDLOCK_BYTES,
        _ => 0,
    }
}

/// # Safety
/// The credentials are referenced.
unsafe fn domain(creds: *const c::cred, to: Option<&mut [Layer; MAX_LAYERS]>) -> Option<Domain> {
    if bytes() == 0 {
        return None;
    }
    let masks = to.map_or(core::ptr::null_mut(), |to| to.as_mut_ptr().cast::<u64>());
    let mut root = 0;
    // SAFETY: Their data begin with their domain, which they keep and which is constant. There is room for its layers.
    unsafe {
        let domain = (*creds).security.cast::<*const c_void>().read();
        if domain.is_null() {
            return None;
        }
        let layers = usize::try_from(c::ssi_landlock_layers(domain, masks, &mut root)).ok();
        Some(Domain {
            address: domain as usize,
            root,
            layers,
        })
    }
}

/// The caller's layers, the oldest first.
///
/// # Errors
/// `EPERM` when they have rules; `ENOMEM`.
#[inline(never)]
pub fn layers() -> Result<KVec<Layer>> {
    let (mut all, mut copy) = ([[0u64; 3]; MAX_LAYERS], KVec::new());
    // SAFETY: Only the caller replaces its credentials.
    let count = unsafe { domain(own(), Some(&mut all)) }.map_or(Some(0), |d| d.layers);
    copy.extend_from_slice(count.and_then(|n| all.get(..n)).ok_or(EPERM)?, GFP_KERNEL)?;
    Ok(copy)
}

/// Whether the caller's domain restricts some of this, whatever its rules allow.
#[inline(never)]
pub fn restricts(what: Layer) -> bool {
    let mut all = [[0u64; 3]; MAX_LAYERS];
    // SAFETY: Only the caller replaces its credentials.
    let found = unsafe { domain(own(), Some(&mut all)) };
    found.is_some()
        && all
            .iter()
            .any(|layer| layer.iter().zip(what).any(|(a, b)| a & b != 0))
}

/// Puts the caller into the domain of a task, or into none.
///
/// # Errors
/// `EBUSY` while it acts with other credentials than its own; `ENOMEM`.
pub fn join(task: Option<&TaskRef>) -> Result {
    let from = task.map_or(&raw mut c::init_task, TaskRef::as_ptr);
    // SAFETY: The task is referenced. Both credentials are copies that only we have.
    unsafe {
        if own() != (*super::current()).real_cred {
            return Err(EBUSY);
        }
        c::commit_creds(with_domain(
            c::prepare_creds(),
            c::prepare_kernel_cred(from),
        )?);
    }
    Ok(())
}

/// Returns `new` with the domain of `other`.
///
/// # Safety
/// Each is null, or a copy whose only reference the caller hands over.
unsafe fn with_domain(new: *mut c::cred, other: *mut c::cred) -> Result<*mut c::cred> {
    // SAFETY: The references to the domains change places with the pointers. put_cred() ignores null.
    unsafe {
        if new.is_null() || other.is_null() {
            c::put_cred(new);
            c::put_cred(other);
            return Err(ENOMEM);
        }
        let (a, b) = ((*new).security.cast::<u8>(), (*other).security.cast::<u8>());
        core::ptr::swap_nonoverlapping(a, b, bytes());
        c::put_cred(other);
    }
    Ok(new)
}

impl TaskRef {
    /// Its Landlock domain.
    pub fn domain(&self) -> Option<Domain> {
        // SAFETY: The task is referenced, and the reference to its credentials is ours.
        unsafe {
            let creds = c::get_task_cred(self.as_ptr());
            let found = domain(creds, None);
            c::put_cred(creds);
            found
        }
    }
}

impl Held {
    /// Takes these [`CACHED`] rights away. Returns those that it lacks then, and whether a domain limits whom it signals.
    fn landlock(&self, denied: u64) -> (u64, bool) {
        let mut is_scoped = false;
        if bytes() == 0 {
            return (0, false);
        }
        // SAFETY: The file is referenced, and its data begin with Landlock's. The kernel only reads the rights of an open file.
        let rights = unsafe {
            core::sync::atomic::AtomicU16::from_ptr(c::ssi_landlock_rights(
                self.raw(),
                &mut is_scoped,
            ))
        };
        let kept = !((denied & CACHED[0]) as u16);
        let left = rights.fetch_and(kept, core::sync::atomic::Ordering::Relaxed) & kept;
        (CACHED[0] & !u64::from(left), is_scoped)
    }

    /// The [`CACHED`] rights that it lacks.
    pub fn denied_rights(&self) -> u64 {
        self.landlock(0).0
    }

    /// Whether it lacks such a right that it could use.
    pub fn is_restricted(&self) -> bool {
        let usable = match self.format() {
            c::S_IFREG if self.has_mode(c::FMODE_WRITE) => TRUNCATE,
            c::S_IFCHR | c::S_IFBLK => IOCTL,
            _ => return false,
        };
        self.denied_rights() & usable[0] != 0
    }

    /// Takes such rights away. Landlock reports a denial in the name of the opener's domain, so a file without one gets the caller's.
    ///
    /// # Errors
    /// `EPERM` when the caller has none either; `ENOMEM`.
    pub fn deny_rights(&self, denied: u64) -> Result {
        if !self.is_from_domain() {
            // SAFETY: Only the caller replaces its credentials. Both arguments are new copies, and so is the result.
            unsafe {
                domain(own(), None).ok_or(EPERM)?;
                let new = with_domain(self.as_opener(|| c::prepare_creds()), c::prepare_creds())?;
                opener::replace(self, new)?;
            }
        }
        self.landlock(denied);
        Ok(())
    }

    /// Whether a Landlock domain limits whom it signals.
    pub fn has_scoped_owner(&self) -> bool {
        self.landlock(0).1
    }

    /// Whether it was opened in a Landlock domain.
    pub fn is_from_domain(&self) -> bool {
        // SAFETY: The file is referenced, and keeps its credentials.
        unsafe { domain((*self.raw()).f_cred, None) }.is_some()
    }
}
