// SPDX-License-Identifier: MIT OR Apache-2.0

//! Notes what other processes write while a program is stored, so that a restart does not take their work for that of the program.

use std::collections::BTreeSet;

use super::closed::directories_of;
use crate::checkpoint::format::{Detail, Use};
use crate::checkpoint::records::Summary;
use crate::process::proc;
use crate::process::writers::written_by;

/// Further files count as those of the program.
const MAX_OF_OTHERS: usize = 1024;

/// Sets `is_shared` for the open files, and [`Detail::of_others`] if the program `is_protected`. Touches no file.
pub(super) fn note(summary: &Summary, detail: &mut Detail, is_protected: bool) {
    if !is_protected && detail.open.iter().all(|file| file.used() != Use::Extended) {
        return;
    }
    // A program that runs on may have new children.
    let members = BTreeSet::from_iter(
        summary
            .pids
            .iter()
            .copied()
            .chain(proc::family(summary.first.pid)),
    );
    let written = proc::all()
        .filter(|pid| !members.contains(pid))
        .flat_map(written_by)
        .map(|open| (open.name, open.ino));
    let written = BTreeSet::from_iter(written);
    for file in &mut detail.open {
        file.is_shared =
            file.used() == Use::Extended && written.contains(&(file.path.clone(), file.ino));
    }
    if is_protected {
        let tops = directories_of(summary, detail);
        let is_near = |path: &Vec<u8>| tops.iter().any(|top| top != b"/" && path.starts_with(top));
        let paths = written.into_iter().map(|file| file.0);
        detail.of_others = paths.filter(is_near).take(MAX_OF_OTHERS).collect();
    }
}
