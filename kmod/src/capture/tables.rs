// SPDX-License-Identifier: GPL-2.0-only

//! Tables of open files and working directories that several processes share. They move if all of these processes do.

use super::refusal::{Judged, Refusal};
use crate::image::SharedTables;
use crate::proto::uapi::Reason;
use crate::sys::prelude::*;
use crate::sys::task::tables::Table;
use crate::sys::task::{self, TaskRef};

/// How often, and how long each time, to look again: a new thread uses the tables before it counts as a thread.
const TRIES: u32 = 50;
const PAUSE_MS: u32 = 20;

/// Checks that no other process shares a table with these, which have their PIDs beside them.
///
/// # Errors
/// [`Reason::SharedFiles`].
pub fn judge_tables(processes: &[(u32, &TaskRef)]) -> Judged<()> {
    for _ in 0..TRIES {
        if look(processes).is_ok() {
            return Ok(());
        }
        task::sleep_ms(PAUSE_MS);
    }
    look(processes)
}

fn look(processes: &[(u32, &TaskRef)]) -> Judged<()> {
    let mut all = KVVec::with_capacity(processes.len(), GFP_KERNEL)?;
    for (_, t) in processes {
        all.push(t.tables(), GFP_KERNEL)?;
    }
    for (k, (own, (pid, _))) in all.iter().zip(processes).enumerate() {
        let has_strangers = |which: Table| {
            let same = all.iter().filter(|t| t.key(which) == own.key(which));
            own.is_shared(which) && own.users(which) > same.map(|t| t.threads).sum()
        };
        let why = if own.differ != 0 {
            Refusal::named(Reason::SharedFiles, 0, b"its threads differ")
        } else if Table::ALL.into_iter().any(has_strangers) {
            Refusal::new(Reason::SharedFiles)
        } else {
            continue;
        };
        return Err(if k == 0 { why } else { why.of_member(*pid) });
    }
    Ok(())
}

/// For each table of one of these processes: the first of them that has it, unless that is the process itself.
pub fn shared_tables(processes: &[(u32, &TaskRef)], pid: u32, t: &TaskRef) -> SharedTables {
    let own = t.tables();
    let first = |which: Table| {
        let before = processes
            .iter()
            .take_while(|p| p.0 != pid && own.is_shared(which));
        let mut same = before.filter(|p| p.1.tables().key(which) == own.key(which));
        same.next().map_or(0, |p| p.0)
    };
    SharedTables {
        with: Table::ALL.map(first),
    }
}
