// SPDX-License-Identifier: GPL-2.0-only

//! The generic netlink family of the module. It passes on requests, answers and events as bytes.
//!
//! [`crate::proto::uapi`] defines the meaning of the bytes. The kernel's attribute policies are not used, so that the
//! module and ssid share one decoder.

use crate::proto::uapi::{self, COMMANDS};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use core::mem::zeroed;
use kernel::error::to_result;

/// Handles a request, in the task that sent it. This task has the right to command the module.
type Handler = fn(&Request<'_>) -> Result;

struct Family {
    raw: c::genl_family,
    operations: [c::genl_small_ops; COMMANDS as usize],
    events: c::genl_multicast_group,
    handler: Option<Handler>,
}

#[link_section = ".data..ro_after_init"]
// SAFETY: It has only numbers, raw pointers and optional functions.
static mut FAMILY: Family = unsafe { zeroed() };

/// The family, registered until this is dropped.
pub struct Registration {
    _claim: Claim,
}

static REGISTERED: Single = Single::new();

/// Registers the family, while the module is being loaded.
///
/// # Errors
/// `EBUSY` when it is registered already; `EEXIST` when the name is taken; `ENOMEM`.
pub fn register(handler: Handler) -> Result<Registration> {
    let claim = REGISTERED.claim()?;
    let family = &raw mut FAMILY;
    // SAFETY: The claim proves that it is not registered, so nothing else uses it.
    let f = unsafe { &mut *family };
    f.handler = Some(handler);
    for (op, cmd) in f.operations.iter_mut().zip(1..=COMMANDS) {
        (op.cmd, op.flags) = (cmd, c::GENL_ADMIN_PERM as u8);
        op.doit = Some(doit);
    }
    // The names need room for their zeros.
    const EVENTS_BYTES: usize = uapi::EVENTS.len();
    const FAMILY_BYTES: usize = uapi::FAMILY.len();
    const { assert!(EVENTS_BYTES < 16 && FAMILY_BYTES < 16) };
    f.events.name[..EVENTS_BYTES].copy_from_slice(uapi::EVENTS.as_bytes());
    // Events contain processes of all users, so only CAP_SYS_ADMIN may listen.
    f.events.flags = c::GENL_MCAST_CAP_SYS_ADMIN as u8;
    f.raw.name[..FAMILY_BYTES].copy_from_slice(uapi::FAMILY.as_bytes());
    f.raw.version = uapi::VERSION.into();
    f.raw.module = &raw mut c::__this_module;
    f.raw.set_parallel_ops(1);
    (f.raw.small_ops, f.raw.n_small_ops) = (f.operations.as_ptr(), COMMANDS);
    (f.raw.mcgrps, f.raw.n_mcgrps) = (&raw const f.events, 1);
    // Otherwise the core refuses all attributes of commands without a policy.
    f.raw.resv_start_op = COMMANDS + 1;
    // SAFETY: The family is complete and static.
    to_result(unsafe { c::genl_register_family(&raw mut f.raw) })?;
    Ok(Registration { _claim: claim })
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: It is registered. This waits for requests that are being handled.
        unsafe { c::genl_unregister_family(&raw const FAMILY.raw) };
    }
}

/// # Safety
/// Only the core of generic netlink calls this.
unsafe extern "C" fn doit(skb: *mut c::sk_buff, info: *mut c::genl_info) -> c_int {
    // A program that may command the module can take over any process, and be root on every node. The core requires
    // only CAP_NET_ADMIN, which containers that share the host's network also have.
    // SAFETY: The core passes a request.
    if !unsafe { c::netlink_capable(skb, c::CAP_SYS_ADMIN as c_int) } {
        return EPERM.to_errno();
    }
    // SAFETY: The handler was set before the registration, and `info` is valid during this call.
    let (handler, request) = unsafe { (FAMILY.handler, Request(&*info)) };
    let done = handler.map_or(Err(ENODEV), |handle| handle(&request));
    done.map_or_else(Error::to_errno, |()| 0)
}

/// A new message, which the caller must send.
fn message(port: u32, seq: u32, cmd: u8, attributes: &[u8]) -> Result<*mut c::sk_buff> {
    // SAFETY: The buffer is ours, and has room for the headers and the attributes.
    unsafe {
        let skb = c::genlmsg_new(attributes.len(), c::GFP_KERNEL);
        if skb.is_null() {
            return Err(ENOMEM);
        }
        let header = c::genlmsg_put(skb, port, seq, &raw const FAMILY.raw, 0, cmd);
        if header.is_null() {
            c::nlmsg_free(skb);
            return Err(ENOMEM);
        }
        c::skb_put_data(skb, attributes.as_ptr().cast(), attributes.len() as u32);
        c::genlmsg_end(skb, header);
        Ok(skb)
    }
}

/// The request from user space that is being handled.
pub struct Request<'a>(&'a c::genl_info);

impl Request<'_> {
    /// Number of the command.
    pub fn command(&self) -> u8 {
        // SAFETY: The core has checked that the message contains both headers.
        unsafe { (*self.0.genlhdr).cmd }
    }

    /// Its attributes, unchecked.
    pub fn attributes(&self) -> &[u8] {
        let h = self.0.genlhdr;
        // SAFETY: The core has checked the length of the message.
        unsafe {
            core::slice::from_raw_parts(c::genlmsg_data(h).cast(), c::genlmsg_len(h) as usize)
        }
    }

    /// Answers the request, with the same command and these attributes.
    ///
    /// # Errors
    /// `ENOMEM`; `EAGAIN` when the sender of the request does not read.
    pub fn answer(&self, attributes: &[u8]) -> Result {
        let skb = message(
            self.0.snd_portid,
            self.0.snd_seq,
            self.command(),
            attributes,
        )?;
        // SAFETY: This takes over the message, and only reads the request.
        to_result(unsafe { c::genlmsg_reply(skb, core::ptr::from_ref(self.0).cast_mut()) })
    }
}

/// Sends an event to all listeners, if there are any.
///
/// # Errors
/// `ENOMEM`, `ENOBUFS`: the event is lost.
pub fn multicast(cmd: u8, attributes: &[u8]) -> Result {
    let skb = message(0, 0, cmd, attributes)?;
    // SAFETY: This takes over the message, and checks the number of the group.
    let r = unsafe { c::genlmsg_multicast(&raw const FAMILY.raw, skb, 0, 0, c::GFP_KERNEL) };
    to_result(if r == ESRCH.to_errno() { 0 } else { r })
}
