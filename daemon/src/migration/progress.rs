// SPDX-License-Identifier: MIT OR Apache-2.0

//! Watches memory that is on its way. A wait for it lasts as long as bytes flow, however large a program is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::module::Kmod;

/// Pause between questions to the module. A shorter transfer causes none.
pub const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A wait for memory that leaves ends when none has left for this long.
const SENT_IN: Duration = Duration::from_secs(600);
/// The same for memory that arrives.
const RECEIVED_IN: Duration = Duration::from_secs(120);
/// How long a counter of the whole node can prolong a wait. Other moves may keep it growing.
const COUNTER_FOR: Duration = Duration::from_secs(12 * 3600);

/// How much a counter of the module has grown since the first look.
#[derive(Debug)]
struct Growth {
    name: &'static str,
    first: Option<u64>,
    bytes: u64,
}

impl Growth {
    fn of(name: &'static str) -> Self {
        Self {
            name,
            first: None,
            bytes: 0,
        }
    }

    /// Returns whether it has grown since the last look.
    async fn look(&mut self, module: &Kmod) -> bool {
        let before = self.bytes;
        if let Some(now) = module.counted_bytes(self.name).await {
            self.bytes = now.saturating_sub(*self.first.get_or_insert(now));
        }
        self.bytes > before
    }
}

/// A wait for memory.
#[derive(Debug)]
pub struct Wait {
    module: Kmod,
    is_leaving: bool,
    /// The bytes of the transfers that count, by their tokens.
    sent: BTreeMap<u64, u64>,
    /// Used if the module does not tell of single transfers.
    counter: Growth,
    began: Instant,
    looked: Instant,
    advanced: Instant,
}

impl Wait {
    /// For memory that leaves this node. Other transfers count, too, because they may have their turn first. Those that begin much
    /// later do not, so that the wait ends.
    pub fn leaving(module: &Kmod) -> Self {
        let now = Instant::now();
        Self {
            module: module.clone(),
            is_leaving: true,
            sent: BTreeMap::new(),
            counter: Growth::of("pages_pushed"),
            began: now,
            looked: now,
            advanced: now,
        }
    }

    /// For memory that arrives here.
    pub fn arriving(module: &Kmod) -> Self {
        Self {
            is_leaving: false,
            counter: Growth::of("pages_received"),
            ..Self::leaving(module)
        }
    }

    /// Notes progress of another kind.
    pub fn advance(&mut self) {
        self.advanced = Instant::now();
    }

    /// The bytes of a migration at the last look, as far as the module tells.
    pub fn bytes(&self, token: u64) -> u64 {
        self.sent.get(&token).copied().unwrap_or(self.counter.bytes)
    }

    /// Whether the wait is to be given up. May be called at any rate.
    pub async fn has_stalled(&mut self) -> bool {
        if self.looked.elapsed() >= LOOK_EVERY {
            self.looked = Instant::now();
            if self.has_advanced().await {
                self.advance();
            }
        }
        self.advanced.elapsed()
            >= if self.is_leaving {
                SENT_IN
            } else {
                RECEIVED_IN
            }
    }

    async fn has_advanced(&mut self) -> bool {
        if self.is_leaving
            && let Some(all) = self.module.transfers().await
        {
            let mut has_advanced = false;
            for one in all {
                if self.began.elapsed() < SENT_IN || self.sent.contains_key(&one.token) {
                    let known = self.sent.entry(one.token).or_default();
                    has_advanced |= one.bytes > *known;
                    *known = one.bytes.max(*known);
                }
            }
            return has_advanced;
        }
        self.counter.look(&self.module).await && self.began.elapsed() < COUNTER_FOR
    }
}

/// The memory of the programs that are leaving, or wait for their turn, by their roots.
#[derive(Clone, Debug, Default)]
pub struct Sizes(Arc<Mutex<BTreeMap<u32, u64>>>);

/// An entry of [`Sizes`], until this is dropped.
#[derive(Debug)]
pub struct Size(Sizes, u32);

impl Sizes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a program, or corrects its size.
    pub fn expect(&self, root: u32, bytes: u64) -> Size {
        self.lock().insert(root, bytes);
        Size(self.clone(), root)
    }
}

