// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! What `/proc/PID/fdinfo` says about files that have no other interface for it.

use super::{EventState, TimerState};

/// The state of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timer {
    /// All but the time at which it expires.
    pub state: TimerState,
    /// How long until it expires, ns; 0 if it has expired, or was not set.
    pub rest_ns: u64,
}

/// One entry of an epoll file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpollLine {
    /// The descriptor under which the file was added.
    pub fd: u32,
    /// The events.
    pub events: u32,
    /// What the program gets with an event.
    pub data: u64,
    /// The inode of the file.
    pub ino: u64,
    /// The device of the inode, in the kernel's own format.
    pub dev: u32,
}

/// The state of an eventfd.
pub fn event(text: &[u8]) -> Option<EventState> {
    Some(EventState {
        count: number(text, b"eventfd-count:", 16)?,
        semaphore: number(text, b"eventfd-semaphore:", 10)?,
    })
}

/// The state of a timerfd.
pub fn timer(text: &[u8]) -> Option<Timer> {
    let state = TimerState {
        clock: number(text, b"clockid:", 10)?.try_into().ok()?,
        flags: number(text, b"settime flags:", 8)?.try_into().ok()?,
        ticks: number(text, b"ticks:", 10)?,
        expires_ns: 0,
        interval_ns: time(text, b"it_interval: (")?,
    };
    Some(Timer {
        state,
        rest_ns: time(text, b"it_value: (")?,
    })
}

/// The signals of a signalfd, one bit for each.
pub fn signals(text: &[u8]) -> Option<u64> {
    number(text, b"sigmask:", 16)
}

/// The entries of an epoll file, each `None` if it cannot be understood.
pub fn epoll_entries(text: &[u8]) -> impl Iterator<Item = Option<EpollLine>> + '_ {
    let lines = text.split(|b| *b == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| {
        Some(EpollLine {
            fd: number(line, b"tfd:", 10)?.try_into().ok()?,
            events: number(line, b"events:", 16)?.try_into().ok()?,
            data: number(line, b"data:", 16)?,
            ino: number(line, b" ino:", 16)?,
            dev: number(line, b" sdev:", 16)?.try_into().ok()?,
        })
    })
}

/// The devices of the files that an inotify file watches, in the kernel's own format, each `None` if it cannot be understood.
pub fn watched_devices(text: &[u8]) -> impl Iterator<Item = Option<u32>> + '_ {
    let lines = text.split(|b| *b == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| number(line, b" sdev:", 16)?.try_into().ok())
}

/// The text after the first `name`.
fn after<'a>(text: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let at = text.windows(name.len()).position(|w| w == name)?;
    text.get(at..)?.strip_prefix(name)
}

/// The first number in a text that may begin with blanks, and the text after it.
fn first(text: &[u8], radix: u32) -> Option<(u64, &[u8])> {
    let start = text.iter().position(|b| !matches!(b, b' ' | b'\t'))?;
    let text = text.get(start..)?;
    let end = text.iter().position(|b| !b.is_ascii_alphanumeric());
    let (digits, rest) = text.split_at_checked(end.unwrap_or(text.len()))?;
    let digits = core::str::from_utf8(digits).ok()?;
    Some((u64::from_str_radix(digits, radix).ok()?, rest))
}

fn number(text: &[u8], name: &[u8], radix: u32) -> Option<u64> {
    Some(first(after(text, name)?, radix)?.0)
}

/// A time in the form `(SECONDS, NANOSECONDS)`, whose opening bracket belongs to `name`.
fn time(text: &[u8], name: &[u8]) -> Option<u64> {
    let (s, rest) = first(after(text, name)?, 10)?;
    let (ns, _) = first(rest.strip_prefix(b",")?, 10)?;
    s.checked_mul(1_000_000_000)?.checked_add(ns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_eventfd_is_understood() {
        let text = b"eventfd-count:       10000000005\neventfd-id: 12\neventfd-semaphore: 1\n";
        let state = EventState {
            count: 0x100_0000_0005,
            semaphore: 1,
        };
        assert_eq!(event(text), Some(state));
    }

    #[test]
    fn a_timer_is_understood() {
        let text = b"clockid: 1\nticks: 3\nsettime flags: 01\nit_value: (0, 49406829)\nit_interval: (1, 500)\n";
        let state = TimerState {
            clock: 1,
            flags: 1,
            ticks: 3,
            expires_ns: 0,
            interval_ns: 1_000_000_500,
        };
        let rest_ns = 49_406_829;
        assert_eq!(timer(text), Some(Timer { state, rest_ns }));
    }

    #[test]
    fn devices_of_watched_files_are_found() {
        let text = b"inotify wd:2 ino:9e7e sdev:800013 mask:800afce ignored_mask:0 fhandle-bytes:8\ninotify wd:1\n";
        assert!(watched_devices(text).eq([Some(0x80_0013), None]));
    }

    #[test]
    fn signals_are_understood() {
        assert_eq!(signals(b"sigmask:\t0000000000000202\n"), Some(0x202));
    }

    #[test]
    fn watched_files_are_understood() {
        let text = b"tfd:        5 events:       1d data: ffffffffffffffff  pos:-1 ino:61af sdev:7\n\
                     tfd:       12 events: 40000000 data:                c  pos:0 ino:2 sdev:fd00001\n";
        let found: Vec<_> = epoll_entries(text).map(Option::unwrap).collect();
        let first = EpollLine {
            fd: 5,
            events: 0x1d,
            data: u64::MAX,
            ino: 0x61af,
            dev: 7,
        };
        assert_eq!(found.len(), 2);
        assert_eq!(found[0], first);
        assert_eq!(
            (found[1].fd, found[1].data, found[1].dev),
            (12, 12, 0xfd0_0001)
        );
    }

    #[test]
    fn other_text_is_refused() {
        assert_eq!(event(b"pos: 0\n"), None);
        assert_eq!(timer(b"clockid: 1\nticks: x\n"), None);
        assert_eq!(signals(b"sigmask:"), None);
        let beyond = b"it_value: (18446744073709551615, 1)";
        assert_eq!(time(beyond, b"it_value: ("), None);
        assert!(epoll_entries(b"tfd: -1 events: 0\n").all(|w| w.is_none()));
    }
}
