// SPDX-License-Identifier: MIT OR Apache-2.0

//! The block device or file that holds one of two copies.

use std::fs::{self, File, OpenOptions};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FallocateFlags, fallocate, statfs};
use unum_volume::{COPY_ON_PARTITION, Record, Replica};

use crate::machine::{Machine, output};
use crate::mount;

/// Of tmpfs, ramfs, NFS and FUSE.
const NO_DISKS: [i64; 4] = [0x0102_1994, 0x8584_58f6, 0x6969, 0x6573_5546];

pub fn is_block_device(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.file_type().is_block_device())
}

/// Of a file or a block device.
pub fn size(path: &Path) -> Result<u64> {
    Ok(File::open(path)?.seek(SeekFrom::End(0))?)
}

/// The bytes that the files of copies may still take in a directory, and half of those that are free.
pub fn in_directory(directory: &Path) -> Result<(u64, u64)> {
    let name = directory.display();
    let found = statfs(directory).with_context(|| format!("cannot use {name}"))?;
    ensure!(
        !NO_DISKS.contains(&found.f_type),
        "{name} is not on a local disk"
    );
    let free = found.f_bavail * found.f_frsize.unsigned_abs();
    Ok((free / 20 * 19, free / 2))
}

/// The largest and the usual size of a new copy. Fails if that would overwrite anything.
fn at(path: &Path) -> Result<(u64, u64)> {
    let name = &*path.to_string_lossy();
    if is_block_device(path) {
        let found = output("60", &["wipefs", "--noheadings", "--output=TYPE", name])?;
        if let Some(kind) = found.split_whitespace().next() {
            bail!("{name} holds {kind}: if nobody needs that, `wipefs -a {name}` erases it");
        }
        let tried = output("60", &["wipefs", "--no-act", "--all", name]);
        ensure!(tried.is_ok(), "{name} is in use, or read-only");
        return size(path).map(|bytes| (bytes, bytes));
    }
    ensure!(!path.starts_with("/dev"), "{name} is no block device");
    ensure!(
        path.symlink_metadata().is_err(),
        "{name} exists, and may have the data of an earlier volume: rename it"
    );
    in_directory(path.parent().unwrap_or(path))
}

/// The same for a copy of a record.
pub fn for_copy(machine: &Machine, record: &Record, copy: &Replica) -> Result<(u64, u64)> {
    output("60", &["modprobe", "-a", "drbd", "wireguard"])?;
    match &copy.device {
        device if device.is_empty() => at(&machine.path("disk")),
        device if *device == record.on_partition() => {
            machine.engine(&["show_partition"])?;
            let is_shown = mount::is_local_mount(&machine.path("partition"))?;
            ensure!(is_shown, "the partition of {} is not mounted", record.mount);
            at(device.as_ref())
        }
        device => at(device.as_ref()),
    }
}

/// The same on the partition of the mount point, if that has one with room for a copy.
pub fn on_partition(machine: &Machine, record: &Record) -> Option<(u64, u64)> {
    let mut places = [machine.path("partition"), PathBuf::from(&record.mount)].into_iter();
    let top = places.find(|place| mount::is_local_mount(place).unwrap_or(false))?;
    at(&top.join(COPY_ON_PARTITION)).ok()
}

/// Gives the file of a copy at least so many bytes on its disk.
pub fn allocate(path: &Path, bytes: u64) -> Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(file.sync_all()?)
}

/// The loop driver turns zeroed blocks into holes, which a full disk could not fill again.
pub fn fill_holes(machine: &Machine) -> Result<()> {
    let path = machine.path("device");
    match fs::metadata(&path) {
        Ok(file) if file.is_file() && file.blocks() * 512 < file.len() => {
            allocate(&path, file.len())
        }
        _ => Ok(()),
    }
}
