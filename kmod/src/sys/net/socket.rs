// SPDX-License-Identifier: GPL-2.0-only

//! Calls on sockets of other nodes, as the kernel passes them here, and how they are carried out where the socket is.

use crate::proto::file::{
    Parts, SocketAnswer, SocketCall, SocketFacts, SocketOp, MAX_CONTROL_BYTES, MAX_MESSAGE_BYTES,
    MAX_NAME_BYTES,
};
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::error::{from_err_ptr, to_result};
use zerocopy::little_endian::{U32, U64};

/// The rights of a process on another node that calls.
#[derive(Clone, Copy)]
pub struct Rights {
    /// Its effective user.
    pub uid: u32,
    /// Its effective group.
    pub gid: u32,
    /// Its effective capabilities.
    pub capabilities: u64,
}

impl Rights {
    /// Those of the process that makes this call.
    pub fn of(call: &SocketCall) -> Self {
        Self {
            uid: call.uid.get(),
            gid: call.gid.get(),
            capabilities: call.capabilities.get(),
        }
    }

    /// Calls `f` with these rights, but never with more than this task has.
    ///
    /// # Errors
    /// `EPERM` when there is no such user; `ENOMEM`.
    pub fn acting<T>(self, f: impl FnOnce() -> T) -> Result<T> {
        // SAFETY: The kernel checks the numbers. The rights end below, before this task does anything else.
        let own = from_err_ptr(
            unsafe { c::ssi_socket_act_as(self.uid, self.gid, self.capabilities) }.cast_mut(),
        )?;
        let done = f();
        if !own.is_null() {
            // SAFETY: This is what the call above has returned in this task.
            unsafe { c::ssi_creds_act_as_self(own) };
        }
        Ok(done)
    }
}

impl crate::sys::task::TaskRef {
    /// Calls `f` in a new thread that has the credentials and the cgroups of this task, unless it cannot get them.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn stand_in(self, f: impl FnOnce() + Send + 'static) -> Result {
        let done = kernel::sync::Arc::pin_init(kernel::sync::Completion::new(), GFP_KERNEL)?;
        let ends = done.clone();
        // Dropping it waits for its end.
        let _thread = crate::sys::sync::work::Thread::start_busy(c"ssi-stand-in", move |_| {
            // SAFETY: The task is referenced, and the other one is the caller.
            if unsafe { c::cgroup_attach_task_all(self.as_ptr(), current!().as_ptr()) } == 0 {
                self.acting(f);
            }
            ends.complete_all();
        })?;
        done.wait_for_completion();
        Ok(())
    }

    /// Calls `f` with the credentials of this task.
    pub fn acting<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: The task is referenced. The rights end below.
        let own = unsafe { c::override_creds(c::get_task_cred(self.as_ptr())) };
        let done = f();
        // SAFETY: This is what the call above has returned in this task.
        unsafe { c::ssi_creds_act_as_self(own.cast()) };
        done
    }
}

/// Whether the caller has a network of its own.
pub fn has_other_network() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_has_other_network() }
}

/// Maximum number of files that one message carries.
pub const MAX_PASSED: usize = c::SSI_SOCKET_FILES as usize;

const _: () = assert!(size_of::<c::__kernel_sockaddr_storage>() == MAX_NAME_BYTES);

impl c::ssi_socket_call {
    fn name(&self) -> &[u8; MAX_NAME_BYTES] {
        // SAFETY: The field has this size, and no padding.
        unsafe { &*(&raw const self.name).cast() }
    }

    fn name_mut(&mut self) -> &mut [u8; MAX_NAME_BYTES] {
        // SAFETY: The field has this size, and any bytes are valid in it.
        unsafe { &mut *(&raw mut self.name).cast() }
    }

    /// The files of the descriptors in its control messages.
    fn passed(&self) -> Result<KVVec<Held>> {
        let mut v = KVVec::new();
        for k in 0..(self.file_count as usize).min(MAX_PASSED) {
            // SAFETY: There are `file_count` files, which are referenced while the call exists.
            let file = unsafe { Held::lent(*self.files.add(k)) };
            v.push(Held::clone(&file), GFP_KERNEL)?;
        }
        Ok(v)
    }
}

