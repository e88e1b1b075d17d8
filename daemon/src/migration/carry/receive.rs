// SPDX-License-Identifier: MIT OR Apache-2.0

//! Takes the files of a user at the target of a move. Everything here blocks, and runs in his worker.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, FileType, accessat, statvfs};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::change::{self, kind};
use super::holes;
use super::journal::is_recent;
use super::places::{Found, Place, Places, checked};
use super::store::Store;
use super::usage::LazyUsage;
use super::versions::{
    CHUNK_BYTES, INCOMPLETE_NS, MAX_BYTES, MAX_FILES, Stamp, Versions, chunks, now_s, stamp,
};
use crate::migration::plan::capacity::NO_ROOM;
use crate::sys::FileUser;
use crate::transport::messages::carry::{Carry, Chunk, Holding, Offer, Receipt};

/// The code of a refusal because of a file that cannot be copied.
pub(super) const LOCAL_FILE: &str = "local-file";

/// What a move has created, with the versions.
pub(super) type Created = BTreeMap<PathBuf, u64>;

fn receipt(holding: Holding, ino: u64) -> Receipt {
    Receipt {
        holding: holding.into(),
        ino,
        sums: Vec::new(),
    }
}

fn taken(why: &str) -> io::Error {
    io::Error::new(ErrorKind::AlreadyExists, why)
}

/// The bytes and inodes that the user can still take in a place.
fn room_in(place: &Place) -> io::Result<(u64, u64)> {
    let fs = statvfs(place.top.path())?;
    let unless_unlimited = |total, left| if total == 0 { u64::MAX } else { left };
    let bytes = unless_unlimited(fs.f_blocks, fs.f_bavail.saturating_mul(fs.f_frsize));

    Ok((bytes, unless_unlimited(fs.f_files, fs.f_favail)))
}

/// One pass over the files.
#[derive(Debug)]
pub(super) struct Receiver {
    node: NodeId,
    user: FileUser,
    pub(super) places: Places,
    usage: LazyUsage,
    /// Whether the remembered hashes have been checked against it.
    has_begun: bool,
    is_dry: bool,
    /// Whether a real move would have logind create `/run/user/UID`.
    pub(super) gets_login: bool,
    /// Is told of each file before it is written. Until that has ended, its time does not say that it is incomplete.
    pub(super) announce: fn(&Path),
    /// The home of the program; 0 if that is this node.
    guest_of: u32,
    offered: usize,
    /// The files whose contents follow, each with the stamp of what it replaces.
    wanted: HashMap<PathBuf, (Offer, Option<Stamp>)>,
    /// The directories that get their attributes at the end.
    directories: BTreeMap<PathBuf, Offer>,
    /// The directories that were deleted here. They come again only for a new file.
    deleted: HashMap<PathBuf, Offer>,
    /// The directories into which nothing is copied. In a dry run also those that would replace a file.
    closed: HashMap<PathBuf, Holding>,
    /// What is left on each device.
    room: HashMap<u64, (u64, u64)>,
    pub(super) created: Created,
    /// What the files that it has accepted will take in file systems in memory.
    pub(super) memory_bytes: u64,
}

impl Receiver {
    pub(super) fn new(
        node: NodeId,
        user: FileUser,
        places: Places,
        usage: LazyUsage,
        first: &Carry,
    ) -> Self {
        Self {
            node,
            user,
            places,
            usage,
            is_dry: first.is_dry,
            guest_of: if first.home == u32::from(node.get()) {
                0
            } else {
                first.home
            },
            gets_login: false,
            announce: |_| (),
            has_begun: false,
            offered: 0,
            wanted: HashMap::new(),
            directories: BTreeMap::new(),
            deleted: HashMap::new(),
            closed: HashMap::new(),
            room: HashMap::new(),
            created: Created::new(),
            memory_bytes: 0,
        }
    }

