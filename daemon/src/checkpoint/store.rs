// SPDX-License-Identifier: MIT OR Apache-2.0

//! The directory with the images of this machine. What touches the disk blocks.
//!
//! ```text
//! ID/head       is replaced last, and so decides whether there is an image
//! ID/head.new   holds the room for the next head of a program that waits, so that it resumes on a full disk
//! ID/index-N    what the pages mean
//! ID/pages      a new version uses only slots that the last one does not
//! ID/connections  what a parked program has behind the gate
//! ID/units      the units and sessions into which a parked program returns
//! ID/SHA256     a hard link to files/SHA256
//! ```
//!
//! The directory may have files of others. A file is deleted only if it has one of these names, and its folder has a valid head or
//! the mode [`OWN_MODE`].

pub(super) mod holes;
mod identity;
pub(super) mod room;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{Context, SHA256};

use self::room::Budget;
use super::error::{Result, declined};
use super::format::{decode_head, encode_head};
use super::lock;
use crate::base::config::{Checkpoints as Settings, Config};
use crate::transport::messages::checkpoint::Head;

pub(super) const HEAD: &str = "head";
const NEXT_HEAD: &str = "head.new";
/// By how much a resume can lengthen a head.
const HEAD_GROWTH_BYTES: usize = 1024;
pub(super) const PAGES: &str = "pages";
pub(super) const CONNECTIONS: &str = "connections";
/// The name of that file when the connections cannot go on any more.
pub(super) const LOST_CONNECTIONS: &str = "connections.lost";
pub(super) const UNITS: &str = "units";
/// Has a file for each image of which a running program lacks pages.
pub(super) const FILLING: &str = "/run/ssid/filling";
const FILES: &str = "files";
/// The sticky bit marks a folder as made by this daemon, from the moment in which it exists.
const OWN_MODE: u32 = 0o1700;

#[derive(Debug, Default)]
struct State {
    /// Whether the last look has found the store at its path.
    is_there: bool,
    heads: BTreeMap<String, Arc<Head>>,
    /// The images that are being worked on, with their users and what was added to them.
    claimed: BTreeMap<String, (u32, u64)>,
}

#[derive(Debug)]
pub(super) struct Store {
    pub(super) settings: Settings,
    /// The directory with what this machine knows of its store. Without it, any directory will do.
    records: Option<PathBuf>,
    looking: Mutex<()>,
    state: Mutex<State>,
    /// All bytes that were written and read, as a sign of progress.
    pub(super) moved_bytes: AtomicU64,
}

/// The sole right to work on an image. What its head does not name is deleted when this is dropped, which blocks.
pub(super) struct Claim {
    pub(super) store: Arc<Store>,
    pub(super) id: String,
    budget: Budget,
    /// Whether this claim has made the folder or removed its head. Not every file system keeps [`OWN_MODE`].
    is_own: AtomicBool,
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|b| [b >> 4, b & 15]);
    digits
        .filter_map(|d| char::from_digit(d.into(), 16))
        .collect()
}

/// Whether this can be the name of an image, or of a file in one.
pub(super) fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

fn is_id(name: &str) -> bool {
    is_name(name)
        && name
            .split_once('-')
            .is_some_and(|(pid, rest)| pid.parse::<u32>().is_ok() && is_hex(rest, 8))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether this daemon gives such a name to a file of an image.
pub(super) fn is_part(name: &str) -> bool {
    [HEAD, PAGES, NEXT_HEAD, "new"].contains(&name)
        || is_hex(name, 64)
        || name
            .strip_prefix("index-")
            .is_some_and(|serial| serial.parse::<u64>().is_ok())
}

/// Whether a running program lacks pages of this image.
pub(super) fn is_filling(id: &str) -> bool {
    Path::new(FILLING).join(id).exists()
}

pub(super) fn index_name(serial: u64) -> String {
    format!("index-{serial}")
}

/// The files of an image, its head last.
pub(super) fn files_of(head: &Head) -> Vec<String> {
    [
        &head.kept[..],
        &[index_name(head.serial), PAGES.to_owned(), HEAD.to_owned()],
    ]
    .concat()
}

fn names_in(directory: &Path) -> Vec<String> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(OWN_MODE)
        .create(path)?;
    path.ancestors()
        .skip(1)
        .take(2)
        .try_for_each(|above| File::open(above)?.sync_all())
}

/// Writes a file, into the blocks that it has already.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64).map(|()| file)
}

/// Replaces a file durably.
fn replace(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let new = directory.join(format!("{name}.new"));
    overwrite(&new, bytes)?.sync_all()?;
    fs::rename(new, directory.join(name))?;
    File::open(directory)?.sync_all()
}

