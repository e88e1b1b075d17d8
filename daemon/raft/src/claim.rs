// SPDX-License-Identifier: MIT OR Apache-2.0

//! The lock that keeps a second process away from the files of a node.

use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use crate::{Error, disk};

/// Name of the file that is locked while the directory is in use.
const LOCK: &str = "lock";

/// The right to use the files in a directory.
#[derive(Debug)]
pub struct Claim(File);

impl Drop for Claim {
    /// Closing is not enough: a child that another thread has just started has the file, too, until it calls exec.
    fn drop(&mut self) {
        // If this fails, the lock ends with the last descriptor.
        let _ = self.0.unlock();
    }
}

/// Creates the directory of a node's files if it is missing, and locks it for this process until the result is dropped.
///
/// # Errors
/// When another process uses it.
pub fn claim(dir: &Path) -> Result<Claim, Error> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|e| Error::Disk(disk::failed("make", dir)(e)))?;
    let path = dir.join(LOCK);
    let io = |e: io::Error| Error::Disk(disk::failed("lock", &path)(e));
    let file = File::create(&path).map_err(io)?;
    match file.try_lock() {
        Ok(()) => Ok(Claim(file)),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(dir.to_owned())),
        Err(TryLockError::Error(e)) => Err(io(e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_ends_although_a_child_still_has_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let first = claim(dir.path()).unwrap();
        let _of_child = first.0.try_clone().unwrap();
        assert!(matches!(claim(dir.path()), Err(Error::InUse(_))));
        drop(first);
        claim(dir.path()).unwrap();
    }
}
