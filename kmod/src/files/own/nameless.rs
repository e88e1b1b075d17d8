// SPDX-License-Identifier: GPL-2.0-only

//! Files without a name that need a file system: deleted scratch files and logs, and files of `O_TMPFILE` that can still get a name.
//! The target creates them as the user, in their directories. In an image they are files in memory with [`MemoryState::IN_PLACE`].

use super::Creator;
use crate::base::bytes::joined;
use crate::image::MemoryState;
use crate::proto::file::{flag, SetAttr};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task;

/// Takes a file if the user can create none in its directory or above that.
const SPARE_DIRECTORY: &[u8] = b"/var/tmp";
/// Maximum size of a file that is kept in memory if no directory takes it.
const MAX_IN_MEMORY_BYTES: u64 = 64 << 20;
const SET_IDS: u32 = 0o6000;

/// Whether the target creates this file without a name in its directory.
pub fn keeps_place(file: &Held) -> bool {
    let access = file.flags() & flag::ACCMODE;
    let needs_it = match file.is_mapped() {
        // All mappings are made of one open file.
        true => file.is_linkable() && access == flag::READ_WRITE,
        false => file.is_linkable() || !file.is_in_memory() || access == flag::WRITE_ONLY,
    };
    needs_it && file.mounts_key() == 0 && (file.allows_nameless() || file.is_deleted_on_nfs())
}

/// Runs `f`, which reads a file. A file server would refuse root, so on NFS it has the rights of the opener.
pub(super) fn unsquashed<T>(file: &Held, f: impl FnOnce() -> T) -> T {
    match file.is_on_nfs() {
        true => file.as_opener(f),
        false => f(),
    }
}

/// The flags for [`MemoryState::mode`].
pub(super) fn flags_of(file: &Held) -> u32 {
    if !keeps_place(file) {
        return 0;
    }
    let when = |is, flag| if is { flag } else { 0 };
    MemoryState::IN_PLACE
        | when(file.is_linkable(), MemoryState::LINKABLE)
        | when(
            file.flags() & flag::ACCMODE == flag::WRITE_ONLY,
            MemoryState::ONLY_WRITE,
        )
}

fn is_full(e: Error) -> bool {
    e == ENOSPC || e == EDQUOT
}

/// Creates the file in the nearest directory of its `path` that takes it.
fn create_near(path: &[u8], is_linkable: bool) -> Result<Held> {
    let name = path.rsplit(|b| *b == b'/').next().unwrap_or_default();
    let create_in = |directory: &[u8]| {
        Held::open_without_links(directory, flag::PATH | flag::DIRECTORY)?
            .create_nameless(name, is_linkable)
    };
    let slashes = (0..path.len())
        .rev()
        .filter(|at| path.get(*at) == Some(&b'/'));
    for directory in slashes.filter_map(|at| path.get(..=at)) {
        match create_in(directory) {
            // On another file system, it could not get its name.
            Err(e) if is_linkable && is_full(e) => return Err(e),
            Err(_) => {}
            created => return created,
        }
    }
    create_in(SPARE_DIRECTORY)
}

/// Creates the file of a state. `path` has no `/` at its beginning.
#[inline(never)]
pub(super) fn create(
    by: &Creator<'_>,
    path: &[u8],
    state: &MemoryState,
    bytes: u64,
) -> Result<Held> {
    let has = |flag| state.mode & flag != 0;
    let (whole, is_linkable) = (joined(&[b"/", path])?, has(MemoryState::LINKABLE));
    let created = create_as_user(by, whole, is_linkable);
    let file = match created {
        Err(e) if !is_full(e) && bytes <= MAX_IN_MEMORY_BYTES => Held::in_memory(path, bytes)?,
        created => created?,
    };
    let access = match (has(MemoryState::ONLY_READ), has(MemoryState::ONLY_WRITE)) {
        (true, _) => 0,
        (_, true) => flag::WRITE_ONLY,
        _ => flag::READ_WRITE,
    };
    let attributes = SetAttr {
        valid: (SetAttr::MODE | SetAttr::UID | SetAttr::GID).into(),
        mode: (state.mode & MemoryState::MODE & !SET_IDS).into(),
        uid: state.uid.into(),
        gid: state.gid.into(),
        size: bytes.into(),
        ..SetAttr::default()
    };
    // XFS changes the size and the owner only in separate calls.
    let size = SetAttr {
        valid: SetAttr::SIZE.into(),
        ..attributes
    };
    let opened = file
        .setattr(&size)
        .and_then(|()| file.setattr(&attributes))
        .and_then(|()| file.as_opener(|| file.again(access | flag::LARGE)));
    file.put_now();
    opened
}

/// Gives a file its set-ID bits, after its contents, because a write clears them. Its user sets them, so that they bring back no
/// group that he has left. A file of another user stays without them.
pub(super) fn restore_set_ids(file: &Held, state: &MemoryState) {
    if state.mode & MemoryState::IN_PLACE != 0 && state.mode & SET_IDS != 0 {
        let mode = SetAttr {
            valid: SetAttr::MODE.into(),
            mode: (state.mode & MemoryState::MODE).into(),
            ..SetAttr::default()
        };
        let _ = file.as_opener(|| file.setattr(&mode));
    }
}

/// A set-ID program such as `su` lends its rights to no file.
#[inline(never)]
fn create_as_user(by: &Creator<'_>, path: KVec<u8>, is_linkable: bool) -> Result<Held> {
    let mut groups = KVec::new();
    groups.extend_from_slice(by.groups, GFP_KERNEL)?;
    let creds = by.creds;
    by.puppet.ask(move || {
        let (creds, groups) = creds.map_or_else(task::creds, |creds| Ok((creds, groups)))?;
        let creds = if creds.are_raised() {
            creds.lowered()
        } else {
            creds
        };
        task::acting_as(&creds, &groups, || create_near(&path, is_linkable))?
    })
}

/// Writes contents within the user's quota, also if the file is open only for reading.
pub(super) fn write(file: &Held, data: &[u8], offset: i64) -> Result<usize> {
    // One sync of a whole large file would look like a target that hangs.
    const SYNC_BITS: u32 = 26;
    if file.is_linkable()
        && offset >> SYNC_BITS != offset.saturating_add(data.len() as i64) >> SYNC_BITS
    {
        file.fsync(0, i64::MAX, true)?;
    }
    file.as_opener(|| {
        if file.is_written() {
            return file.write(data, offset, 0);
        }
        let writer = file.again(flag::WRITE_ONLY | flag::LARGE)?;
        let written = writer.write(data, offset, 0);
        writer.put_now();
        written
    })
}
