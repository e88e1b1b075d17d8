// SPDX-License-Identifier: GPL-2.0-only

//! Calls from shim/proxy.c about files that are open on another node, and from sys/fs/file/operation.c about events on files
//! of this node.

use super::errno;
use crate::proto::file::{Attr, Lock, Property, SetAttr};
use crate::sys::c;
use crate::sys::fs::file::{Forwarded, Held, Iter, RawFile, RawHead, RawIter};
use crate::sys::handlers::handlers;
use crate::sys::net::socket::FarCall;
use crate::sys::prelude::*;
use core::mem::ManuallyDrop;
use core::slice::{from_raw_parts, from_raw_parts_mut};
use kernel::sync::Arc;

/// The object that represents a file on another node.
///
/// # Safety
/// `proxy` is the pointer that ssi_proxy_new() got, and a reference to it is held while the result lives.
unsafe fn borrow(proxy: *mut c_void) -> ManuallyDrop<Arc<dyn Forwarded>> {
    // SAFETY: The caller guarantees this.
    unsafe { handlers().forwarded.borrow(proxy) }
}

fn bytes(r: Result<usize>) -> isize {
    r.map_or_else(|e| e.to_errno() as isize, |n| n as isize)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_read(
    proxy: *mut c_void,
    f: *mut RawFile,
    pos: i64,
    to: *mut RawIter,
) -> isize {
    // SAFETY: The shim passes a file with its proxy and the iterator of this call, and holds all during the call.
    let (proxy, file, mut to) = unsafe { (borrow(proxy), Held::lent(f), Iter::from_raw(to)) };
    bytes(proxy.read(&file, pos, &mut to))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_write(
    proxy: *mut c_void,
    f: *mut RawFile,
    pos: i64,
    how: c_int,
    from: *mut RawIter,
) -> isize {
    // SAFETY: The shim passes a file with its proxy and the iterator of this call, and holds all during the call.
    let (proxy, file, mut from) = unsafe { (borrow(proxy), Held::lent(f), Iter::from_raw(from)) };
    bytes(proxy.write(&file, pos, how as u16, &mut from))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_poll(
    proxy: *mut c_void,
    f: *mut RawFile,
    events: u32,
    notify: c_int,
) -> u32 {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    Arc::clone(&proxy).poll(&file, events, notify != 0)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_fasync(proxy: *mut c_void) -> *mut c::ssi_fasync {
    // SAFETY: The shim passes the proxy of a file, and holds it while it uses the result.
    let proxy = unsafe { borrow(proxy) };
    proxy.fasync().0.get()
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_start_signals(proxy: *mut c_void) {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    unsafe { borrow(proxy) }.start_signals();
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_signal_room(proxy: *mut c_void) {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    unsafe { borrow(proxy) }.signal_room();
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_ioctl(
    proxy: *mut c_void,
    f: *mut RawFile,
    cmd: u32,
    arg: u64,
) -> c_long {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    match proxy.ioctl(&file, cmd, arg) {
        Ok(n) => n as c_long,
        Err(e) => e.to_errno() as c_long,
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_fcntl(
    proxy: *mut c_void,
    f: *mut RawFile,
    cmd: u32,
    arg: u64,
    here: i64,
) -> i64 {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    let result = proxy.fcntl(&file, cmd, arg, here);
    result.unwrap_or_else(|e| e.to_errno().into())
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_seek(
    proxy: *mut c_void,
    f: *mut RawFile,
    offset: i64,
    whence: c_int,
) -> i64 {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    match proxy.seek(&file, offset, whence) {
        Ok(n) => n,
        Err(e) => e.to_errno().into(),
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_position(proxy: *mut c_void) -> i64 {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    let position = unsafe { borrow(proxy) }.position();
    position.unwrap_or_else(|e| e.to_errno().into())
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_lock_from(
    proxy: *mut c_void,
    f: *mut RawFile,
    whence: c_int,
    start: i64,
    len: i64,
    l: *mut Lock,
) -> c_int {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call. `l` is a variable of the shim.
    let (proxy, file, lock) = unsafe { (borrow(proxy), Held::lent(f), &mut *l) };
    errno(proxy.lock_from(&file, whence, start, len, lock))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_copy(
    proxy: *mut c_void,
    input: *mut RawFile,
    from: i64,
    output: *mut RawFile,
    to: i64,
    n: usize,
    is_range: bool,
) -> isize {
    // SAFETY: The shim passes two files and the proxy of one, and holds all during the call.
    let (proxy, input, output) = unsafe { (borrow(proxy), Held::lent(input), Held::lent(output)) };
    bytes(proxy.copy((&input, from), (&output, to), n, is_range))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_fsync(
    proxy: *mut c_void,
    f: *mut RawFile,
    start: i64,
    end: i64,
    datasync: c_int,
) -> c_int {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    errno(proxy.fsync(&file, start, end, datasync != 0))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_fallocate(
    proxy: *mut c_void,
    f: *mut RawFile,
    mode: c_int,
    offset: i64,
    len: i64,
) -> c_int {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    errno(proxy.fallocate(&file, mode, offset, len))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_lock(
    proxy: *mut c_void,
    f: *mut RawFile,
    l: *mut Lock,
) -> c_int {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call. `l` is a variable of the shim.
    let (proxy, file, lock) = unsafe { (borrow(proxy), Held::lent(f), &mut *l) };
    errno(proxy.lock(&file, lock))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_flush(
    proxy: *mut c_void,
    f: *mut RawFile,
    last: c_int,
) -> c_int {
    // SAFETY: The shim passes a file with its proxy, and holds both during the call.
    let (proxy, file) = unsafe { (borrow(proxy), Held::lent(f)) };
    errno(proxy.flush(&file, last != 0))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_getattr(proxy: *mut c_void, a: *mut Attr) -> c_int {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    match unsafe { borrow(proxy) }.getattr() {
        Ok(got) => {
            // SAFETY: `a` is a variable of the shim.
            unsafe { *a = got };
            0
        }
        Err(e) => e.to_errno(),
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_setattr(proxy: *mut c_void, a: *const SetAttr) -> c_int {
    // SAFETY: The shim passes the proxy of a file and a variable of its own, and holds both during the call.
    let (proxy, a) = unsafe { (borrow(proxy), &*a) };
    errno(proxy.setattr(a))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_property(
    proxy: *mut c_void,
    which: u32,
    name: *const u8,
    name_bytes: usize,
    value: *mut c_void,
    n: usize,
    flags: u32,
) -> isize {
    // SAFETY: The shim passes the proxy of a file and a name of this length, and holds both during the call.
    let (proxy, name) = unsafe { (borrow(proxy), from_raw_parts(name, name_bytes)) };
    let value = value.cast::<u8>();
    bytes(if which == Property::Set as u32 {
        // SAFETY: `value` is not null, and has `n` bytes.
        let value = unsafe { from_raw_parts(value, n) };
        proxy.property(which, [name, value], flags, &mut [])
    } else {
        // SAFETY: `value` is not null, and is room of the caller for `n` bytes.
        let to = unsafe {
            value.write_bytes(0, n);
            from_raw_parts_mut(value, n)
        };
        proxy.property(which, [name, &[]], flags, to)
    })
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_poll_head(proxy: *mut c_void) -> *mut RawHead {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    unsafe { borrow(proxy) }.poll_head().as_ptr()
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_node(proxy: *mut c_void) -> u32 {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    unsafe { borrow(proxy) }.node().into()
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_again(
    proxy: *mut c_void,
    flags: u32,
    new: *mut *mut c_void,
) -> c_int {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    match unsafe { borrow(proxy) }.again(flags) {
        Ok(opened) => {
            // SAFETY: `new` is a variable of the shim.
            unsafe { *new = opened };
            0
        }
        Err(e) => e.to_errno(),
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_get(proxy: *mut c_void) {
    // SAFETY: As in `borrow`.
    unsafe { handlers().forwarded.get(proxy) }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_put(proxy: *mut c_void) {
    // SAFETY: Pairs with ssi_rs_file_get(), or with new_forwarded().
    drop(unsafe { handlers().forwarded.take(proxy) });
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_closed(proxy: *mut c_void) {
    // SAFETY: The shim passes the reference of a file that nobody uses any more.
    unsafe { handlers().forwarded.take(proxy) }.closed();
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_ready(id: u64) {
    (handlers().file_ready)(id);
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_socket_call(
    proxy: *mut c_void,
    f: *mut RawFile,
    c: *mut c::ssi_socket_call,
) -> c_long {
    // SAFETY: The shim passes a socket with its proxy and a call with its buffers, and holds all during the call.
    let (proxy, file, mut call) = unsafe { (borrow(proxy), Held::lent(f), FarCall::from_raw(c)) };
    proxy.socket(&file, &mut call) as c_long
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_socket_accepted(proxy: *mut c_void, id: u64) -> *mut c_void {
    // SAFETY: As above.
    let proxy = unsafe { borrow(proxy) };
    match proxy.accepted(id) {
        Ok(new) => new,
        Err(e) => e.to_ptr(),
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_can_splice(proxy: *mut c_void) -> bool {
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    unsafe { borrow(proxy) }.can_splice()
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_file_splice(
    proxy: *mut c_void,
    number: u32,
    arguments: *const u64,
) -> isize {
    // SAFETY: A system call has six arguments.
    let arguments = unsafe { &*arguments.cast::<[u64; 6]>() };
    // SAFETY: The shim passes the proxy of a file, and holds it during the call.
    bytes(unsafe { borrow(proxy) }.splice(number.into(), *arguments))
}
