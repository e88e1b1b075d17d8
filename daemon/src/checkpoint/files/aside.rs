// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the files that a restart replaces, as `NAME.before-restart`.

use std::{fs, io};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{JOURNALS, View};
use crate::checkpoint::error::shown;

/// How many earlier versions of a file are set aside.
const MAX_ASIDE: u32 = 10_000;
const ENDING: &[u8] = b".before-restart";

/// Whether a restart has given a file this name.
pub(super) fn is_aside(name: &[u8]) -> bool {
    name.windows(ENDING.len()).any(|part| part == ENDING)
}

fn names_for(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (1..MAX_ASIDE).map(move |count| match count {
        1 => [path, ENDING].concat(),
        _ => [path, ENDING, format!(".{count}").as_bytes()].concat(),
    })
}

/// The inode number and the length of a file.
pub(super) type Stamp = (u64, u64);

pub(super) fn stamp(view: &View, path: &[u8]) -> Option<Stamp> {
    view.status(path).ok().map(|found| (found.ino, found.bytes))
}

/// The files that were set aside for a restart. They get their names back unless that happens.
pub(in crate::checkpoint) struct Aside<'a> {
    pub(super) view: &'a View,
    names: Vec<(Vec<u8>, Vec<u8>)>,
    /// The files that the restart has made under names that were free, with their states.
    made: Vec<(Vec<u8>, Option<Stamp>)>,
}

impl<'a> Aside<'a> {
    pub(in crate::checkpoint) fn new(view: &'a View) -> Self {
        Self {
            view,
            names: Vec::new(),
            made: Vec::new(),
        }
    }

    /// Returns a note about it.
    pub(super) fn add(&mut self, path: &[u8], now: Vec<u8>, is_crossing: bool) -> String {
        let how = if is_crossing {
            "has come along; the file that had its name is"
        } else {
            "has gone back; its later state is in"
        };
        let note = format!("{} {how} {}", shown(path), shown(&now));
        self.names.push((path.to_vec(), now));
        note
    }

    /// The restart has made this file under a name that was free.
    pub(super) fn add_new(&mut self, path: &[u8]) {
        self.made.push((path.to_vec(), stamp(self.view, path)));
    }

    /// Whether the file with this name was set aside.
    pub(super) fn has(&self, path: &[u8]) -> bool {
        self.names.iter().any(|one| one.0 == path)
    }

    /// Renames a database and its journals, so that they still belong together: `db-wal` becomes `db.before-restart-wal`.
    /// Returns notes.
    pub(super) fn add_database(
        &mut self,
        path: &[u8],
        is_crossing: bool,
    ) -> io::Result<Vec<String>> {
        let endings = || std::iter::once(&b""[..]).chain(JOURNALS);
        let is_free = |stem: &Vec<u8>| {
            endings().all(|ending| stamp(self.view, &[stem, ending].concat()).is_none())
        };
        let stem = names_for(path)
            .find(is_free)
            .ok_or(io::ErrorKind::AlreadyExists)?;
        let mut notes = Vec::new();
        for ending in endings() {
            let [old, new] = [path, &stem].map(|name| [name, ending].concat());
            if stamp(self.view, &old).is_some() {
                self.view.rename(&old, &new)?;
                notes.push(self.add(&old, new, is_crossing));
            }
        }
        Ok(notes)
    }

    pub(in crate::checkpoint) fn keep(&mut self) {
        self.names.clear();
        self.made.clear();
    }
}

impl Drop for Aside<'_> {
    fn drop(&mut self) {
        if self.made.is_empty() && self.names.is_empty() {
            return;
        }
        let view = self.view.renewed();
        for (path, made) in &self.made {
            if stamp(&view, path) == *made {
                let _ = view.remove(path);
            }
        }
        for (path, now) in self.names.iter().rev() {
            let _ = view.rename(now, path);
        }
    }
}

/// Gives a file a further name, or a new one where there are no hard links. Returns that name.
pub(super) fn set_aside(view: &View, path: &[u8]) -> io::Result<Vec<u8>> {
    for name in names_for(path) {
        let named = view.between(path, &name, |old, new| match fs::hard_link(&*old, &new) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Ok(renameat_with(
                CWD,
                &*old,
                CWD,
                &new,
                RenameFlags::NOREPLACE,
            )?),
            linked => linked,
        });
        if !named
            .as_ref()
            .is_err_and(|e| e.kind() == io::ErrorKind::AlreadyExists)
        {
            return named.map(|()| name);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}
