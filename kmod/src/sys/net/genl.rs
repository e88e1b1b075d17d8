// SPDX-License-Identifier: GPL-2.0-only

//! The generic netlink family of the module. It passes on requests, answers and events as bytes.
//!
//! [`crate::proto::uapi`] defines the meaning of the bytes. The kernel's attribute policies are not used, so that the
//! module and ssid share one decoder.

use crate::proto::uapi;
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use kernel::error::to_result;

/// The largest number of a command; the smallest is 1.
const COMMANDS: u8 = uapi::COMMANDS;

/// A name in the form that the kernel needs: with a zero at its end.
const fn name16(s: &str) -> [u8; 16] {
    let s = s.as_bytes();
    let mut a = [0; 16];
    let mut i = 0;
    while i < s.len() {
        a[i] = s[i];
        i += 1;
    }
    assert!(a[15] == 0);
    a
}

static NAME: [u8; 16] = name16(uapi::FAMILY);
static EVENTS: [u8; 16] = name16(uapi::EVENTS);

/// The request that is being handled. Only the shim uses its contents.
pub(in crate::sys) type RawRequest = c::genl_info;

/// The family, registered until this is dropped.
pub struct Registration {
    _claim: Claim,
}

static REGISTERED: Single = Single::new();

/// Registers the family. From then on, requests go to [`crate::sys::handlers::Handlers::request`].
///
/// # Errors
/// `EBUSY` when it is registered already; `EEXIST` when the name is taken; `ENOMEM`.
pub fn register() -> Result<Registration> {
    let claim = REGISTERED.claim()?;
    // SAFETY: The claim proves that it is not registered. Both names end with a zero and are copied.
    to_result(unsafe {
        c::ssi_genl_register(
            NAME.as_ptr(),
            uapi::VERSION.into(),
            EVENTS.as_ptr(),
            COMMANDS,
        )
    })?;
    Ok(Registration { _claim: claim })
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: It is registered. This waits for requests that are being handled.
        unsafe { c::ssi_genl_unregister() };
    }
}

/// A request from user space.
///
/// # Invariants
///
/// `raw` is the argument of the handler that is running.
pub struct Request<'a> {
    raw: &'a RawRequest,
    cmd: u8,
    attributes: &'a [u8],
}

impl<'a> Request<'a> {
    /// Wraps the request of the handler that is running.
    ///
    /// # Safety
    /// `raw` is the argument of the handler that is running.
    pub(in crate::sys) unsafe fn new(raw: &'a RawRequest, cmd: u8, attributes: &'a [u8]) -> Self {
        // INVARIANT: The caller guarantees this. The lifetime prevents handlers from keeping the request.
        Self {
            raw,
            cmd,
            attributes,
        }
    }

    /// Number of the command.
    pub fn command(&self) -> u8 {
        self.cmd
    }

    /// Its attributes, unchecked.
    pub fn attributes(&self) -> &[u8] {
        self.attributes
    }

    /// Answers the request, with the same command and these attributes.
    ///
    /// # Errors
    /// `ENOMEM`; `EAGAIN` when the sender of the request does not read.
    pub fn answer(&self, attributes: &[u8]) -> Result {
        // SAFETY: By the type invariant; the attributes are copied.
        to_result(unsafe {
            c::ssi_genl_answer(self.raw, attributes.as_ptr().cast(), attributes.len())
        })
    }
}

/// Sends an event to all listeners. Returns false if there are none.
///
/// # Errors
/// `ENOMEM`, `ENOBUFS`: the event is lost.
pub fn multicast(cmd: u8, attributes: &[u8]) -> Result<bool> {
    // SAFETY: The attributes are copied.
    let r = unsafe { c::ssi_genl_multicast(cmd, attributes.as_ptr().cast(), attributes.len()) };
    if r == ESRCH.to_errno() {
        return Ok(false);
    }
    to_result(r)?;
    Ok(true)
}
