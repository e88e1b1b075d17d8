// SPDX-License-Identifier: MIT OR Apache-2.0

//! What becomes of the last checkpoint when a protection ends. It is deleted only after status 0, and by `unprotect`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::record::{Phase, Record};
use super::registry::Records;
use crate::checkpoint::expiry::mark_expiring;
use crate::checkpoint::{Images, lock, on_thread};
use crate::process::fate::Fate;
use crate::transport::messages::checkpoint::Head;

/// How long the status of a program is awaited after the end of its protection. Its parent has to wait for it first.
const REAPED_IN: Duration = Duration::from_mins(1);

/// The first process of a protected program that runs here.
#[derive(Debug)]
struct Hosted {
    process: Fate,
    record: Record,
    /// When its protection was last seen in force.
    seen: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Ends {
    /// By the IDs of their images.
    hosted: Mutex<BTreeMap<String, Hosted>>,
    /// The images of this node whose records this daemon has seen.
    known: Mutex<BTreeSet<String>>,
}

impl Ends {
    /// The program of this record runs here, and `process` is its first one.
    pub(super) fn watch(&self, record: &Record, process: Option<Fate>) {
        self.know(record);
        lock(&self.hosted).extend(process.map(|process| {
            let hosted = Hosted {
                process,
                record: record.clone(),
                seen: Instant::now(),
            };
            (record.image.clone(), hosted)
        }));
    }

    pub(super) fn know(&self, record: &Record) {
        lock(&self.known).insert(record.image.clone());
    }

    /// The program has moved on. What a guest leaves behind ends with status 0, which says nothing.
    pub(super) fn forget(&self, record: &Record) {
        lock(&self.hosted).remove(&record.image);
    }
}

/// The record of an image, unless its protection has ended.
fn in_force<'a>(records: &'a Records, pid: u32, image: &str) -> Option<&'a Record> {
    let record = records.get(&pid).map(|one| &one.0);
    record.filter(|record| record.image == image && record.phase != Phase::Over)
}

impl Images {
    /// Deletes the checkpoints of programs that have exited with status 0. Returns whether a status is still awaited.
    pub(super) fn note_ends(&self, records: &Records) -> bool {
        let ends = &self.guard.ends;
        lock(&ends.known).retain(|id| self.store.head(id).is_some());
        records.values().for_each(|one| ends.know(&one.0));
        let mut hosted = lock(&ends.hosted);
        hosted.retain(|id, one| {
            if let Some(now) = in_force(records, one.record.pid, id) {
                one.seen = Instant::now();
                return now.generation <= one.record.generation && now.host == self.own();
            }
            let status = one.process.status();
            if status == Some(0) {
                self.discard_later(one.record.uid, id);
            }
            status.is_none() && one.seen.elapsed() < REAPED_IN
        });
        !hosted.is_empty()
    }

    /// Deals with an image from which no node would restart its program.
    pub(super) async fn retire(&self, head: Arc<Head>, records: &Records) {
        // Two other nodes have the checkpoints of its present generation.
        let is_outdated = in_force(records, head.pid, &head.id).is_some();
        let has_ended = lock(&self.guard.ends.known).contains(&head.id);
        let mark = move |head: &mut Head| {
            mark_expiring(head, "its protection has ended");
            if !has_ended {
                head.expires_ms = 0;
                head.trouble = format!(
                    "its protection has ended while this machine was down, or by a restore, a join or a leave: `ssictl restart {}` goes back to it",
                    head.id
                );
                tracing::warn!(head.pid, "{}", head.trouble);
            }
        };
        let store = Arc::clone(&self.store);
        let retire = move || {
            let claim = store.claim(&head.id, head.uid, false)?;
            match store.head(&head.id) == Some(head) {
                true if is_outdated => claim.remove(),
                true => claim.amend(mark).map(drop),
                false => Ok(()),
            }
        };
        drop(on_thread(retire).await);
        self.ids.changed.notify_one();
    }
}
