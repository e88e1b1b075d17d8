// SPDX-License-Identifier: MIT OR Apache-2.0

//! The thread IDs of detached processes. They have a file of their own, which older releases ignore.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Error, Store};

pub(super) const THREADS: &str = "threads.json";

/// For a PID, the IDs of the other threads of its process.
pub type Threads = BTreeMap<u32, Vec<u32>>;

#[derive(Serialize, Deserialize)]
enum ThreadsFormat {
    #[serde(rename = "1")]
    First,
}

#[derive(Serialize, Deserialize)]
struct StoredThreads {
    format: ThreadsFormat,
    threads: Threads,
}

impl Store {
    /// The threads of detached processes.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn threads(&self) -> Result<Threads, Error> {
        let stored: Option<StoredThreads> = self.parse(THREADS)?;
        Ok(stored.map(|stored| stored.threads).unwrap_or_default())
    }

    /// Stores them.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_threads(&self, threads: Threads) -> Result<(), Error> {
        let format = ThreadsFormat::First;
        match threads.is_empty() {
            true => self.remove(THREADS),
            false => self.write_json(THREADS, &StoredThreads { format, threads }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// If this fails, do not change the recording: nodes have such files.
    #[test]
    fn recorded_threads_are_read_and_written_alike() {
        const RECORDED: &str = include_str!("recorded/threads-1.json");
        let dir = tempfile::tempdir().unwrap();
        let (store, path) = (Store::open(dir.path()).unwrap(), dir.path().join(THREADS));
        fs::write(&path, RECORDED).unwrap();
        let read = store.threads().unwrap();
        assert_eq!(read, Threads::from([(163_841, vec![163_842, 170_000])]));
        store.save_threads(read).unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), RECORDED.trim_end());
    }
}
