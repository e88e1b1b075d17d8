// SPDX-License-Identifier: GPL-2.0-only

//! Calls from ssi_proc.ko, through shim/mounts.c, about what its mounts show.

use crate::procfs::listing::is_kernel_thread;
use crate::sys::c;
use crate::sys::handlers::handlers;
use crate::sys::prelude::*;

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_show_machine(m: *mut c::seq_file, file: u32) -> c_int {
    let r = (handlers().view.show_machine)(file, &mut |text| {
        // SAFETY: `m` is the file that is being read; the text has that many bytes.
        let _ = unsafe { c::ssi_view_write(m, text.as_ptr().cast(), text.len()) };
    });
    r.map_or_else(|e| e.to_errno(), |()| 0)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_refresh(wanted: u32) {
    (handlers().view.refresh)(wanted);
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_place(pid: u32) -> c_int {
    (handlers().view.place)(pid) as c_int
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_next(from: u32) -> u32 {
    (handlers().view.next)(from).unwrap_or(0)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_next_thread(pid: u32, from: u32) -> u32 {
    (handlers().view.next_thread)(pid, from).unwrap_or(0)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_owner(
    pid: u32,
    tid: u32,
    owner: *mut c::ssi_view_owner,
) -> c_int {
    let mut found = c::ssi_view_owner::default();
    let known = (handlers().view.with_record)(pid, tid, &mut |r, hiding| {
        found = c::ssi_view_owner {
            uid: r.uid,
            gid: r.gid,
            // Nobody here is its user then.
            dumpable: match (handlers().view.is_strangers)(pid, r.uid[0]) {
                true => 0,
                false => r.dumpable,
            },
            kthread: is_kernel_thread(r).into(),
            capabilities: r.capabilities[1],
            hidepid: hiding.hidepid.get(),
            hidepid_gid: hiding.gid.get(),
        };
    });
    if known.is_none() {
        return ESRCH.to_errno();
    }
    // SAFETY: The C side provides a record to fill.
    unsafe { owner.write(found) };
    0
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_view_show(
    m: *mut c::seq_file,
    pid: u32,
    tid: u32,
    file: u32,
) -> c_int {
    let r = (handlers().view.show)(pid, tid, file, &mut |text| {
        // SAFETY: `m` is the file that is being read; the text has that many bytes.
        let _ = unsafe { c::ssi_view_write(m, text.as_ptr().cast(), text.len()) };
    });
    r.map_or_else(|e| e.to_errno(), |()| 0)
}
