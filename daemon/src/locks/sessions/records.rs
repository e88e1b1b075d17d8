// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that say which process a lock session is tied to. They are in a directory that is empty after a boot.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use unum_state::Unique;

/// A process of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its number.
    pub pid: u32,
    /// Its start time, in clock ticks since the boot.
    pub started: u64,
}

/// What an earlier run of the daemon has recorded.
#[derive(Debug, Default)]
pub struct Earlier {
    /// Whether it has recorded each session whose client knew of a lock. Earlier releases record none.
    pub is_complete: bool,
    /// The recorded sessions, and the processes that they are tied to.
    pub records: BTreeMap<Unique, Option<Record>>,
}

/// The directory with a file for each session.
#[derive(Debug)]
pub struct Records(Option<PathBuf>);

/// File that exists if all sessions are recorded whose clients know of a lock.
const COMPLETE: &str = "complete";

impl Records {
    /// Opens the directory, and returns what is in it.
    pub fn open(dir: &Path) -> (Self, Earlier) {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        if let Err(e) = made.and_then(|()| check_owner(dir)) {
            let dir = dir.display();
            tracing::warn!("no lock can be acquired: cannot use {dir}: {e}");
            return (Self(None), Earlier::default());
        }
        let files = fs::read_dir(dir).into_iter().flatten().flatten();
        let earlier = Earlier {
            is_complete: dir.join(COMPLETE).exists(),
            records: files.filter_map(|f| read(&f.path())).collect(),
        };
        (Self(Some(dir.to_owned())), earlier)
    }

    /// Notes that all sessions are recorded whose clients know of a lock.
    pub fn complete(&self) {
        let written = self.path(COMPLETE).and_then(|path| fs::write(path, ""));
        if let Err(e) = written {
            tracing::warn!("the next restart keeps locks that nobody needs: {e}");
        }
    }

    /// Writes down a session and the process that it is tied to.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write(&self, session: Unique, process: Option<Record>) -> io::Result<()> {
        let text = process.map(|p| format!("{} {}", p.pid, p.started));
        fs::write(self.path(&session.to_string())?, text.unwrap_or_default())
    }

    /// Deletes the file of a session, if there is one.
    pub fn remove(&self, session: Unique) {
        match self.path(&session.to_string()).and_then(fs::remove_file) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                tracing::warn!("cannot remove the record of a lock session: {e}");
            }
            _ => {}
        }
    }

    fn path(&self, name: &str) -> io::Result<PathBuf> {
        let dir = self.0.as_ref().ok_or(io::ErrorKind::NotFound)?;
        Ok(dir.join(name))
    }
}

/// Checks that only this user can change a directory. Others could make the daemon write to any file.
fn check_owner(dir: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(dir)?;
    let is_own = found.uid() == nix::unistd::geteuid().as_raw();
    if found.is_dir() && is_own && found.mode() & 0o022 == 0 {
        return Ok(());
    }
    Err(io::Error::other("others can change it"))
}

/// Reads a file. If its content makes no sense, the session is tied to no process.
fn read(path: &Path) -> Option<(Unique, Option<Record>)> {
    let session = path.file_name()?.to_str()?.parse().ok()?;
    let text = fs::read_to_string(path).unwrap_or_default();
    let numbers = text.split_once(' ');
    let record = numbers.and_then(|(pid, started)| {
        Some(Record {
            pid: pid.parse().ok()?,
            started: started.parse().ok()?,
        })
    });
    Some((session, record))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_next_run_finds_what_was_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("locks");
        let (records, earlier) = Records::open(&dir);
        assert!(!earlier.is_complete && earlier.records.is_empty());
        let process = Record {
            pid: 7,
            started: 99,
        };
        records.write(Unique(1), Some(process)).unwrap();
        records.write(Unique(2), Some(process)).unwrap();
        records.write(Unique(2), None).unwrap();
        records.write(Unique(3), None).unwrap();
        records.remove(Unique(3));
        records.remove(Unique(3));
        fs::write(dir.join("else"), "").unwrap();
        assert!(!Records::open(&dir).1.is_complete);
        records.complete();
        fs::write(dir.join(Unique(4).to_string()), "7 x").unwrap();
        let (_, earlier) = Records::open(&dir);
        assert!(earlier.is_complete);
        let wanted = [
            (Unique(1), Some(process)),
            (Unique(2), None),
            (Unique(4), None),
        ];
        assert_eq!(earlier.records, wanted.into());
    }

    #[test]
    fn released_files_are_understood() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("complete"), "").unwrap();
        fs::write(dir.path().join("0000000000000000000000000000001f"), "7 99").unwrap();
        let (_, earlier) = Records::open(dir.path());
        let process = earlier.records[&Unique(31)].unwrap();
        assert_eq!(
            (earlier.is_complete, process.pid, process.started),
            (true, 7, 99)
        );
    }

    #[test]
    fn directory_of_others_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let (theirs, link) = (dir.path().join("theirs"), dir.path().join("link"));
        fs::create_dir(&theirs).unwrap();
        fs::set_permissions(&theirs, Permissions::from_mode(0o777)).unwrap();
        std::os::unix::fs::symlink(dir.path(), &link).unwrap();
        for refused in [theirs, link] {
            let (records, _) = Records::open(&refused);
            assert!(records.write(Unique(1), None).is_err());
        }
        assert!(!dir.path().join(Unique(1).to_string()).exists());
    }
}
