// SPDX-License-Identifier: GPL-2.0-only

//! The system call from which the caller returns, and transfers between its memory and its files. They have the errors of the
//! system calls that do the same.

use crate::sys::c;
use crate::sys::fs::file::length;
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

/// A system call from which the caller is about to return: struct ssi_returning of the C side.
#[repr(C)]
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Returning {
    pub number: u64,
    pub result: u64,
    pub arguments: [u64; 6],
    /// For recvmsg(2): `msg_controllen` before the call, or 0 if that is not known.
    pub control_room: u64,
}

/// An open file: struct ssi_descriptor of the C side.
#[repr(C)]
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Descriptor {
    pub mode: u32,
    pub flags: u32,
    pub device: u32,
    pub socket_family: u32,
    pub socket_type: u32,
    /// A read waits for so many bytes: `SO_RCVLOWAT`.
    pub least: u32,
}

/// `count` bytes of the caller's memory, or as many `struct iovec`: struct ssi_buffers of the C side.
#[repr(C)]
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Buffers {
    pub at: u64,
    pub count: u64,
    pub is_vector: bool,
    /// The address of the `struct msghdr` that names them, or 0. A read stores its flags and control messages there.
    pub header: u64,
    pub control_room: u64,
}

/// A descriptor, and what is done with it.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub struct Channel {
    pub fd: u32,
    pub is_write: bool,
    /// Those of send(2) and recv(2).
    pub flags: u32,
}

/// A descriptor, and the address of an offset, which is 0 for the position of the file.
pub type FileAt = (u32, u64);

fn count(r: isize) -> Result<u64> {
    length(r).map(|n| n as u64)
}

impl TaskRef {
    /// If its last system call is recvmsg(2): the address of the header, and the `msg_controllen` in it unless that is 0.
    pub fn control_room(&self) -> Option<(u64, u64)> {
        let mut header = 0;
        // SAFETY: The task is referenced.
        let room = unsafe { c::ssi_control_room(self.as_ptr(), &mut header) };
        (room != 0).then_some((header, room))
    }
}

impl Caller {
    /// The 64-bit system call from which it is about to return.
    pub fn returning(&self) -> Option<Returning> {
        let mut r = Returning::default();
        // SAFETY: The caller is a user task.
        unsafe { c::ssi_returning_get(&mut r) }.then_some(r)
    }

    /// Sets the number and the result of that call.
    pub fn set_returning(&self, r: &Returning) {
        // SAFETY: This changes only its user-mode registers.
        unsafe { c::ssi_returning_set(r.number, r.result) }
    }

    /// The task work that is queued so far does not interrupt its waits. It must be running task work, so that none is left out.
    pub fn clear_interrupt(&self) {
        // SAFETY: This is a flag of its own task.
        unsafe { c::ssi_interrupt_clear() }
    }

    /// Whether a signal is pending that it neither blocks nor ignores. Drops those that it ignores.
    pub fn has_signal(&self) -> bool {
        // SAFETY: The caller is a user task.
        unsafe { c::ssi_has_signal() }
    }

    /// One of its open files. All is 0 if there is none.
    pub fn descriptor(&self, fd: u32) -> Descriptor {
        let mut d = Descriptor::default();
        // SAFETY: A task that has its memory also has its files.
        unsafe { c::ssi_descriptor_get(fd, &mut d) };
        d
    }

    /// Removes the error that an interrupted recvmmsg(2) has left in a socket.
    pub fn clear_socket_interrupt(&self, fd: u32) {
        // SAFETY: A task that has its memory also has its files.
        unsafe { c::ssi_socket_interrupt_clear(fd) }
    }

    /// How much of these buffers one system call transfers.
    pub fn bytes_of(&self, b: &Buffers) -> Result<u64> {
        // SAFETY: The addresses are checked.
        count(unsafe { c::ssi_buffers_bytes(b) })
    }

    /// Reads or writes a file that has no position, with the bytes of the buffers from `skip` to `end`.
    pub fn transfer(&self, c: Channel, b: &Buffers, skip: u64, end: u64) -> Result<u64> {
        // SAFETY: The descriptor and the addresses are checked.
        count(unsafe { c::ssi_transfer(c.fd, c.is_write, b, skip, end, c.flags) })
    }

    /// Like sendmsg(2) or recvmsg(2).
    pub fn transfer_message(&self, c: Channel, at: u64) -> Result<u64> {
        // SAFETY: The descriptor and the addresses are checked.
        count(unsafe { c::ssi_transfer_message(c.fd, c.is_write, at, c.flags) })
    }

    /// Like copy_file_range(2) or sendfile(2).
    pub fn transfer_files(&self, from: FileAt, to: FileAt, n: u64, is_copy: bool) -> Result<u64> {
        // SAFETY: The descriptors and the addresses are checked.
        count(unsafe { c::ssi_transfer_files(from.0, from.1, to.0, to.1, n, is_copy) })
    }

    /// Like splice(2) from a pipe of this node to a file that is none.
    pub fn transfer_pipe(&self, from: u32, to: FileAt, bytes: u64, flags: u32) -> Result<u64> {
        // SAFETY: The descriptors and the address are checked.
        count(unsafe { c::ssi_transfer_pipe(from, to.0, to.1, bytes, flags) })
    }

    /// Like getrandom(2), but fills only the start of a large buffer.
    pub fn transfer_random(&self, at: u64, bytes: u64) -> Result<u64> {
        // SAFETY: The address is checked.
        count(unsafe { c::ssi_transfer_random(at, bytes) })
    }
}
