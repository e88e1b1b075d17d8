// SPDX-License-Identifier: MIT OR Apache-2.0

//! The checks that decide whether an image starts. Each start makes them. A suspend, a park and their dry runs rehearse the same
//! checks, so that no program is ended for an image that would be refused. Blocks.

use std::collections::BTreeSet;
use std::fs;

use ssi::image::Machine;
use unum_api::failure::Failure;

use super::Images;
use super::admit::Prospect;
use super::error::{Error, Result, declined};
use super::files::{self, View};
use super::format::Detail;
use super::records::Summary;
use crate::base::next_kernel;
use crate::migration::cgroups::place::must_shed_none;
use crate::migration::plan::counters::number;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// The code of a failed rehearsal.
const WOULD_NOT_RESUME: &str = "would-not-resume";

/// An image that is about to start, or that is being made.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub head: &'a Head,
    pub detail: &'a Detail,
    pub summary: &'a Summary,
}

/// The refusal of a copy of an image whose unit is root's.
pub(super) fn lacks_unit() -> Error {
    declined(
        "image-private",
        "it runs only in its service, on the node that has the image: ask an administrator",
    )
}

/// The series of the kernel that boots next, like 0x703 for 7.3.
pub(super) fn next_series() -> Option<u32> {
    next_kernel::series(&next_kernel::facts().next?)
}

/// The ID of the process or thread in whose directory of `/proc` a path lies.
fn task_of(path: &[u8]) -> Option<u32> {
    let mut names = path
        .strip_prefix(b"/proc/")?
        .split(|byte| b"/ ".contains(byte));
    str::from_utf8(names.next()?).ok()?.parse().ok()
}

impl Candidate<'_> {
    /// The checks that need no file of the user. Returns the groups that the program loses.
    pub(super) fn admit(self, at: &Prospect) -> Result<Vec<u32>> {
        if self.head.needs_unit && !at.has_units {
            return Err(lacks_unit());
        }
        for started_on in &self.summary.started_on {
            let next = Machine {
                series: at.next_series.map_or(started_on.series, Into::into),
                ..*started_on
            };
            if let Some(misfit) = started_on.misfit(&next) {
                let text = format!("after the boot this machine {misfit}: boot a newer kernel");
                return Err(declined(WOULD_NOT_RESUME, text));
            }
        }
        at.admit(self.head, self.detail)
    }

    /// Whether a directory is one in `/proc` that comes into being with the processes.
    pub(super) fn makes(self, path: &[u8]) -> bool {
        task_of(path).is_some_and(|id| self.summary.ids.contains(&id))
    }

    /// Refuses the park of a program that works in the directory of another's process, which the boot takes away.
    fn must_outlast_boot(self) -> Result<()> {
        let is_lost = |path: &&Vec<u8>| task_of(path).is_some_and(|id| id > 1) && !self.makes(path);
        let counts = self.head.purpose() == Purpose::Parked && !self.summary.openers.has_sandbox;
        match self.summary.cwds.iter().find(is_lost).filter(|_| counts) {
            Some(path) => {
                let path = String::from_utf8_lossy(path);
                let text = format!("its working directory {path} ends with the boot: leave it");
                Err(declined(WOULD_NOT_RESUME, text))
            }
            None => Ok(()),
        }
    }

    /// Looks for the working and the open directories, except those that the program does without.
    pub(super) fn must_find_directories(
        self,
        view: &View,
        is_dead: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        let summary = self.summary;
        // The survey of the running processes leaves out directories in `/proc`.
        let of_tasks = summary.cwds.iter().chain(summary.directories.keys());
        let of_tasks =
            of_tasks.filter(|path| task_of(path).is_some() && !summary.openers.has_sandbox);
        let mut all = BTreeSet::from_iter(self.detail.request.dirs.iter().chain(of_tasks));
        all.retain(|path| !self.makes(path) && !is_dead(path));
        view.must_have(&Vec::from_iter(all.into_iter().cloned()))
    }
}

impl Images {
    /// Makes the checks of a resume for a program that stands still, and changes nothing.
    pub(super) fn rehearse(&self, image: Candidate<'_>, view: &View, at: &Prospect) -> Result<()> {
        let needs = image.detail.request.needs.as_ref();
        let cgroups = needs.map_or(&[][..], |needs| &needs.cgroups);
        let checked = self
            .admit_restart(image.head, &image.detail.request)
            .and_then(|()| Ok(must_shed_none(cgroups)?))
            .and_then(|()| image.admit(at))
            .and_then(|_| files::rehearsal::must_fit(view, image.detail, image.summary))
            .and_then(|()| image.must_find_directories(view, |_| false))
            .and_then(|()| image.must_outlast_boot());
        view.trust(checked.map_err(|e| match e.0 {
            Failure::Unavailable(_) => e,
            why => declined(WOULD_NOT_RESUME, format!("it would not resume: {why}")),
        }))
    }
}

/// A warning if the programs fit only thanks to swap files that the next boot does not turn on.
pub(super) fn swap_at_risk() -> Option<String> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    lacking_swap(
        &read("/proc/meminfo"),
        &read("/proc/swaps"),
        &read("/etc/fstab"),
    )
}

fn lacking_swap(meminfo: &str, swaps: &str, fstab: &str) -> Option<String> {
    let listed = BTreeSet::from_iter(
        fstab
            .lines()
            .filter_map(|line| line.split_whitespace().next()),
    );
    let by_hand =
        swaps.lines().filter_map(
            |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                [path, "file", kib, ..] if !listed.contains(path) => {
                    Some((path, kib.parse::<u64>().ok()?))
                }
                _ => None,
            },
        );
    let (paths, sizes): (Vec<_>, Vec<_>) = by_hand.unzip();
    let free = number(meminfo, "MemAvailable:")? + number(meminfo, "SwapFree:")?;
    (sizes.iter().sum::<u64>() > free).then(|| {
        format!(
            "the programs need the swap in {}, which /etc/fstab lacks: without it, some wait after the boot",
            paths.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_file_that_is_needed_must_be_in_fstab() {
        let swaps = "Filename Type Size Used Priority\n/dev/sda5 partition 900 0 -2\n/swap file 500 300 -3\n";
        let lacks = |available: u32, fstab| {
            let meminfo = format!("MemAvailable: {available} kB\nSwapFree: 200 kB\n");
            lacking_swap(&meminfo, swaps, fstab).is_some_and(|text| text.contains(" /swap,"))
        };
        assert!(lacks(299, "#/swap none swap sw\n"));
        assert!(!lacks(300, ""));
        assert!(!lacks(0, "/swap none swap sw\n"));
    }

    #[test]
    fn directories_of_tasks_are_known_by_their_paths() {
        let paths = [
            "/proc/12",
            "/proc/12/task",
            "/proc/12 (deleted)",
            "/proc/sys",
            "/srv/12",
        ];
        let ids = paths.map(|path| task_of(path.as_bytes()));
        assert_eq!(ids, [Some(12), Some(12), Some(12), None, None]);
    }
}