/// Passes all of `from` to `each`. Returns its SHA-256.
pub(super) fn sha256(
    mut from: impl Read,
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<String> {
    let (mut sum, mut buffer) = (Context::new(&SHA256), vec![0; 256 << 10]);
    while let bytes @ 1.. = from.read(&mut buffer)? {
        sum.update(&buffer[..bytes]);
        each(&buffer[..bytes])?;
    }
    Ok(hex(sum.finish().as_ref()))
}

impl Store {
    /// The store of this machine. It has no images until it is there.
    pub(super) fn of_machine(config: &Config) -> Arc<Self> {
        // Unlike the rest of the state, this directory outlasts a join and a leave.
        let records = config.state.join("history");
        Self::with_records(config.checkpoints.clone(), Some(records))
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(super) fn open(settings: Settings) -> Arc<Self> {
        Self::with_records(settings, None)
    }

    fn with_records(settings: Settings, records: Option<PathBuf>) -> Arc<Self> {
        let this = Arc::new(Self {
            settings,
            records,
            looking: Mutex::default(),
            state: Mutex::default(),
            moved_bytes: AtomicU64::default(),
        });
        drop(this.must_be_there());
        this
    }

    /// An image whose head is not understood is listed for administrators, and left alone.
    fn read_heads(&self) -> BTreeMap<String, Arc<Head>> {
        let (settings, mut heads) = (&self.settings, BTreeMap::new());
        for id in names_in(&settings.directory)
            .into_iter()
            .filter(|name| is_id(name))
        {
            let read = fs::read(settings.directory.join(&id).join(HEAD));
            if !read
                .as_ref()
                .is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
            {
                let head = read
                    .map_err(Into::into)
                    .and_then(|bytes| decode_head(&bytes))
                    .unwrap_or_else(|e| Head {
                        pid: id
                            .split('-')
                            .next()
                            .and_then(|pid| pid.parse().ok())
                            .unwrap_or(0),
                        trouble: e.0.to_string(),
                        ..Head::default()
                    });
                heads.insert(id.clone(), Arc::new(Head { id, ..head }));
            }
        }
        heads
    }

    /// Deletes what an interrupted run has left.
    pub(super) fn sweep(self: &Arc<Self>) {
        for id in self.names("") {
            drop(self.claim(&id, 0, false));
        }
    }

    pub(super) fn names(&self, prefix: &str) -> Vec<String> {
        let mut all = names_in(&self.settings.directory);
        all.retain(|name| self.is_there() && name.starts_with(prefix) && is_name(name));
        all
    }

    pub(super) fn heads(&self) -> Vec<Arc<Head>> {
        lock(&self.state).heads.values().cloned().collect()
    }

    pub(super) fn head(&self, id: &str) -> Option<Arc<Head>> {
        lock(&self.state).heads.get(id).cloned()
    }

    pub(super) fn is_claimed(&self, id: &str) -> bool {
        lock(&self.state).claimed.contains_key(id)
    }

    /// A small file beside the images.
    pub(super) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.must_have_appeared()?;
        fs::read(self.settings.directory.join(name))
    }

    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.look(true)?;
        make_directory(&self.settings.directory)?;
        replace(&self.settings.directory, name, bytes)
    }

    /// Does not block.
    pub(super) fn claim(self: &Arc<Self>, id: &str, uid: u32, is_limited: bool) -> Result<Claim> {
        let mut state = lock(&self.state);
        if !is_id(id) || state.claimed.contains_key(id) {
            return Err(declined(
                "image-busy",
                format!("image {id} is being written or read: try again"),
            ));
        }
        state.claimed.insert(id.to_owned(), (uid, 0));
        Ok(Claim {
            store: Arc::clone(self),
            id: id.to_owned(),
            budget: Budget::new(uid, is_limited),
            is_own: AtomicBool::default(),
        })
    }
}