/// The protocol of sockets that stand for others. It exists until this is dropped.
pub struct Protocol(());

impl Protocol {
    /// Registers it, once.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        // SAFETY: Only the root of the module calls this, when it is loaded.
        to_result(unsafe { c::ssi_far_sockets_open() })?;
        Ok(Self(()))
    }
}

impl Drop for Protocol {
    fn drop(&mut self) {
        // SAFETY: It is registered. Its sockets keep the module loaded.
        unsafe { c::ssi_far_sockets_close() }
    }
}

/// A call of a process of this node on a socket of another one.
pub struct FarCall<'a>(&'a mut c::ssi_socket_call);

impl<'a> FarCall<'a> {
    /// Wraps a call from the kernel.
    ///
    /// # Safety
    /// `c` is valid, and nothing else uses it, for as long as the result lives. Its buffers have the given lengths, and room for
    /// the answer.
    pub(in crate::sys) unsafe fn from_raw(c: *mut c::ssi_socket_call) -> Self {
        // SAFETY: The caller guarantees this.
        Self(unsafe { &mut *c })
    }

    /// Whether it depends on the process that calls it.
    pub fn is_personal(&self) -> bool {
        self.0.personal != 0
    }

    /// The call.
    pub fn head(&self) -> SocketCall {
        let c = &*self.0;
        SocketCall {
            op: U32::new(c.op),
            flags: U32::new(c.flags),
            option: U32::new(c.option),
            name_bytes: U32::new(c.name_bytes),
            control_bytes: U32::new(c.control_bytes),
            data_bytes: U32::new(c.data_bytes),
            files_bytes: U32::new(0),
            uid: U32::new(c.uid),
            gid: U32::new(c.gid),
            capabilities: U64::new(c.capabilities),
            control_room: U32::new(c.control_room),
            data_room: U32::new(c.data_room),
            ..SocketCall::default()
        }
    }

    /// The files of the descriptors in its control messages.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn files(&self) -> Result<KVVec<Held>> {
        self.0.passed()
    }

    /// Its name, control messages and data.
    pub fn parts(&self) -> [&[u8]; 3] {
        let c = &*self.0;
        let (control, data) = (c.control_bytes as usize, c.data_bytes as usize);
        // SAFETY: See `from_raw`.
        unsafe {
            [
                c.name().get(..c.name_bytes as usize).unwrap_or_default(),
                core::slice::from_raw_parts(c.control, control),
                core::slice::from_raw_parts(c.data, data),
            ]
        }
    }

    /// Passes the answer to the caller, with the files to which the descriptors in its control messages lead. `ahead` comes
    /// before its data.
    ///
    /// # Errors
    /// `EIO` when there is no room for it; `ENOMEM`.
    pub fn answer(
        &mut self,
        a: &SocketAnswer,
        ahead: &[u8],
        [name, control, data, _]: Parts<'_>,
        files: KVVec<Held>,
    ) -> Result {
        let c = &mut *self.0;
        c.facts = a.facts;
        if c.op == SocketOp::Send as u32 {
            // It may have to send the same again.
            return Ok(());
        }
        let bytes = ahead.len() + data.len();
        let fits = control.len() <= c.control_room as usize && bytes <= c.data_room as usize;
        let to = c
            .name_mut()
            .get_mut(..name.len())
            .filter(|_| fits)
            .ok_or(EIO)?;
        to.copy_from_slice(name);
        // SAFETY: There is room; see `from_raw`.
        unsafe {
            core::ptr::copy_nonoverlapping(control.as_ptr(), c.control, control.len());
            core::ptr::copy_nonoverlapping(ahead.as_ptr(), c.data, ahead.len());
            core::ptr::copy_nonoverlapping(data.as_ptr(), c.data.add(ahead.len()), data.len());
        }
        c.name_bytes = name.len() as u32;
        c.control_bytes = control.len() as u32;
        c.data_bytes = bytes as u32;
        c.flags_or_protocol = a.flags_or_protocol.get();
        c.accepted = a.accepted.get();
        // SAFETY: The C side releases the list and its files.
        unsafe { c::ssi_passed_put(c) };
        for file in files.into_iter().take(MAX_PASSED) {
            // SAFETY: As above; the reference goes to the list.
            to_result(unsafe { c::ssi_passed_add(c, file.raw()) })?;
            core::mem::forget(file);
        }
        Ok(())
    }
}

