// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `/proc/PID/stat` says about a process.

use std::fs;
use std::str::FromStr;
use std::time::Duration;

use crate::boot_clock;

/// The unit of its times.
pub const TICKS_PER_S: f64 = 100.0;
/// The same in ns.
pub const TICK_NS: u64 = 10_000_000;
/// `PF_KTHREAD` in the flags.
const KERNEL_THREAD: u64 = 0x0020_0000;

/// `PF_FORKNOEXEC`.
const FORKED: u64 = 0x40;

/// A process at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// Its name.
    pub comm: String,
    /// The letter that `ps` shows for its main thread.
    pub state: char,
    /// Whether the kernel has started it for itself.
    pub is_kernel_thread: bool,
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
    /// The process group in the foreground of that terminal.
    pub foreground: u32,
    /// Whether it ignores SIGTSTP.
    pub ignores_suspend: bool,
    /// Its threads.
    pub threads: u32,
    /// When it started, in clock ticks since the boot.
    pub started: u64,
    /// Whether its main thread has a CPU, or waits for one.
    pub is_running: bool,
    /// Whether it has executed no program since its parent created it.
    pub is_copy: bool,
    /// Its CPU time.
    pub ticks: u64,
    /// That of the children for which it has waited.
    pub children_ticks: u64,
    /// Its pages in RAM.
    pub resident_pages: u64,
}

impl Stat {
    /// That of the process `pid`, if it exists.
    pub fn of(pid: u32) -> Option<Self> {
        Self::parse(&fs::read(format!("/proc/{pid}/stat")).ok()?)
    }

    /// When it started, in ns since the boot. That is negative if it has moved here or was resumed, and is older than this kernel.
    pub fn started_ns(&self) -> i64 {
        self.started.wrapping_mul(TICK_NS).cast_signed()
    }

    /// The time since it started.
    pub fn age(&self) -> Duration {
        let now_ns = i64::try_from(boot_clock::now().as_nanos()).unwrap_or(0);
        let age_ns = now_ns.saturating_sub(self.started_ns());
        Duration::from_nanos(age_ns.try_into().unwrap_or(0))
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
        let sum = |first| field::<u64>(&fields, first)?.checked_add(field(&fields, first + 1)?);
        let has_ended = matches!(state, 'Z' | 'X') && threads <= 1;
        Some(Self {
            comm: String::from_utf8_lossy(stat.get(open + 1..close)?).into_owned(),
            state,
            is_kernel_thread: flags & KERNEL_THREAD != 0,
            is_alive: !has_ended && flags & KERNEL_THREAD == 0,
            is_stopped: matches!(state, 'T' | 't'),
            parent: field(&fields, 4)?,
            // It is -1 while the process is being reaped.
            group: field::<i32>(&fields, 5)?.cast_unsigned(),
            session: field::<i32>(&fields, 6)?.cast_unsigned(),
            terminal: field::<i32>(&fields, 7)?.cast_unsigned(),
            foreground: field::<i32>(&fields, 8)?.cast_unsigned(),
            ignores_suspend: field::<u64>(&fields, 33)
                .is_some_and(|set| set >> (nix::libc::SIGTSTP - 1) & 1 != 0),
            threads,
            started: field(&fields, 22)?,
            is_running: state == 'R',
            is_copy: flags & FORKED != 0,
            ticks: sum(14)?,
            children_ticks: sum(16)?,
            resident_pages: field(&fields, 24)?,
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
            format!(" {state} 1 7 5 34816 7 {flags} 0 0 0 0 1 2 3 4 20 0 {threads} 0 4711 0 9\n");
        Stat::parse(&[b"7 (a) R \xff(b)", rest.as_bytes()].concat()).unwrap()
    }

    #[test]
    fn a_name_may_have_any_bytes() {
        let expected = Stat {
            comm: "a) R \u{fffd}(b".to_owned(),
            state: 'S',
            is_kernel_thread: false,
            is_alive: true,
            is_stopped: false,
            parent: 1,
            group: 7,
            session: 5,
            terminal: 34_816,
            foreground: 7,
            ignores_suspend: false,
            threads: 3,
            started: 4711,
            is_running: false,
            is_copy: false,
            ticks: 3,
            children_ticks: 7,
            resident_pages: 9,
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

    #[test]
    fn a_process_may_be_older_than_the_kernel() {
        let day = Duration::from_hours(24);
        let started = 0_u64.wrapping_sub(day.as_secs() * 1_000_000_000) / TICK_NS;
        let (old, first) = (
            Stat {
                started,
                ..Stat::default()
            },
            Stat::default(),
        );
        assert!((old.age() - first.age()).abs_diff(day) < Duration::from_mins(1));
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            Stat::parse(&bytes);
        }
    }
}
