// SPDX-License-Identifier: MIT OR Apache-2.0

//! Compares the temporary files of an image with what has their names now, and restores them. It deletes nothing.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use ssi::proto::local_files::{PLACES, RUNTIME, is_local as is_temporary};

use super::draft::{Draft, Fault, complete, is_full};
use super::origins::Origins;
use super::plan::Occasion;
use super::sparse::each_part;
use super::{JOURNALS, View, database_of, is_accepted};
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::{Detail, Part, Saved};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::process::proc;
use crate::worker::Status;

/// How many notes an answer has, and how many the log gets.
const MAX_NOTES: usize = 32;
const MAX_LOGGED: usize = 1000;

/// What is to be restored, and how.
pub(in crate::checkpoint) struct Wish<'a> {
    /// Which files are restored. Of the others, only the owner is checked.
    pub covers: &'a dyn Fn(&Path) -> bool,
    /// Whether these files have not been here since the boot, so that nobody can have changed them.
    pub is_other_boot: bool,
    /// Whether the files are covered, too, that logind has removed at a logout. A running program would have prevented that.
    pub undoes_logout: bool,
    /// The open files and the directories of the program. They are always covered, and so is all in such a directory that had vanished.
    pub needed: &'a [&'a [u8]],
    /// The paths at and below which the user does without his files.
    pub accepted: &'a [String],
}

/// What has happened, for people.
#[derive(Default)]
pub(in crate::checkpoint) struct Restored {
    pub notes: Vec<String>,
    /// The note about the first file that only the image has.
    pub missing: Option<String>,
}

struct Restoring<'a> {
    view: &'a View,
    image: &'a Reader<'a>,
    wish: &'a Wish<'a>,
    /// [`Wish::needed`], and the directories above.
    needed: HashSet<PathBuf>,
    /// Those of these directories that had vanished. What was in them comes back, too.
    remade: HashSet<PathBuf>,
    /// When the runtime directory of the user was made, since 1970, or 0.
    login_ms: u64,
    origins: Origins,
    /// The names that were not restored. Nothing is made below them.
    failed: HashSet<PathBuf>,
    /// The files of which the saved version is known to be here.
    verified: HashSet<&'a [u8]>,
    /// The new directories, which get their permissions last.
    directories: Vec<&'a Saved>,
    /// The read-only directories that are here already, as after the resume of another user.
    read_only: HashMap<PathBuf, &'a Saved>,
    /// The directories that admit more users than the saved ones, each with the mode that it gets before a file is put into it.
    too_open: HashMap<PathBuf, (&'a Saved, u32)>,
    notes: Vec<String>,
    /// The notes about files that had vanished, which matter least.
    returned: Vec<String>,
}

fn is_other_user(view: &View, one: &Saved, there: &Status) -> bool {
    // A boot makes common directories, such as /tmp/.X11-unix. A program may have written to a file of root, whose owner release
    // 0.3.0 did not save.
    let may_be_of_root = match one.kind() {
        libc::S_IFDIR => there.is_dir() && one.mode & 0o002 != 0,
        _ => there.is_file() && one.uid.is_none(),
    };
    let owner = there.uid;
    !(owner == view.worker.user.uid || Some(owner) == one.uid || owner == 0 && may_be_of_root)
}

impl<'a> Restoring<'a> {
    fn stat(&self, path: &[u8]) -> Option<Status> {
        self.view.status(path).ok()
    }

    fn has_failed(&self, path: &[u8]) -> bool {
        proc::path(path)
            .ancestors()
            .any(|above| self.failed.contains(above))
    }

    /// A journal would corrupt every version of its database but the one that was saved with it.
    fn is_stray_journal(&self, one: &Saved) -> bool {
        database_of(&one.path).is_some_and(|path| {
            !self.verified.contains(path) && self.stat(path).is_some_and(|there| there.is_file())
        })
    }

    /// Such a file comes back only once.
    fn is_lost_in_logout(&self, one: &Saved) -> bool {
        let path = proc::path(&one.path);
        self.wish.undoes_logout
            && self.login_ms > one.version_ms()
            && (path.starts_with(RUNTIME) || path.starts_with("/dev/shm"))
            && self.origins.saved_ms(&one.path, one.modified_ns).is_none()
    }

    fn note(&mut self, one: &Saved, what: &str) {
        self.notes.push(format!("{} {what}", shown(&one.path)));
    }

    fn note_unless_exact(&mut self, one: &Saved, is_exact: bool) {
        if !is_exact {
            self.note(
                one,
                "has lost its group, ACL or attributes, and admits fewer users",
            );
        }
    }

