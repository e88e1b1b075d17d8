// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files in which a machine keeps its past. A node works without them, so one that cannot be read counts as empty.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;
const MAX_BYTES: u64 = 256 << 10;

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    format: u32,
    content: T,
}

/// The path of such a file below the state directory.
pub(crate) fn path(state: &Path, name: &str) -> PathBuf {
    state.join("history").join(name)
}

/// The content of a file. Blocks.
pub(crate) fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    File::open(path).ok().and_then(parse).unwrap_or_default()
}

pub(super) fn parse<T: DeserializeOwned>(bytes: impl Read) -> Option<T> {
    let stored: Stored<T> =
        serde_json::from_reader(io::BufReader::new(bytes.take(MAX_BYTES))).ok()?;
    (stored.format == FORMAT).then_some(stored.content)
}

/// Replaces a file atomically. Blocks.
pub(crate) fn write(path: &Path, content: &impl Serialize) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let next = path.with_extension("new");
    let mut file = File::create(&next)?;
    file.write_all(&serde_json::to_vec(&Stored {
        format: FORMAT,
        content,
    })?)?;
    file.sync_all()?;
    fs::rename(next, path)
}
