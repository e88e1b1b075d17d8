// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells a process from a later one with its PID, also after moves and the reboot of its home.

use super::clocks::{self, Clocks};
use super::stat::{Stat, TICK_NS};
use crate::base::clock::now_ms;
use crate::transport::messages::access::Birth;

/// Each move lets the clocks of a process lag a little, and those of the nodes differ.
const SLACK_MS: u64 = 30_000;

/// That of a process that runs on this node.
pub fn of(pid: u32) -> Option<Birth> {
    let here_ns = Stat::of(pid)?.started_ns();
    Some(Birth {
        started_ns: here_ns.wrapping_add(clocks::shifted(pid, Clocks::default).boottime_ns),
        seen_ms: now_ms(),
    })
}

/// Whether the process is that of `known`. In a later boot, another one may start at the same time, but is too young then.
pub fn is_same(pid: u32, known: Birth) -> bool {
    let age_ms = clocks::of(pid).boottime_ns.abs_diff(known.started_ns) / 1_000_000;
    // `/proc` rounds the start, on each node in another way.
    of(pid).is_some_and(|now| {
        now.started_ns.abs_diff(known.started_ns) < TICK_NS
            && now.seen_ms.saturating_sub(known.seen_ms) <= age_ms + SLACK_MS
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_of_another_tick_or_boot_is_another_one() {
        let pid = std::process::id();
        let own = of(pid).unwrap();
        assert!(is_same(pid, own));
        assert!(!is_same(
            pid,
            Birth {
                started_ns: own.started_ns - 10_000_000,
                ..own
            }
        ));
        assert!(!is_same(
            pid,
            Birth {
                seen_ms: own.seen_ms - 86_400_000,
                ..own
            }
        ));
    }
}
