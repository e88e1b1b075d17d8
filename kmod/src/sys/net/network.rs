// SPDX-License-Identifier: GPL-2.0-only

//! The TCP and UDP sockets of a program that has an address of its own.

use super::gate::Gate;
pub use super::namespace::Network;
use crate::image::InetSocket;
use crate::sys::c;
use crate::sys::fs::file::{length, Held, RawFile};
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::error::{from_err_ptr, to_result};

impl Network {
    /// Stops its traffic. `is_here` says whether the address belongs to this node.
    ///
    /// # Errors
    /// `EBUSY` when a handshake cannot end because the queue of its listener is full; `ENOMEM`.
    pub fn stop(self, is_here: bool) -> Result<Stopped> {
        // SAFETY: The namespace is referenced. The gate gets the new reference.
        unsafe { c::get_net(self.raw()) };
        Ok(Stopped {
            gate: Some(Gate::close(Self(self.0))?),
            network: self,
            is_here,
        })
    }
}

/// A namespace that no packet enters or leaves. When this is dropped, its connections go on if the address belongs to this node.
/// Otherwise they end, and no peer hears of that.
pub struct Stopped {
    gate: Option<Gate>,
    network: Network,
    is_here: bool,
}

impl Stopped {
    /// From now on, and until this is dropped, neighbours that ask for the address get no answer from here.
    pub fn fall_silent(&self) {
        // SAFETY: The namespace is referenced.
        unsafe { c::ssi_network_answer(self.network.raw(), false) }
    }

    /// Ends the stop. `is_here` says whether the address belongs to this node now.
    pub fn end(mut self, is_here: bool) {
        self.is_here = is_here;
    }

    /// The pointers of files, each of which must be an IP socket of the namespace.
    fn pointers(&self, sockets: &[Held]) -> Result<KVVec<*mut RawFile>> {
        let mut v = KVVec::with_capacity(sockets.len(), GFP_KERNEL)?;
        for file in sockets {
            Inet::of(file)?;
            if !self.network.has(file) {
                return Err(EINVAL);
            }
            v.push(file.raw(), GFP_KERNEL)?;
        }
        Ok(v)
    }

    /// The states of these sockets, and of the connections that have no file, in at most `max` bytes.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when one of them cannot move; `E2BIG`; `ENOMEM`.
    pub fn save(&self, sockets: &[Held], max: usize) -> Result<KVVec<u8>> {
        let files = self.pointers(sockets)?;
        let write = |to: &mut [u8]| {
            let (net, count) = (self.network.raw(), files.len() as u32);
            // SAFETY: The files are referenced IP sockets; the buffer has the length given.
            length(unsafe {
                c::ssi_inet_save(
                    net,
                    files.as_ptr().cast_mut(),
                    count,
                    to.as_mut_ptr(),
                    to.len(),
                )
            })
        };
        let bytes = write(&mut [])?;
        if bytes > max {
            return Err(E2BIG);
        }
        let mut v = KVVec::of_zeros(bytes)?;
        // A timer may have ended a connection since.
        let bytes = Some(write(&mut v)?).filter(|now| *now <= bytes);
        v.truncate(bytes.ok_or(E2BIG)?);
        Ok(v)
    }

    /// Gives new sockets the states from [`Stopped::save`], and creates the connections that have no file.
    ///
    /// # Errors
    /// `EBADMSG` when the states are invalid; the errors of bind(2) and connect(2); `ENOMEM`.
    pub fn restore(&self, sockets: &[Held], states: &[u8]) -> Result {
        let files = self.pointers(sockets)?;
        let (net, count) = (self.network.raw(), files.len() as u32);
        // SAFETY: The files are referenced IP sockets; the states have the length given.
        to_result(unsafe {
            c::ssi_inet_restore(
                net,
                files.as_ptr().cast_mut(),
                count,
                states.as_ptr(),
                states.len(),
            )
        })
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        if !self.is_here {
            return self.network.clear();
        }
        // In this order: a packet that is sent while ARP is off leaves a wrong neighbour, which ARP never corrects.
        // SAFETY: The namespace is referenced.
        unsafe { c::ssi_network_answer(self.network.raw(), true) };
        self.gate = None;
        let _ = self.network.resume();
    }
}

/// An IP socket of such a namespace.
pub struct Inet<'a>(&'a Held);

impl<'a> Inet<'a> {
    /// Wraps a file that is such a socket.
    ///
    /// # Errors
    /// `EINVAL` for another file.
    pub fn of(file: &'a Held) -> Result<Self> {
        let is_it = file.own().kind == crate::image::OwnKind::Inet as u32;
        is_it.then_some(Self(file)).ok_or(EINVAL)
    }

    /// Creates a socket of the caller.
    ///
    /// # Errors
    /// `EBADMSG` unless it is one of TCP or UDP; the errors of socket(2).
    pub fn create(like: InetSocket) -> Result<Held> {
        // SAFETY: The caller is a user task. The C side checks the numbers.
        let f = from_err_ptr(unsafe { c::ssi_inet_create(like.family, like.kind) })?;
        // SAFETY: This is a new file with one reference.
        Ok(unsafe { Held::from_raw(NonNull::new(f).ok_or(ENOMEM)?) })
    }

    /// Its family and type.
    pub fn kind(&self) -> InetSocket {
        let mut s = InetSocket::default();
        // SAFETY: The file is a socket.
        unsafe { c::ssi_inet_kind(self.0.raw(), &mut s.family, &mut s.kind) };
        s
    }

    /// Why it cannot move, if that is so.
    pub fn obstacle(&self) -> Option<&'static [u8]> {
        // SAFETY: The file is an IP socket.
        let text = unsafe { c::ssi_inet_obstacle(self.0.raw()) };
        // SAFETY: It is a constant of the module that ends with a zero.
        (!text.is_null()).then(|| unsafe { core::ffi::CStr::from_ptr(text.cast()) }.to_bytes())
    }
}
