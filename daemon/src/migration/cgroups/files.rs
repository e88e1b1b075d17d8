// SPDX-License-Identifier: MIT OR Apache-2.0

//! Has the files in memory that a boot restores count for their user's `MemoryMax=` again. The kernel charges a page to the cgroup
//! of the process that writes it, for as long as that cgroup exists. Blocks.

use super::read;
use crate::base::command;
use crate::migration::plan::counters::number;
use crate::migration::user_scope::users_are_limited;

fn slice(uid: u32) -> String {
    format!("/user.slice/user-{uid}.slice")
}

/// How many bytes of files fit below the memory limit of a user, beside their running programs. 0 if the user has no such limit.
pub(crate) fn room(uid: u32) -> u64 {
    let (slice, stat) = (slice(uid), read(&slice(uid), "memory.stat"));
    let value = |file| read(&slice, file).trim().parse::<u64>().ok();
    let Some(limit) = value("memory.max").or_else(|| value("memory.high")) else {
        return 0;
    };
    let of_programs = ["anon", "kernel"].map(|name| number(&stat, name).unwrap_or(0));
    let caches = number(&stat, "slab_reclaimable").unwrap_or(0);
    let swapped = value("memory.swap.current").unwrap_or(0);
    let all = limit.saturating_add(caches).saturating_add(swapped);
    all.saturating_sub(of_programs.iter().sum())
}

/// Starts the slice of a user, and keeps it for this boot. systemd would remove it until their first program is back.
pub(crate) fn keep_slice(uid: u32) {
    let unit = format!("unum-files-{uid}.service");
    if users_are_limited()
        && !std::path::Path::new("/run/systemd/transient")
            .join(&unit)
            .exists()
    {
        drop(command::output([
            "30",
            "systemd-run",
            &format!("--unit={unit}"),
            &format!("--slice=user-{uid}.slice"),
            &format!("--description=Count the restored temporary files of user {uid}"),
            "--remain-after-exit",
            "true",
        ]));
    }
}
