// SPDX-License-Identifier: GPL-2.0-only

//! The records of this node's tasks.

use crate::procfs::sums::{condense, File, MAX_STAT_BYTES};
use crate::proto::view::{Hiding, Record};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::task::{has_flag, Seen, TaskRef};
use core::ptr::NonNull;
use kernel::error::from_err_ptr;
use kernel::page::PAGE_SIZE;
use kernel::sync::{rcu, Arc};
use zerocopy::FromZeros;

/// The process with the lowest PID from `from` on.
pub fn next_process(mut from: u32) -> Option<TaskRef> {
    let rcu = rcu::read_lock();
    loop {
        // SAFETY: The RCU read lock is held.
        unsafe {
            let pid = NonNull::new(c::find_ge_pid(from as c_int, &raw mut c::init_pid_ns))?;
            if let Some(task) = NonNull::new(c::pid_task(pid.as_ptr(), c::PIDTYPE_TGID)) {
                return Some(Seen(task, &rcu).get());
            }
            from = (c::pid_nr(pid.as_ptr()) as u32).checked_add(1)?;
        }
    }
}

/// Copies the caller's memory from `start` to `end`, as far as it is present and fits, without waiting.
fn take_present(start: usize, end: usize, to: &mut [u8]) -> &[u8] {
    let (bytes, mut done) = (to.len().min((start..end).len()), 0);
    while let Some(rest @ [_, ..]) = to.get_mut(done..bytes) {
        let at = start.saturating_add(done);
        let n = rest.len().min(PAGE_SIZE.saturating_sub(at % PAGE_SIZE));
        // SAFETY: The buffer has room, and the address is checked.
        if unsafe { c::copy_from_user_nofault(rest.as_mut_ptr().cast(), at as *const _, n) } != 0 {
            break;
        }
        done = done.saturating_add(n);
    }
    to.get(..done).unwrap_or_default()
}

/// Copies the arguments in the caller's memory likewise, and returns their length.
fn take_arguments([start, end, env_end]: [usize; 3], to: &mut [u8]) -> usize {
    let got = take_present(start, end, to);
    if got.len() != (start..end).len() || got.last() == Some(&0) || env_end <= end {
        return got.len();
    }
    // The program has written a title over its arguments, and on into its environment.
    let title = take_present(start, env_end, to).iter();
    title.take_while(|b| **b != 0).count()
}

impl TaskRef {
    /// Fills the record of the task. With `whole`, it contains the sums over all threads of the process.
    pub fn record(&self, whole: bool, into: &mut Record) {
        // SAFETY: The task is referenced, and `into` is a record.
        unsafe { c::ssi_record_get(self.as_ptr(), whole.into(), into) }
    }

    /// Its arguments. Reads its memory, which may have to be fetched from another node. Users can hold the lock of their
    /// memory for any time. So only a reader in a process of its own waits for it; a kernel thread copies what is present.
    pub fn cmdline<'a>(&self, buffer: &'a mut [u8]) -> &'a [u8] {
        let mut n = 0;
        // SAFETY: The task and its memory are referenced, and the buffer has the length given.
        unsafe {
            let mm = c::get_task_mm(self.as_ptr());
            if mm.is_null() {
                return &[];
            }
            let fields = &raw mut (*mm).__bindgen_anon_1;
            c::spin_lock(&raw mut (*fields).arg_lock);
            let bounds @ [start, end, _] =
                [(*fields).arg_start, (*fields).arg_end, (*fields).env_end];
            c::spin_unlock(&raw mut (*fields).arg_lock);
            if start < end && has_flag(c::PF_KTHREAD) {
                c::kthread_use_mm(mm);
                n = take_arguments(bounds, buffer);
                c::kthread_unuse_mm(mm);
            } else if start < end {
                let bytes = buffer.len().min((start..end).len()).min(i32::MAX as usize) as c_int;
                let to = buffer.as_mut_ptr().cast();
                n = c::access_process_vm(self.as_ptr(), start, to, bytes, c::FOLL_ANON) as usize;
            }
            // If the process has ended meanwhile, another task releases its memory.
            c::mmput_async(mm);
        }
        buffer.get(..n).unwrap_or_default()
    }

    /// The path of its program.
    pub fn exe<'a>(&self, buffer: &'a mut [u8]) -> &'a [u8] {
        self.text(c::ssi_exe_get, buffer)
    }

    /// The path of its working directory.
    pub fn cwd<'a>(&self, buffer: &'a mut [u8]) -> &'a [u8] {
        self.text(c::ssi_cwd_get, buffer)
    }

    /// The path of its cgroup.
    pub fn cgroup<'a>(&self, buffer: &'a mut [u8]) -> &'a [u8] {
        self.text(c::ssi_cgroup_get, buffer)
    }

    fn text<'a>(
        &self,
        get: unsafe extern "C" fn(*mut c::task_struct, *mut u8, c_int) -> c_int,
        buffer: &'a mut [u8],
    ) -> &'a [u8] {
        let max = buffer.len().min(i32::MAX as usize) as c_int;
        // SAFETY: The task is referenced, and the buffer has that many bytes.
        let n = unsafe { get(self.as_ptr(), buffer.as_mut_ptr(), max) };
        buffer.get(..n.max(0) as usize).unwrap_or_default()
    }
}