    pub(super) fn step(
        &mut self,
        store: &mut Store,
        step: &Carry,
    ) -> Result<Vec<Receipt>, Failure> {
        let node = self.node;
        let refusal = |path: &Path, e: io::Error| {
            let is_full = matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            let text = format!(
                "{node} cannot take {}: {e}",
                path.to_string_lossy().escape_debug()
            );
            Failure::declined(if is_full { NO_ROOM } else { LOCAL_FILE }, text)
        };
        let invalid = || Failure::declined(LOCAL_FILE, "too many files, or one is not valid");
        self.offered += step.offers.len();
        if self.offered > 4 * MAX_FILES || step.offers.iter().any(|o| o.size > MAX_BYTES) {
            return Err(invalid());
        }
        let mut receipts = Vec::new();
        for offer in &step.offers {
            let path = checked(&offer.path).ok_or_else(invalid)?;
            let got = self
                .consider(store, &path, offer)
                .map_err(|e| refusal(&path, e))?;
            match got.holding() {
                Holding::Same | Holding::Newer => self.note(store, &path, offer, got.ino),
                Holding::Wanted => {}
                closed if offer.mode != 0 => drop(self.closed.insert(path, closed)),
                _ => {}
            }
            receipts.push(got);
        }
        for chunk in &step.chunks {
            let path = checked(&chunk.path).ok_or_else(invalid)?;
            receipts.push(
                self.write(store, &path, chunk)
                    .map_err(|e| refusal(&path, e))?,
            );
        }
        if step.ends && !self.is_dry {
            while let Some((path, offer)) = self.directories.pop_last() {
                // A program of this node may just have removed it.
                if let Some(found) = self.places.find(&path).ok().filter(|f| f.stat.is_dir()) {
                    change::complete(&found, &offer).map_err(|e| refusal(&path, e))?;
                }
            }
            if self.guest_of != 0 {
                store
                    .journal
                    .guests_since_s
                    .entry(self.guest_of)
                    .or_insert_with(now_s);
            }
        }
        Ok(receipts)
    }

    fn note(&self, store: &mut Store, path: &Path, offer: &Offer, ino: u64) {
        let Some(place) = self
            .places
            .of(path)
            .filter(|place| !self.is_dry && place.path != path)
        else {
            return;
        };
        let history = store.journal.of(path);
        offer.past.iter().for_each(|version| history.add(*version));
        (history.received_s, history.sent_s, history.delivered_s) = (now_s(), 0, 0);
        history.returned = None;
        history.comes(self.guest_of, self.created.contains_key(path));
        if ino != 0 {
            (history.device, history.ino) = (place.top.stat.dev(), ino);
        }
    }

