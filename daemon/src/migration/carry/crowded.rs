// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the names of one user in a common directory, such as `/tmp`, that has very many. It is read once for all users, and
//! inotify(7) reports the names that appear afterwards. Blocks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};
use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::io::Errno;
use ssi::proto::local_files::PLACES;

use super::places::{Place, Places};
use super::versions::MAX_FILES;
use crate::worker::marshal;

/// A directory with no more names is read by each scan.
const FEW_NAMES: usize = 1024;
/// Maximum number of names that are read. Only a file system with as many inodes can have more.
const MAX_READ: usize = 64 << 20;
/// Maximum number of names in an index. Beyond that, the user who has most loses his.
const MAX_INDEXED: usize = 4 * MAX_FILES;
/// Maximum number of events after which the directory is read again.
const MAX_EVENTS: usize = 1 << 16;
/// How long an index stays in memory.
const KEPT_FOR: Duration = Duration::from_mins(5);

/// The index of each of the [`PLACES`].
static INDEXES: [Mutex<Weak<Mutex<Index>>>; PLACES.len()] =
    [const { Mutex::new(Weak::new()) }; PLACES.len()];

struct Index {
    /// The device and inode number of the directory.
    directory: (u64, u64),
    inotify: Option<OwnedFd>,
    /// The names by their owners, among them some that are gone. `None` for an owner who has too many.
    owners: HashMap<u32, Option<BTreeSet<OsString>>>,
    count: usize,
}

impl Index {
    fn read(place: &Place, directory: &File) -> io::Result<Self> {
        // chown(2) gives a name to another user.
        let events = WatchFlags::CREATE | WatchFlags::MOVED_TO | WatchFlags::ATTRIB;
        let mut index = Self {
            directory: (place.top.stat.dev(), place.top.stat.ino()),
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)
                .ok()
                .filter(|fd| inotify::add_watch(fd, place.top.path(), events).is_ok()),
            owners: HashMap::new(),
            count: 0,
        };
        for (count, entry) in fs::read_dir(place.top.path())?.enumerate() {
            if count == MAX_READ {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
            index.add(directory, &entry?.file_name());
        }
        Ok(index)
    }

    fn add(&mut self, directory: &File, name: &OsStr) {
        // The server of a file system that is mounted on the name is not asked.
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
        let Ok(stat) = statx(directory, name, flags, StatxFlags::UID) else {
            return;
        };
        let owner = self.owners.entry(stat.stx_uid);
        let Some(names) = owner.or_insert_with(|| Some(BTreeSet::new())) else {
            return;
        };
        self.count += usize::from(names.insert(name.to_owned()));
        if names.len() > MAX_FILES || self.count > MAX_INDEXED {
            let all = self.owners.values_mut();
            let most = all.max_by_key(|names| names.as_ref().map(BTreeSet::len));
            self.count -= most.and_then(Option::take).map_or(0, |names| names.len());
        }
    }

    /// Adds the names that have appeared. Returns false if it may have missed one.
    fn catch_up(&mut self, directory: &File) -> bool {
        let Some(fd) = self.inotify.take() else {
            return false;
        };
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut events = Reader::new(&fd, &mut buffer);
        for _ in 0..MAX_EVENTS {
            match events.next() {
                Ok(event) => match event.file_name() {
                    Some(name) => self.add(directory, OsStr::from_bytes(name.to_bytes())),
                    None if event.events().contains(inotify::ReadFlags::ATTRIB) => {}
                    None => break,
                },
                Err(Errno::AGAIN) => {
                    self.inotify = Some(fd);
                    return true;
                }
                Err(_) => break,
            }
        }
        false
    }

    fn names_of(&self, uid: u32) -> io::Result<Vec<OsString>> {
        match self.owners.get(&uid) {
            Some(Some(names)) => Ok(names.iter().cloned().collect()),
            Some(None) => Err(io::ErrorKind::QuotaExceeded.into()),
            None => Ok(Vec::new()),
        }
    }
}

/// For each crowded place, the names directly in it that a user has, or had lately. The daemon finds them for his worker.
#[derive(Debug, Default)]
pub(crate) struct Crowded(pub(super) BTreeMap<PathBuf, io::Result<Vec<OsString>>>);

marshal!(Crowded { 0 });

impl Crowded {
    pub(crate) fn of(uid: u32) -> Self {
        Self::among(&Places::open(Path::new("/"), uid))
    }

    pub(super) fn among(places: &Places) -> Self {
        let names =
            |place: &Place| Some((place.path.clone(), names_of(place, places.uid).transpose()?));
        Self(places.all.iter().filter_map(names).collect())
    }
}

/// `None` if the place has few names, or is the user's alone.
fn names_of(place: &Place, uid: u32) -> io::Result<Option<Vec<OsString>>> {
    let Some(number) = PLACES.iter().position(|path| place.path == Path::new(path)) else {
        return Ok(None);
    };
    if fs::read_dir(place.top.path())?.nth(FEW_NAMES).is_none() {
        return Ok(None);
    }
    let directory = File::open(place.top.path())?;
    let mut slot = INDEXES[number]
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if let Some(index) = slot.upgrade() {
        let mut index = index.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = index.directory == (place.top.stat.dev(), place.top.stat.ino());
        if !is_same || !index.catch_up(&directory) {
            *index = Index::read(place, &directory)?;
        }
        return index.names_of(uid).map(Some);
    }
    let index = Index::read(place, &directory)?;
    let names = index.names_of(uid);
    let index = Arc::new(Mutex::new(index));
    *slot = Arc::downgrade(&index);
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(async move {
            tokio::time::sleep(KEPT_FOR).await;
            // Many names take long to free.
            tokio::task::spawn_blocking(move || drop(index));
        });
    }
    names.map(Some)
}
