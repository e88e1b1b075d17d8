// SPDX-License-Identifier: GPL-2.0-only

//! Whether the target can create the user namespaces of the processes again.

use super::super::ipc::OwnIpc;
use super::{Judged, OwnFiles, Refusal, Together};
use crate::image::OwnKind;
use crate::proto::uapi::Reason;
use crate::proto::wire::since;
use crate::sys::prelude::*;
use crate::sys::task::{namespaces, TaskRef};

fn no(why: &[u8]) -> Refusal {
    Refusal::named(Reason::Namespace, 0, why)
}

/// The keys of the namespaces of one process.
#[inline(never)]
fn keys_of(pid: u32, t: &TaskRef, together: &Together<'_>) -> Judged<[u32; 3]> {
    let keys = t.namespaces().map_err(no)?.keys;
    if !together.target.has(since::NAMESPACES) {
        return Err(Refusal::named(Reason::OlderModule, 0, b"a user namespace"));
    }
    for thread in t.threads()?.into_iter().filter_map(TaskRef::find) {
        let is_same =
            thread.namespaces().is_ok_and(|n| n.keys == keys) && thread.facts().ns_other == 2;
        if !is_same && thread.facts().exiting == 0 {
            return Err(no(b"its threads have different namespaces"));
        }
    }
    // The target would open it outside, where it shows other IDs.
    let open = together.descriptors(pid, t)?;
    match open
        .iter()
        .find(|d| d.file.own().kind == OwnKind::Proc as u32)
    {
        Some(d) => Err(Refusal::named(
            Reason::FileKind,
            d.fd.into(),
            b"file of /proc in a user namespace",
        )),
        None => Ok(keys),
    }
}

impl OwnFiles {
    /// # Errors
    /// [`Reason::Namespace`] and others.
    #[inline(never)]
    pub(super) fn judge_namespaces(&self, together: &Together<'_>) -> Judged<()> {
        let mut all = KVVec::new();
        for (pid, t) in together
            .processes
            .iter()
            .filter(|p| p.1.facts().ns_other == 2)
        {
            match keys_of(*pid, t, together) {
                Err(_) if t.facts().exiting != 0 => {}
                keys => all.push((*pid, keys.map_err(|r| r.of_member(*pid))?), GFP_KERNEL)?,
            }
        }
        for (pid, keys) in &all {
            let inside = || all.iter().filter(|other| other.1[0] == keys[0]);
            if inside().any(|other| other.1 != *keys) {
                return Err(
                    no(b"a user namespace with several UTS or IPC namespaces").of_member(*pid)
                );
            }
            // While they run, a new child would count as a stranger.
            let is_first = inside().next().is_some_and(|first| first.0 == *pid);
            if together.stand_still && is_first && namespaces::users(keys[0]) > inside().count() {
                return Err(no(b"a user namespace in which other processes stay").of_member(*pid));
            }
        }
        // They are created and removed by system calls of a member, which may be inside.
        let is_sysv = |kind| matches!(kind, OwnKind::Segment | OwnKind::Attachment);
        if !all.is_empty()
            && (self.open.iter().any(|o| is_sysv(o.kind))
                || OwnIpc::of(together.processes, None)?.ids().next().is_some())
        {
            return Err(Refusal::named(
                Reason::SysvIpc,
                0,
                b"together with a user namespace",
            ));
        }
        Ok(())
    }
}