    /// Compares an offer with what is here, and takes it if that loses nothing.
    fn consider(&mut self, store: &mut Store, path: &Path, offer: &Offer) -> io::Result<Receipt> {
        let only = |holding| Ok(receipt(holding, 0));
        if let Some(closed) = path.ancestors().find_map(|above| self.closed.get(above)) {
            return only(*closed);
        }
        let Some(place) = self.places.of(path) else {
            let comes = self.is_dry && path.starts_with(&self.places.runtime) && self.gets_login;
            return only(if comes {
                Holding::Same
            } else {
                Holding::Impossible
            });
        };
        if place.path == path {
            return Ok(receipt(Holding::Same, place.top.stat.ino()));
        }
        let history = store.journal.paths.get(path);
        let is_outdated =
            history.is_some_and(|h| is_recent(h.received_s) && h.past.contains(&offer.version));
        let (is_deleted, is_directory) = (offer.mode == 0, kind(offer) == FileType::Directory);
        let found = match self.places.find(path) {
            Ok(found) if found.stat.uid() == self.user.uid => found,
            _ if is_deleted => return only(Holding::Same),
            Ok(_) => return Err(taken("another user has this name there")),
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
            Err(_) if is_outdated && !offer.is_used => {
                self.deleted
                    .extend(is_directory.then(|| (path.to_owned(), offer.clone())));
                return only(Holding::Newer);
            }
            Err(_) => return self.take(path, offer, None),
        };
        let (ino, id) = (found.stat.ino(), place.id(found.stat.ino()));
        // It is cheaper to read a small file again than to look at all processes.
        let described = if found.stat.len() > CHUNK_BYTES as u64 {
            if !std::mem::replace(&mut self.has_begun, true) {
                store.versions.begin(self.usage.storable.clone());
            }
            store.versions.describe(path, &found, id)
        } else {
            Versions::default().describe(path, &found, id)
        };
        let Ok((here, sums)) = described else {
            return only(Holding::Other);
        };
        let is_ancestor = offer.past.contains(&here.version) || here.modified_ns == INCOMPLETE_NS;
        if is_deleted {
            // A socket that was bound in a directory has changed its version.
            let is_known = is_ancestor || found.stat.is_dir();
            if is_known
                && !self.usage.uses(path, id)
                && (self.is_dry || change::remove(&self.places, path).is_ok())
            {
                return only(Holding::Same);
            }
            return only(Holding::Other);
        }
        if is_directory && found.stat.is_dir() {
            // Others must not get at files that the source hides from them.
            if admits_more(&here, offer) && !is_ancestor && !is_outdated {
                return only(Holding::Other);
            }
            let is_closed = here.mode & 0o700 != 0o700;
            if is_closed && !self.is_dry {
                change::set_mode(&found, here.mode | 0o700)?;
            }
            if is_ancestor || is_closed {
                self.directories.insert(
                    path.to_owned(),
                    if is_ancestor { offer.clone() } else { here },
                );
            }
            return Ok(receipt(Holding::Same, ino));
        }
        // The other name of a hard link may have come with another program, as a file of its own.
        let first = checked(&offer.link).filter(|_| kind(offer) == FileType::RegularFile);
        let first = first.and_then(|first| self.places.find(&first).ok());
        if here.version == offer.version && first.is_none_or(|first| first.stat.ino() == ino) {
            return Ok(receipt(Holding::Same, ino));
        }
        if is_outdated && !is_ancestor {
            return only(if is_directory {
                Holding::Other
            } else {
                Holding::Newer
            });
        }
        let is_equal = (
            here.mode,
            here.gid,
            here.size,
            here.contents,
            &here.attributes,
        ) == (
            offer.mode,
            offer.gid,
            offer.size,
            offer.contents,
            &offer.attributes,
        );
        // Only a regular file is changed in place, so that its readers keep it.
        let is_kept = found.stat.is_file() && found.stat.nlink() == 1 && has_contents(offer);
        let is_in_use = self.usage.writes(path, id)
            || self.usage.mapped.contains(&id)
            || !is_ancestor && self.usage.uses(path, id);
        if is_in_use || !is_ancestor && !is_equal {
            return match found.stat.is_symlink() && kind(offer) != FileType::Symlink {
                true => Err(taken("a symbolic link has this name there")),
                false => only(Holding::Other),
            };
        }
        let mut got = self.take(path, offer, Some((&found, is_kept)))?;
        if is_kept && got.holding() == Holding::Wanted {
            got.sums
                .extend(sums.iter().take(chunks(offer.size).count()));
        }
        Ok(got)
    }

    /// Takes an offer. It may replace a file, whose inode is kept or not.
    fn take(
        &mut self,
        path: &Path,
        offer: &Offer,
        old: Option<(&Found, bool)>,
    ) -> io::Result<Receipt> {
        let place = self.places.of(path).ok_or(ErrorKind::NotFound)?;
        let may_write =
            || accessat(CWD, place.top.path(), Access::WRITE_OK, AtFlags::EACCESS).is_ok();
        let has_group = offer.gid == self.user.gid || self.user.groups.contains(&offer.gid);
        if !has_group || path.parent() == Some(&place.path) && !may_write() {
            return Ok(receipt(Holding::Impossible, 0));
        }
        let device = place.top.stat.dev();
        let (bytes, inodes) = self
            .room
            .get(&device)
            .copied()
            .map_or_else(|| room_in(place), Ok)?;
        let needed = offer
            .space
            .saturating_sub(old.map_or(0, |old| old.0.stat.blocks() * 512));
        let left = bytes
            .checked_sub(needed)
            .zip(inodes.checked_sub(old.is_none().into()));
        let full = || {
            io::Error::new(
                ErrorKind::StorageFull,
                format!("its {} has no room", place.path.display()),
            )
        };
        self.room.insert(device, left.ok_or_else(full)?);
        if place.is_in_memory {
            self.memory_bytes = self.memory_bytes.saturating_add(needed);
        }
        if self.is_dry {
            self.closed
                .extend(old.map(|_| (path.to_owned(), Holding::Same)));
            return Ok(receipt(Holding::Same, 0));
        }
        for above in Vec::from_iter(path.ancestors().skip(1)).into_iter().rev() {
            if let Some(directory) = self.deleted.remove(above) {
                self.take(above, &directory, None)?;
            }
        }
        let kept = old.filter(|old| old.1).map(|old| stamp(&old.0.stat));
        if old.is_none() {
            self.created.insert(path.to_owned(), offer.version);
        } else if kept.is_none() {
            change::remove(&self.places, path)?;
        }
        if let Some(version) = self.created.get_mut(path) {
            *version = offer.version;
        }
        if has_contents(offer) {
            self.wanted.insert(path.to_owned(), (offer.clone(), kept));
            return Ok(receipt(Holding::Wanted, 0));
        }
        let new = change::create(&self.places, path, offer)?;
        match kind(offer) {
            FileType::Directory => {
                self.directories.insert(path.to_owned(), offer.clone());
            }
            FileType::RegularFile => {}
            _ => change::complete(&new, offer)?,
        }
        Ok(receipt(Holding::Same, new.stat.ino()))
    }

