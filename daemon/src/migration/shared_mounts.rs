// SPDX-License-Identifier: MIT OR Apache-2.0

//! File systems that two nodes have mounted in the same place, like home directories on NFS. A process that moves opens its
//! files there again, instead of using them through the node that it has left.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use ssi::proto::uapi::Device;

use crate::process::mounts::{self, Mounted};
use crate::process::open_on::OpenOn;
use crate::process::proc;
use crate::transport::messages;

/// Maximum number of mounts in one request.
pub const MAX_MOUNTS: usize = 64;

/// A shared file system and the numbers that it has on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Shared {
    id: u64,
    device: Device,
    mount: messages::Mount,
}

impl Shared {
    fn numbers(&self) -> (u32, u32) {
        (self.device.major.get(), self.device.minor.get())
    }
}

/// Whether several machines can have this file system mounted.
pub fn is_shared(mounted: &Mounted) -> bool {
    mounted.is_shared()
}

/// Describes a mount for other nodes. `ino` is the inode number of its top directory.
pub fn described(mounted: &Mounted, ino: u64) -> messages::Mount {
    messages::Mount {
        path: mounted.path.clone(),
        fs_type: mounted.fs_type.clone(),
        source: mounted.source.clone(),
        root: mounted.root.clone(),
        ino,
    }
}

/// The shared file systems of this node on which these processes have files open, mapped or watched, or their working directory:
/// they may open files there before they are stopped. Blocks.
pub fn used_by(pids: &[u32]) -> Vec<(Device, messages::Mount)> {
    let all = mounted();
    if all.is_empty() {
        return Vec::new();
    }
    let mut namespaces = HashMap::from([(proc::mount_namespace(1), all.clone())]);
    let (mut devices, mut watched, mut paths) = (HashSet::new(), HashSet::new(), HashSet::new());
    for pid in pids {
        let on = OpenOn::of(*pid);
        // A session may have mounts of its own, and then all of them have other numbers there.
        let namespace = proc::mount_namespace(*pid);
        let mounted = namespaces
            .entry(namespace)
            .or_insert_with(|| mounted_for(*pid));
        for open in mounted.iter().filter(|m| on.mounts.contains(&m.id)) {
            devices.insert(open.numbers());
            paths.insert(proc::path(&open.mount.path));
        }
        watched.extend(on.watched);
        for mapped in proc::mapped_files(*pid).unwrap_or_default() {
            let device = (mapped.id.major.get(), mapped.id.minor.get());
            if all.iter().any(|m| m.numbers() == device) {
                devices.insert(device);
                paths.extend(proc::mapping(*pid, &mapped.range).read_link());
            }
        }
    }
    let above: HashSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).collect();
    let mut used = Vec::new();
    for device in devices.union(&watched) {
        // One device is mounted in many places, such as the home of each user under autofs. The target needs only those that are
        // in use. But /proc does not show the place of a watch.
        let (mut places, others): (Vec<_>, Vec<_>) = all
            .iter()
            .filter(|m| m.numbers() == *device)
            .partition(|m| above.contains(proc::path(&m.mount.path).as_path()));
        let all_fit = used.len() + places.len() + others.len() <= MAX_MOUNTS;
        if all_fit && (places.is_empty() || watched.contains(device)) {
            places.extend(others);
        }
        let places = places.iter().map(|m| Some((m.device, identified(m)?)));
        let places: Option<Vec<_>> = places.collect();
        let places = places.unwrap_or_default();
        if used.len() + places.len() <= MAX_MOUNTS {
            used.extend(places);
        }
    }
    used
}

/// The shared file systems of this node. Blocks for a moment.
pub fn devices() -> Vec<Device> {
    let mut devices: Vec<Device> = mounted().iter().map(|m| m.device).collect();
    devices.truncate(MAX_MOUNTS);
    devices
}

/// The same with those that a process has imported.
pub fn devices_of(pid: u32) -> Vec<Device> {
    let mut devices = devices();
    devices.extend(super::bindings::imported(pid));
    devices.truncate(MAX_MOUNTS);
    devices
}

/// The shared file systems of this node, described for other nodes. Blocks, for long if a file server does not answer.
pub fn all() -> Vec<messages::Mount> {
    mounted()
        .iter()
        .filter_map(identified)
        .take(MAX_MOUNTS)
        .collect()
}

