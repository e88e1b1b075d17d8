// SPDX-License-Identifier: MIT OR Apache-2.0

//! Two programs that restart from different moments cannot share a file, unless both only append to it. Blocks.

use std::collections::BTreeMap;

use super::record::Phase;
use super::registry::Records;
use crate::checkpoint::error::{Result, about_file};
use crate::process::proc;
use crate::process::ties::Open;
use crate::process::writers::written_by;

fn files_of(root: u32) -> impl Iterator<Item = Open> {
    proc::family(root).into_iter().flat_map(written_by)
}

/// Refuses the program `pid` if one of the `others` on this node would take back what it writes.
pub(super) fn must_have_none(pid: u32, own: u32, others: &Records) -> Result<()> {
    let files: BTreeMap<_, _> = files_of(pid)
        .map(|open| ((open.name.clone(), open.ino), open))
        .collect();
    let here = others
        .values()
        .filter(|one| one.0.host == own && one.0.phase == Phase::Running);
    for other in here.map(|one| one.0.pid) {
        for theirs in files_of(other) {
            if let Some(file) = files.get(&(theirs.name, theirs.ino))
                && file.flags & theirs.flags & libc::O_APPEND == 0
                && file.link.is_file()
            {
                return Err(about_file(
                    &file.name,
                    format!(
                        "the protected process {other} writes to it too, and the restart of one would undo the work of the other: run `ssictl unprotect {other}`, and protect a common parent"
                    ),
                ));
            }
        }
    }
    Ok(())
}
