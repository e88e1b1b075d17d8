// SPDX-License-Identifier: GPL-2.0-only

//! System calls about System V memory that is an alias. The kernel executes them as ever, and checks the caller's permissions. What
//! concerns the segment or the other nodes follows before the call returns, when the caller holds no lock any more.

use super::remote::ask_all;
use super::table::{self, on_return, Alias};
use crate::dsm::wire::{Change, Op};
use crate::segments::files;
use crate::sys::fs::inode::Permissions;
use crate::sys::mm::alias::attachment;
use crate::sys::mm::alias::sysv::{Calls, Shm, IPC_RMID, IPC_SET, IPC_STAT, NATTCH_OFFSET};
use crate::sys::mm::segment::real_time_ns;
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use kernel::alloc::flags::__GFP_NOWARN;
use kernel::sync::{Arc, SetOnce};
use kernel::uaccess::{UserPtr, UserSlice};

pub(in crate::segments) struct ShmCalls;

impl Calls for ShmCalls {
    fn attach() {
        on_return(|| attachment::attached(syscall::result() as u64));
    }

    fn detach() {
        on_return(|| {
            let (address, mut attached) = (syscall::arguments()[0], None);
            if syscall::result() == EINVAL.to_errno().into() && address % PAGE64 == 0 {
                while attachment::detach_part(address, &mut attached).is_ok() {
                    syscall::set_result(0);
                }
            }
        });
    }

    fn control() {
        let new = || Arc::new(SetOnce::new(), GFP_ATOMIC | __GFP_NOWARN);
        let Some(Ok(found)) = (!table::is_empty()).then(new) else {
            return;
        };
        let later = found.clone();
        // The alias is looked up now, because IPC_RMID may end it. But it must not be dropped here.
        if on_return(move || SetOnce::as_ref(&later).map_or((), finish_control)) {
            table::of_shm(syscall::arguments()[0] as i32).map(|alias| found.populate(alias));
        }
    }
}

/// A debugger can change the registers, so only the memory itself says what has happened to it.
fn finish_control(alias: &Arc<Alias>) {
    if syscall::result() != 0 || alias.wait_until_decided() != Ok(true) {
        return;
    }
    let [_, command, buffer, ..] = syscall::arguments();
    let result = match (alias.shm.and_then(Shm::stat), command as u32) {
        (Some(stat), IPC_SET) => share_permissions(alias.id(), stat.permissions),
        (Some(_), IPC_STAT) => add_attachments(alias.id(), buffer),
        (Some(stat), command) if command != IPC_RMID || !stat.is_removed => return,
        _ => {
            Alias::remove(alias);
            return alias.wait_until_removed();
        }
    };
    syscall::set_result(result.map_or_else(|e| e.to_errno().into(), |()| 0));
}

/// `IPC_STAT` counts the attachments of all nodes.
fn add_attachments(id: u64, buffer: u64) -> Result {
    let elsewhere = ask_all(id, Op::Attachments)?;
    let count = UserPtr::from_addr(buffer as usize).wrapping_byte_add(NATTCH_OFFSET);
    let (mut from, mut to) = UserSlice::new(count, size_of::<u64>()).reader_writer();
    to.write(&from.read::<u64>()?.wrapping_add(elsewhere))
}

/// The leader of the segment puts the changes of all nodes in one order.
fn share_permissions(id: u64, new: Permissions) -> Result {
    let change = Change {
        what: (Change::MODE | Change::UID | Change::GID).into(),
        mode: new.mode.into(),
        uid: new.uid.into(),
        gid: new.gid.into(),
        now_ns: real_time_ns().into(),
        ..Change::default()
    };
    files::change(id, &change)?;
    super::follow_all(id)
}