    /// Compares contents, because a store through a mapping may change no time.
    fn is_same(&self, number: u32, one: &Saved, there: &Status) -> Result<bool> {
        if there.mode & libc::S_IFMT != one.kind() {
            return Ok(false);
        }
        if there.is_symlink() {
            let target = self.view.read_link(&one.path);
            return Ok(target.is_ok_and(|target| target == proc::path(&one.link)));
        }
        if !one.has_contents() {
            let is_linked = || {
                self.stat(&one.link)
                    .is_some_and(|first| first.ino == there.ino)
            };
            return Ok(!there.is_file() || is_linked());
        }
        let file = self.view.look(&one.path).ok().and_then(|found| found.1);
        let Some(file) = file.filter(|_| there.bytes == one.bytes) else {
            return Ok(false);
        };
        let nonzero = |data: &[u8]| data.iter().filter(|b| **b != 0).count();
        let mut buffer = Vec::new();
        let (mut in_image, mut in_file) = (0, 0);
        for entry in self.image.parts(Part::Saved, number, 0) {
            let entry = entry?;
            let saved = self.image.data(&entry, &mut buffer)?;
            if !file
                .read(entry.offset, saved.len())
                .is_ok_and(|present| present == saved)
            {
                return Ok(false);
            }
            in_image += nonzero(saved);
        }
        // The file may have data where the image has holes.
        let read = each_part(&one.path, &file, one.bytes, |_, part| {
            in_file += nonzero(part);
            Ok(())
        });
        Ok(read.is_ok() && in_file == in_image)
    }

    /// Others must not get at a file that its directory has hidden from them.
    fn close_above(&mut self, one: &Saved) -> io::Result<()> {
        for above in proc::path(&one.path).ancestors() {
            if let Some(&(directory, mode)) = self.too_open.get(above) {
                self.view.set_mode(&directory.path, mode)?;
                self.too_open.remove(above);
                self.note(
                    directory,
                    "admitted more users than when it was saved, and no longer does",
                );
            }
        }
        Ok(())
    }