/// What a call has led to.
pub struct Carried {
    /// The result, or a negative errno.
    pub result: i64,
    /// The new socket.
    pub accepted: Option<Held>,
    /// The files that came with a message.
    pub files: KVVec<Held>,
    answer: SocketAnswer,
    name: [u8; MAX_NAME_BYTES],
    control: KVVec<u8>,
    data: KVVec<u8>,
}

impl Carried {
    /// The answer, in which the new socket has this ID, and with these records of files.
    pub fn answer<'a>(&'a self, accepted: u64, files: &'a [u8]) -> (SocketAnswer, Parts<'a>) {
        let a = SocketAnswer {
            accepted: U64::new(accepted),
            files_bytes: U32::new(files.len() as u32),
            ..self.answer
        };
        let length = |n: U32| n.get() as usize;
        let parts = [
            self.name.get(..length(a.name_bytes)).unwrap_or_default(),
            self.control
                .get(..length(a.control_bytes))
                .unwrap_or_default(),
            self.data.get(..length(a.data_bytes)).unwrap_or_default(),
            files,
        ];
        (a, parts)
    }
}

impl Held {
    /// Carries out a call on a socket of this node. `files` are those to which descriptors in the control messages lead. `scratch` is
    /// memory of the caller, if that is the deputy of the process.
    ///
    /// # Errors
    /// `ENOMEM`. The errors of the call are in its result.
    pub fn carry_out(
        &self,
        call: &SocketCall,
        [name, control, data, _]: Parts<'_>,
        files: KVVec<Held>,
        scratch: Option<u64>,
    ) -> Result<Carried> {
        let buffer = |given: &[u8], room: U32| -> Result<KVVec<u8>> {
            let mut v = KVVec::of_zeros(given.len().max(room.get() as usize))?;
            v.get_mut(..given.len())
                .ok_or(EINVAL)?
                .copy_from_slice(given);
            Ok(v)
        };
        let mut carried = Carried {
            result: 0,
            accepted: None,
            files: KVVec::new(),
            answer: SocketAnswer::default(),
            name: [0; MAX_NAME_BYTES],
            control: buffer(control, call.control_room)?,
            data: buffer(data, call.data_room)?,
        };
        let mut raw = c::ssi_socket_call {
            op: call.op.get(),
            flags: call.flags.get(),
            option: call.option.get(),
            name_bytes: name.len() as u32,
            control_bytes: control.len() as u32,
            data_bytes: data.len() as u32,
            control_room: call.control_room.get().min(MAX_CONTROL_BYTES as u32),
            data_room: call.data_room.get(),
            flags_or_protocol: 0,
            personal: 0,
            uid: call.uid.get(),
            gid: call.gid.get(),
            capabilities: call.capabilities.get(),
            accepted: 0,
            facts: SocketFacts::default(),
            name: Default::default(),
            control: carried.control.as_mut_ptr(),
            data: carried.data.as_mut_ptr(),
            files: core::ptr::null_mut(),
            file_count: 0,
        };
        for file in files.into_iter().take(MAX_PASSED) {
            // SAFETY: The list belongs to the call; the reference goes to the list.
            let added = to_result(unsafe { c::ssi_passed_add(&mut raw, file.raw()) });
            added.inspect_err(|_| {
                // SAFETY: As above.
                unsafe { c::ssi_passed_put(&mut raw) }
            })?;
            core::mem::forget(file);
        }
        if let Some(to) = raw.name_mut().get_mut(..name.len()) {
            to.copy_from_slice(name);
        }
        let mut accepted = core::ptr::null_mut();
        // SAFETY: The file is referenced; the buffers have the lengths given.
        carried.result = unsafe {
            c::ssi_socket_carry_out(self.raw(), &mut raw, scratch.unwrap_or(0), &mut accepted)
                as i64
        };
        // SAFETY: If it is set, the reference is ours.
        carried.accepted = NonNull::new(accepted).map(|f| unsafe { Self::from_raw(f) });
        let files = raw.passed();
        // SAFETY: The list belongs to the call.
        unsafe { c::ssi_passed_put(&mut raw) };
        carried.files = files?;
        carried.name = *raw.name();
        carried.answer = SocketAnswer {
            flags_or_protocol: U32::new(raw.flags_or_protocol),
            name_bytes: U32::new(raw.name_bytes),
            control_bytes: U32::new(raw.control_bytes),
            data_bytes: U32::new(raw.data_bytes),
            facts: raw.facts,
            ..SocketAnswer::default()
        };
        Ok(carried)
    }

