// SPDX-License-Identifier: GPL-2.0-only

//! The tasks that become the first process of each arriving program: a stub, or its deputies.

use super::incoming::Arriving;
use crate::adopt::{Awake, SessionTerminal, Tasks};
use crate::image::family;
use crate::link;
use crate::process::{processes, Process, Role};
use crate::proto::id::NodeId;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;

/// Waits for the tasks of each root. Also returns the deputies that were woken.
#[inline(never)]
pub(super) fn wait_for(a: &Arriving, home: NodeId) -> Result<(KVec<Tasks>, KVec<Awake>)> {
    let (mut all, mut awake) = (KVec::new(), KVec::new());
    for pid in a.expected.roots() {
        all.push(tasks_of(a, pid, home, &mut awake)?, GFP_KERNEL)?;
    }
    // The first root creates the files of all, and a deputy has other rights than a stub.
    if !awake.is_empty() && awake.len() != all.len() {
        return Err(EBUSY);
    }
    Ok((all, awake))
}

fn tasks_of(a: &Arriving, pid: u32, home: NodeId, awake: &mut KVec<Awake>) -> Result<Tasks> {
    let (from, deputies) = (a.expected.from, processes::get(pid.into()));
    if link::me() == Some(home) && (from != home || deputies.is_some()) {
        // Nobody may have told this node where a process went that does without it.
        let is_it = |d: &Arc<Process>| d.role() == Role::Away(from) || d.is_detached();
        let d = deputies.filter(is_it).ok_or(ESRCH)?;
        if d.is_asked_of(from) {
            // The answer may still end its deputies.
            return Err(EBUSY);
        }
        if !d.is_detached() {
            wait_for_release(&d)?;
            awake.push(Awake::new(pid, from)?, GFP_KERNEL)?;
            return Ok(Tasks::Deputies(d));
        }
    } else if deputies.is_some() {
        return Err(EEXIST);
    }
    Ok(Tasks::Stub(a.wait_for_stub(pid)?))
}

/// The old memory of the process must be released before the new one is built in its deputy.
fn wait_for_release(deputies: &Process) -> Result {
    for _ in 0..200 {
        if deputies.source().is_none() {
            return Ok(());
        }
        task::sleep_ms(20);
    }
    Err(EBUSY)
}

/// Prepares the terminals of the sessions that the roots lead.
///
/// # Errors
/// `EBADMSG` when the image has other roots than ssid has announced; those of [`SessionTerminal::prepare`].
#[inline(never)]
pub(super) fn terminals(
    a: &Arriving,
    image: &[u8],
    roots: &[Tasks],
) -> Result<KVec<Arc<SessionTerminal>>> {
    let mut all = KVec::new();
    let mut prepare = |images: &[u8], root: &Tasks| -> Result {
        let creator = root.creator(&a.expected, &a.progress)?;
        if let Some(terminal) = SessionTerminal::prepare(images, &creator)? {
            all.push(terminal, GFP_KERNEL)?;
        }
        Ok(())
    };
    match (family::members(image).map_err(|_| EBADMSG)?, roots) {
        (None, [root]) => prepare(image, root)?,
        (Some((members, mut images)), _) if family::roots(members).eq(a.expected.roots()) => {
            for (tree, root) in family::trees(members).zip(roots) {
                let (its, rest) = family::images_of(tree, images).map_err(|_| EBADMSG)?;
                images = rest;
                prepare(its, root)?;
            }
        }
        _ => return Err(EBADMSG),
    }
    Ok(all)
}
