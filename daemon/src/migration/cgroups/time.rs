// SPDX-License-Identifier: MIT OR Apache-2.0

//! The time that `RuntimeMaxSec=` leaves to the processes of a unit. Only its service manager knows that. Blocks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::time::ClockId;

use crate::migration::intent::{Intent, Medium};
use crate::process::cgroup_limits::{has_time_limit, levels, sets_time_limit};
use crate::process::hold::Manager;

/// The name of that time among the limits of a cgroup, in microseconds. No file has it.
pub(super) const TIME_LEFT: &str = "time.left";
/// The least time that an image gets. For systemd, 0 may mean no limit.
const LEAST: Duration = Duration::from_secs(1);

pub(super) struct TimeLimit<'a> {
    /// The cgroup of the unit.
    pub level: &'a str,
    /// `None` if the limit cannot go along.
    pub left_us: Option<u128>,
}

/// The cgroup of the scope or service that has `cgroup`, and the user whose manager runs it.
fn unit_of(cgroup: &str) -> Option<(&str, Option<u32>)> {
    let mut user = None;
    for level in Vec::from_iter(levels(cgroup)).into_iter().rev() {
        let (stem, kind) = level.rsplit_once('/')?.1.rsplit_once('.')?;
        match (stem.strip_prefix("user@"), kind) {
            (_, "slice") => {}
            (Some(uid), "service") if user.is_none() => user = Some(uid.parse().ok()?),
            (_, "scope" | "service") => return Some((level, user)),
            _ => break,
        }
    }
    None
}

/// Reads a span as systemctl prints it, like `1h 2min 3.500000s`.
fn span(text: &str) -> Option<Duration> {
    let part = |word: &str| {
        let (number, unit) = word.split_at(word.find(char::is_alphabetic)?);
        let seconds = match unit {
            "y" => 31_557_600.0,
            "month" => 2_629_800.0,
            "w" => 604_800.0,
            "d" => 86_400.0,
            "h" => 3600.0,
            "min" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            _ => 1e-6,
        };
        Some(number.parse::<f64>().ok()? * seconds)
    };
    Duration::try_from_secs_f64(text.split(' ').map(part).sum::<Option<f64>>()?).ok()
}

/// The time left by what systemctl has `shown` of a unit, if that has a limit.
fn left(shown: &str, now: Duration) -> Option<Duration> {
    let value = |name| shown.lines().find_map(|line| line.strip_prefix(name));
    let began = Duration::from_micros(value("ActiveEnterTimestampMonotonic=")?.parse().ok()?);
    let end = began.checked_add(span(value("RuntimeMaxUSec=")?)?)?;
    Some(end.saturating_sub(now).max(LEAST))
}

impl<'a> TimeLimit<'a> {
    /// That of the processes in a cgroup. A park keeps each, and other images keep those that users have set for themselves.
    pub(super) fn of(cgroup: &'a str, intent: Intent) -> Option<Self> {
        let (level, user) = unit_of(cgroup)?;
        let unit = level.rsplit_once('/')?.1;
        let (manager, is_image) = (Manager::new(Path::new(""), user), intent.to == Medium::Disk);
        let is_in_transient_file = match user {
            None => has_time_limit(level),
            Some(uid) => {
                let path = PathBuf::from(format!("/run/user/{uid}/systemd/transient/{unit}"));
                let look = |path: PathBuf| Ok(path.is_file() && sets_time_limit(&fs::read(path)?));
                is_image && manager.act(path, look).unwrap_or(false)
            }
        };
        // A park does not wait for a manager once for each program. It keeps or ends a service that has a unit file as a whole.
        let asks = is_image && (is_in_transient_file || !intent.returns);
        let ask = || {
            let names = "--property=RuntimeMaxUSec,ActiveEnterTimestampMonotonic";
            let shown = manager.systemctl(&["show", names, "--", unit]).ok()?;
            left(&shown, ClockId::CLOCK_MONOTONIC.now().ok()?.into())
        };
        let left = asks.then(ask).flatten();
        let kept = left.filter(|_| intent.returns || user.is_some());
        (is_in_transient_file || left.is_some()).then_some(Self {
            level,
            left_us: kept.map(|left| left.as_micros()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_a_unit_has_run_counts() {
        let after = |limit: &str, seconds: u64| {
            let shown = format!("RuntimeMaxUSec={limit}\nActiveEnterTimestampMonotonic=7000000\n");
            left(&shown, Duration::from_secs(7 + seconds)).map(|left| left.as_millis())
        };
        assert_eq!(after("1d 1h 1min 1.500000s", 86_400), Some(3_661_500));
        assert_eq!(after("1min", 61), Some(1000));
        assert_eq!(after("infinity", 0), None);
    }

    #[test]
    fn the_outermost_unit_of_a_manager_has_the_limit() {
        let job = "/user.slice/user-7.slice/user@7.service/app.slice/job.service";
        assert_eq!(unit_of(&format!("{job}/a.scope")), Some((job, Some(7))));
        assert_eq!(
            unit_of("/b.slice/a.scope"),
            Some(("/b.slice/a.scope", None))
        );
        assert_eq!(unit_of("/plain/a.scope"), None);
    }
}
