// SPDX-License-Identifier: GPL-2.0-only

//! System V semaphores and message queues that only the processes use that move together.
//!
//! The module notes who asks for the ID of one. The kernel knows who has used it last, who waits for it, and whose end changes it. An
//! object moves if all of these that live are among the processes, and if these may have created it.

use super::refusal::{Judged, Refusal};
use crate::image::ipc::{first_message, first_part, IpcKind, IpcObject, MAX_OBJECTS};
use crate::image::{fixed, reg, ThreadState};
use crate::proto::uapi::Reason;
use crate::sys::ipc::Users;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::task::TaskRef;
use kernel::str::CString;

/// The kind and the ID of an object.
pub type IpcId = (IpcKind, u32);

/// The object for which a thread has waited when it was stopped.
pub(super) fn awaited_by(thread: &ThreadState) -> Option<IpcId> {
    // `ERESTARTSYS` and the others, which programs never see.
    let is_interrupted = (-516..=-512).contains(&(thread.regs[reg::AX] as i64));
    let kind = match thread.call() {
        nr::SEMOP | nr::SEMTIMEDOP => IpcKind::Set,
        nr::MSGSND | nr::MSGRCV => IpcKind::Queue,
        _ => return None,
    };
    is_interrupted.then_some((kind, thread.regs[reg::DI] as u32))
}

fn refusal((kind, id): IpcId, why: &str) -> Refusal {
    let what = match kind {
        IpcKind::Set => "semaphores",
        IpcKind::Queue => "message queue",
    };
    match CString::try_from_fmt(fmt!("{what} {id}{why}")) {
        Ok(text) => Refusal::named(Reason::SysvIpc, 0, text.to_bytes()),
        Err(e) => e.into(),
    }
}

/// The objects of some processes, and their descriptions.
#[derive(Default)]
pub struct OwnIpc(KVVec<(IpcId, KVVec<u8>)>);

impl OwnIpc {
    /// Finds those of these processes, whose root comes first. `awaited` are those for which they have waited when they were
    /// stopped; `None` if they run.
    ///
    /// # Errors
    /// [`Reason::SysvIpc`] when they use one that cannot move; [`Reason::TooLarge`].
    pub fn of(processes: &[(u32, &TaskRef)], awaited: Option<&[IpcId]>) -> Judged<Self> {
        let users = Users::new(processes.iter().map(|p| p.1))?;
        let mut own = Self::default();
        let mut meter = Meter::default();
        for kind in IpcKind::ALL {
            for found in users.uses(kind) {
                let id = (kind, found.id);
                if found.theirs == 0 && !awaited.is_some_and(|all| all.contains(&id)) {
                    continue;
                }
                // Those that stand still have left their waits, and have no new children.
                let others_need =
                    (found.waits != 0 || found.is_inherited != 0) && awaited.is_some();
                if found.others != 0 || others_need || found.may_be_made == 0 {
                    return Err(refusal(id, ", which others use or have created"));
                }
                if own.0.len() >= MAX_OBJECTS {
                    return Err(E2BIG.into());
                }
                let record = users.describe(kind, found.id)?;
                meter.count(record.capacity())?;
                if kind == IpcKind::Queue && !has_small_messages(&record) {
                    return Err(refusal(id, ", which has a message of more than 512 KiB"));
                }
                own.0.push((id, record), GFP_KERNEL)?;
            }
        }
        Ok(own)
    }

    /// Checks that no other process has used one of them since they were found. Nothing can keep it from that.
    ///
    /// # Errors
    /// [`Reason::SysvIpc`].
    pub fn must_be_unchanged(&self, processes: &[(u32, &TaskRef)]) -> Judged<()> {
        let users = Users::new(processes.iter().map(|p| p.1))?;
        for (id, record) in &self.0 {
            let is_awaited = users.uses(id.0).any(|u| u.id == id.1 && u.waits != 0);
            if is_awaited || !users.describe(id.0, id.1).is_ok_and(|now| *now == **record) {
                return Err(refusal(*id, ", which another process has just used"));
            }
        }
        Ok(())
    }

    /// Passes their records to `record`. The messages of a queue may need several.
    pub(super) fn write(&self, mut record: impl FnMut(&IpcObject, &[u8]) -> Result) -> Result {
        for ((kind, _), described) in &self.0 {
            let (mut head, mut rest) = fixed::<IpcObject>(described).map_err(|_| EINVAL)?;
            while head.continues == 0 || !rest.is_empty() {
                let (part, more) = match kind {
                    IpcKind::Set => (rest, &[][..]),
                    IpcKind::Queue => first_part(rest).map_err(|_| EINVAL)?,
                };
                record(&head, part)?;
                (head.continues, rest) = (1, more);
            }
        }
        Ok(())
    }

    /// Their kinds and IDs.
    pub(super) fn ids(&self) -> impl Iterator<Item = IpcId> + '_ {
        self.0.iter().map(|one| one.0)
    }
}

/// Whether the target can send all messages of a queue.
fn has_small_messages(record: &[u8]) -> bool {
    let mut messages = record.get(size_of::<IpcObject>()..).unwrap_or_default();
    while let Ok((_, rest)) = first_message(messages) {
        messages = rest;
    }
    messages.is_empty()
}