    fn write(&mut self, store: &mut Store, path: &Path, chunk: &Chunk) -> io::Result<Receipt> {
        let fits =
            |offer: &Offer| chunk.offset.saturating_add(chunk.data.len() as u64) <= offer.size;
        let (offer, seen) = self
            .wanted
            .remove(path)
            .filter(|w| fits(&w.0))
            .ok_or(ErrorKind::InvalidInput)?;
        let found = match seen {
            Some(_) => self.places.find(path)?,
            None => change::create(&self.places, path, &offer)?,
        };
        if seen.is_some_and(|seen| seen != stamp(&found.stat)) {
            return Err(taken("it has just been changed there"));
        }
        (self.announce)(path);
        if found.stat.mode() & 0o7777 != 0o600 {
            change::set_mode(&found, 0o600)?;
        }
        if self.guest_of != 0 && self.created.contains_key(path) {
            // Another move may be the one that completes it.
            store.journal.of(path).comes(self.guest_of, true);
        }
        let file = found.open(true)?;
        let mut written = file
            .set_len(offer.size)
            .and_then(|()| file.write_all_at(&chunk.data, chunk.offset));
        if written.is_ok() && chunk.holes != 0 {
            holes::punch(&file, chunk.offset, &chunk.data, chunk.holes);
        }
        if chunk.completes {
            written = written
                .and_then(|()| change::reserve(&file, &offer))
                .and_then(|()| change::complete(&found, &offer));
            if written.is_ok() {
                self.note(store, path, &offer, found.stat.ino());
                return Ok(receipt(Holding::Same, found.stat.ino()));
            }
        }
        written.and(change::set_modified(&found, INCOMPLETE_NS))?;
        self.wanted
            .insert(path.to_owned(), (offer, Some(stamp(&file.metadata()?))));
        Ok(receipt(Holding::Wanted, 0))
    }

    /// Removes what a failed move has created.
    pub(super) fn undo(&mut self, store: &mut Store) {
        store.versions.begin(self.usage.storable.clone());
        while let Some((path, version)) = self.created.pop_last() {
            store.discard(&self.places, &self.usage, &path, Some(version));
        }
    }
}

/// Whether a directory lets somebody in whom the offered one keeps out. With an ACL, the bits of the group limit its entries.
fn admits_more(here: &Offer, offer: &Offer) -> bool {
    let acl = |of: &Offer| {
        of.attributes
            .iter()
            .find(|a| a.name == b"system.posix_acl_access")
            .cloned()
    };
    let all = offer.mode & 0o007;
    let allowed = match acl(offer) {
        theirs if theirs == acl(here) && here.gid == offer.gid => offer.mode,
        None => all | all << 3,
        Some(_) => 0,
    };
    here.mode & !allowed & 0o057 != 0
}

fn has_contents(offer: &Offer) -> bool {
    kind(offer) == FileType::RegularFile && offer.link.is_empty()
}
