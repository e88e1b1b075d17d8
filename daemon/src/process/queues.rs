// SPDX-License-Identifier: MIT OR Apache-2.0

//! POSIX message queues move only with a process that has them open. The others are lost at a reboot.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::process::ties;

/// Where systemd mounts them.
pub const PLACE: &str = "/dev/mqueue";

/// A queue that has a name.
#[derive(Debug)]
pub struct Queue {
    /// Its owner.
    pub uid: u32,
    /// Its path below [`PLACE`], even if nothing is mounted there.
    pub path: String,
    /// Whether one of the processes in question has it open.
    pub is_open: bool,
}

/// A mount of the queues that nobody else sees, and that ends with its descriptor.
fn mount() -> io::Result<OwnedFd> {
    let context = fsopen("mqueue", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    Ok(fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?)
}

/// The queues of this machine, and whether these processes have them open. Blocks.
pub fn all(pids: &[u32]) -> Vec<Queue> {
    // To ask an open file for its device might wait for a server.
    let open = LazyCell::new(|| {
        let all = pids.iter().flat_map(|pid| ties::open_here(*pid));
        BTreeSet::from_iter(all.map(|one| (one.ino, one.name)))
    });
    let describe = |queue: fs::DirEntry| {
        let file = queue.metadata().ok()?;
        let path = Path::new(PLACE).join(queue.file_name());
        let name = path.as_os_str().as_encoded_bytes();
        let is_open = |name: &[u8]| open.contains(&(file.ino(), name.to_vec()));
        Some(Queue {
            uid: file.uid(),
            path: path.display().to_string(),
            is_open: is_open(name) || is_open(&name[PLACE.len()..]),
        })
    };
    let own = mount();
    let queues = match &own {
        Ok(own) => fs::read_dir(format!("/proc/self/fd/{}", own.as_raw_fd())),
        Err(_) => fs::read_dir(PLACE),
    };
    queues
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(describe)
        .collect()
}
