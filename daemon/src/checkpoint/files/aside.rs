// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the files that a restart replaces, as `NAME.before-restart`.

use std::{fs, io};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::View;
use crate::checkpoint::error::shown;

/// How many earlier versions of a file are set aside.
const MAX_ASIDE: u32 = 10_000;

/// The files that were set aside for a restart. They get their names back unless that happens.
pub(in crate::checkpoint) struct Aside<'a> {
    pub(super) view: &'a View,
    names: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<'a> Aside<'a> {
    pub(in crate::checkpoint) fn new(view: &'a View) -> Self {
        Self {
            view,
            names: Vec::new(),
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

    pub(in crate::checkpoint) fn keep(&mut self) {
        self.names.clear();
    }
}

impl Drop for Aside<'_> {
    fn drop(&mut self) {
        for (path, now) in &self.names {
            let _ = self
                .view
                .at(path, |path| fs::rename(self.view.place(now), path));
        }
    }
}

/// Gives a file a further name, or a new one where there are no hard links. Returns that name.
pub(super) fn set_aside(view: &View, path: &[u8]) -> io::Result<Vec<u8>> {
    for count in 1..MAX_ASIDE {
        let number = if count == 1 {
            String::new()
        } else {
            format!(".{count}")
        };
        let name = [path, b".before-restart", number.as_bytes()].concat();
        let new = view.place(&name);
        let named = view.at(path, |old| match fs::hard_link(old, &new) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                Ok(renameat_with(CWD, old, CWD, &new, RenameFlags::NOREPLACE)?)
            }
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
