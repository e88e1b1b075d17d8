// SPDX-License-Identifier: GPL-2.0-only

//! What a stopped process has recorded about itself.

use crate::image::{Creds, Later, Namespaces, PosixTimer, ProcessState, SharedTables};
use crate::puppet::Puppet;
use crate::sys::prelude::*;
use crate::sys::task::{Action, GroupList, SigInfo, ThreadState};
use kernel::sync::Arc;

/// What one thread has recorded about itself.
pub(super) struct Noted {
    /// The thread.
    pub puppet: Arc<Puppet>,
    pub(super) state: KBox<ThreadState>,
    pub(super) xstate: KVec<u8>,
    pub(super) signals: KVVec<SigInfo>,
    /// The processors on which it may run, if that was restricted.
    pub(super) affinity: KVec<u8>,
}

/// What the leader has recorded about the process.
pub(super) struct Collected {
    pub(super) state: ProcessState,
    pub(super) started_ns: u64,
    pub(super) itimer: [u64; 2],
    pub(super) creds: Creds,
    pub(super) groups: KVec<u32>,
    pub(super) group_list: GroupList,
    pub(super) namespaces: Option<KBox<Namespaces>>,
    pub(super) filters: KVVec<KVVec<u8>>,
    pub(super) landlock: KVVec<u8>,
    pub(super) auxv: KVec<u64>,
    pub(super) actions: KVec<Action>,
    pub(super) cwd: KVec<u8>,
    pub(super) deleted_cwd: Option<crate::sys::fs::file::Held>,
    pub(super) signals: KVVec<SigInfo>,
    pub(super) vdso: KVVec<u8>,
    pub(super) later: Later,
    pub(super) realtime_offset_ns: u64,
    pub(super) timers: KVVec<PosixTimer>,
    pub(super) tables: SharedTables,
}

/// Signals that are in the image, and are still pending at the source.
#[derive(Default)]
pub struct Sent {
    /// For the whole process.
    pub common: KVVec<SigInfo>,
    /// For single threads, in the order of their IDs.
    pub threads: KVVec<(u32, KVVec<SigInfo>)>,
}
