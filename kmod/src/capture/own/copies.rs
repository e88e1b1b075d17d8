// SPDX-License-Identifier: GPL-2.0-only

//! Files of which the target gets a copy, because it has no equal one. It asks for their contents while the processes stand still.

use super::super::flags::{VM_MAYSHARE, VM_SHARED};
use super::super::refusal::{Judged, Refusal};
use crate::base::bytes::joined;
use crate::files::own::next_to_copy;
use crate::image::{CopyState, Kind, OwnData, OwnFile, OwnKind};
use crate::proto::account_cache;
use crate::proto::file::{Attr, MAX_PATH_BYTES};
use crate::proto::uapi::{FileId, Reason, MAX_COPIED_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::mm::{Memory, Vma};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use zerocopy::IntoBytes;

/// Maximum number of copies for one family.
const MAX_COPIES: usize = 4096;
/// The number of the first one. It is above those of all other files.
const FIRST_NUMBER: u32 = 5 << 20;
/// What `/proc` appends to the path of a file that has no name any more.
const DELETED: &[u8] = b" (deleted)";

/// Adds a record with these parts to an image.
pub(crate) type Record<'a> = &'a mut dyn FnMut(Kind, &[&[u8]]) -> Result;

/// A file as `/proc` shows it. On btrfs, several files may have the same numbers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Original<'a> {
    /// The major and minor number of its device, and its inode.
    pub id: (u32, u32, u64),
    /// Its path.
    pub path: &'a [u8],
    /// Whether the process uses it as a cache of accounts.
    pub is_cache: bool,
}

impl<'a> Original<'a> {
    /// The file of a mapping.
    pub(crate) fn of(v: &Vma, path: &'a [u8]) -> Self {
        let only_reads = v.flags & (VM_MAYSHARE | VM_SHARED) == VM_MAYSHARE;
        Self {
            id: (v.major, v.minor, v.ino),
            path,
            is_cache: only_reads && account_cache::invalid(path).is_some(),
        }
    }

    /// The path that it has, or had last.
    pub(crate) fn name(&self) -> &'a [u8] {
        self.path.strip_suffix(DELETED).unwrap_or(self.path)
    }

    /// Whether the target has the same contents under that name.
    pub(crate) fn is_among(&self, equal: &[FileId]) -> bool {
        let mut id = self.id;
        if self.path.ends_with(DELETED) {
            id.0 |= FileId::DELETED;
        }
        let is_it = |f: &FileId| (f.major.get(), f.minor.get(), f.ino.get()) == id;
        !self.is_cache && equal.iter().any(is_it)
    }
}

/// Where a file is found. A mapped one is not held: the references to it tell whether others use it.
pub(crate) enum Holder {
    /// A thread has it mapped at an address.
    Mapping(u32, u64),
    /// It is the program of a thread.
    Program(u32),
    /// It is open.
    Descriptor(Held),
}

impl Holder {
    fn file(&self) -> Option<Held> {
        let memory = |tid: &u32| Memory::of(&TaskRef::find(*tid)?);
        match self {
            Self::Mapping(tid, address) => memory(tid)?.file_at(*address),
            Self::Program(tid) => memory(tid)?.program(),
            Self::Descriptor(file) => Some(file.clone()),
        }
    }
}

struct Copied {
    id: (u32, u32, u64),
    path: KVec<u8>,
    is_cache: bool,
    holder: Holder,
    has_holes: bool,
}

/// The files that are copied for one family, each of them once.
#[derive(Default)]
pub(crate) struct Copies {
    all: KVVec<Copied>,
    data_bytes: u64,
}

/// The size of a file without its holes.
pub(super) fn data_bytes(a: &Attr) -> u64 {
    a.size.get().min(a.blocks.get().saturating_mul(512))
}