    /// Lets the buffer of a TCP socket grow for a reader that takes this many bytes at a time. Returns how many bytes wait in it;
    /// 0 for any other file.
    pub fn prefetch(&self, bytes: usize) -> usize {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_socket_prefetch(self.raw(), bytes.min(MAX_MESSAGE_BYTES) as u32) as usize }
    }

    /// How many bytes wait in this file, if it is an established TCP connection that nobody else has open, and whose memory
    /// has no limit.
    pub fn waiting_if_unshared(&self) -> Option<usize> {
        // SAFETY: The file is referenced.
        usize::try_from(unsafe { c::ssi_socket_waiting_if_unshared(self.raw()) }).ok()
    }

    /// If this stands for a socket of another node, gives that node an error that waits here. Returns false if it still does.
    pub fn return_socket_error(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_far_socket_settle(self.raw()) == 0 }
    }

    /// Whether this is a socket whose buffers count towards the limit of a cgroup.
    pub fn has_memory_limit(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_socket_has_memory_limit(self.raw()) }
    }

    /// Appends the bytes that wait in a TCP socket after `skipped` others, as far as `to` has capacity. The socket does not
    /// change.
    pub fn copy_waiting(&self, skipped: usize, to: &mut KVVec<u8>) {
        let spare = to.spare_capacity_mut();
        let room = spare.len().min(MAX_MESSAGE_BYTES) as u32;
        // SAFETY: The file is referenced. The C side writes at most `room` bytes, and returns their number.
        unsafe {
            let n = c::ssi_socket_copy_waiting(
                self.raw(),
                skipped as u32,
                spare.as_mut_ptr().cast(),
                room,
            );
            to.inc_len(n as usize);
        }
    }

    /// Creates a socket for the process of the caller, a deputy. The process has these rights now.
    ///
    /// # Errors
    /// The errors of socket(2).
    pub fn new_socket([family, kind, protocol]: [u32; 3], rights: Rights) -> Result<Self> {
        let number = |n: u32| c_int::try_from(n).map_err(|_| EINVAL);
        let (family, kind, protocol) = (number(family)?, number(kind)?, number(protocol)?);
        // SAFETY: The kernel checks the numbers.
        let f = from_err_ptr(unsafe {
            c::ssi_socket_create(
                family,
                kind,
                protocol,
                rights.uid,
                rights.gid,
                rights.capabilities,
            )
        })?;
        // SAFETY: This is a new file with one reference.
        Ok(unsafe { Self::from_raw(NonNull::new(f).ok_or(ENOMEM)?) })
    }

    /// If this is a socket that nobody else has open, closing it does not wait until all is sent.
    pub fn close_without_waiting(&self) {
        // SAFETY: The file is open.
        unsafe { c::ssi_socket_close_soon(self.raw()) }
    }
}
