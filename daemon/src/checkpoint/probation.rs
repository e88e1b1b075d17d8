// SPDX-License-Identifier: MIT OR Apache-2.0

//! Says when a program has run on from the image of a park for long enough, so that its memory can leave the disk. Blocks.
//!
//! The head of the image keeps its long time of expiry, and the probation is only in `/run`. So the image stays after a power cut, as it
//! does if a process fails, or ends while no daemon watches it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use nix::time::ClockId;
use serde::{Deserialize, Serialize};
use ssi::image::{Kind, Mapping, ProcessRecord, Way, fixed};

use super::error::Result;
use super::restart::{is_keeper, runs};
use super::store::{Store, is_filling};
use super::{lock, records};
use crate::process::fate::Fate;

/// Has a [`Note`] for each image, in this format.
const NOTES: &str = "/run/ssid/probation";
const FORMAT: u32 = 1;
/// The longest probation of an image with locked or undumpable memory.
const WITH_SECRETS_MS: u64 = 10 * 60 * 1000;
/// For how many processes of one image, and of all, descriptors are kept. The end of any other one counts as a failure.
const MAX_WATCHED: (usize, usize) = (512, 16_384);

/// What the next daemon of this boot needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Note {
    format: u32,
    /// The processes that have not exited with status 0. Their IDs are reserved for as long as the image exists.
    pids: BTreeSet<u32>,
    has_secrets: bool,
    /// Since when they have all their pages, on the monotonic clock.
    whole_since_ms: Option<u64>,
}

impl Note {
    fn of_records(bytes: &[u8]) -> Result<Self> {
        let mut this = Self {
            format: FORMAT,
            ..Self::default()
        };
        for (kind, body) in records::all(bytes)? {
            if kind == Kind::Process {
                let process = fixed::<ProcessRecord>(body)?.0;
                this.pids.insert(process.pid);
                this.has_secrets |= process.state.dumpable != 1;
            } else if kind == Kind::Mapping {
                // The kernel leaves its own mappings and droppable ones out of core dumps. Their contents are in no image.
                let mapping = fixed::<Mapping>(body)?.0;
                this.has_secrets |= mapping.way != Way::Kernel as u32
                    && mapping.flags & Mapping::DROPPABLE == 0
                    && mapping.flags & (Mapping::LOCKED | Mapping::DONTDUMP) != 0;
            }
        }
        Ok(this)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice::<Self>(bytes).ok();
        parsed.filter(|note| note.format == FORMAT)
    }

    fn write(&self, id: &str) {
        let bytes = serde_json::to_vec(self).unwrap_or_default();
        let _ = fs::create_dir_all(NOTES).and_then(|()| fs::write(path_of(id), bytes));
    }

    /// What is left at the time `now_ms` of a probation that usually lasts `usual_s`.
    fn left_ms(&self, usual_s: u64, now_ms: u64) -> Option<u64> {
        let usual_ms = usual_s.saturating_mul(1000);
        let all_ms = match self.has_secrets {
            true => usual_ms.min(WITH_SECRETS_MS),
            false => usual_ms,
        };
        Some(all_ms.saturating_sub(now_ms.saturating_sub(self.whole_since_ms?)))
    }
}

/// Leaves the probation of an image with these `records` to [`Probation::take_over`].
pub(super) fn note(id: &str, records: &[u8]) -> Result<()> {
    Note::of_records(records).map(|note| note.write(id))
}

fn path_of(id: &str) -> PathBuf {
    Path::new(NOTES).join(id)
}

fn monotonic_ms() -> u64 {
    let now = ClockId::CLOCK_MONOTONIC.now();
    let now = now.map_or(Duration::ZERO, Duration::from);
    now.as_millis().try_into().unwrap_or(0)
}

/// The program of one image.
#[derive(Debug)]
struct Program {
    note: Note,
    watched: BTreeMap<u32, Fate>,
}

impl Program {
    /// Forgets the processes that have exited with status 0. Returns whether one has ended in another or an unknown way.
    fn has_failed(&mut self) -> bool {
        let mut has_failed = false;
        self.note.pids.retain(|pid| {
            let status = match self.watched.get(pid) {
                Some(process) => process.status(),
                None => (!runs(*pid)).then_some(-1),
            };
            has_failed |= status.is_some_and(|status| status != 0);
            status.is_none()
        });
        self.watched.retain(|pid, _| self.note.pids.contains(pid));
        has_failed
    }
}