/// The state of a file's copy, its size, and its size without holes.
#[inline(never)]
fn describe(file: &Held) -> Result<(CopyState, u64, u64)> {
    const MODIFIED: usize = 1;
    let (facts, _) = file.look(None, &mut KVec::of_zeros(MAX_PATH_BYTES + 1)?)?;
    let mut state = CopyState {
        mode: facts.mode,
        uid: facts.uid,
        gid: facts.gid,
        ..CopyState::default()
    };
    if file.is_protected() {
        state.mode |= CopyState::PROTECTED;
    }
    // A file server may know nothing of a deleted file that can still be read.
    let Ok(a) = file.as_opener(|| file.getattr()) else {
        return Ok((state, file.cached_size(), file.cached_size()));
    };
    (state.modified_s, state.modified_ns) = (a.sec[MODIFIED].get(), a.nsec[MODIFIED].get());
    // The blocks of a segment include its holes. Its data is limited by the room for segments.
    let data = if file.segment() == 0 {
        data_bytes(&a)
    } else {
        0
    };
    Ok((state, a.size.get(), data))
}

impl Copies {
    /// The number by which images name the copy of a file. If it is new, its records are written.
    ///
    /// # Errors
    /// [`Reason::TooLarge`]; [`Reason::SpecialMapping`] for a file that cannot be copied.
    #[inline(never)]
    pub(crate) fn number(
        &mut self,
        of: Original<'_>,
        holder: Holder,
        record: Record<'_>,
    ) -> Judged<u32> {
        let is_it = |c: &Copied| (c.id, &*c.path, c.is_cache) == (of.id, of.path, of.is_cache);
        if let Some(k) = self.all.iter().rposition(is_it) {
            return Ok(FIRST_NUMBER.saturating_add(k as u32));
        }
        let file = holder.file().ok_or(ESRCH)?;
        if !file.is_regular() || file.is_on_fuse() {
            return Err(Refusal::named(Reason::SpecialMapping, 0, of.path));
        }
        let (mut state, bytes, data_bytes) = describe(&file)?;
        let acl = file.acl()?;
        state.acl_bytes = acl.len() as u32;
        state.has_name = (!of.is_cache && of.name() == of.path).into();
        let invalid = account_cache::invalid(of.path).filter(|_| of.is_cache);
        if invalid.is_none() {
            self.data_bytes = self.data_bytes.saturating_add(data_bytes);
        }
        if self.data_bytes > MAX_COPIED_BYTES || self.all.len() >= MAX_COPIES {
            let why: KVec<u8> = joined(&[b"the target would need a copy of ", of.path])?;
            return Err(Refusal::named(Reason::TooLarge, 0, &why));
        }
        let number = FIRST_NUMBER.saturating_add(self.all.len() as u32);
        let head = OwnFile {
            number,
            kind: OwnKind::Copy as u32,
            bytes,
        };
        record(
            Kind::OwnFile,
            &[head.as_bytes(), state.as_bytes(), &acl, of.name()],
        )?;
        let data = OwnData {
            number,
            follows: invalid.map_or(OwnData::IN_PAUSE, |_| 0),
            offset: 0,
        };
        record(
            Kind::OwnData,
            &[data.as_bytes(), invalid.unwrap_or_default()],
        )?;
        let one = Copied {
            id: of.id,
            path: joined(&[of.path])?,
            is_cache: of.is_cache,
            holder,
            has_holes: data_bytes < bytes,
        };
        self.all.push(one, GFP_KERNEL)?;
        Ok(number)
    }

    /// Reads the next data of the file with this number, if it is one of these.
    pub(super) fn next_data(
        &self,
        number: u32,
        offset: u64,
        to: &mut [u8],
    ) -> Option<Judged<(u64, usize)>> {
        let one = self.all.get(number.checked_sub(FIRST_NUMBER)? as usize)?;
        let read = next_to_copy(&one.holder.file()?, one.has_holes, offset, to);
        Some(read.or_else(|_| {
            let why: KVec<u8> = joined(&[&one.path, b", which cannot be read here"])?;
            Err(Refusal::named(Reason::MissingPath, 0, &why))
        }))
    }
}
