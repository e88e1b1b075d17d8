// SPDX-License-Identifier: MIT OR Apache-2.0

//! Sends the files of a user from the source of a move. Everything here blocks, and runs in his worker.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::Scope;
use super::counters::is_counters;
use super::crowded::Crowded;
use super::holes;
use super::journal::is_recent;
use super::places::{Id, Places, bytes};
use super::receive::LOCAL_FILE;
use super::scan::Scan;
use super::store::Store;
use super::usage::Usage;
use super::versions::{CHUNK_BYTES, Sums, Versions, chunks, now_s, sum, worked};
use crate::process::proc;
use crate::transport::messages::carry::{Carry, Chunk, Holding, Offer, Receipt};

/// Maximum number of offers or chunks in one step.
const MAX_IN_STEP: usize = 512;
/// Most processor time for that work of the first pass which the pause repeats. It leaves a quarter of the pause for the rest.
const LIST_IN: Duration = Duration::from_secs(15);

/// Has the target take a step. Returns a receipt for each offer and chunk.
pub(super) type Ask<'a> = &'a mut dyn FnMut(Carry) -> Result<Vec<Receipt>, Failure>;

#[derive(Debug)]
struct Listed {
    offer: Offer,
    sums: Sums,
    id: Id,
}

/// The files of one move.
#[derive(Debug)]
pub(super) struct Sender {
    to: NodeId,
    home: NodeId,
    pub(super) scope: Scope,
    is_dry: bool,
    /// What the last pass has found.
    pub(super) scan: Scan,
    files: BTreeMap<PathBuf, Listed>,
    deleted: Vec<Offer>,
    /// For each path, the version that was offered last, and the answer.
    answers: HashMap<PathBuf, (u64, Receipt)>,
}

impl Sender {
    pub(super) fn new(to: NodeId, home: NodeId, scope: Scope, is_dry: bool) -> Self {
        Self {
            to,
            home,
            scope,
            is_dry,
            scan: Scan::default(),
            files: BTreeMap::new(),
            deleted: Vec::new(),
            answers: HashMap::new(),
        }
    }

    /// Begins a pass: finds what goes. `own` is what the program uses, and `others` what the user's other processes do.
    pub(super) fn list(
        &mut self,
        store: &mut Store,
        places: &Places,
        crowded: Crowded,
        own: &Usage,
        others: &Usage,
    ) -> Result<(), Failure> {
        let until = self.answers.is_empty().then(|| worked() + LIST_IN);
        let is_shared = |id| own.shared.contains(&id) || others.shared.contains(&id);
        self.scan = match self.scope {
            Scope::All => Scan::of(places, crowded, &is_shared, &|_, file| file.len(), until),
            Scope::Counters | Scope::Loaders => Scan::only(places, own.open.iter()),
        };
        store.versions.begin(&own.storable | &others.storable);
        self.must_have_time(store)?;
        if self.scope == Scope::All {
            self.list_deleted(store, places);
        }
        let (home, is_return) = (u32::from(self.home.get()), self.to == self.home);
        let since_s = store
            .journal
            .guests_since_s
            .get(&home)
            .filter(|_| is_return)
            .copied();
        // A file keeps its times when a directory above it is renamed.
        let came = store
            .journal
            .paths
            .values()
            .filter(|h| h.came_from.contains(&home));
        let came = BTreeSet::from_iter(came.map(|h| (h.device, h.ino)));
        let mut needed = BTreeSet::new();
        self.files.clear();
        for (path, (id, stat)) in std::mem::take(&mut self.scan.files).into_iter().rev() {
            self.must_have_time(store)?;
            let is_used = own.uses(&path, id);
            // The host has files of its own, which a guest does not know.
            let is_of_host = since_s.is_some_and(|since| stat.ctime() < since - 1)
                && store
                    .journal
                    .paths
                    .get(&path)
                    .is_none_or(|h| !h.came_from.contains(&home))
                && !came.contains(&(stat.dev(), stat.ino()));
            // Its writer takes it along. Nobody else has to stand still for it.
            let is_of_other =
                others.writes(&path, id) && (is_return || self.answers.contains_key(&path));
            // The JVM has moved, and writes to another copy.
            let is_left_behind = is_counters(&bytes(&path))
                && store
                    .journal
                    .paths
                    .get(&path)
                    .is_some_and(|h| h.delivered_s >= stat.ctime());
            if !is_used && !needed.contains(&path) && (is_of_host || is_of_other || is_left_behind)
            {
                self.scan.passed.insert(path);
                continue;
            }
            let described = places.find(&path).and_then(|found| {
                let id = (id.0, id.1, found.stat.ino());
                let (offer, sums) = store.versions.describe(&path, &found, id)?;
                Ok(Listed {
                    offer: Offer { is_used, ..offer },
                    sums,
                    id,
                })
            });
            match described {
                Ok(mut file) => {
                    file.offer.past = self.past(store, &path, file.offer.version);
                    needed.extend(path.parent().map(Path::to_owned));
                    self.files.insert(path, file);
                }
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => self.scan.leave(&path, e.kind()),
            }
        }
        for place in &places.all {
            let (id, mode) = (place.id(place.top.stat.ino()), place.top.stat.mode());
            if own.watched.contains(&id) {
                let offer = Offer {
                    path: bytes(&place.path),
                    mode,
                    is_used: true,
                    ..Offer::default()
                };
                self.files.insert(
                    place.path.clone(),
                    Listed {
                        offer,
                        sums: Sums::default(),
                        id,
                    },
                );
            }
        }
        Ok(())
    }

