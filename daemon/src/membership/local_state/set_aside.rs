// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps state that this machine no longer uses, or that this `ssid` cannot use, in a directory beside. Only the
//! administrator deletes such directories.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{Error, JOIN_ATTEMPT, LOCAL_NODE, MACHINE, Store, failed};

/// Names of the directories begin with this.
const PREFIX: &str = "set-aside-";
/// The directory that is being filled.
const UNFINISHED: &str = "set-aside.new";
/// Maximum number of directories. Attempts that fail again and again must not fill the disk.
const MAX_DIRECTORIES: usize = 16;

#[cfg(test)]
thread_local! {
    /// Number of files that can still be moved before the power fails.
    pub(super) static POWER: std::cell::Cell<Option<u32>> = const { std::cell::Cell::new(None) };
}

/// Waits until the names in a directory are on the disk.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Moves a file or directory durably. Does nothing if there is none, so it can be repeated after a power failure.
pub(super) fn shift(from: &Path, to: &Path) -> Result<(), Error> {
    let moved = || -> io::Result<()> {
        #[cfg(test)]
        if let Some(left) = POWER.get() {
            let left = left.checked_sub(1);
            POWER.set(left);
            left.ok_or_else(|| io::Error::other("no power"))?;
        }
        match fs::rename(from, to) {
            Err(e) if e.kind() == ErrorKind::NotFound && !from.exists() => return Ok(()),
            moved => moved?,
        }
        for dir in [to.parent(), from.parent()].into_iter().flatten() {
            sync_dir(dir)?;
        }
        Ok(())
    };
    moved().map_err(failed("move", from))
}

impl Store {
    /// Paths of all files and directories that belong to the state of a node, or whose purpose is unknown.
    pub(super) fn state_files(&self) -> Result<Vec<PathBuf>, Error> {
        let read = || -> io::Result<Vec<PathBuf>> {
            let mut paths = Vec::new();
            for entry in fs::read_dir(&self.dir)? {
                paths.push(entry?.path());
            }
            // Without the identity, nobody takes what is left for the whole state of a node.
            paths.sort_by_key(|path| (!path.ends_with(LOCAL_NODE), path.clone()));
            Ok(paths)
        };
        let paths = match read() {
            Err(e) if e.kind() == ErrorKind::NotFound => Vec::new(),
            paths => paths.map_err(failed("read", &self.dir))?,
        };
        // A pending attempt to join is no state of a node, unless it is damaged.
        let attempt = match self.last_join_attempt() {
            Ok(_) => JOIN_ATTEMPT,
            Err(_) => "",
        };
        let is_state = |path: &PathBuf| {
            let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
            let known = [
                attempt,
                MACHINE,
                UNFINISHED,
                "history",
                "images",
                "lost+found",
            ];
            !(known.contains(&name)
                || known.contains(&name.trim_end_matches(".new"))
                || name.starts_with(PREFIX)
                || self.others.iter().any(|other| other.starts_with(path)))
        };
        Ok(paths.into_iter().filter(is_state).collect())
    }

    /// Checks that there is room for another directory.
    ///
    /// # Errors
    /// [`Error::TooManySetAside`].
    pub fn may_set_aside(&self) -> Result<(), Error> {
        let entries = fs::read_dir(&self.dir).map_err(failed("read", &self.dir))?;
        let names = entries.flatten().map(|entry| entry.file_name());
        let count = names
            .filter(|name| name.to_string_lossy().starts_with(PREFIX))
            .count();
        match count < MAX_DIRECTORIES {
            true => Ok(()),
            false => Err(Error::TooManySetAside(
                self.dir.join(PREFIX.to_owned() + "*"),
            )),
        }
    }

    /// A path for a new directory, which has the present time in its name.
    pub(super) fn new_set_aside(&self) -> PathBuf {
        let now = OffsetDateTime::now_utc()
            .format(&Rfc3339)
            .unwrap_or_default();
        // Up to the seconds, without colons, which other programs take for the end of a host name.
        let time: String = now.chars().take(19).filter(|c| *c != ':').collect();
        let name = format!("{PREFIX}{time}");
        let mut path = self.dir.join(&name);
        let mut number = 1;
        while path.exists() {
            number += 1;
            path = self.dir.join(format!("{name}-{number}"));
        }
        path
    }

    /// Moves all state of a node into a new directory, and returns its path. `None` if there is no state. After a power
    /// failure, the next call completes the directory.
    ///
    /// # Errors
    /// When files cannot be moved, or there are too many such directories.
    pub fn set_aside(&self) -> Result<Option<PathBuf>, Error> {
        let unfinished = self.dir.join(UNFINISHED);
        let files = self.state_files()?;
        if files.is_empty() && !unfinished.exists() {
            return Ok(None);
        }
        self.may_set_aside()?;
        match DirBuilder::new().mode(0o700).create(&unfinished) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => {
                return Err(failed("make", &unfinished)(e));
            }
            _ => {}
        }
        // A pending attempt to join is repeated with its key, unless another machine has made it.
        let of_another = self.is_of_another_machine()?;
        let attempt = [JOIN_ATTEMPT, MACHINE].map(|name| self.dir.join(name));
        for path in files.iter().chain(attempt.iter().filter(|_| of_another)) {
            shift(path, &unfinished.join(path.file_name().unwrap_or_default()))?;
        }
        let path = self.new_set_aside();
        shift(&unfinished, &path)?;
        Ok(Some(path))
    }
}
