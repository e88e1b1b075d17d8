// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the [plan](super::plan) of a resume about the open files of a program that is being stored.

use super::View;
use super::cgroup::is_reopened;
use super::plan::{Occasion, Planner};
use crate::checkpoint::error::Result;
use crate::checkpoint::format::Detail;
use crate::checkpoint::records::Summary;

/// Fails if a resume at this moment would refuse one of the open files. The program must stand still.
pub(in crate::checkpoint) fn must_fit(
    view: &View,
    detail: &Detail,
    summary: &Summary,
) -> Result<()> {
    let (view, now) = (view.reaching(&detail.paths_in_use()), Occasion::default());
    let open = detail.open.iter();
    let open = open.filter(|file| !is_reopened(&file.path, file.used()));
    let planner = Planner::new(&view, detail, summary, &now, open.collect());
    view.trust(planner.plan().map(drop))
}
