// SPDX-License-Identifier: GPL-2.0-only

//! System V semaphores and message queues that only the processes use that move together.
//!
//! The module notes who asks for the ID of one. The kernel knows who has used it last, who waits for it, and whose end changes it. An
//! object moves if all of these that live are among the processes, and if these may have created it.
//!
//! Nobody has noted who asked before the module was loaded. So if processes that are as old are stored, they get a copy of their
//! user's objects of that time which have no known user. They do not move, because two nodes would then have such an object.

use super::refusal::{Judged, Refusal};
use crate::image::ipc::{first_message, first_part, IpcId, IpcKind, IpcObject, MAX_OBJECTS};
use crate::image::ipc::{CONTINUES, IS_COPY};
use crate::image::{fixed, reg, ThreadState};
use crate::link::Target;
use crate::process::homes::is_at_home;
use crate::proto::uapi::Reason;
use crate::sys::ipc::{askers, may_be_heirs, Use, Users};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::spare::Meter;
use crate::sys::task::TaskRef;
use kernel::str::CString;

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

/// An object, and its description.
struct Described {
    id: IpcId,
    record: KVVec<u8>,
    is_copy: bool,
}

/// The objects of some processes.
#[derive(Default)]
pub struct OwnIpc(KVVec<Described>);

impl OwnIpc {
    /// Finds those of these processes, whose root comes first. `awaited` are those for which they have waited when they were
    /// stopped; `None` if they run.
    ///
    /// # Errors
    /// [`Reason::SysvIpc`] when they use one that cannot move; [`Reason::TooLarge`].
    pub fn of(
        processes: &[(u32, &TaskRef)],
        awaited: Option<&[IpcId]>,
        target: &Target,
    ) -> Judged<Self> {
        let users = Users::new(processes.iter().map(|p| p.1))?;
        // The search for orphans looks at all processes of the machine, and most programs need none.
        let is_theirs = |kind, found: Use| found.theirs != 0 || found.may_be_known(kind);
        let uses_some = |kind| users.uses(kind).any(|found| is_theirs(kind, found));
        if may_be_heirs(processes.iter().map(|p| p.1))
            || awaited.is_some_and(|all| !all.is_empty())
            || IpcKind::ALL.into_iter().any(uses_some)
        {
            askers::pass_on(|_| true)?;
        }
        // Guests were not here before the module, however old they are.
        let are_guests = !processes.iter().any(|p| is_at_home(p.0));
        let mut own = Self::default();
        let mut meter = Meter::default();
        for kind in IpcKind::ALL {
            for found in users.uses(kind) {
                let id = (kind, found.id);
                let is_copy = found.theirs == 0 && !awaited.is_some_and(|all| all.contains(&id));
                if is_copy && (are_guests || !found.may_be_known(kind)) {
                    continue;
                }
                if is_copy && target.stored.is_none() {
                    return Err(refusal(
                        id,
                        ", which it may know from before Unum: see ipcs",
                    ));
                }
                // Those that stand still have left their waits, and have no new children.
                let others_need =
                    (found.waits != 0 || found.is_inherited != 0) && awaited.is_some();
                if found.others != 0 || others_need || !(is_copy || found.may_be_made()) {
                    return Err(refusal(id, ", which others use or have created"));
                }
                let record = match own.0.len() < MAX_OBJECTS {
                    true => users.describe(kind, found.id),
                    false => Err(E2BIG),
                };
                let record = match record {
                    Err(e) if is_copy && e == EIDRM => continue,
                    Err(e) if is_copy && e == E2BIG => {
                        return Err(refusal(
                            id,
                            " and other unused ones, which are too much: see ipcs",
                        ));
                    }
                    record => record?,
                };
                meter.count(record.capacity())?;
                if kind == IpcKind::Queue && !has_small_messages(&record) {
                    return Err(refusal(id, ", which has a message of more than 512 KiB"));
                }
                own.0.push(
                    Described {
                        id,
                        record,
                        is_copy,
                    },
                    GFP_KERNEL,
                )?;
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
        for Described { id, record, .. } in self.0.iter().filter(|one| !one.is_copy) {
            let is_awaited = users.uses(id.0).any(|u| u.id == id.1 && u.waits != 0);
            if is_awaited || !users.describe(id.0, id.1).is_ok_and(|now| *now == **record) {
                return Err(refusal(*id, ", which another process has just used"));
            }
        }
        Ok(())
    }

    /// Passes their records to `record`. The messages of a queue may need several.
    pub(super) fn write(&self, mut record: impl FnMut(&IpcObject, &[u8]) -> Result) -> Result {
        for one in &self.0 {
            let (mut head, mut rest) = fixed::<IpcObject>(&one.record).map_err(|_| EINVAL)?;
            head.continues = if one.is_copy { IS_COPY } else { 0 };
            while head.continues != CONTINUES || !rest.is_empty() {
                let (part, more) = match one.id.0 {
                    IpcKind::Set => (rest, &[][..]),
                    IpcKind::Queue => first_part(rest).map_err(|_| EINVAL)?,
                };
                record(&head, part)?;
                (head.continues, rest) = (CONTINUES, more);
            }
        }
        Ok(())
    }

    /// Whether some are copies.
    pub(super) fn has_copies(&self) -> bool {
        self.0.iter().any(|one| one.is_copy)
    }

    /// The kinds and IDs of those that leave with the processes.
    pub(super) fn ids(&self) -> impl Iterator<Item = IpcId> + '_ {
        self.0.iter().filter(|one| !one.is_copy).map(|one| one.id)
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
