// SPDX-License-Identifier: MIT OR Apache-2.0

//! Converts a state directory of format 1. There the identity of the node is in `seat.json`, and [`unum_raft::format1`]
//! says what is different in the replicated state.
//!
//! The converted files are written into a directory of their own, which gets its final name when it is complete. From
//! then on its files are moved to their places, which can be continued after a power failure. The old files are kept as
//! if they had been [set aside](super::set_aside).

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use unum_raft::format1::Converted;

use super::set_aside::{shift, sync_dir};
use super::{CA, Error, JOIN_ATTEMPT, LOCAL_NODE, LocalNode, NODE, RAFT_DIR, SEAL, Store, failed};
use crate::pki::Credentials;

/// Identity of the node in format 1. Its content is that of [`LOCAL_NODE`].
pub(super) const FORMAT1_NODE: &str = "seat.json";
/// The complete result of a conversion.
const CONVERTED: &str = "converted";
/// The result while it is written.
const UNFINISHED: &str = "converted.new";
/// The new files in it.
const NEW: &str = "new";
/// The old files in it.
const OLD: &str = "old";

impl Store {
    /// Whether the directory has format 1, or its conversion was interrupted.
    pub fn has_format1(&self) -> bool {
        let exists = |name| self.dir.join(name).exists();
        // The configured directory may have somebody else's folder of that name.
        (exists(NODE) && self.dir.join(CONVERTED).join(NEW).exists())
            || (exists(FORMAT1_NODE) && !exists(LOCAL_NODE))
    }

    /// The node that the machine will be after the conversion. Changes nothing.
    pub(super) fn preview(&self) -> Result<Option<(LocalNode, Credentials)>, Error> {
        let complete = self.dir.join(CONVERTED);
        if !complete.exists() {
            return Ok(Some((self.read_format1()?.0, self.credentials()?)));
        }
        let new = Store {
            dir: complete.join(NEW),
            ..self.clone()
        };
        let local_node = new.parse(LOCAL_NODE)?.or(self.parse(LOCAL_NODE)?);
        let credentials = self.credentials()?;
        Ok(local_node.map(|local_node| (local_node, credentials)))
    }

    /// The identity in a directory of format 1, and its replicated state after the conversion.
    fn read_format1(&self) -> Result<(LocalNode, Converted), Error> {
        let local_node: LocalNode = self.parse(FORMAT1_NODE)?.ok_or_else(|| {
            failed("read", &self.dir.join(FORMAT1_NODE))(ErrorKind::NotFound.into())
        })?;
        self.credentials()?;
        let converted = Converted::read(&self.raft_dir(), local_node.node)?;
        Ok((local_node, converted))
    }

    /// Converts the directory if it has format 1. Returns where the old files are now.
    ///
    /// # Errors
    /// When files cannot be read or written, or are damaged. Nothing is lost then.
    pub fn convert(&self) -> Result<Option<PathBuf>, Error> {
        if !self.has_format1() {
            return Ok(None);
        }
        let complete = self.dir.join(CONVERTED);
        if !complete.exists() {
            // The program of an earlier release may still run.
            let _lock = match self.raft_dir().is_dir() {
                true => Some(unum_raft::claim(&self.raft_dir())?),
                false => None,
            };
            let unfinished = self.dir.join(UNFINISHED);
            self.write_converted(&unfinished)?;
            shift(&unfinished, &complete)?;
        }
        self.put_in_place(&complete)
    }

    /// Writes the converted files, and copies of the old files that stay in use, into the directory `to`.
    fn write_converted(&self, to: &Path) -> Result<(), Error> {
        let (local_node, converted) = self.read_format1()?;
        // An earlier attempt was interrupted.
        if to.exists() {
            fs::remove_dir_all(to).map_err(failed("remove", to))?;
        }
        let (new, old) = (to.join(NEW), to.join(OLD));
        for dir in [&new.join(RAFT_DIR), &old] {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
            made.map_err(failed("make", dir))?;
        }
        let written = converted.write(&new.join(RAFT_DIR));
        written.map_err(unum_raft::Error::Disk)?;
        let store = Store {
            dir: new.clone(),
            ..self.clone()
        };
        store.write_json(LOCAL_NODE, &local_node)?;
        for name in [CA, NODE, SEAL, JOIN_ATTEMPT] {
            let from = self.dir.join(name);
            copy(&from, &old.join(name)).map_err(failed("copy", &from))?;
        }
        for dir in [new.as_path(), &old, to] {
            sync_dir(dir).map_err(failed("write", dir))?;
        }
        Ok(())
    }

    /// Moves the files in `complete` to their places. Each step can be repeated, and each has its effect only once.
    fn put_in_place(&self, complete: &Path) -> Result<Option<PathBuf>, Error> {
        let (new, old) = (complete.join(NEW), complete.join(OLD));
        let in_use = |name| self.dir.join(name);
        if new.join(RAFT_DIR).exists() {
            shift(&in_use(RAFT_DIR), &old.join(RAFT_DIR))?;
            shift(&new.join(RAFT_DIR), &in_use(RAFT_DIR))?;
        }
        shift(&in_use(FORMAT1_NODE), &old.join(FORMAT1_NODE))?;
        shift(&new.join(LOCAL_NODE), &in_use(LOCAL_NODE))?;
        let kept = self.new_set_aside();
        shift(&old, &kept)?;
        for empty in [new.as_path(), complete] {
            fs::remove_dir(empty).map_err(failed("remove", empty))?;
        }
        Ok(Some(kept).filter(|path| path.exists()))
    }
}

/// Copies a file durably, if it exists.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = match fs::File::open(from) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        source => source?,
    };
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(to)?;
    io::copy(&mut source, &mut file)?;
    file.sync_all()
}
