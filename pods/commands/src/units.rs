// SPDX-License-Identifier: MIT OR Apache-2.0

//! The one grammar for durations on the command line, and the one for sizes.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

const NO_DURATION: &str = "expected whole seconds, such as 90, 90s, 15m, 1h30m or 7d";

/// A number such as `2` or `1.5`, times `unit`. Also returns whether no fraction was cut off.
fn times(number: &str, unit: u64) -> Option<(u64, bool)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scaled = digits.checked_mul(unit.into())?;
    Some(((scaled / scale).try_into().ok()?, scaled % scale == 0))
}

fn in_seconds(text: &str) -> Option<u64> {
    if let Ok(seconds) = text.parse() {
        return Some(seconds);
    }
    let text = text.trim().replace("min", "m");
    let mut parts = text.split_inclusive(char::is_alphabetic).peekable();
    parts.peek()?;
    parts.try_fold(0_u64, |sum, part| {
        let units = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];
        let mut found = units.into_iter();
        let (seconds, is_whole) =
            found.find_map(|(name, unit)| times(part.strip_suffix(name)?.trim(), unit))?;
        sum.checked_add(seconds).filter(|_| is_whole)
    })
}

/// The parser for a duration that must have a number of seconds in `range`.
pub fn seconds<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: TryFrom<u64> + PartialOrd + Display + Clone,
{
    move |text| match T::try_from(in_seconds(text).ok_or(NO_DURATION)?) {
        Ok(seconds) if range.contains(&seconds) => Ok(seconds),
        Ok(seconds) if seconds < *range.start() => Err(format!("the least is {}s", range.start())),
        _ => Err(format!("the most is {}s", range.end())),
    }
}

/// Parses a duration that is not zero.
pub fn span(text: &str) -> Result<Duration, String> {
    seconds(1..=u64::MAX)(text).map(Duration::from_secs)
}

/// Parses any duration.
pub fn span_or_zero(text: &str) -> Result<Duration, String> {
    seconds(0..=u64::MAX)(text).map(Duration::from_secs)
}

/// Parses a size in bytes. `G`, `Gi`, `GB` and `GiB` all mean 2³⁰.
pub fn size(text: &str) -> Result<u64, &'static str> {
    let text = text.to_ascii_uppercase();
    let text = text.trim_end_matches('B').trim_end_matches('I');
    let (number, shift) = "KMGT"
        .chars()
        .zip(1..)
        .find_map(|(unit, k)| Some((text.strip_suffix(unit)?, 10 * k)))
        .unwrap_or((text, 0));
    times(number, 1 << shift)
        .map(|(bytes, _)| bytes)
        .ok_or("expected a size, such as 4096, 512M, 20GiB or 1.5T")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for text in ["5400", "5400s", "90m", "90min", "1h30m", "1h 30min", "1.5h"] {
            assert_eq!(span(text), Ok(Duration::from_secs(5400)), "{text}");
        }
        let too_long = format!("{}s1s", u64::MAX);
        for text in [
            "", "s", ".s", "1.5", "0.5s", "5ms", "1h30", "3x", "-1s", "1é", "1..5h", &too_long,
        ] {
            assert_eq!(span_or_zero(text), Err(NO_DURATION.into()), "{text}");
        }
        assert_eq!(span_or_zero("0"), Ok(Duration::ZERO));
        assert_eq!(span("0h"), Err("the least is 1s".into()));
        assert_eq!(seconds(1..=60_u8)("1m"), Ok(60));
        for text in ["61", "7d"] {
            assert_eq!(seconds(1..=60_u8)(text), Err("the most is 60s".into()));
        }
    }

    #[test]
    fn sizes() {
        for text in ["1536M", "1.5G", "1.5g", "1.5Gi", "1.5GB", "1.5GiB"] {
            assert_eq!(size(text), Ok(3 << 29), "{text}");
        }
        assert_eq!((size("4096"), size("0.1K")), (Ok(4096), Ok(102)));
        for text in ["", "G", ".G", "-1G", "1X", "1G1M", "1,5G", "16777216T"] {
            assert!(size(text).is_err(), "{text}");
        }
    }
}
