// SPDX-License-Identifier: MIT OR Apache-2.0

//! POSIX message queues move only with a process that has them open. The others are lost at a reboot.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use crate::process::{programs, ties};

/// Where systemd mounts them.
pub(super) const PLACE: &str = "/dev/mqueue";

/// The owners and paths of those queues of people that none of the processes `moving` has open. Blocks.
pub(super) fn left_by(moving: &[u32]) -> Vec<(u32, String)> {
    let mut open = None;
    let left = |queue: fs::DirEntry| {
        let file = queue
            .metadata()
            .ok()
            .filter(|f| programs::is_person(f.uid()))?;
        // To ask an open file for its device might wait for a server.
        let open = open.get_or_insert_with(|| {
            let all = moving.iter().flat_map(|pid| ties::open_here(*pid));
            BTreeSet::from_iter(all.map(|one| (one.ino, one.name)))
        });
        let path = queue.path();
        let name = path.as_os_str().as_encoded_bytes();
        let is_open = |name: &[u8]| open.contains(&(file.ino(), name.to_vec()));
        (!is_open(name) && !is_open(&name[PLACE.len()..]))
            .then(|| (file.uid(), path.display().to_string()))
    };
    let queues = fs::read_dir(PLACE).into_iter().flatten().flatten();
    queues.filter_map(left).collect()
}
