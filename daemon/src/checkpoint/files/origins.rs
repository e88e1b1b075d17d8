// SPDX-License-Identifier: MIT OR Apache-2.0

//! Remembers which temporary files were restored from images, and when these versions had been saved. Several images of a user
//! have the same names, and the times of a file do not tell which version is the later one: `mv` and `tar` keep old times.

use std::collections::HashMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Mutex;

use twox_hash::XxHash3_64;
use zerocopy::little_endian::U64;
use zerocopy::{FromBytes, IntoBytes};

use crate::checkpoint::lock;

/// Has a file for each user until the next boot, with pairs of a [`key`] and a time.
const DIRECTORY: &str = "/run/ssid/restored";
/// The latest pairs of a user that are kept. A file without one counts as the user's own work, and is never replaced.
const MAX_PAIRS: usize = 200_000;

pub(super) struct Origins {
    uid: u32,
    known: HashMap<u64, u64>,
    added: Vec<[U64; 2]>,
}

fn key(path: &[u8], modified_ns: i64) -> u64 {
    XxHash3_64::oneshot_with_seed(modified_ns.cast_unsigned(), path)
}

fn read(uid: u32) -> Vec<[U64; 2]> {
    let bytes = fs::read(Path::new(DIRECTORY).join(uid.to_string())).unwrap_or_default();
    <[[U64; 2]]>::ref_from_bytes(&bytes)
        .unwrap_or_default()
        .to_vec()
}

impl Origins {
    pub(super) fn of(uid: u32) -> Self {
        let pairs = read(uid).into_iter();
        Self {
            uid,
            known: pairs.map(|[key, ms]| (key.get(), ms.get())).collect(),
            added: Vec::new(),
        }
    }

    /// When a file was saved, if it was restored and has not been modified since.
    pub(super) fn saved_ms(&self, path: &[u8], modified_ns: i64) -> Option<u64> {
        self.known.get(&key(path, modified_ns)).copied()
    }

    pub(super) fn add(&mut self, path: &[u8], modified_ns: i64, saved_ms: u64) {
        self.added
            .push([key(path, modified_ns).into(), saved_ms.into()]);
    }

    /// Writes what was added.
    pub(super) fn write(&self) -> io::Result<()> {
        static WRITING: Mutex<()> = Mutex::new(());
        if self.added.is_empty() {
            return Ok(());
        }
        let _alone = lock(&WRITING);
        let mut all = read(self.uid);
        all.extend(&self.added);
        let new = Path::new(DIRECTORY).join("new");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(DIRECTORY)?;
        fs::write(&new, all[all.len().saturating_sub(MAX_PAIRS)..].as_bytes())?;
        fs::rename(&new, new.with_file_name(self.uid.to_string()))
    }
}
