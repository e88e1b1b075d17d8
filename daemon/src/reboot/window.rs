// SPDX-License-Identifier: MIT OR Apache-2.0

//! The hours of the week in which nodes reboot by themselves.

use std::fmt;

use serde::{Deserialize, Serialize};

const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
/// The first day of 1970 was a Thursday.
const FIRST_DAY: u64 = 3;
const DAY_MINUTES: u64 = 24 * 60;
const WEEK_HOURS: usize = 7 * 24;
const MAX_BYTES: usize = 64;

/// A text such as `Sun 03:00-05:00`, with its meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Window {
    text: String,
    /// A bit for each day on which it opens. Monday has the lowest one.
    days: u8,
    /// The minute of the day at which it opens.
    opens: u64,
    minutes: u64,
}

impl Window {
    /// When it has opened, if it is open `now`. Both are minutes since 1970 by the local clock.
    pub(super) fn opened(&self, now: u64) -> Option<u64> {
        let day = now.checked_sub(self.opens)? / DAY_MINUTES;
        let opened = day * DAY_MINUTES + self.opens;
        let is_its_day = self.days & (1 << ((day + FIRST_DAY) % 7)) != 0;
        (is_its_day && now - opened < self.minutes).then_some(opened)
    }

    /// The hour of the week in which the sum of these demands is lowest, and of equal ones the next. `weeks` begin on Thursday
    /// at 00:00 UTC, like 1970. `None` if there is no whole week.
    pub(super) fn quietest(weeks: &[Vec<u32>], now_ms: u64, zone_minutes: i64) -> Option<Self> {
        let weeks = Vec::from_iter(weeks.iter().filter(|week| week.len() == WEEK_HOURS));
        if weeks.is_empty() {
            return None;
        }
        let demand = |hour: &usize| {
            weeks
                .iter()
                .map(|week| u64::from(week[hour % WEEK_HOURS]))
                .sum::<u64>()
        };
        let next = usize::try_from(now_ms / 3_600_000 + 1).ok()?;
        let hour = (next..next + WEEK_HOURS).min_by_key(demand)?;
        let opens = (hour as u64 * 60).checked_add_signed(zone_minutes)?;
        let day = DAYS[usize::try_from((opens / DAY_MINUTES + FIRST_DAY) % 7).ok()?];
        let time = |minute: u64| format!("{:02}:{:02}", minute / 60 % 24, minute % 60);
        Self::parse(format!("{day} {}-{}", time(opens), time(opens + 60)))
    }

    fn parse(text: String) -> Option<Self> {
        let (names, hours) = text.split_once(' ').unwrap_or(("Mon-Sun", &text));
        let day = |name: &str| DAYS.iter().position(|day| day.eq_ignore_ascii_case(name));
        let mut days = 0;
        for range in names.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (day(first)?, day(last)?);
            for later in 0..=(last + 7 - first) % 7 {
                days |= 1 << ((first + later) % 7);
            }
        }
        let (opens, closes) = hours.split_once('-')?;
        let opens = minute(opens)?;
        let minutes = (minute(closes)? + DAY_MINUTES - opens) % DAY_MINUTES;
        (minutes > 0 && text.len() <= MAX_BYTES).then_some(Self {
            text,
            days,
            opens,
            minutes,
        })
    }
}

/// The minute of the day for `HH:MM`.
fn minute(time: &str) -> Option<u64> {
    let number = |digits: &str, limit: u64| {
        let is_plain = digits.len() == 2 && !digits.starts_with('+');
        digits
            .parse::<u64>()
            .ok()
            .filter(|n| is_plain && *n < limit)
    };
    let (hours, minutes) = time.split_once(':')?;
    Some(number(hours, 24)? * 60 + number(minutes, 60)?)
}

impl TryFrom<String> for Window {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(text).ok_or(
            "a window looks like `Sun 03:00-05:00`, `Mon-Wed,Sat 23:00-01:00` or `03:00-05:00`",
        )
    }
}

impl From<Window> for String {
    fn from(window: Window) -> Self {
        window.text
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_window_is_open_from_its_first_minute_until_before_its_last() {
        // 4 January 1970.
        let sunday = 3 * DAY_MINUTES;
        let open = |text: &str| {
            let window = Window::parse(text.to_owned()).unwrap();
            Vec::from_iter((0..7 * DAY_MINUTES).filter(|m| window.opened(sunday + m).is_some()))
        };
        assert_eq!(open("Sun 03:00-05:00"), Vec::from_iter(180..300));
        assert_eq!(open("sun 23:00-01:00"), Vec::from_iter(1380..1500));
        assert_eq!(
            open("Sat-Mon,Wed 00:00-00:01"),
            [0, 1, 3, 6].map(|day| day * DAY_MINUTES)
        );
        assert_eq!(open("03:00-03:10").len(), 70);
    }

    #[test]
    fn the_quietest_hour_is_that_of_all_nodes_in_local_time() {
        let mut weeks = [
            vec![u32::MAX; WEEK_HOURS],
            vec![u32::MAX; WEEK_HOURS],
            vec![0; 3],
        ];
        (weeks[0][5], weeks[1][9]) = (0, 0);
        for hour in [27, 75] {
            (weeks[0][hour], weeks[1][hour]) = (7, 7);
        }
        let at = |hour: u64, zone| {
            Window::quietest(&weeks, hour * 3_600_000, zone)
                .unwrap()
                .text
        };
        assert_eq!(at(100, 0), "Fri 03:00-04:00");
        assert_eq!(at(27, 0), "Sun 03:00-04:00");
        assert_eq!(at(27, -210), "Sat 23:30-00:30");
        assert_eq!(Window::quietest(&weeks[2..], 0, 0), None);
    }

    #[test]
    fn other_texts_are_refused() {
        let long = "Sun,".repeat(20) + "Sun 03:00-05:00";
        for text in [
            "",
            "Sun",
            "Sun 3-5",
            "So 03:00-05:00",
            "03:00-03:00",
            "03:60-05:00",
            "+3:00-05:00",
            &long,
        ] {
            assert_eq!(Window::parse(text.to_owned()), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_and_no_time_does_harm(
            text in "((Sun|Tue|.)[-,]?){0,3} ?[0-2][0-9]:[0-6][0-9]-[0-2][0-9]:[0-6].|.*",
            now: u64,
        ) {
            let opened = Window::parse(text).and_then(|window| window.opened(now));
            prop_assert!(opened.is_none_or(|opened| now - opened < DAY_MINUTES));
        }
    }
}