    fn must_have_time(&self, store: &Store) -> Result<(), Failure> {
        let why = "its user has more temporary files than can be compared while it is frozen: remove some, or put them into /home";
        match self.scan.is_late(store.versions.spared) {
            true => Err(Failure::declined(LOCAL_FILE, why)),
            false => Ok(()),
        }
    }

    fn past(&self, store: &mut Store, path: &Path, version: u64) -> Vec<u64> {
        if self.is_dry {
            return store
                .journal
                .paths
                .get(path)
                .map(|h| h.past.clone())
                .unwrap_or_default();
        }
        let history = store.journal.of(path);
        history.add(version);
        (history.sent_s, history.received_s) = (now_s(), 0);
        history.past.clone()
    }

    /// A deletion counts during a drain, and for the files that came with the program. Otherwise somebody has cleared old copies away.
    fn list_deleted(&mut self, store: &Store, places: &Places) {
        // The scan of a crowded place does not see the names and mounts of other users.
        let is_foreign = |path: &Path| match places.find(path) {
            Ok(found) => found.stat.uid() != places.uid,
            Err(e) => matches!(
                e.kind(),
                ErrorKind::CrossesDevices | ErrorKind::PermissionDenied
            ),
        };
        let gone = store.journal.paths.iter().rev().filter(|(path, history)| {
            (history.came_from.contains(&self.home.get().into()) || is_recent(history.sent_s))
                && !self.scan.files.contains_key(*path)
                && !self.scan.omits(path)
                && places.of(path).is_some()
                && !is_foreign(path)
        });
        let gone = gone.map(|(path, history)| Offer {
            path: bytes(path),
            past: history.past.clone(),
            ..Offer::default()
        });
        self.deleted = gone.collect();
    }

    /// Ends a pass: sends what the target does not have yet.
    pub(super) fn send(&mut self, places: &Places, ask: Ask<'_>) -> Result<(), Failure> {
        let mut due = BTreeSet::new();
        for (path, file) in &self.files {
            let is_known = |(version, got): &(u64, Receipt)| {
                *version == file.offer.version && got.holding() != Holding::Wanted
            };
            if file.offer.is_used || !self.answers.get(path).is_some_and(is_known) {
                due.extend(path.ancestors());
            }
        }
        let (mut offers, mut links, mut first_names) = (Vec::new(), Vec::new(), HashMap::new());
        for (path, file) in &self.files {
            let first = *first_names.entry(file.id).or_insert(path);
            let is_link = first != path && file.offer.mode & libc::S_IFMT == libc::S_IFREG;
            match due.contains(path.as_path()) {
                true if is_link => links.push((file.offer.clone(), first.clone())),
                true => offers.push(file.offer.clone()),
                false => {}
            }
        }
        // The target compares a directory before anything in it changes.
        let (mut all, files): (Vec<_>, Vec<_>) = offers
            .into_iter()
            .partition(|o| o.mode & libc::S_IFMT == libc::S_IFDIR);
        all.append(&mut self.deleted);
        all.extend(files);
        self.offer(places, all, ask)?;
        let links = links
            .into_iter()
            .map(|(offer, first)| match self.holding(&first) {
                Holding::Same => Offer {
                    link: bytes(&first),
                    space: 0,
                    ..offer
                },
                _ => offer,
            });
        self.offer(places, links.collect(), ask)?;
        ask(Carry {
            ends: true,
            ..Carry::default()
        })
        .map(drop)
    }

