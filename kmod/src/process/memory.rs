// SPDX-License-Identifier: GPL-2.0-only

//! The memory of a process that has moved: the pager that receives its pages, or the source that serves them.

use super::role::Role;
use super::{processes, Process};
use crate::memory::pager::Pager;
use crate::memory::shared;
use crate::memory::source::Source;
use crate::proto::id::NodeId;
use crate::proto::view::MAX_CMDLINE_BYTES;
use crate::puppet::{act_of, Expect, Next, Owner, Puppet, Syscall};
use crate::sys::mm::caller::Caller;
use crate::sys::mm::Memory;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

impl Process {
    /// The pager of its memory, while pages are missing.
    pub fn pager(&self) -> Option<Arc<Pager>> {
        self.state.lock().pager.clone()
    }

    /// A node on which pages of it still are: its own, or those of a file in memory that it uses.
    pub fn memory_at(&self) -> Option<NodeId> {
        let pager = self.pager().or_else(|| shared::used_by(self.pid).next());
        pager.map(|pager| pager.source)
    }

    /// Sets the pager of its memory.
    pub fn set_pager(&self, p: Option<Arc<Pager>>) {
        let old = core::mem::replace(&mut self.state.lock().pager, p);
        drop(old);
    }

    /// The source of its memory on this node, while another node still fetches it.
    pub fn source(&self) -> Option<Arc<Source>> {
        self.state.lock().source.clone()
    }

    /// Whether it has moved on, and what is left of it here is ending. Does not sleep.
    pub fn is_last_remnant(&self) -> bool {
        let s = self.state.lock();
        matches!(s.role, Role::Remnant(_)) && s.source.is_none()
    }

    /// Sets the source that serves its memory from here.
    pub fn set_source(&self, s: Option<Arc<Source>>) {
        let old = core::mem::replace(&mut self.state.lock().source, s);
        drop(old);
    }

    /// Stores the arguments of the process, which lists of processes show, before its memory is released.
    pub(super) fn keep_arguments(&self) -> Result {
        let Some(deputy) = TaskRef::find(self.pid) else {
            return Ok(());
        };
        let mut buffer = KVec::of_zeros(MAX_CMDLINE_BYTES)?;
        let mut arguments = KVec::new();
        arguments.extend_from_slice(deputy.cmdline(&mut buffer), GFP_KERNEL)?;
        let old = core::mem::replace(&mut self.state.lock().arguments, arguments);
        drop(old);
        Ok(())
    }

    /// Copies its arguments, if its memory has left this node; returns the copied bytes.
    pub fn arguments<'a>(&self, buffer: &'a mut [u8]) -> &'a [u8] {
        let s = self.state.lock();
        let n = s.arguments.len().min(buffer.len());
        for (to, from) in buffer.iter_mut().zip(&s.arguments) {
            *to = *from;
        }
        drop(s);
        buffer.get(..n).unwrap_or_default()
    }

    /// Orders its deputy to destroy the contexts of io_setup(2), which count against a limit of the node. No call can do that once
    /// their rings are unmapped.
    pub fn destroy_aio_contexts(&self) -> Result {
        let Some(leader) = self.leader() else {
            return Ok(());
        };
        let memory = TaskRef::find(leader.tid).and_then(|t| Memory::of(&t));
        let mut calls = KVec::new();
        for one in memory.iter().flat_map(Memory::aio_contexts) {
            let destroy = Syscall::new(nr::IO_DESTROY, &[one.state.address]);
            calls.push(destroy.expecting(Expect::Anything), GFP_KERNEL)?;
        }
        if !calls.is_empty() {
            leader.post_calls(calls, 0)?;
        }
        Ok(())
    }

    /// The target has all of its memory, so this node releases it.
    pub fn memory_taken(self: &Arc<Self>) -> Result {
        self.set_source(None);
        let Some(leader) = self.leader() else {
            return Ok(());
        };
        match self.role() {
            Role::Away(_) => {
                self.keep_arguments()?;
                self.destroy_aio_contexts()?;
                let bytes = self.area_bytes();
                leader.post(act_of(move |p: &Arc<Puppet>| {
                    let base = p.base();
                    Caller::new()?.unmap_all(base, base.checked_add(bytes).ok_or(EFAULT)?)?;
                    Ok(Next::Breathe)
                })?)?;
            }
            Role::Remnant(_) => {
                let me = self.clone();
                leader.post(act_of(move |p: &Arc<Puppet>| {
                    me.take_signals(p);
                    Ok(Next::Stay)
                })?)?;
                leader.post_call(Syscall::new(nr::EXIT_GROUP, &[0]), 0)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// The pager of this process has done its work.
pub fn filled(pid: u32, pager: &Arc<Pager>) {
    if let Some(p) = processes::get(u64::from(pid)) {
        let mine = p.pager().is_some_and(|g| Arc::ptr_eq(&g, pager));
        if mine {
            p.set_pager(None);
        }
    }
}

/// Number of guests that have left, and still fetch pages from here. One that has gone home is in no list of processes.
pub fn leaving_guests() -> u32 {
    let is_leaving = |p: &Process| matches!(p.role(), Role::Remnant(_)) && p.source().is_some();
    processes::all().filter(|(_, p)| is_leaving(p)).count() as u32
}
