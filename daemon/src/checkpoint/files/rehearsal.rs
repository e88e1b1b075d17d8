// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the [plan](super::plan) of a resume about the open files of a program that is being stored.

use super::View;
use super::cgroup::is_reopened;
use super::foreign::is_lost_in_boot;
use super::plan::{Occasion, Planner};
use crate::checkpoint::error::{Result, declined, shown};
use crate::checkpoint::format::Detail;
use crate::checkpoint::records::Summary;
use crate::process::proc;

/// Fails if the program has listed a part of a directory whose order a boot changes. On ext4, the order follows from the names.
pub(in crate::checkpoint) fn must_keep_listings(
    view: &View,
    summary: &Summary,
    boots: bool,
) -> Result<()> {
    let gets_new_order = |path: &&Vec<u8>| {
        let is_ext4 = |place: &mut std::path::PathBuf, ()| {
            Ok(rustix::fs::statfs(&*place)?.f_type == libc::EXT4_SUPER_MAGIC)
        };
        boots
            && is_lost_in_boot(&proc::path(path).join("name"))
            && !view.at(path, (), is_ext4).unwrap_or(false)
    };
    summary.half_listed.iter().find(gets_new_order).map_or(Ok(()), |path| {
        let name = shown(path);
        let text = format!(
            "it would not resume without --accept {name}: it has listed a part of that directory, whose order a boot changes"
        );
        Err(declined("would-not-resume", text))
    })
}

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
