// SPDX-License-Identifier: GPL-2.0-only

//! The network namespace of a program that has an address of its own.

use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::task::TaskRef;
use core::ptr::NonNull;

/// A reference to such a namespace.
#[derive(PartialEq, Eq)]
pub struct Network(pub(super) NonNull<c::net>);

// SAFETY: Any task may use and release the reference.
unsafe impl Send for Network {}

fn namespace_of(file: &Held) -> Option<*mut c::net> {
    // SAFETY: It is open.
    file.as_socket().map(|s| unsafe { c::sock_net(s.sk()) })
}

/// For a socket in a network that a user has created, the key of that; or 0.
pub fn sandbox_key(file: &Held) -> u32 {
    // SAFETY: The socket keeps its network.
    namespace_of(file).map_or(0, |net| unsafe {
        match core::ptr::addr_eq((*net).user_ns, &raw const c::init_user_ns) {
            true => 0,
            false => c::ssi_ns_number((&raw const (*net).ns).cast()),
        }
    })
}

impl Network {
    /// That of a task, if it has an address of its own.
    pub fn of(task: &TaskRef) -> Option<Self> {
        // SAFETY: The task is referenced. The new reference is ours.
        NonNull::new(unsafe { c::ssi_network_of(task.as_ptr()) }).map(Self)
    }

    /// The node's own network.
    pub fn of_node() -> Self {
        // SAFETY: It always exists. The new reference is ours.
        unsafe { Self(NonNull::new_unchecked(c::get_net(&raw mut c::init_net))) }
    }

    pub(super) fn raw(&self) -> *mut c::net {
        self.0.as_ptr()
    }

    /// Its address, in the byte order of the network.
    pub fn address(&self) -> u32 {
        // SAFETY: The namespace is referenced.
        unsafe { c::ssi_network_address(self.raw()) }
    }

    /// Whether the file is one of its sockets.
    pub fn has(&self, file: &Held) -> bool {
        namespace_of(file) == Some(self.raw())
    }

    /// A process in it that is neither `root` nor, unless that is `alone`, a descendant of it.
    pub fn stranger(&self, root: u32, alone: bool) -> Option<u32> {
        // SAFETY: The namespace is referenced.
        Some(unsafe { c::ssi_network_stranger(self.raw(), root, alone) }).filter(|pid| *pid != 0)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::put_net(self.raw()) }
    }
}
