// SPDX-License-Identifier: MIT OR Apache-2.0

//! Lists the local files of a user.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{DirEntryExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::crowded::Crowded;
use super::places::{Found, Id, Place, Places};
use super::versions::{INCOMPLETE_NS, MAX_BYTES, MAX_FILES, modified_ns, worked};

/// Maximum number of names that are examined. Those of other users in a crowded place do not count.
const MAX_EXAMINED: usize = 4 * MAX_FILES;
/// Maximum number of names in the directories of one other user in a place.
const MAX_IN_COMMON: usize = 1 << 14;
/// Maximum length of a path, and of all together.
const MAX_PATH_BYTES: usize = 4000;
const MAX_NAMED_BYTES: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// A directory comes before what it contains.
    pub(super) files: BTreeMap<PathBuf, (Id, Metadata)>,
    /// What cannot go, and why.
    pub(super) stays: BTreeMap<PathBuf, String>,
    /// What is not meant to go, such as the directories of other users.
    pub(super) passed: BTreeSet<PathBuf>,
    examined: usize,
    named_bytes: usize,
    /// The processor time of the thread at which it gives up.
    until: Option<Duration>,
}

fn is_writable(found: &Found) -> bool {
    accessat(CWD, found.path(), Access::WRITE_OK, AtFlags::EACCESS).is_ok()
}

impl Scan {
    /// The module moves the files in `/dev/shm` that are mapped for writing, and binds sockets again. `size` says how much of a file
    /// counts for [`MAX_BYTES`].
    pub(super) fn of(
        places: &Places,
        mut crowded: Crowded,
        is_shared: &dyn Fn(Id) -> bool,
        size: &dyn Fn(&Path, &Metadata) -> u64,
        until: Option<Duration>,
    ) -> Self {
        let mut scan = Self {
            until,
            ..Self::default()
        };
        for place in &places.all {
            let is_memory = |ino| place.path == Path::new("/dev/shm") && is_shared(place.id(ino));
            match scan.names_in(place, &mut crowded, &is_memory) {
                Ok(tops) => tops
                    .iter()
                    .for_each(|top| scan.add_tree(places, place, top)),
                Err(e) => scan.leave(&place.path, e.kind()),
            }
        }
        scan.limited(size)
    }