/// The programs that are on probation, by the IDs of their images.
#[derive(Debug, Default)]
pub(super) struct Probation(Mutex<BTreeMap<String, Program>>);

/// The images for which something has changed.
#[derive(Default)]
pub(super) struct News {
    /// Their programs have just got the last page, or have failed before.
    pub read: Vec<String>,
    /// Their probation is over.
    pub passed: Vec<String>,
}

impl Probation {
    /// Begins to watch the processes that an image has these `records` of. They must exist.
    pub(super) fn begin(&self, id: &str, records: &[u8]) {
        if let Ok(note) = Note::of_records(records) {
            note.write(id);
            self.watch(id, note);
        }
    }

    /// Goes on where the last daemon has stopped.
    pub(super) fn take_over(&self, store: &Store) {
        for head in store.heads() {
            let bytes = fs::read(path_of(&head.id)).unwrap_or_default();
            if let Some(note) = Note::parse(&bytes) {
                self.watch(&head.id, note);
            }
        }
    }

    fn watch(&self, id: &str, note: Note) {
        let mut all = lock(&self.0);
        let used = all.values().map(|one| one.watched.len()).sum();
        let room = MAX_WATCHED.1.saturating_sub(used).min(MAX_WATCHED.0);
        let pids = note.pids.iter().filter(|pid| !is_keeper(**pid)).take(room);
        let watched = pids.filter_map(|pid| Some((*pid, Fate::of(*pid)?)));
        let watched = watched.collect();
        all.insert(id.to_owned(), Program { note, watched });
    }

    pub(super) fn look(&self, store: &Store) -> News {
        let (mut news, now_ms) = (News::default(), monotonic_ms());
        lock(&self.0).retain(|id, program| {
            let before = program.note.clone();
            let Some(head) = store.head(id).filter(|_| !program.has_failed()) else {
                let _ = fs::remove_file(path_of(id));
                news.read
                    .extend(before.whole_since_ms.is_none().then(|| id.clone()));
                return false;
            };
            let note = &mut program.note;
            if note.whole_since_ms.is_none()
                && head.expires_ms != 0
                && !is_filling(id)
                && !store.is_claimed(id)
            {
                note.whole_since_ms = Some(now_ms);
                news.read.push(id.clone());
            }
            if *note != before {
                note.write(id);
            }
            // The status of a process is known only when its parent has waited for it.
            if note.left_ms(store.settings.keep_resumed_s, now_ms) == Some(0)
                && note.pids.iter().all(|pid| runs(*pid))
            {
                news.passed.push(id.clone());
            }
            true
        });
        news
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// How long the program of an image has yet to run.
    pub(super) fn left_ms(&self, store: &Store, id: &str) -> Option<u64> {
        let all = lock(&self.0);
        let note = &all.get(id)?.note;
        note.left_ms(store.settings.keep_resumed_s, monotonic_ms())
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    const RECORDED: &str = include_str!("recorded/probation-1.json");

    #[test]
    fn a_note_of_format_1_is_read_and_secrets_shorten_its_time() {
        let mut note = Note::parse(RECORDED.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&note).unwrap(), RECORDED.trim());
        assert_eq!(note.left_ms(86_400, 53_000), Some(599_000));
        assert_eq!(note.left_ms(86_400, 652_000), Some(0));
        assert_eq!(note.left_ms(5, 53_000), Some(4000));
        note.has_secrets = false;
        assert_eq!(note.left_ms(86_400, 652_000), Some(85_800_000));
        note.whole_since_ms = None;
        assert_eq!(note.left_ms(0, u64::MAX), None);
    }

    #[test]
    fn an_end_that_nobody_has_seen_counts_as_a_failure() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let mut program = Program {
            note: Note::default(),
            watched: BTreeMap::new(),
        };
        program.note.pids.insert(child.id());
        assert!(!program.has_failed());
        assert!(child.wait().unwrap().success());
        assert!(program.has_failed());
    }
}
