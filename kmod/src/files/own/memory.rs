// SPDX-License-Identifier: GPL-2.0-only

//! Files in memory: those of memfd_create(2), those that have no name any more, such as the semaphores of Python, and those of
//! shm_open(3) and sem_open(3).

use super::{bytes_of, nameless, only, state_in, Creator, Ends, Kind, Part};
use crate::image::MemoryState;
use crate::proto::file::{flag, SetAttr, MAX_PATH_BYTES};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::little_endian::{U32, U64};

/// Number of bytes of a file in one record.
const PART_BYTES: usize = 256 * 1024;

/// What `/proc` appends to the path of a file that has no name any more.
pub(super) const DELETED: &[u8] = b" (deleted)";

const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;
/// In some kernels, `SEEK_DATA` overlooks the page or huge page that ends at offset 2^63.
const LAST_HUGE_PAGE: i64 = i64::MAX & !((2 << 20) - 1);
const NOATIME: u32 = 0o1_000_000;

pub(super) struct Memory;

/// Opens a file again for `read`, because its own position is that of the process.
fn with_reader<T>(file: &Held, read: impl FnOnce(&Held) -> Result<T>) -> Result<T> {
    nameless::unsquashed(file, || {
        let twin = file.again(flag::LARGE | NOATIME)?;
        let done = read(&twin);
        twin.put_now();
        done
    })
}

fn pass_data(file: &Held, bytes: i64, part: Part<'_>) -> Result {
    let mut buffer = KVVec::of_zeros(PART_BYTES)?;
    let mut at = 0;
    while at < bytes {
        at = match file.seek(at, SEEK_DATA) {
            Err(e) if e == ENXIO => break,
            at => at?,
        };
        let wanted = (file.seek(at, SEEK_HOLE)?.saturating_sub(at) as usize).min(PART_BYTES);
        let n = file.read(buffer.get_mut(..wanted).unwrap_or_default(), at)?;
        if n == 0 {
            return Err(EOPNOTSUPP);
        }
        let data = buffer.get(..n).unwrap_or_default();
        // Zeros would fill the image. A whole part of them becomes a hole.
        if n < PART_BYTES || data.iter().any(|b| *b != 0) {
            part(at as u64, data)?;
        }
        at = at.checked_add(n as i64).ok_or(EOVERFLOW)?;
    }
    Ok(())
}

/// Creates a deleted file of `/tmp` on that file system, so that copy_file_range(2) works between it and the others there. A large
/// one is not: its pages may come after the commit, and must find room.
fn in_tmp(path: &[u8], bytes: u64) -> Option<Held> {
    const MAX_BYTES: u64 = 4 << 20;
    if !path.starts_with(b"tmp/") || bytes > MAX_BYTES {
        return None;
    }
    Held::open_here(b"/tmp", flag::PATH)
        .ok()?
        .new_in_tmpfs(path, bytes)
}

impl Kind for Memory {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let (facts, n) = file.look(None, &mut path)?;
        let path = path.get(..n).unwrap_or_default();
        let path = path.strip_suffix(DELETED).unwrap_or(path);
        let only_read = match file.flags() & flag::ACCMODE {
            0 => MemoryState::ONLY_READ,
            _ => 0,
        };
        let shared_name = file.shared_name()?;
        let place = match shared_name {
            Some(_) if only_read != 0 => return Err(EOPNOTSUPP),
            Some(_) => MemoryState::NAMED,
            None => nameless::flags_of(file),
        };
        let path = shared_name.as_deref().unwrap_or(path);
        let mut v = bytes_of(&MemoryState {
            seals: file.seals(),
            mode: facts.mode & MemoryState::MODE | only_read | place,
            uid: facts.uid,
            gid: facts.gid,
        })?;
        v.extend_from_slice(path.strip_prefix(b"/").unwrap_or(path), GFP_KERNEL)?;
        Ok(v)
    }

    /// Holes stay holes.
    fn contents(&self, end: &Held, bytes: u64, part: Part<'_>) -> Result {
        with_reader(end, |twin| pass_data(twin, bytes as i64, part))
    }

    fn create(&self, by: &Creator<'_>, bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let bytes = i64::try_from(bytes).map_err(|_| EBADMSG)? as u64;
        if state.is_empty() {
            return only(Held::in_memory(b"dev/zero", bytes)?);
        }
        let s: MemoryState = state_in(state)?;
        if let Some(name) = shared_name_in(state) {
            return only(with_name(by, name, &s, bytes)?);
        }
        let path = state.get(size_of::<MemoryState>()..).unwrap_or_default();
        if path.len() > MAX_PATH_BYTES {
            return Err(EBADMSG);
        }
        if s.mode & MemoryState::IN_PLACE != 0 {
            return only(nameless::create(by, path, &s, bytes)?);
        }
        let file = in_tmp(path, bytes).map_or_else(|| Held::in_memory(path, bytes), Ok)?;
        file.setattr(&SetAttr {
            valid: U32::new(SetAttr::MODE | SetAttr::UID | SetAttr::GID),
            mode: U32::new(s.mode & MemoryState::MODE),
            uid: U32::new(s.uid),
            gid: U32::new(s.gid),
            ..SetAttr::default()
        })?;
        only(file)
    }

    fn fill(&self, end: &Held, _other: Option<&Held>, offset: u64, data: &[u8]) -> Result {
        let offset = i64::try_from(offset).map_err(|_| EBADMSG)?;
        let written = match nameless::keeps_place(end) || !end.is_written() {
            true => nameless::write(end, data, offset)?,
            false => end.write(data, offset, 0)?,
        };
        (written == data.len()).then_some(()).ok_or(ENOSPC)
    }

    fn complete(&self, ends: &[Held], state: &[u8]) -> Result {
        if let (Some(file), Ok(state)) = (ends.first(), state_in(state)) {
            nameless::restore_set_ids(file, &state);
        }
        // The program may have synced a file already that it is about to give a name.
        let linkable = ends.first().filter(|file| file.is_linkable());
        linkable.map_or(Ok(()), |file| file.fsync(0, i64::MAX, false))
    }
}

