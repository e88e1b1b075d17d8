// SPDX-License-Identifier: MIT OR Apache-2.0

//! Creates, completes and removes single files, with the rights of the calling thread.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, Timespec, Timestamps, UTIME_OMIT, XattrFlags,
    fallocate, linkat, mknodat, removexattr, setxattr, utimensat,
};

use super::places::{Found, Places, checked};
use super::versions::{attributes, is_carried, modified_ns};
use crate::process::proc;
use crate::transport::messages::carry::Offer;

/// Names in a directory among which closed sockets are looked for.
const MAX_SOCKETS: usize = 64;

pub(super) fn kind(offer: &Offer) -> FileType {
    FileType::from_raw_mode(offer.mode)
}

fn own(places: &Places, found: Found) -> io::Result<Found> {
    let is_own = found.stat.uid() == places.uid;
    is_own
        .then_some(found)
        .ok_or_else(|| io::ErrorKind::AlreadyExists.into())
}

/// Creates a file that only the user can open, or another name of a complete one. Fails if the name exists.
pub(super) fn create(places: &Places, path: &Path, offer: &Offer) -> io::Result<Found> {
    let (parent, name) = places.parent(path)?;
    let at = parent.path().join(name);
    match kind(offer) {
        FileType::Directory => DirBuilder::new().mode(0o700).create(at)?,
        FileType::Symlink => symlink(proc::path(&offer.link), at)?,
        FileType::RegularFile if !offer.link.is_empty() => {
            let first = checked(&offer.link).ok_or(io::ErrorKind::InvalidInput)?;
            let first = own(places, places.find(&first)?)?;
            linkat(CWD, first.path(), CWD, at, AtFlags::SYMLINK_FOLLOW)?;
        }
        kind @ (FileType::RegularFile | FileType::Fifo) => {
            mknodat(CWD, at, kind, Mode::RUSR | Mode::WUSR, 0)?
        }
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    }
    own(places, parent.below(name)?)
}

pub(super) fn set_mode(file: &Found, mode: u32) -> io::Result<()> {
    fs::set_permissions(file.path(), Permissions::from_mode(mode & 0o7777))
}

pub(super) fn set_modified(file: &Found, ns: i64) -> io::Result<()> {
    let time = |tv_sec, tv_nsec| Timespec { tv_sec, tv_nsec };
    let times = Timestamps {
        last_access: time(0, UTIME_OMIT),
        last_modification: time(ns.div_euclid(1_000_000_000), ns.rem_euclid(1_000_000_000)),
    };
    Ok(utimensat(CWD, file.path(), &times, AtFlags::empty())?)
}

/// Allocates what was not written, unless the original has holes.
pub(super) fn reserve(file: &File, offer: &Offer) -> io::Result<()> {
    if offer.space < offer.size || offer.space <= file.metadata()?.blocks() * 512 {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, offer.space) {
        Err(rustix::io::Errno::NOTSUP) => Ok(()),
        done => Ok(done?),
    }
}

/// Gives a file the group, attributes, permissions and time of an offer.
pub(super) fn complete(file: &Found, offer: &Offer) -> io::Result<()> {
    if file.stat.gid() != offer.gid {
        chown(file.path(), None, Some(offer.gid))?;
    }
    if !file.stat.is_symlink() {
        let had = attributes(file)?;
        for old in had.iter().filter(|a| !offer.attributes.contains(a)) {
            removexattr(file.path(), &old.name[..])?;
        }
        // ACLs come last, because they may take the permission to write.
        for new in offer
            .attributes
            .iter()
            .rev()
            .filter(|a| is_carried(&a.name) && !had.contains(a))
        {
            setxattr(file.path(), &new.name[..], &new.value, XattrFlags::empty())?;
        }
        set_mode(file, offer.mode)?;
    }
    set_modified(file, offer.modified_ns)
}

/// Removes a file, or a directory that has nothing but closed sockets. The directory above it keeps its version.
pub(super) fn remove(places: &Places, path: &Path) -> io::Result<()> {
    let (parent, name) = places.parent(path)?;
    let (found, at) = (own(places, parent.below(name)?)?, parent.path().join(name));
    if found.stat.is_dir() {
        remove_sockets(places, &found)?;
        fs::remove_dir(at)?;
    } else {
        fs::remove_file(at)?;
    }
    if parent.stat.uid() == places.uid {
        set_modified(&parent, modified_ns(&parent.stat))?;
    }
    Ok(())
}

fn remove_sockets(places: &Places, found: &Found) -> io::Result<()> {
    for entry in fs::read_dir(found.path())?.take(MAX_SOCKETS).flatten() {
        let inner = own(places, found.below(entry.file_name())?)?;
        // A listener does not notice this, because it has another type.
        let is_refused = |e: io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
        if inner.stat.file_type().is_socket()
            && UnixDatagram::unbound()?
                .connect(inner.path())
                .is_err_and(is_refused)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