    /// All offers come before any contents, so that a target without room refuses early.
    fn offer(&mut self, places: &Places, offers: Vec<Offer>, ask: Ask<'_>) -> Result<(), Failure> {
        let paths = Vec::from_iter(offers.iter().map(|offer| proc::path(&offer.path)));
        let mut batch = Batch::default();
        for offer in offers {
            // The answer has a hash for each chunk.
            batch.bytes += offer.encoded_len() + 8 * chunks(offer.size).count();
            batch.about.push((proc::path(&offer.path), offer.version));
            batch.step.offers.push(offer);
            batch.send_if_full(&mut self.answers, ask)?;
        }
        batch.send(&mut self.answers, ask)?;
        for path in paths {
            let wanted = self
                .answers
                .get_mut(&path)
                .filter(|a| a.1.holding() == Holding::Wanted);
            let (Some((_, got)), Some(listed)) = (wanted, self.files.get(&path)) else {
                continue;
            };
            let Ok(file) = places.find(&path).and_then(|found| found.open(false)) else {
                continue;
            };
            let there = std::mem::take(&mut got.sums)
                .into_iter()
                .chain(std::iter::repeat(0));
            let parts = chunks(listed.offer.size).zip(listed.sums.iter().copied());
            let mut parts = Vec::from_iter(
                parts
                    .zip(there)
                    .filter(|(part, there)| part.1 != *there)
                    .map(|p| p.0),
            );
            parts.extend(parts.is_empty().then_some(((0, 0), 0)));
            let (mut is_unchanged, count) = (true, parts.len());
            for (k, ((offset, length), expected)) in parts.into_iter().enumerate() {
                let mut data = vec![0; length];
                is_unchanged &=
                    file.read_exact_at(&mut data, offset).is_ok() && sum(&data) == expected;
                let chunk = Chunk {
                    path: bytes(&path),
                    offset,
                    holes: holes::find(&file, offset, &data),
                    data,
                    completes: is_unchanged && k + 1 == count,
                };
                batch.bytes += chunk.encoded_len();
                batch.about.push((path.clone(), listed.offer.version));
                batch.step.chunks.push(chunk);
                batch.send_if_full(&mut self.answers, ask)?;
            }
        }
        batch.send(&mut self.answers, ask)
    }

