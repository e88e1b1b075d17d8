// SPDX-License-Identifier: MIT OR Apache-2.0

//! The clocks of processes. They move with a process, so that its timers and time stamps stay right.

use std::fs;

/// The clocks that count from the boot of a machine, as a process sees them. Time namespaces can change them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clocks {
    /// `CLOCK_MONOTONIC`, in ns.
    pub monotonic_ns: i64,
    /// `CLOCK_BOOTTIME`, in ns.
    pub boottime_ns: i64,
}

impl Clocks {
    /// The clocks of this machine.
    pub fn now() -> Self {
        let read = |id| {
            nix::time::clock_gettime(id).map_or(0, |t| {
                t.tv_sec()
                    .saturating_mul(1_000_000_000)
                    .saturating_add(t.tv_nsec())
            })
        };
        Self {
            monotonic_ns: read(nix::time::ClockId::CLOCK_MONOTONIC),
            boottime_ns: read(nix::time::ClockId::CLOCK_BOOTTIME),
        }
    }

    /// The offsets that turn `base` into these clocks, in the format of `/proc/PID/timens_offsets`.
    pub fn offsets_from(&self, base: &Self) -> String {
        let line = |name, ns: i64| {
            format!(
                "{name} {} {}\n",
                ns.div_euclid(1_000_000_000),
                ns.rem_euclid(1_000_000_000)
            )
        };
        line(
            "monotonic",
            self.monotonic_ns.saturating_sub(base.monotonic_ns),
        ) + &line(
            "boottime",
            self.boottime_ns.saturating_sub(base.boottime_ns),
        )
    }
}

/// The clocks as a process of this node sees them. A guest sees the clocks of its home node.
pub fn of(pid: u32) -> Clocks {
    shifted(pid, Clocks::now)
}

/// Whether a process has other clocks than the machine, as one has that has moved here or was resumed.
pub fn are_own(pid: u32) -> bool {
    let namespace = |pid| fs::read_link(super::proc::living(pid).join("ns/time")).ok();
    namespace(pid) != namespace(1)
}

/// The clocks `base`, with the offsets of a process.
pub fn shifted(pid: u32, base: fn() -> Clocks) -> Clocks {
    let text =
        fs::read_to_string(super::proc::living(pid).join("timens_offsets")).unwrap_or_default();
    let mut clocks = base();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let (Some(name), Some(Ok(s)), Some(Ok(ns))) = (
            words.next(),
            words.next().map(str::parse::<i64>),
            words.next().map(str::parse::<i64>),
        ) else {
            continue;
        };
        let offset_ns = s.saturating_mul(1_000_000_000).saturating_add(ns);
        match name {
            "monotonic" => clocks.monotonic_ns = clocks.monotonic_ns.saturating_add(offset_ns),
            "boottime" => clocks.boottime_ns = clocks.boottime_ns.saturating_add(offset_ns),
            _ => {}
        }
    }
    clocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_written_as_the_kernel_reads_them() {
        let clocks = |s: i64| Clocks {
            monotonic_ns: s,
            boottime_ns: s + 5,
        };
        assert_eq!(
            clocks(2_500_000_001).offsets_from(&clocks(1_000_000_000)),
            "monotonic 1 500000001\nboottime 1 500000001\n"
        );
        assert_eq!(
            clocks(0).offsets_from(&clocks(1)),
            "monotonic -1 999999999\nboottime -1 999999999\n"
        );
    }
}
