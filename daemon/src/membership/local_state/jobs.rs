// SPDX-License-Identifier: MIT OR Apache-2.0

//! What balancing remembers of the jobs whose home this node is. It has a file of its own, which older releases ignore.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Error, Store};

pub(super) const JOBS: &str = "jobs.json";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum JobsFormat {
    #[default]
    #[serde(rename = "1")]
    First,
}

/// The jobs, by PID.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredJobs {
    format: JobsFormat,
    /// The processes that stay with their descendants, and the users who have said so.
    pub pins: BTreeMap<u32, u32>,
    /// The last move of each job.
    pub moves: BTreeMap<u32, LastMove>,
}

/// A move that nobody has asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LastMove {
    /// The source.
    pub from: u16,
    /// The target.
    pub to: u16,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// How long the job stays after that.
    pub rest_s: f64,
    /// Whether the source lacked memory.
    pub for_memory: bool,
    /// The reason, for people.
    pub why: String,
}

impl Store {
    /// The stored jobs.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn jobs(&self) -> Result<StoredJobs, Error> {
        Ok(self.parse(JOBS)?.unwrap_or_default())
    }

    /// Stores them.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_jobs(&self, jobs: &StoredJobs) -> Result<(), Error> {
        match *jobs == StoredJobs::default() {
            true => self.remove(JOBS),
            false => self.write_json(JOBS, jobs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this fails, do not change the recording: nodes have such files.
    #[test]
    fn recorded_jobs_are_read_and_written_alike() {
        const RECORDED: &str = include_str!("recorded/jobs-1.json");
        let read: StoredJobs = serde_json::from_str(RECORDED).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), RECORDED.trim_end());
    }
}