    fn holding(&self, path: &Path) -> Holding {
        self.answers
            .get(path)
            .map_or(Holding::Wanted, |answer| answer.1.holding())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Whether the target has this file, or would get it.
    pub(super) fn has_sent(&self, path: &Path) -> bool {
        self.files.contains_key(path) && self.holding(path) == Holding::Same
    }

    /// Whether a file has changed while it was sent.
    pub(super) fn is_torn(&self) -> bool {
        self.files
            .keys()
            .any(|path| self.holding(path) == Holding::Wanted)
    }

    /// The files that the program uses, each with the inode number of its copy.
    pub(super) fn used(&self) -> impl Iterator<Item = (Id, u64)> {
        let used = self
            .files
            .iter()
            .filter(|(path, file)| file.offer.is_used && self.has_sent(path));
        used.filter_map(|(path, file)| Some((file.id, self.answers.get(path)?.1.ino)))
    }

    /// Their paths.
    pub(super) fn used_paths(&self) -> BTreeSet<PathBuf> {
        let used = self
            .files
            .iter()
            .filter(|(path, file)| file.offer.is_used && self.has_sent(path));
        used.map(|file| file.0.clone()).collect()
    }

    /// A file that the program has mapped for writing, and that the target does not take.
    pub(super) fn indispensable<'a>(
        &'a self,
        own: &'a Usage,
        stands_still: bool,
    ) -> Option<&'a PathBuf> {
        // While the program runs, such a file changes as it is sent.
        let follows = |path: &Path| !stands_still && self.holding(path) == Holding::Wanted;
        let mut all = self.files.iter();
        all.find(|(path, file)| {
            own.shared.contains(&file.id) && !self.has_sent(path) && !follows(path)
        })
        .map(|file| file.0)
        .or_else(|| {
            let is_left =
                |path: &&PathBuf| self.scope != Scope::All && !self.files.contains_key(*path);
            own.open.iter().find(is_left)
        })
    }

    /// What the program loses at this target, but perhaps not at another one. A directory stands for all that is in it.
    pub(super) fn declined(&self) -> impl Iterator<Item = String> {
        let is_first = |path: &&PathBuf| {
            path.parent().is_none_or(|above| {
                !self.files.contains_key(above)
                    || matches!(self.holding(above), Holding::Same | Holding::Newer)
            })
        };
        // On the way out, an earlier program has made a newer file there.
        let undeleted = self.answers.iter().filter(|(_, (version, got))| {
            self.to == self.home && *version == 0 && got.holding() == Holding::Other
        });
        let all = self.files.keys().chain(undeleted.map(|answer| answer.0));
        all.filter(is_first).filter_map(|path| {
            let why = match self.holding(path) {
                Holding::Other if !self.files.contains_key(path) => {
                    format!("it was deleted, but {} keeps its own", self.to)
                }
                Holding::Other => format!("{} has another one", self.to),
                Holding::Impossible => format!("its owner cannot create it on {}", self.to),
                Holding::Same | Holding::Newer | Holding::Wanted => return None,
            };
            Some(format!("{} ({why})", path.display()))
        })
    }

    /// What it loses at any target.
    pub(super) fn losses(&self) -> impl Iterator<Item = String> {
        let stays = self
            .scan
            .stays
            .iter()
            .map(|(path, why)| format!("{} ({why})", path.display()));
        let torn = self
            .files
            .keys()
            .filter(|path| self.holding(path) == Holding::Wanted);
        let torn =
            torn.map(|path| format!("{} (another process keeps changing it)", path.display()));
        stays.chain(torn)
    }

    /// The program has moved. Only a file that `is_safe_at_home`, on the disk, may be removed here.
    pub(super) fn commit(&self, store: &mut Store, is_safe_at_home: bool) {
        for (path, file) in &self.files {
            if matches!(self.holding(path), Holding::Same | Holding::Newer) {
                let history = store.journal.of(path);
                history.delivered_s = history.sent_s;
                history.returned = is_safe_at_home.then_some(file.offer.version);
            }
        }
    }

    /// Removes the copies of counters that are safe at home again. Nobody else used them in the pause.
    pub(super) fn discard_returned(&self, store: &mut Store, places: &Places) {
        store.versions = Versions::default();
        for path in self.used_paths() {
            let copy = store
                .journal
                .paths
                .get(&path)
                .filter(|history| history.is_copy);
            if let Some(version) = copy.and_then(|history| history.returned) {
                store.discard(places, &Usage::default(), &path, Some(version));
            }
        }
    }
}

type Answers = HashMap<PathBuf, (u64, Receipt)>;

/// The next step.
#[derive(Default)]
struct Batch {
    step: Carry,
    /// The path and version for each receipt.
    about: Vec<(PathBuf, u64)>,
    bytes: usize,
}

impl Batch {
    fn send_if_full(&mut self, answers: &mut Answers, ask: Ask<'_>) -> Result<(), Failure> {
        match self.bytes >= CHUNK_BYTES || self.about.len() >= MAX_IN_STEP {
            true => self.send(answers, ask),
            false => Ok(()),
        }
    }

    fn send(&mut self, answers: &mut Answers, ask: Ask<'_>) -> Result<(), Failure> {
        let Self { step, about, .. } = std::mem::take(self);
        if !about.is_empty() {
            let got = about.into_iter().zip(ask(step)?);
            answers.extend(got.map(|((path, version), receipt)| (path, (version, receipt))));
        }
        Ok(())
    }
}