/// Reads from the first place at or after `offset` at which a file in memory, or a deleted one, has no hole. Returns that place and
/// the number of bytes, which is 0 at the end.
///
/// # Errors
/// The errors of opening and reading it.
pub fn next_data(file: &Held, offset: u64, to: &mut [u8]) -> Result<(u64, usize)> {
    with_reader(file, |twin| read_data(twin, offset, to))
}

fn read_data(twin: &Held, offset: u64, to: &mut [u8]) -> Result<(u64, usize)> {
    let from = i64::try_from(offset).map_err(|_| EINVAL)?;
    let next = match twin.seek(from, SEEK_DATA) {
        Err(e) if e == ENXIO && twin.cached_size() > LAST_HUGE_PAGE as u64 => {
            Ok(from.max(LAST_HUGE_PAGE))
        }
        next => next,
    };
    match next {
        Err(e) if e == ENXIO => Ok((offset, 0)),
        at => at.and_then(|at| {
            // The kernel refuses a read that could end beyond the largest offset.
            let most = to.len().min(i64::MAX.abs_diff(at) as usize);
            Ok((at as u64, twin.read(to.get_mut(..most).ok_or(EINVAL)?, at)?))
        }),
    }
}

/// The path of a file whose name moves with it, from its state.
pub fn shared_name_in(state: &[u8]) -> Option<&[u8]> {
    let s: MemoryState = state_in(state).ok()?;
    let path = state.get(size_of::<MemoryState>()..);
    path.filter(|_| s.mode & MemoryState::NAMED != 0)
}

/// Creates a file that shm_open(3) finds. `path` has no `/` at its beginning.
pub(super) fn with_name(
    by: &Creator<'_>,
    path: &[u8],
    s: &MemoryState,
    bytes: u64,
) -> Result<Held> {
    const FLAGS: u32 = flag::READ_WRITE | flag::NEW | flag::NOFOLLOW | flag::LARGE;
    const OF_GROUP: u32 = 0o070;
    let name = path.strip_prefix(b"dev/shm/").ok_or(EBADMSG)?;
    let is_name = !name.is_empty() && name != b"." && name != b"..";
    if !is_name || path.len() > MAX_PATH_BYTES || name.contains(&b'/') || name.contains(&0) {
        return Err(EBADMSG);
    }
    let (mut whole, mut groups) = (KVec::new(), KVec::new());
    whole.push(b'/', GFP_KERNEL)?;
    whole.extend_from_slice(path, GFP_KERNEL)?;
    groups.extend_from_slice(by.groups, GFP_KERNEL)?;
    let creds = by.creds;
    let file = by.puppet.ask(move || {
        let open = || Held::open(&whole, FLAGS);
        match creds {
            Some(c) => task::acting_as(&c, &groups, open)?,
            None => open(),
        }
    })?;
    // It belongs to the user already, but perhaps to another group. Who may not have the right one cannot give rights to it.
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let (facts, _) = file.look(None, &mut path)?;
    let is_in = facts.gid == s.gid || by.groups.contains(&s.gid);
    let lost = if is_in { 0 } else { OF_GROUP };
    let group = if is_in { SetAttr::GID } else { 0 };
    file.setattr(&SetAttr {
        valid: U32::new(SetAttr::SIZE | SetAttr::MODE | group),
        size: U64::new(bytes),
        mode: U32::new(s.mode & MemoryState::MODE & !lost),
        gid: U32::new(s.gid),
        ..SetAttr::default()
    })?;
    Ok(file)
}

/// The same file, opened once more, perhaps with fewer rights.
pub(super) struct Again;

impl Kind for Again {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let flags = end.ok_or(EINVAL)?.flags();
        bytes_of(&u64::from(flags & flag::CARRIED))
    }

    fn create(&self, by: &Creator<'_>, first: u64, state: &[u8]) -> Result<KVec<Held>> {
        let flags = state_in::<u64>(state)? as u32 & flag::CARRIED | flag::NOCTTY;
        let first = (by.earlier)(first).ok_or(EBADMSG)?;
        let creds = by.creds;
        only(by.puppet.ask(move || match creds {
            Some(c) => task::acting_as(&c, &[], || first.again(flags))?,
            None => first.again(flags),
        })?)
    }
}
