// SPDX-License-Identifier: GPL-2.0-only

//! The records of this node's tasks.

use crate::procfs::sums::{condense, File, MAX_STAT_BYTES};
use crate::proto::view::{Hiding, Record};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ptr::NonNull;
use kernel::bindings;
use zerocopy::FromZeros;

/// The process with the lowest PID from `from` on.
pub fn next_process(from: u32) -> Option<TaskRef> {
    // SAFETY: Any number is fine.
    let t = NonNull::new(unsafe { c::ssi_process_next(from) })?;
    // SAFETY: The reference is ours.
    Some(unsafe { TaskRef::from_raw(t) })
}

impl TaskRef {
    /// Fills the record of the task. With `whole`, it contains the sums over all threads of the process.
    pub fn record(&self, whole: bool, into: &mut Record) {
        // SAFETY: The task is referenced, and `into` is a record.
        unsafe { c::ssi_record_get(self.as_ptr(), whole.into(), into) }
    }

    /// Its arguments. Reads its memory, which may have to be fetched from another node.
    pub fn cmdline<'a>(&self, buffer: &'a mut [u8]) -> &'a [u8] {
        self.text(c::ssi_cmdline_get, buffer)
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
        get: unsafe extern "C" fn(*mut bindings::task_struct, *mut u8, c_int) -> c_int,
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
    unsafe { c::ssi_booted_ns() }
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
    let max = buffer.len().min(i32::MAX as usize) as c_int;
    // SAFETY: The buffer has that many bytes.
    match unsafe { c::ssi_machine_read(file as u32, buffer.as_mut_ptr(), max) } {
        n @ 0.. => Ok(buffer.get(..n as usize).unwrap_or_default()),
        e => Err(Error::from_errno(e)),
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