impl Drop for Size {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

/// Adds up the memory that leaves this node and arrives here.
#[derive(Debug)]
pub struct Meter {
    pushed: Growth,
    received: Growth,
    /// The bytes of each transfer at the last look.
    sent: BTreeMap<u64, u64>,
    sent_bytes: u64,
}

impl Default for Meter {
    fn default() -> Self {
        Self {
            pushed: Growth::of("pages_pushed"),
            received: Growth::of("pages_received"),
            sent: BTreeMap::new(),
            sent_bytes: 0,
        }
    }
}

impl Meter {
    /// The bytes so far, and those that are known to be left.
    pub async fn look(&mut self, module: &Kmod, sizes: &Sizes) -> (u64, u64) {
        let pushed_before = self.pushed.bytes;
        self.pushed.look(module).await;
        self.received.look(module).await;
        let (mut new, mut left) = (0u64, BTreeMap::new());
        if let Some(all) = module.transfers().await {
            left = sizes.lock().clone();
            let before = std::mem::take(&mut self.sent);
            for one in all {
                let known = before.get(&one.token).copied().unwrap_or(0);
                new = new.saturating_add(one.bytes.saturating_sub(known));
                self.sent.insert(one.token, one.bytes.max(known));
                left.entry(one.root)
                    .and_modify(|n| *n = n.saturating_sub(one.bytes));
            }
        }
        // The counter lacks requested pages, and the list lacks the transfers that have ended since the last look.
        let new = new.max(self.pushed.bytes.saturating_sub(pushed_before));
        self.sent_bytes = self.sent_bytes.saturating_add(new);
        (
            self.sent_bytes.saturating_add(self.received.bytes),
            left.into_values().fold(0, u64::saturating_add),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use ssi::proto::uapi::{Attr, Cmd, STATS, Writer};
    use zerocopy::IntoBytes;

    use super::*;
    use crate::module::{Channel, netlink};

    /// A module whose counters grow for an hour. It has one transfer in each minute, unless it is old.
    #[derive(Debug)]
    struct Module(AtomicU64, fn(u64) -> Option<[u64; 3]>);

    impl Channel for Module {
        fn request(&self, _: Cmd, _: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
            let (minute, mut buffer) = (self.0.load(Relaxed), [0; 512]);
            let mut w = Writer::new(&mut buffer);
            w.bytes(Attr::Stats, STATS.map(|_| minute.min(60)).as_bytes())
                .unwrap();
            if let Some(transfer) = self.1(minute) {
                w.bytes(Attr::Transfers, transfer.as_bytes()).unwrap();
            }
            Ok(w.finish().to_vec())
        }
    }

    async fn minutes(wait: fn(&Kmod) -> Wait, transfer: fn(u64) -> Option<[u64; 3]>) -> u64 {
        let module = Arc::new(Module(AtomicU64::new(0), transfer));
        let mut wait = wait(&Kmod::with(module.clone()));
        while !wait.has_stalled().await && module.0.fetch_add(1, Relaxed) < 1000 {
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        module.0.load(Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_lasts_until_the_transfer_stalls() {
        assert_eq!(
            minutes(Wait::leaving, |m| Some([7, 1, m.min(200)])).await,
            210
        );
        assert_eq!(minutes(Wait::leaving, |_| Some([7, 1, 0])).await, 10);
        assert_eq!(minutes(Wait::leaving, |_| None).await, 70);
        assert_eq!(minutes(Wait::arriving, |m| Some([7, 1, m])).await, 62);
    }

    #[tokio::test(start_paused = true)]
    async fn later_moves_do_not_prolong_a_wait() {
        assert_eq!(minutes(Wait::leaving, |m| Some([m, 1, 1])).await, 19);
    }

    #[tokio::test]
    async fn programs_that_wait_for_their_turn_are_left() {
        let module = Kmod::with(Arc::new(Module(AtomicU64::new(0), |_| Some([7, 1, 30]))));
        let (mut meter, sizes) = (Meter::default(), Sizes::default());
        let (_moves, waits) = (sizes.expect(1, 100), sizes.expect(2, 5));
        assert_eq!(meter.look(&module, &sizes).await, (30, 75));
        drop(waits);
        assert_eq!(meter.look(&module, &sizes).await, (30, 70));
    }
}