    /// The same, with the user's files in directories of others that a boot removes: those of root, and those to which he may write.
    pub(super) fn with_common(
        places: &Places,
        crowded: Crowded,
        size: &dyn Fn(&Path, &Metadata) -> u64,
    ) -> Self {
        let mut scan = Self::of(places, crowded, &|_| false, size, None);
        let is_wanted = |place: &&Place| places.uid != 0 && place.path != Path::new("/var/tmp");
        for place in places.all.iter().filter(is_wanted) {
            let mut owners = BTreeMap::<_, (usize, Vec<PathBuf>)>::new();
            let entries = fs::read_dir(place.top.path()).into_iter().flatten();
            for entry in entries.take(MAX_EXAMINED).flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir())
                    && let Ok(top) = place.top.below(entry.file_name())
                    && top.stat.uid() != places.uid
                {
                    let (examined, cut) = owners
                        .entry((top.stat.uid(), is_writable(&top)))
                        .or_default();
                    if !scan.add_common(places, place, entry.file_name().into(), examined) {
                        cut.push(place.path.join(entry.file_name()));
                    }
                }
            }
            for (_, cut) in owners.values() {
                scan.leave_unsearched(cut);
            }
        }
        scan.limited(size)
    }

    /// Only these files, and the directories above them.
    pub(super) fn only<'a>(places: &Places, files: impl Iterator<Item = &'a PathBuf>) -> Self {
        let mut scan = Self::default();
        for path in BTreeSet::from_iter(files.flat_map(|file| file.ancestors())) {
            if let Some(place) = places.of(path).filter(|place| place.path != path)
                && let Ok(found) = places.find(path)
                && found.stat.uid() == places.uid
            {
                let id = place.id(found.stat.ino());
                scan.files.insert(path.to_owned(), (id, found.stat));
            }
        }
        scan.limited(&|_, file| file.len())
    }

    /// Searches the directory `top` of a place. `examined` counts the names in all such directories of its owner. Returns whether
    /// it has seen all names.
    fn add_common(
        &mut self,
        places: &Places,
        place: &Place,
        top: PathBuf,
        examined: &mut usize,
    ) -> bool {
        let (mut todo, mut is_cut) = (vec![top], false);
        while let Some(name) = todo.pop() {
            let (Ok(found), path) = (place.top.below(&name), place.path.join(&name)) else {
                continue;
            };
            let (stat, is_own) = (&found.stat, found.stat.uid() == places.uid);
            if is_own && !stat.is_dir() && stat.nlink() > 1 {
                // Others could use up his room with links, or choose the name under which a file is saved.
                self.leave(&path, "it is a hard link in a directory of another user");
            } else if is_own {
                self.add_tree(places, place, &path);
            } else if stat.is_dir() && (stat.uid() == 0 || is_writable(&found)) {
                let mut entries = fs::read_dir(found.path()).into_iter().flatten().flatten();
                for entry in entries.by_ref().take(MAX_IN_COMMON - *examined) {
                    *examined += 1;
                    todo.push(name.join(entry.file_name()));
                }
                is_cut |= entries.next().is_some();
            }
        }
        !is_cut
    }

    /// Names these directories of one owner in one note, so that he cannot crowd out other notes.
    fn leave_unsearched(&mut self, all: &[PathBuf]) {
        const MAX_NAMED: usize = 8;
        let Some((first, others)) = all.split_first() else {
            return;
        };
        let mut why = "the directories of its owner have too many names to be searched".to_owned();
        let shown = |path: &PathBuf| format!(", also {}", path.to_string_lossy().escape_debug());
        why.extend(others.iter().take(MAX_NAMED).map(shown));
        why.extend(
            (others.len() > MAX_NAMED).then(|| format!(", and {} more", others.len() - MAX_NAMED)),
        );
        self.leave(first, why);
    }

    /// Leaves out the largest files, as far as all exceed [`MAX_BYTES`].
    fn limited(mut self, size: &dyn Fn(&Path, &Metadata) -> u64) -> Self {
        let mut sizes = Vec::from_iter(
            self.files
                .iter()
                .map(|(path, file)| (size(path, &file.1), path)),
        );
        sizes.sort_unstable_by_key(|file| file.0);
        let mut total = 0_u64;
        let beyond = sizes.into_iter().skip_while(|(size, _)| {
            total = total.saturating_add(*size);
            total <= MAX_BYTES
        });
        for path in Vec::from_iter(beyond.map(|file| file.1.clone())) {
            self.files.remove(&path);
            self.leave(
                &path,
                format!("only {} GiB of files go along", MAX_BYTES >> 30),
            );
        }
        self
    }

    /// Whether its time is over, of which `spared` does not count. It may be incomplete then.
    pub(super) fn is_late(&self, spared: Duration) -> bool {
        self.until.is_some_and(|until| worked() > until + spared)
    }

    pub(super) fn leave(&mut self, path: &Path, why: impl ToString) {
        self.stays.insert(path.to_owned(), why.to_string());
    }

    /// Whether a path may exist although it is not among the files.
    pub(super) fn omits(&self, path: &Path) -> bool {
        path.ancestors()
            .any(|above| self.stays.contains_key(above) || self.passed.contains(above))
    }

    /// The names directly in a place that may be the user's.
    fn names_in(
        &mut self,
        place: &Place,
        crowded: &mut Crowded,
        skips: &dyn Fn(u64) -> bool,
    ) -> io::Result<Vec<PathBuf>> {
        let Some(mut own) = crowded.0.remove(&place.path).transpose()? else {
            return self.names(&place.top.path(), &place.path, skips);
        };
        own.retain(|name| {
            !place
                .top
                .below(name)
                .is_ok_and(|found| skips(found.stat.ino()))
        });
        Ok(own.iter().map(|name| place.path.join(name)).collect())
    }

    fn names(
        &mut self,
        at: &Path,
        path: &Path,
        skips: &dyn Fn(u64) -> bool,
    ) -> io::Result<Vec<PathBuf>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(at)? {
            let entry = entry?;
            let name = path.join(entry.file_name());
            self.examined += 1;
            self.named_bytes += name.as_os_str().len();
            if self.examined > MAX_EXAMINED || self.named_bytes > MAX_NAMED_BYTES {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
            names.extend((!skips(entry.ino())).then_some(name));
        }
        Ok(names)
    }

    fn add_tree(&mut self, places: &Places, place: &Place, top: &Path) {
        if places.of(top).is_none() {
            self.passed.insert(top.to_owned());
            return;
        }
        let (mut todo, mut tree) = (vec![top.to_owned()], Vec::new());
        while let Some(path) = todo.pop() {
            if self.is_late(Duration::ZERO) {
                return;
            }
            if self.files.len() + tree.len() + todo.len() >= MAX_FILES {
                return self.leave(top, format!("only {MAX_FILES} files go along"));
            }
            match self.examine(places, place, &path, &mut todo) {
                Ok(Some(stat)) => tree.push((path, (place.id(stat.ino()), stat))),
                Ok(None) => {}
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) if e.kind() == io::ErrorKind::CrossesDevices => {
                    self.passed.insert(path);
                }
                Err(e) => self.leave(&path, e.kind()),
            }
        }
        self.files.extend(tree);
    }

    fn examine(
        &mut self,
        places: &Places,
        place: &Place,
        path: &Path,
        todo: &mut Vec<PathBuf>,
    ) -> io::Result<Option<Metadata>> {
        let found = place
            .top
            .below(path.strip_prefix(&place.path).map_err(io::Error::other)?)?;
        let (stat, kind) = (&found.stat, found.stat.file_type());
        let is_own = stat.uid() == places.uid;
        if kind.is_socket() || place.is_alias(stat) {
            return Ok(None);
        }
        if !is_own && path.parent() == Some(&place.path) || modified_ns(stat) == INCOMPLETE_NS {
            self.passed.insert(path.to_owned());
        } else if !is_own {
            self.leave(path, "it belongs to another user");
        } else if kind.is_block_device() || kind.is_char_device() {
            self.leave(path, "it is a device");
        } else if path.as_os_str().len() > MAX_PATH_BYTES {
            self.leave(path, "its path is too long");
        } else {
            if kind.is_dir() {
                todo.extend(self.names(&found.path(), path, &|_| false)?);
            }
            return Ok(Some(found.stat));
        }
        Ok(None)
    }
}

/// What the user has directly in the places, without sockets. `None` if nothing was found among too many names.
pub(super) fn tops(places: &Places) -> Option<BTreeSet<PathBuf>> {
    const MAX_NAMES: usize = 4096;
    let (mut tops, mut is_whole) = (BTreeSet::new(), true);
    for place in &places.all {
        let mut entries = fs::read_dir(place.top.path())
            .into_iter()
            .flatten()
            .flatten();
        for name in entries
            .by_ref()
            .take(MAX_NAMES)
            .map(|entry| entry.file_name())
        {
            let is_own = place.top.below(&name).is_ok_and(|f| {
                f.stat.uid() == places.uid
                    && !f.stat.file_type().is_socket()
                    && !place.is_alias(&f.stat)
            });
            tops.extend(
                Some(place.path.join(name)).filter(|path| is_own && places.of(path).is_some()),
            );
        }
        is_whole &= entries.next().is_none();
    }
    (is_whole || !tops.is_empty()).then_some(tops)
}