/// The caller's terminal, in the format of /proc/PID/stat; 0 for none.
pub fn own_terminal() -> u32 {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_terminal_get() }
}

/// How far the wall clock is ahead of the boot-time clock, ns.
pub fn booted_ns() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ktime_get_real_ns().wrapping_sub(c::ktime_get_boottime_ns()) }
}

/// What this machine's /proc hides.
pub fn hiding() -> Hiding {
    let (mut hidepid, mut gid) = (0, 0);
    // SAFETY: Both are numbers that may be written. This may sleep.
    unsafe { c::ssi_hiding_get(&mut hidepid, &mut gid) };
    Hiding {
        hidepid: hidepid.into(),
        gid: gid.into(),
    }
}

/// How /proc shows the process with a certain PID on this node: enum ssi_view_place of the C side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
pub enum Place {
    /// As the kernel shows it, if there is such a process.
    Here = c::SSI_VIEW_HERE as i32,
    /// As the kernel shows it, except for parent, process group, session and terminal, which are those at its home.
    Guest = c::SSI_VIEW_GUEST as i32,
    /// With the data of other nodes.
    Elsewhere = c::SSI_VIEW_ELSEWHERE as i32,
    /// No process has this PID.
    Nowhere = c::SSI_VIEW_NOWHERE as i32,
    /// As the kernel shows its deputy, until its host has sent its records.
    Deputy = c::SSI_VIEW_DEPUTY as i32,
}

/// Reads a file of this node's own /proc, as far as sums need it.
///
/// # Errors
/// The errors of reading the file; `ENOMEM`.
pub fn read_machine(file: File, buffer: &mut [u8]) -> Result<&[u8]> {
    if file != File::Stat {
        return read(file, buffer);
    }
    let mut stat = KVVec::of_zeros(MAX_STAT_BYTES)?;
    Ok(condense(read(file, &mut stat)?, buffer))
}

fn read(file: File, buffer: &mut [u8]) -> Result<&[u8]> {
    // SAFETY: The name is a constant.
    let name = unsafe { CStr::from_char_ptr(c::ssi_machine_file_name(file as u32)) };
    OWN_PROC.get().ok_or(ENODEV)?.read(name, buffer)
}

/// The module's own instance of procfs, which does not depend on the caller's mount namespace.
pub(super) struct OwnProc(*mut c::vfsmount);
pub(super) static OWN_PROC: Slot<OwnProc> = Slot::new();

// SAFETY: Any task may use and release a mount.
unsafe impl Send for OwnProc {}
// SAFETY: As above.
unsafe impl Sync for OwnProc {}

impl OwnProc {
    pub(super) fn new() -> Result<Arc<Self>> {
        // SAFETY: The name ends in a zero, and this type is part of the kernel.
        let mount = unsafe {
            let kind = NonNull::new(c::get_fs_type(c"proc".as_char_ptr())).ok_or(ENODEV)?;
            from_err_ptr(c::kern_mount(kind.as_ptr()))?
        };
        Ok(Arc::new(Self(mount), GFP_KERNEL)?)
    }

    pub(super) fn read<'a>(&self, name: &CStr, to: &'a mut [u8]) -> Result<&'a [u8]> {
        let (mnt, mut at, mut n) = (self.0, 0, 1);
        // SAFETY: The mount keeps its root, the file is ours, and each read gets the rest of the buffer.
        unsafe {
            let root = c::path {
                mnt,
                dentry: (*mnt).mnt_root,
            };
            let file = from_err_ptr(c::file_open_root(
                &root,
                name.as_char_ptr(),
                c::O_RDONLY as c_int,
                0,
            ))?;
            while let Some(rest @ [_, ..]) = to.get_mut(at as usize..).filter(|_| n > 0) {
                n = c::kernel_read(file, rest.as_mut_ptr().cast(), rest.len(), &mut at);
            }
            c::fput(file);
        }
        kernel::error::to_result(n.min(0) as c_int)?;
        Ok(to.get(..at as usize).unwrap_or_default())
    }
}

impl Drop for OwnProc {
    fn drop(&mut self) {
        // SAFETY: The mount is ours.
        unsafe { c::kern_unmount(self.0) }
    }
}

/// An empty record.
pub fn no_record() -> Record {
    Record::new_zeroed()
}

/// Files of a process on another node.
#[allow(missing_docs)]
pub mod file {
    use super::c;

    pub const STAT: u32 = c::SSI_VIEW_STAT;
    pub const STATUS: u32 = c::SSI_VIEW_STATUS;
    pub const STATM: u32 = c::SSI_VIEW_STATM;
    pub const CMDLINE: u32 = c::SSI_VIEW_CMDLINE;
    pub const COMM: u32 = c::SSI_VIEW_COMM;
    pub const CGROUP: u32 = c::SSI_VIEW_CGROUP;
    pub const IO: u32 = c::SSI_VIEW_IO;
    pub const WCHAN: u32 = c::SSI_VIEW_WCHAN;
    pub const OOM_SCORE_ADJ: u32 = c::SSI_VIEW_OOM_SCORE_ADJ;
    pub const EXE: u32 = c::SSI_VIEW_EXE;
    pub const CWD: u32 = c::SSI_VIEW_CWD;
    pub const LIMITS: u32 = c::SSI_VIEW_LIMITS;
}