    fn draft(&mut self, number: u32, one: &Saved) -> std::result::Result<Draft<'a>, Fault> {
        if one.kind() == libc::S_IFREG && !one.has_contents() && self.has_failed(&one.link) {
            return Err(io::Error::other("its other name is missing").into());
        }
        self.close_above(one)?;
        let draft = Draft::of(self.view, self.image, number)?;
        self.note_unless_exact(one, draft.is_exact);
        Ok(draft)
    }

    /// Leaves the name of a saved file as it is. Unless its user has himself overwritten the saved version, that gets another name.
    fn give_way(
        &mut self,
        number: u32,
        one: &'a Saved,
        is_overwritten: bool,
    ) -> std::result::Result<(), Fault> {
        if is_overwritten {
            self.note(one, "has changed since it was saved, and stays as it is");
            return Ok(());
        }
        // A further attempt finds the copy of the first.
        let name = [
            &one.path[..],
            format!(".saved-{}", one.version_ms()).as_bytes(),
        ]
        .concat();
        if self
            .stat(&name)
            .is_none_or(|copy| copy.uid != self.view.worker.user.uid)
        {
            self.draft(number, one)?.name(&name)?;
        }
        self.note(
            one,
            &format!(
                "stays as it is; the version in the image is now {}",
                shown(&name)
            ),
        );
        Ok(())
    }

    fn create(&mut self, number: u32, one: &'a Saved) -> std::result::Result<(), Fault> {
        if let Some(above) = proc::path(&one.path).parent()
            && let Some(directory) = self.read_only.remove(above)
        {
            self.view
                .set_mode(&directory.path, directory.mode | 0o700)?;
            self.directories.push(directory);
        }
        if one.kind() == libc::S_IFDIR {
            self.close_above(one)?;
            self.view.create_directory(&one.path)?;
            self.directories.push(one);
            if let Some(new) = self.stat(&one.path).filter(|_| !self.wish.is_other_boot) {
                for time_ns in [new.born_ns.cast_signed(), one.modified_ns] {
                    self.origins.add(&one.path, time_ns, one.version_ms());
                }
            }
        } else if self.is_stray_journal(one) {
            return self.give_way(number, one, !self.wish.is_other_boot);
        } else {
            self.draft(number, one)?.name(&one.path)?;
            self.verified.insert(&one.path);
            self.origins
                .add(&one.path, one.modified_ns, one.version_ms());
        }
        if !self.wish.is_other_boot {
            self.returned
                .push(format!("{} had vanished, and is back", shown(&one.path)));
        }
        Ok(())
    }

    fn put(&mut self, number: u32, one: &'a Saved) -> std::result::Result<(), Fault> {
        let path = proc::path(&one.path);
        let there = self.stat(&one.path);
        if there
            .as_ref()
            .is_some_and(|there| is_other_user(self.view, one, there))
        {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists).into());
        }
        let is_needed = self.needed.contains(&path);
        let is_in_remade = path.ancestors().any(|above| self.remade.contains(above));
        if !is_needed && !is_in_remade && !self.is_lost_in_logout(one) && !(self.wish.covers)(&path)
        {
            return Ok(());
        }
        // An earlier attempt may have made the directory, and then failed.
        let is_ours = |there: &Status| {
            self.origins
                .saved_ms(&one.path, there.born_ns.cast_signed())
                == Some(one.version_ms())
        };
        if is_needed && one.kind() == libc::S_IFDIR && there.as_ref().is_none_or(is_ours) {
            self.remade.insert(path.clone());
        }
        let Some(there) = there else {
            return self.create(number, one);
        };
        if one.kind() == libc::S_IFDIR {
            if !there.is_dir() {
                return Err(io::Error::from(io::ErrorKind::NotADirectory).into());
            }
            if there.mode == one.mode && one.mode & 0o200 == 0 {
                self.read_only.insert(path.clone(), one);
            }
            let more = there.mode & !one.mode & 0o077;
            if more != 0 && self.wish.is_other_boot {
                self.too_open.insert(path, (one, there.mode & !more));
            }
            return Ok(());
        }
        let restored_ms = self.origins.saved_ms(&one.path, there.modified_ns);
        let is_older = restored_ms.is_some_and(|ms| ms < one.version_ms());
        // The rules for open files judge one that has changed.
        if is_needed && !is_older {
            if there.modified_ns == one.modified_ns || self.is_same(number, one, &there)? {
                self.verified.insert(&one.path);
            }
            return Ok(());
        }
        if self.is_same(number, one, &there)? {
            self.verified.insert(&one.path);
            if is_older {
                self.origins
                    .add(&one.path, there.modified_ns, one.version_ms());
            }
            return Ok(());
        }
        if !is_older {
            return self.give_way(
                number,
                one,
                !self.wish.is_other_boot && restored_ms.is_none(),
            );
        }
        self.supersede(number, one)
    }

    /// Replaces what an earlier image has restored.
    fn supersede(&mut self, number: u32, one: &'a Saved) -> std::result::Result<(), Fault> {
        let has_journal = |end: &&[u8]| self.stat(&[&one.path[..], end].concat()).is_some();
        if JOURNALS.iter().any(has_journal) || self.is_stray_journal(one) {
            return self.give_way(number, one, false);
        }
        if let Some(old) = self.draft(number, one)?.replace(&one.path)? {
            self.note(
                one,
                &format!(
                    "had come from an earlier image; that version is now {}",
                    shown(&old)
                ),
            );
        }
        self.verified.insert(&one.path);
        self.origins
            .add(&one.path, one.modified_ns, one.version_ms());
        Ok(())
    }

    /// Returns a note if the program may run without a file that could not be restored.
    fn judge(&self, one: &Saved, e: &io::Error) -> Result<String> {
        let path = proc::path(&one.path);
        let rival = self
            .stat(&one.path)
            .filter(|there| is_other_user(self.view, one, there));
        let why = match &rival {
            Some(there) => format!(
                "it belongs to another user now: user {} or an administrator has to remove it",
                there.uid
            ),
            None if is_full(e) => format!("{e}: make room for it"),
            None => e.to_string(),
        };
        if self.needed.contains(&path) {
            return Err(about_file(&one.path, why));
        }
        let name = shown(&one.path);
        if (rival.is_some() || is_full(e)) && !is_accepted(self.wish.accepted, &path) {
            let advice = format!("{why}; if the program never uses that name, add --accept {name}");
            return Err(about_file(&one.path, advice));
        }
        Ok(format!("{name} could not be restored ({why})"))
    }

    /// Completes the directories, and returns the notes.
    fn finish(mut self) -> Vec<String> {
        let view = self.view.renewed();
        while let Some(one) = self.directories.pop() {
            let is_exact = complete(&view, &one.path, one).unwrap_or(false);
            self.note_unless_exact(one, is_exact);
        }
        let uid = self.view.worker.user.uid;
        if let Err(e) = self.origins.write() {
            tracing::warn!(uid, "cannot note which temporary files were restored: {e}");
        }
        let mut notes = self.notes;
        notes.append(&mut self.returned);
        for note in notes.iter().take(MAX_LOGGED) {
            tracing::info!(uid, "{note}");
        }
        let more = notes.len().saturating_sub(MAX_NOTES);
        notes.truncate(MAX_NOTES);
        notes.extend(
            (more > 0)
                .then(|| format!("{more} more notes about temporary files: see the log of ssid")),
        );
        notes
    }
}

