// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `/proc/PID/stat` says about a process.

use std::fs;
use std::str::FromStr;

/// `PF_KTHREAD` in the flags.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// A process at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// Its name.
    pub comm: String,
    /// Whether it is a user process that has not ended. One that has ended exists until its parent has waited for it.
    pub is_alive: bool,
    /// Whether a signal or a tracer has stopped it.
    pub is_stopped: bool,
    /// Its parent.
    pub parent: u32,
    /// Its process group.
    pub group: u32,
    /// Its session.
    pub session: u32,
    /// The device number of the terminal that controls it; 0 if it has none.
    pub terminal: u32,
    /// Its threads.
    pub threads: u32,
    /// When it started, in clock ticks since the boot.
    pub started: u64,
}

impl Stat {
    /// That of the process `pid`, if it exists.
    pub fn of(pid: u32) -> Option<Self> {
        Self::parse(&fs::read(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(stat: &[u8]) -> Option<Self> {
        // The name may contain any bytes, even parentheses. It ends at the last closing parenthesis.
        let open = stat.iter().position(|b| *b == b'(')?;
        let close = stat.iter().rposition(|b| *b == b')')?;
        let rest = std::str::from_utf8(stat.get(close + 1..)?).ok()?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let state: char = field(&fields, 3)?;
        let flags: u64 = field(&fields, 9)?;
        let threads = field(&fields, 20)?;
        let has_ended = matches!(state, 'Z' | 'X') && threads <= 1;
        Some(Self {
            comm: String::from_utf8_lossy(stat.get(open + 1..close)?).into_owned(),
            is_alive: !has_ended && flags & KERNEL_THREAD == 0,
            is_stopped: matches!(state, 'T' | 't'),
            parent: field(&fields, 4)?,
            // It is -1 while the process is being reaped.
            group: field::<i32>(&fields, 5)?.cast_unsigned(),
            session: field::<i32>(&fields, 6)?.cast_unsigned(),
            terminal: field::<i32>(&fields, 7)?.cast_unsigned(),
            threads,
            started: field(&fields, 22)?,
        })
    }
}

/// The field that has this number in `proc_pid_stat(5)`. `fields` are those after the name, which is the second.
fn field<T: FromStr>(fields: &[&str], number: usize) -> Option<T> {
    fields.get(number - 3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(state: char, flags: u64, threads: u32) -> Stat {
        let rest =
            format!(" {state} 1 7 5 34816 7 {flags} 0 0 0 0 0 0 0 0 20 0 {threads} 0 4711 0\n");
        Stat::parse(&[b"7 (a) R \xff(b)", rest.as_bytes()].concat()).unwrap()
    }

    #[test]
    fn a_name_may_have_any_bytes() {
        let expected = Stat {
            comm: "a) R \u{fffd}(b".to_owned(),
            is_alive: true,
            is_stopped: false,
            parent: 1,
            group: 7,
            session: 5,
            terminal: 34_816,
            threads: 3,
            started: 4711,
        };
        assert_eq!(parse('S', 0, 3), expected);
        assert_eq!(Stat::parse(b"7 (a) S 1 2"), None);
    }

    #[test]
    fn a_process_lives_as_long_as_one_of_its_threads() {
        assert!(parse('Z', 0, 2).is_alive && !parse('Z', 0, 1).is_alive);
        assert!(!parse('S', KERNEL_THREAD, 1).is_alive);
        assert!(parse('T', 0, 1).is_stopped && parse('t', 0, 1).is_stopped);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            Stat::parse(&bytes);
        }
    }
}