impl Claim {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.store.settings.directory.join(&self.id).join(name)
    }

    pub(super) fn make_directory(&self) -> Result<()> {
        self.store.look(true)?;
        if self.path("").exists() {
            return Ok(());
        }
        self.must_be_among_few()?;
        self.is_own.store(true, Relaxed);
        Ok(make_directory(&self.path(""))?)
    }

    /// Whether this image or another one of its user has the file with this SHA-256.
    pub(super) fn has_right_to(&self, name: &str) -> bool {
        let state = lock(&self.store.state);
        let uid = state.claimed.get(&self.id).map(|claim| claim.0);
        let has_it = |head: &Arc<Head>| {
            Some(head.uid) == uid
                && head
                    .kept
                    .binary_search_by(|kept| kept.as_str().cmp(name))
                    .is_ok()
        };
        let is_known = state.heads.values().any(has_it);
        drop(state);
        is_known || self.path(name).exists()
    }

    /// Adds the file with this SHA-256, from `contents` unless the store has it. Returns false if those differ.
    pub(super) fn keep(&self, name: &str, contents: impl Read) -> Result<bool> {
        let (own, common) = (
            self.path(name),
            self.store.settings.directory.join(FILES).join(name),
        );
        Ok(own.exists() || fs::hard_link(common, &own).is_ok() || self.add(name, contents)?)
    }

    /// The same, but always from `contents`.
    pub(super) fn add(&self, name: &str, contents: impl Read) -> Result<bool> {
        let files = self.store.settings.directory.join(FILES);
        let (own, common, new) = (self.path(name), files.join(name), self.path("new"));
        let mut file = File::create(&new)?;
        let found = sha256(contents, |part| {
            self.grow(part.len() as u64)?;
            self.store.moved_bytes.fetch_add(part.len() as u64, Relaxed);
            Ok(file.write_all(part)?)
        })?;
        if found == name {
            file.sync_data()?;
            fs::rename(new, &own)?;
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(files)?;
            // Another image may have been faster.
            let _ = fs::hard_link(own, common);
        }
        Ok(found == name)
    }

    /// Replaces a small file of the image durably.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        Ok(replace(&self.path(""), name, bytes)?)
    }

    /// The image is complete, so only the size in its head counts from now on.
    pub(super) fn complete(&self) {
        let mut state = lock(&self.store.state);
        state
            .claimed
            .entry(self.id.clone())
            .and_modify(|claim| claim.1 = 0);
    }

    /// From now on this is the image, also after a power cut.
    pub(super) fn publish(&self, mut head: Head) -> Result<Arc<Head>> {
        let sizes = files_of(&head)
            .into_iter()
            .filter_map(|name| Some(self.path(&name).metadata().ok()?.len()));
        let bytes = sizes.sum::<u64>().saturating_sub(head.hole_bytes);
        (head.bytes, head.id) = (bytes, self.id.clone());
        let encoded = encode_head(&head);
        replace(&self.path(""), HEAD, &encoded)?;
        if head.is_once() {
            let room = vec![0xff; encoded.len() + HEAD_GROWTH_BYTES];
            let _ = overwrite(&self.path(NEXT_HEAD), &room);
        }
        let head = Arc::new(head);
        lock(&self.store.state)
            .heads
            .insert(self.id.clone(), Arc::clone(&head));
        Ok(head)
    }

    pub(super) fn amend(&self, change: impl FnOnce(&mut Head)) -> Result<Arc<Head>> {
        let mut head = decode_head(&fs::read(self.path(HEAD))?)?;
        change(&mut head);
        self.publish(head)
    }

    pub(super) fn remove(&self) -> Result<()> {
        self.store.must_be_there()?;
        if is_filling(&self.id) {
            let text = "its program still reads its memory from this image: try again";
            return Err(declined("image-busy", text));
        }
        // The folders of release 0.3.0 have no mark but their head.
        let _ = fs::set_permissions(self.path(""), fs::Permissions::from_mode(OWN_MODE));
        crate::base::files::remove(&self.path(HEAD))?;
        self.is_own.store(true, Relaxed);
        lock(&self.store.state).heads.remove(&self.id);
        Ok(File::open(self.path("")).map_or(Ok(()), |directory| directory.sync_all())?)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let is_own = self.is_own.load(Relaxed)
            || self
                .path("")
                .metadata()
                .is_ok_and(|folder| folder.mode() & 0o1777 == OWN_MODE);
        // The disk counts: a new head may be there although its sync has failed.
        let needed = match fs::read(self.path(HEAD)) {
            Ok(bytes) => decode_head(&bytes).ok().map(|head| {
                let kept = [CONNECTIONS, LOST_CONNECTIONS, UNITS].into_iter();
                let kept = kept.chain(head.is_once().then_some(NEXT_HEAD));
                let kept = kept.map(str::to_owned);
                files_of(&head).into_iter().chain(kept).collect()
            }),
            Err(e) => (e.kind() == io::ErrorKind::NotFound && is_own).then(BTreeSet::new),
        };
        // No archive may bring these files.
        let is_written = |name: &str| {
            is_part(name)
                || [
                    CONNECTIONS,
                    LOST_CONNECTIONS,
                    "connections.new",
                    UNITS,
                    "units.new",
                ]
                .contains(&name)
        };
        for name in names_in(&self.path("")).iter().filter(|name| {
            is_written(name) && needed.as_ref().is_some_and(|all| !all.contains(*name))
        }) {
            let _ = fs::remove_file(self.path(name));
            let common = self.store.settings.directory.join(FILES).join(name);
            if common.metadata().is_ok_and(|file| file.nlink() == 1) {
                let _ = fs::remove_file(common);
            }
        }
        if is_own {
            let _ = fs::remove_dir(self.path(""));
        }
        lock(&self.store.state).claimed.remove(&self.id);
    }
}