/// The devices of which the target has all these mounts.
pub fn common(mounts: &[(Device, messages::Mount)], there: &[bool]) -> Vec<Device> {
    let mut common: Vec<Device> = Vec::new();
    for (device, _) in mounts {
        let mut places = mounts.iter().zip(there).filter(|(m, _)| m.0 == *device);
        if !common.contains(device) && there.len() == mounts.len() && places.all(|(_, is)| *is) {
            common.push(*device);
        }
    }
    common
}

/// Tells for each of these mounts of another node whether this node has the same one. Blocks.
pub fn are_here(theirs: &[messages::Mount]) -> Vec<bool> {
    let ours = if theirs.is_empty() {
        Vec::new()
    } else {
        mounted()
    };
    theirs
        .iter()
        .map(|theirs| {
            // The last one at a place covers the others.
            let ours = ours.iter().rfind(|ours| ours.mount.path == theirs.path);
            ours.is_some_and(|ours| {
                let same = ours.mount.source == theirs.source
                    && ours.mount.root == theirs.root
                    && ours.mount.fs_type == theirs.fs_type;
                same && identified(ours).as_ref() == Some(theirs)
            })
        })
        .collect()
}

fn mounted() -> Vec<Shared> {
    // Services may have mounts of their own, but process 1 has those of the machine.
    mounted_for(1)
}

/// The shared file systems that a process sees.
fn mounted_for(pid: u32) -> Vec<Shared> {
    shared(mounts::of(pid))
}

fn shared(all: Vec<Mounted>) -> Vec<Shared> {
    let shared = all.iter().filter(|m| is_shared(m));
    let shared = shared.map(|m| Shared {
        id: m.id,
        device: m.device,
        mount: described(m, 0),
    });
    shared.collect()
}

/// Adds what identifies the top directory. Two servers may have the same name in two networks. `None` if another file system
/// covers this one.
fn identified(mounted: &Shared) -> Option<messages::Mount> {
    let path = proc::path(&mounted.mount.path);
    let top = match statx(CWD, &path, AtFlags::empty(), StatxFlags::BASIC_STATS) {
        // NFS sometimes asks for a delegation along with the attributes of a directory, which a squashed root may not read.
        Err(Errno::ACCESS) => statx(CWD, &path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?,
        asked => asked.ok()?,
    };
    let is_top = (top.stx_dev_major, top.stx_dev_minor) == mounted.numbers();
    is_top.then(|| messages::Mount {
        ino: top.stx_ino,
        ..mounted.mount.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"\
22 28 0:21 / /proc rw,relatime - proc proc rw
97 28 0:55 /dept /home/my\\040dept rw,relatime shared:1 master:2 - nfs4 server:/export rw,vers=4.2
98 28 254:0 / / rw - ext4 /dev/vda rw
99 28 0:60 / /mnt rw
";

    #[test]
    fn shared_file_systems_are_found() {
        let all = shared(mounts::parse(TEXT));
        assert_eq!(all.len(), 1);
        let one = &all[0];
        assert_eq!((one.id, one.device.minor.get()), (97, 55));
        assert_eq!(one.mount.path, b"/home/my dept");
        assert_eq!(one.mount.root, b"/dept");
        assert_eq!(one.mount.source, b"server:/export");
        assert_eq!(one.mount.fs_type, "nfs4");
    }

    #[test]
    fn other_machines_have_other_file_systems() {
        let mount = shared(mounts::parse(TEXT))[0].mount.clone();
        assert_eq!(are_here(&[mount]), [false]);
        assert!(are_here(&[]).is_empty());
    }

    #[test]
    fn a_device_counts_if_all_its_mounts_are_there() {
        let mount = shared(mounts::parse(TEXT))[0].mount.clone();
        let device = |minor: u32| Device {
            major: 0.into(),
            minor: minor.into(),
        };
        let mounts = [1, 1, 2].map(|minor| (device(minor), mount.clone()));
        assert_eq!(common(&mounts, &[true, false, true]), [device(2)]);
        assert_eq!(common(&mounts, &[true; 3]), [device(1), device(2)]);
        assert!(common(&mounts, &[]).is_empty());
    }
}
