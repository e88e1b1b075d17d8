// SPDX-License-Identifier: MIT OR Apache-2.0

//! The SQLite database in which nfsdcld records the clients that may get their locks back from the next server.
//!
//! By default SQLite makes a journal file for each change, which fails when users have taken all inodes. With a write-ahead log it
//! keeps its files for as long as it is not closed, and nfsdcld is always killed. Blocks come from the reserve of root. nfsdcld has no
//! setting for that, but the header of the database has: <https://sqlite.org/fileformat.html#the_database_header>.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;

use anyhow::Result;

const PAGE_BYTES: usize = 4096;
/// The place of the versions for writing and reading, and their values for a write-ahead log.
const WITH_LOG: (u64, [u8; 2]) = (18, [2, 2]);

/// The header, and the empty table of the schema.
fn empty_database() -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    page[..24].copy_from_slice(b"SQLite format 3\0\x10\0\x02\x02\0\x40\x20\x20");
    page[100..108].copy_from_slice(b"\x0d\0\0\0\0\x10\0\0");
    page
}

/// Runs before nfsdcld does.
pub fn prepare(directory: &Path) -> Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)?;
    let database = directory.join("main.sqlite");
    if !database.exists() {
        unum_api::host::replace(&database, &empty_database())?;
    } else if database.metadata()?.len() > 0 && !directory.join("main.sqlite-journal").exists() {
        let file = OpenOptions::new().write(true).open(database)?;
        file.write_all_at(&WITH_LOG.1, WITH_LOG.0)?;
        file.sync_all()?;
    }
    Ok(())
}
