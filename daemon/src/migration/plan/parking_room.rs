// SPDX-License-Identifier: MIT OR Apache-2.0

//! The room that the next shutdown needs on the disk for images. Everything here blocks.
//!
//! What users store there by choice must not cost a program its place that has one now.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::counters::{number, read};
use super::memory::{Scratch, private_bytes};
use crate::base::config::Checkpoints;
use crate::process::proc;
use crate::process::programs::Here;

/// Beyond the memory in use, no park is expected to need more than this.
const PLENTY_BYTES: u64 = 1 << 30;
/// What an image takes for each process besides its memory.
const RECORD_BYTES: u64 = 128 << 10;
/// Images grow in steps, and need this much more while they are written.
const SLACK_BYTES: u64 = 4 << 20;

/// The directory for images, if shutdowns park.
static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// No room is kept until this is called.
pub fn configure(settings: &Checkpoints) {
    if settings.park_at_shutdown {
        DIRECTORY.get_or_init(|| settings.directory.clone());
    }
}

/// The estimated size of the image of a program. No file server is asked, because it may not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    /// Its memory, its deleted files and its records.
    pub own_bytes: u64,
    /// Its executables and libraries, most of which it shares with other images.
    library_bytes: u64,
}

impl Size {
    /// That of a process with its descendants.
    pub fn of(root: u32) -> Self {
        let pids = proc::family(root);
        let all = Vec::from_iter(
            pids.iter()
                .map(|pid| read(proc::living(*pid).join("status"))),
        );
        let most = |name| {
            all.iter()
                .filter_map(|status| number(status, name))
                .max()
                .unwrap_or(0)
                << 10
        };
        let scratch = Scratch::of(&pids);
        Self {
            own_bytes: private_bytes(&pids)
                + most("RssShmem:").max(scratch.memory_bytes)
                + scratch.disk_bytes
                + RECORD_BYTES * pids.len() as u64,
            // About half of such a file is code.
            library_bytes: 2 * (most("VmExe:") + most("VmLib:")),
        }
    }
}

/// What those of these programs need that fit into `free` bytes, the smallest first.
fn needed(sizes: impl Iterator<Item = Size>, free: u64) -> u64 {
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_unstable();
    let (mut own, mut common) = (0, 0);
    for size in sizes {
        if own + size.own_bytes > free {
            break;
        }
        own += size.own_bytes;
        common = common.max(size.library_bytes + SLACK_BYTES);
    }
    own + common
}

/// The anonymous and shared memory of the whole machine.
fn memory_in_use() -> u64 {
    let text = read("/proc/meminfo");
    let [anonymous, shared, swap, free_swap] = ["AnonPages:", "Shmem:", "SwapTotal:", "SwapFree:"]
        .map(|name| number(&text, name).unwrap_or(0) << 10);
    anonymous + shared + swap.saturating_sub(free_swap)
}

/// The shared memory of the whole machine, with the files on a tmpfs.
pub fn shared_memory_in_use() -> u64 {
    number(&read("/proc/meminfo"), "Shmem:").unwrap_or(0) << 10
}

fn device_of(path: &Path) -> Option<u64> {
    path.ancestors()
        .find_map(|path| Some(path.metadata().ok()?.dev()))
}

/// The room that one image or one stored file must leave. The programs are measured once, and only if room is short.
#[derive(Debug, Default)]
pub struct Reserve {
    /// The user who writes. His programs cannot crowd those of others out of the reserve.
    pub uid: Option<u32>,
    /// A program that ends for this image, and so needs no other.
    pub ending: Option<u32>,
    bytes: OnceLock<u64>,
}

impl Reserve {
    /// How much of the `free` bytes at `directory` is not for a write of `wanted` bytes.
    pub fn bytes(&self, directory: &Path, free: u64, wanted: u64) -> u64 {
        let is_short = DIRECTORY.get().is_some_and(|images| {
            free.saturating_sub(wanted) < memory_in_use() + PLENTY_BYTES
                && device_of(images) == device_of(directory)
        });
        match is_short {
            true => *self.bytes.get_or_init(|| self.measure(free)),
            false => 0,
        }
    }

    fn measure(&self, free: u64) -> u64 {
        let mut programs = Here::look(&BTreeSet::new(), &BTreeSet::new(), Vec::new()).programs();
        programs.retain(|program| program.service.is_none());
        let ancestors = self.ending.map(proc::ancestors).unwrap_or_default();
        let all = Vec::from_iter(programs.iter().map(|program| {
            let mut size = Size::of(program.pid);
            if let Some(ending) = self
                .ending
                .filter(|pid| *pid == program.pid || ancestors.contains(&program.pid))
            {
                size.own_bytes = size.own_bytes.saturating_sub(Size::of(ending).own_bytes);
            }
            (program.uid, size)
        }));
        let without = |writer: Option<u32>| {
            let others = all
                .iter()
                .filter(|(uid, size)| Some(*uid) != writer && size.own_bytes != 0);
            needed(others.map(|one| one.1), free)
        };
        without(None).max(without(self.uid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_room_is_kept_for_a_program_that_could_not_be_parked_anyway() {
        let sizes = [500, 20, 10].map(|own_bytes| Size {
            own_bytes,
            library_bytes: 3,
        });
        assert_eq!(needed(sizes.into_iter(), 100), 33 + SLACK_BYTES);
        assert_eq!(needed(sizes.into_iter(), 5), 0);
    }
}
