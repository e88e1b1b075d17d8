// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the keepers of detached processes. A keeper has the PID of its process, and a thread for each of its thread IDs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use unum_api::failure::in_full;

use crate::membership::local_state::{Detached, Store, Threads};
use crate::migration::stub::{Error, Stubs, is_left_keeper};
use crate::process::proc;
use crate::this_node::blocking;

/// Maximum number of thread IDs that are reserved. Further processes are detached all the same, but may find one taken.
const MAX_THREADS: usize = 16_000;
/// Untied families add none above this number. The rest is left for drains.
const MAX_THREADS_FOR_UNTIED: usize = 4096;
/// Longest wait for the end of an old keeper and the threads of the new one.
const START_IN: Duration = Duration::from_secs(5);
/// Pause before the next look at them.
const PAUSE: Duration = Duration::from_millis(4);
/// Pause while a group or a session has the PID.
const LONG_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Keepers {
    pub stubs: Arc<Stubs>,
    store: Store,
    threads: Mutex<Threads>,
}

impl Keepers {
    pub fn open(store: Store, stubs: Arc<Stubs>) -> Self {
        let threads = Mutex::new(store.threads().unwrap_or_else(|e| {
            tracing::error!("thread IDs are not reserved: {}", in_full(&e));
            Threads::new()
        }));
        Self {
            stubs,
            store,
            threads,
        }
    }

    /// Stores the `new` threads, and forgets those of all but the `known` processes.
    pub async fn store(&self, known: &BTreeMap<u32, Detached>, new: Threads) {
        let mut threads = self.threads.lock().await;
        let all = merge(threads.clone(), known, new);
        *self.stubs.kept.lock() = known
            .keys()
            .chain(all.values().flatten())
            .copied()
            .collect();
        if all == *threads {
            return;
        }
        threads.clone_from(&all);
        let store = self.store.clone();
        if let Ok(Err(e)) = blocking(move || store.save_threads(all)).await {
            tracing::error!("thread IDs are not stored: {}", in_full(&e));
        }
    }

    /// Starts a keeper. One that an earlier run of the daemon has left is replaced: the module accepts only children of this one.
    pub async fn start(&self, pid: u32) -> Result<(), Error> {
        let threads = self.threads.lock().await.get(&pid).cloned();
        let mut threads = threads.unwrap_or_default();
        let until = Instant::now() + START_IN;
        loop {
            match self.stubs.keep(pid, &threads).await {
                Err(Error::Taken(_)) if is_left_keeper(pid) && Instant::now() < until => {
                    let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
                    sleep(PAUSE).await;
                }
                // It has ended since it was seen.
                Err(Error::Taken(_)) if !proc::exists(pid) && Instant::now() < until => {
                    sleep(LONG_PAUSE).await;
                }
                started => break started?,
            }
        }
        while !threads.is_empty() && Instant::now() < until {
            if threads.pop_if(|tid| proc::exists(*tid)).is_none() {
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }
}

fn merge(mut all: Threads, known: &BTreeMap<u32, Detached>, new: Threads) -> Threads {
    all.retain(|pid, _| known.contains_key(pid) && !new.contains_key(pid));
    let mut count: usize = all.values().map(Vec::len).sum();
    for (pid, threads) in new {
        let most = match known.get(&pid).and_then(|process| process.untied_of) {
            Some(_) => MAX_THREADS_FOR_UNTIED,
            None => MAX_THREADS,
        };
        if count + threads.len() > most {
            tracing::warn!(pid, "its thread IDs are not reserved: {count} others are");
            continue;
        }
        count += threads.len();
        all.insert(pid, threads);
    }
    all
}

#[cfg(test)]
mod tests {
    use ssi::proto::id::NodeId;

    use super::*;

    #[test]
    fn threads_of_untied_families_leave_room_for_drains() {
        let process = |(pid, untied_of)| Detached {
            pid,
            host: NodeId::new(2).unwrap(),
            comm: String::new(),
            untied_of,
        };
        let known = [(1, Some(7)), (2, Some(7)), (3, None), (4, None)].map(process);
        let counts = [MAX_THREADS_FOR_UNTIED, 1, 1, MAX_THREADS];
        let new = (1..).zip(counts.map(|count| vec![0; count])).collect();
        let ended = Threads::from([(9, vec![10])]);
        let all = merge(ended, &known.map(|p| (p.pid, p)).into(), new);
        assert_eq!(Vec::from_iter(all.into_keys()), [1, 3]);
    }
}
