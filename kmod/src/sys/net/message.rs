// SPDX-License-Identifier: GPL-2.0-only

//! The arguments and the results of calls on sockets.

use crate::proto::file::{SocketAnswer, MAX_NAME_BYTES};
use crate::sys::c;
use crate::sys::fs::file::{Held, Iter};
use crate::sys::prelude::*;

/// Room for what a call returns besides its result.
#[repr(C)]
#[allow(missing_docs)]
pub struct Returned {
    /// First, so that it is aligned.
    pub name: [u8; MAX_NAME_BYTES],
    /// Says how much of each buffer is used.
    pub head: SocketAnswer,
    pub control: KVVec<u8>,
    pub data: KVVec<u8>,
    /// The files of the descriptors in the control messages.
    pub files: KVVec<Held>,
}

impl Returned {
    /// Room for so many bytes of data and of control messages.
    ///
    /// # Errors
    /// `ENOMEM`.
    #[inline(never)]
    pub fn new(data: usize, control: usize) -> Result<KBox<Self>> {
        let empty = Self {
            name: [0; MAX_NAME_BYTES],
            head: SocketAnswer::default(),
            control: KVVec::of_zeros(control)?,
            data: KVVec::of_zeros(data)?,
            files: KVVec::new(),
        };
        Ok(KBox::new(empty, GFP_KERNEL)?)
    }

    /// The name, the control messages and the data, as far as they are used.
    pub fn parts(&self) -> [&[u8]; 3] {
        let all = [
            (&self.name[..], self.head.name_bytes),
            (&self.control[..], self.head.control_bytes),
            (&self.data[..], self.head.data_bytes),
        ];
        all.map(|(buffer, used)| buffer.get(..used.get() as usize).unwrap_or_default())
    }

    /// The control messages and their files.
    pub fn passed(&mut self) -> (&mut [u8], &mut KVVec<Held>) {
        let used = self.head.control_bytes.get() as usize;
        let control = self.control.get_mut(..used).unwrap_or_default();
        (control, &mut self.files)
    }
}

/// # Safety
/// `at` is null, or has `length` bytes that do not change during `'a`.
pub(super) unsafe fn bytes<'a, T>(at: *mut T, length: usize) -> &'a [u8] {
    match at.is_null() {
        true => &[],
        // SAFETY: The caller guarantees this.
        false => unsafe { core::slice::from_raw_parts(at.cast(), length) },
    }
}

/// The arguments of sendmsg(2).
#[allow(missing_docs)]
pub struct Outgoing<'a> {
    pub name: &'a [u8],
    /// `None` if the kernel has left them in the memory of the process.
    pub control: Option<&'a [u8]>,
    pub data: Iter<'a>,
    pub flags: u32,
}

impl Outgoing<'_> {
    /// # Safety
    /// `m` is the argument of a call of `sendmsg` that lasts as long as the result.
    pub(super) unsafe fn from_raw(m: *mut c::msghdr) -> Self {
        // SAFETY: The caller guarantees this.
        unsafe {
            let (control, length) = ((*m).__bindgen_anon_1.msg_control, (*m).msg_controllen);
            let is_here = length == 0 || !(*m).msg_control_is_user();
            Self {
                name: bytes((*m).msg_name, (*m).msg_namelen as usize),
                control: is_here.then(|| bytes(control, length)),
                flags: (*m).msg_flags,
                data: Iter::from_raw(&raw mut (*m).msg_iter),
            }
        }
    }
}

/// Where recvmsg(2) puts a message: its header, and the room for control messages that this had at first.
pub struct Incoming<'a>(&'a mut c::msghdr, usize);

impl Incoming<'_> {
    /// # Safety
    /// `m` is the argument of a call of `recvmsg` that lasts as long as the result.
    pub(super) unsafe fn from_raw(m: *mut c::msghdr) -> Self {
        // SAFETY: The caller guarantees this.
        let (room, m) = unsafe { ((*m).msg_controllen, &mut *m) };
        Self(m, room)
    }

    /// How many bytes of control messages fit.
    pub fn control_room(&self) -> usize {
        self.1
    }

    /// Where the data goes.
    pub fn data(&mut self) -> Iter<'_> {
        // SAFETY: It is borrowed with the header.
        unsafe { Iter::from_raw(&raw mut self.0.msg_iter) }
    }

    /// Returns the name of the sender, if there is one and the caller wants it.
    pub fn set_name(&mut self, name: &[u8]) {
        let to = self.0.msg_name.cast::<u8>();
        if !to.is_null() && (1..=MAX_NAME_BYTES).contains(&name.len()) {
            // SAFETY: The kernel has room for any name.
            unsafe { to.copy_from_nonoverlapping(name.as_ptr(), name.len()) };
            self.0.msg_namelen = name.len() as c_int;
        }
    }

    /// Returns these flags, too.
    pub fn add_flags(&mut self, flags: u32) {
        self.0.msg_flags |= flags;
    }

    /// Appends a control message, as far as it fits.
    pub fn add_control(&mut self, (level, kind): (u32, u32), data: &mut [u8]) {
        let (length, at) = (data.len() as c_int, data.as_mut_ptr().cast());
        // SAFETY: The data has this length, and the kernel checks the room.
        unsafe { c::put_cmsg(self.0, level as c_int, kind as c_int, length, at) };
    }

    /// Takes all control messages back.
    pub fn clear_control(&mut self) {
        // SAFETY: Both members of the union are pointers.
        let at = unsafe { &mut self.0.__bindgen_anon_1.msg_control };
        *at = at.wrapping_byte_sub(self.1.wrapping_sub(self.0.msg_controllen));
        self.0.msg_controllen = self.1;
        self.0.msg_flags &= !c::MSG_CTRUNC;
    }
}

/// The value of setsockopt(2), with its length.
pub struct OptionValue(pub(super) c::sockptr_t, pub(super) usize);

impl OptionValue {
    /// Copies at most `max` bytes of it.
    ///
    /// # Errors
    /// `EINVAL` when it is longer, unless the caller `may_cut` it; `EFAULT`, `ENOMEM`.
    pub fn read(&self, max: usize, may_cut: bool) -> Result<KVVec<u8>> {
        let (bytes, fits) = (self.1.min(max), may_cut || self.1 <= max);
        let mut value = KVVec::of_zeros(fits.then_some(bytes).ok_or(EINVAL)?)?;
        // SAFETY: Both have this length, and the copy checks an address of the process.
        let left = unsafe { c::copy_from_sockptr(value.as_mut_ptr().cast(), self.0, bytes) };
        (left == 0).then_some(value).ok_or(EFAULT)
    }
}