/// Fails if another user has one of the names, or there is no room. The other files are restored even then, so that nobody can take
/// their names.
pub(in crate::checkpoint) fn restore(
    view: &View,
    image: &Reader<'_>,
    wish: &Wish<'_>,
) -> Result<Restored> {
    let needed: Vec<_> = wish.needed.iter().map(|path| proc::path(path)).collect();
    let runtime = view.status(format!("{RUNTIME}/{}", view.worker.user.uid).as_bytes());
    let mut work = Restoring {
        view,
        image,
        wish,
        needed: needed
            .iter()
            .flat_map(|path| path.ancestors())
            .map(Path::to_owned)
            .collect(),
        remade: HashSet::new(),
        login_ms: runtime.map_or(0, |found| found.born_ns / 1_000_000),
        origins: Origins::of(view.worker.user.uid),
        failed: HashSet::new(),
        verified: HashSet::new(),
        directories: Vec::new(),
        read_only: HashMap::new(),
        too_open: HashMap::new(),
        notes: Vec::new(),
        returned: Vec::new(),
    };
    let kinds = [libc::S_IFDIR, libc::S_IFREG, libc::S_IFLNK, libc::S_IFIFO];
    let mut all: Vec<_> = (0..)
        .zip(&image.detail.saved)
        .filter(|(_, one)| is_temporary(&one.path) && kinds.contains(&one.kind()))
        .collect();
    // The names that every user could take come early, and hard links after their files.
    all.sort_by_cached_key(|&(_, one)| {
        let path = proc::path(&one.path);
        let is_exposed = PLACES
            .iter()
            .any(|place| path.parent() == Some(Path::new(place)));
        let is_link = one.kind() == libc::S_IFREG && !one.has_contents();
        (is_link, !is_exposed, one.kind() != libc::S_IFDIR, &one.path)
    });
    let (mut missing, mut refusal) = (None, None);
    for (path, e) in super::common::restore(view, image, wish.accepted) {
        work.failed.insert(path);
        refusal = refusal.or(Some(e));
    }
    for (number, one) in all {
        if work.has_failed(&one.path) || view.worker.must_be_alive().is_err() {
            continue;
        }
        let done = match work.put(number, one) {
            // Another restart of the same user may just have made it.
            Err(Fault::File(e)) if e.kind() == io::ErrorKind::AlreadyExists => {
                work.put(number, one)
            }
            done => done,
        };
        let judged = match done {
            Ok(()) => continue,
            Err(Fault::File(e)) => work.judge(one, &e),
            Err(Fault::Other(e)) => Err(e),
        };
        work.failed.insert(proc::path(&one.path));
        match judged {
            Ok(note) => {
                missing.get_or_insert_with(|| note.clone());
                work.notes.push(note);
            }
            Err(e) => refusal = refusal.or(Some(e)),
        }
    }
    let notes = work.finish();
    view.trust(refusal.map_or(Ok(Restored { notes, missing }), Err))
}

/// What a program has mapped, watched, bound, or open without a name, and the directories above.
pub(in crate::checkpoint) fn used_by(detail: &Detail, summary: &Summary) -> HashSet<PathBuf> {
    let request = &detail.request;
    let mapped = request.files.iter().map(|file| &file.path);
    let bound = request.needs.iter().flat_map(|needs| &needs.listeners);
    let all = mapped
        .chain(bound)
        .chain(&summary.watched)
        .chain(&summary.nameless);
    let all = Vec::from_iter(
        all.chain(summary.directories.keys())
            .map(|path| proc::path(path)),
    );
    all.iter()
        .flat_map(|path| path.ancestors())
        .map(Path::to_owned)
        .collect()
}

/// Restores the temporary files in the image of a program, but for those that are `reserved`. Returns notes. See [`Wish`] for `needed`.
pub(super) fn put_missing(
    view: &View,
    image: &Reader<'_>,
    summary: &Summary,
    at: &Occasion,
    needed: &[&[u8]],
    reserved: &HashSet<Vec<u8>>,
) -> Result<Vec<String>> {
    let store = &image.claim.store;
    // The files of a parked program have come from a later image, and other programs may have removed some since.
    let files = store
        .head(&image.claim.id)
        .and_then(|head| store.head(&head.files));
    // Those in the private directories of a unit are only here, and each start of the unit empties these.
    let private = view.layout.private_places();
    let used = used_by(&image.detail, summary);
    let wish = Wish {
        covers: &|path| {
            (files.is_none() && (at.restores_all() || used.contains(path))
                || private.iter().any(|place| path.starts_with(place)))
                && !reserved.contains(path.as_os_str().as_encoded_bytes())
        },
        is_other_boot: at.is_other_boot || !private.is_empty(),
        undoes_logout: files.is_none() && !at.restores_all(),
        needed,
        accepted: &at.accepted,
    };
    Ok(restore(view, image, &wish)?.notes)
}
