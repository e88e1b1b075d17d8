// SPDX-License-Identifier: MIT OR Apache-2.0

//! The subordinate UIDs of a user, as in subuid(5), count as one for all limits.

use std::ops::RangeInclusive;

/// The UIDs that share their limits with `uid`.
pub fn range_of(uid: u32) -> RangeInclusive<u32> {
    let range = |line: &str| {
        let mut numbers = line.split(':').skip(1).flat_map(str::parse::<u32>);
        let first = numbers.next()?;
        Some(first..=first.saturating_add(numbers.next()?.checked_sub(1)?))
    };
    let text = (uid >= u16::MAX.into()).then(|| std::fs::read_to_string("/etc/subuid").ok());
    text.flatten()
        .and_then(|text| {
            text.lines()
                .filter_map(range)
                .find(|all| all.contains(&uid))
        })
        .unwrap_or(uid..=uid)
}

/// The first of the UIDs that share their limits with `uid`.
pub fn charged(uid: u32) -> u32 {
    *range_of(uid).start()
}
