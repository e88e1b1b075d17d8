// SPDX-License-Identifier: GPL-2.0-only OR MIT

use super::*;
use crate::proto::file::{FileKind, Way as Moves};
use zerocopy::IntoBytes;

fn put(v: &mut Vec<u8>, kind: Kind, body: &[u8]) {
    put_number(v, kind as u32, body);
}

fn put_number(v: &mut Vec<u8>, kind: u32, body: &[u8]) {
    v.extend_from_slice(
        Head {
            kind,
            len: body.len() as u32,
        }
        .as_bytes(),
    );
    v.extend_from_slice(body);
    v.resize((v.len() + 7) & !7, 0);
}

#[test]
fn deadlines_shift_with_their_clock() {
    let by = Shift {
        monotonic_ns: -5,
        boottime_ns: 7,
    };
    for (kind, clock, when, expect) in [(1, 1, 3, 95), (1, 7, 3, 107), (2, 0, 3, 95), (3, 0, 4, 95)]
    {
        let mut t = ThreadState {
            restart_kind: kind,
            ..ThreadState::default()
        };
        t.restart[0] = clock;
        t.restart[when] = 100;
        let before = t.restart;
        t.shift_restart(by);
        assert_eq!(t.restart[when], expect, "kind {kind}");
        t.shift_restart(by.reversed());
        assert_eq!(t.restart, before);
        // A deadline on the wall clock does not shift.
        t.restart[when] = WALL_CLOCK_NS;
        t.shift_restart(by);
        assert_eq!(t.restart[when], WALL_CLOCK_NS);
    }
    let mut none = ThreadState::default();
    none.shift_restart(by);
    assert_eq!(none.restart, [0; 6]);
}

#[test]
fn used_features_are_read_from_the_header() {
    let mut xstate = vec![0u8; 576];
    assert_eq!(xstate_features(&xstate), 0);
    xstate[512] = 7;
    xstate[514] = 4;
    assert_eq!(xstate_features(&xstate), 7 | AMX_DATA);
    assert_eq!(xstate_features(&xstate[..519]), 0);
}

#[test]
fn registers_find_their_place_on_another_processor() {
    // Intel's processors have a gap where AMD's have none.
    let intel =
        |i| [(576, 256), (1088, 64), (2688, 8)][[2, 5, 9].iter().position(|f| *f == i).unwrap()];
    let amd =
        |i| [(576, 256), (832, 64), (2432, 8)][[2, 5, 9].iter().position(|f| *f == i).unwrap()];
    let features = 1 << 9 | 1 << 5 | 7;
    let frame: Vec<u8> = (0..2696u32).map(|n| (n % 251) as u8).collect();
    let mut image = frame[..XSTATE_HEAD_BYTES].to_vec();
    for (from, to) in xstate_parts(features, intel) {
        assert_eq!(to.start, image.len());
        image.extend_from_slice(&frame[from]);
    }
    assert_eq!(image.len(), 576 + 256 + 64 + 8);
    let mut there = vec![0; 2440];
    for (to, from) in xstate_parts(features, amd) {
        there[to].copy_from_slice(&image[from]);
    }
    assert_eq!(there[576..832], frame[576..832]);
    assert_eq!(there[832..896], frame[1088..1152]);
    assert_eq!(there[2432..], frame[2688..]);
    assert_eq!(xstate_parts(3, intel).count(), 0);
}

#[test]
fn records_are_read_in_order() {
    let mut v = Vec::new();
    put(&mut v, Kind::Process, ProcessRecord::default().as_bytes());
    put(&mut v, Kind::Cwd, b"/tmp/x");
    put(&mut v, Kind::End, b"");
    assert_eq!(
        v.len(),
        record_bytes(size_of::<ProcessRecord>()) + record_bytes(6) + record_bytes(0)
    );
    let mut r = Records::new(&v);
    assert_eq!(r.next_record().unwrap().unwrap().0, Kind::Process);
    assert_eq!(r.next_record(), Ok(Some((Kind::Cwd, &b"/tmp/x"[..]))));
    assert_eq!(r.next_record(), Ok(Some((Kind::End, &b""[..]))));
    assert_eq!(r.next_record(), Ok(None));
}

#[test]
fn truncated_record_is_refused() {
    let mut v = Vec::new();
    put(&mut v, Kind::Cwd, b"/a");
    for n in 1..v.len() {
        assert!(Records::new(&v[..n]).next_record().is_err());
    }
}

#[test]
fn registers_that_ptrace_refuses_are_refused() {
    let size = 0x7fff_ffff_f000;
    let mut t = Thread::default();
    t.state.regs[reg::ORIG_AX] = u64::MAX;
    assert!(t.is_sound(size));
    for (i, bad) in [
        (reg::IP, 1 << 63),
        (reg::FS_BASE, size),
        (reg::GS_BASE, 1 << 47),
        (reg::ORIG_AX, 1 << 40),
    ] {
        let mut b = t;
        b.state.regs[i] = bad;
        assert!(!b.is_sound(size), "{i}");
    }
    t.state.restart_kind = 3;
    t.state.restart[0] = size;
    assert!(!t.is_sound(size));
}

#[test]
fn signals_that_came_later_are_found() {
    let s = |signo, code| SigInfo {
        signo,
        code,
        ..SigInfo::default()
    };
    let known = [s(40, 1), s(10, 1), s(40, 2), s(20, 1)];
    // SIGCONT (18) has meanwhile removed the known SIGTSTP (20).
    let waiting = [s(40, 1), s(10, 1), s(40, 2), s(40, 3), s(18, 1), s(40, 4)];
    let later: Vec<_> = came_later(&known, &waiting).copied().collect();
    assert_eq!(later, [s(40, 3), s(18, 1), s(40, 4)]);
    assert_eq!(came_later(&waiting, &waiting).count(), 0);
}

#[test]
fn invalid_restart_state_of_system_calls_is_refused() {
    let sound = |kind, restart| {
        let mut t = Thread::default();
        t.state.restart_kind = kind;
        t.state.restart = restart;
        t.is_sound(0x7fff_ffff_f000)
    };
    // A sleep: clock, type of the address, address, deadline.
    assert!(sound(1, [1, 1, 0x1000, 5, 0, 0]));
    assert!(sound(1, [7, 0, 0, 5, 0, 0]));
    assert!(!sound(1, [1, 2, 0x1000, 5, 0, 0]), "a 32-bit address");
    assert!(!sound(1, [1, 3, 0x1000, 5, 0, 0]), "no kind of address");
    assert!(!sound(1, [1, 1 << 32, 0x1000, 5, 0, 0]));
    assert!(!sound(1, [2, 1, 0x1000, 5, 0, 0]), "no clock to sleep by");
    // A futex: address, value, flags, bits, deadline, second address.
    assert!(sound(3, [0x1000, 0, 0x42, !0, 5, 0]));
    assert!(!sound(3, [0x1000, 0, 0x43, !0, 5, 0]), "64 bits");
    assert!(!sound(3, [0x1000, 0, 0x442, !0, 5, 0]), "other flags");
}

#[test]
fn interval_timer_runs_on_during_migration() {
    let at = |itimer_real_ns, now| {
        let mut p = ProcessRecord {
            itimer_real_ns,
            ..ProcessRecord::default()
        };
        p.state.monotonic_ns = 1000;
        p.itimer_at(now)
    };
    assert_eq!(at([50, 7], 1020), [30, 7]);
    assert_eq!(at([50, 0], 1060), [1, 0], "it rings at once");
    assert_eq!(at([50, 0], 900), [50, 0]);
    assert_eq!(at([0, 0], 1060), [0, 0], "there is none");
}

#[test]
fn mappings_that_wrap_or_exceed_user_space_are_refused() {
    let size = 0x7fff_ffff_f000;
    let m = Mapping {
        start: 0x1000,
        end: 0x3000,
        ..Mapping::default()
    };
    assert!(m.is_sound(size));
    assert!(!Mapping { end: 0x1000, ..m }.is_sound(size));
    assert!(!Mapping { start: 0x1001, ..m }.is_sound(size));
    assert!(!Mapping {
        end: size + 0x1000,
        ..m
    }
    .is_sound(size));
    assert!(!Mapping {
        offset: !0xfff,
        ..m
    }
    .is_sound(size));
    assert!(!Mapping { way: 9, ..m }.is_sound(size));
}

#[test]
fn records_of_later_versions_are_skipped_only_if_they_are_optional() {
    let mut image = Vec::new();
    put_number(&mut image, 5000 | OPTIONAL, b"later");
    put(&mut image, Kind::Cwd, b"/");
    put_number(&mut image, 5000 | OPTIONAL, b"");
    let mut records = Records::new(&image);
    assert_eq!(records.next_record(), Ok(Some((Kind::Cwd, &b"/"[..]))));
    assert_eq!(records.next_record(), Ok(None));
    put_number(&mut image, 5000, b"needed");
    let mut records = Records::new(&image);
    records.next_record().unwrap();
    assert_eq!(records.next_record(), Err(Error::Kind));
}

#[test]
fn a_page_loses_only_the_zeros_around_its_data() {
    let mut page = vec![0; 4096];
    assert_eq!(without_zeros(0x1000, &page), (0x1000, &[][..]));
    page[4095] = 1;
    assert_eq!(without_zeros(0x1000, &page), (0x1ff8, &page[4088..]));
    page[17] = 2;
    assert_eq!(without_zeros(0x1000, &page), (0x1010, &page[16..]));
    page[4095] = 0;
    page[3000] = 3;
    assert_eq!(without_zeros(0x1000, &page), (0x1010, &page[16..3008]));
    page[0] = 4;
    assert_eq!(without_zeros(0x1000, &page), (0x1000, &page[..3008]));
}

/// The administrators' table of open files has a row for each kind.
#[test]
fn every_kind_of_file_is_documented() {
    const TEXT: &str = include_str!("../../../Documentation/reference/moving.md");
    let has = |file: &str, what: &str| {
        let row = format!("| {file} | {what} |");
        assert!(TEXT.lines().any(|line| line == row), "no row {row}");
    };
    for kind in (0..=u16::MAX).filter_map(FileKind::from_u16) {
        let file = match kind {
            FileKind::Regular => "regular file",
            FileKind::Fifo => "named pipe, and a pipe that others use",
            FileKind::Tty => "terminal",
            FileKind::Directory => "directory",
            FileKind::Device => "`/dev/null`, `zero`, `full`, `random`, `urandom`",
            FileKind::Socket => "socket of TCP, UDP, ICMP, netlink or unix",
            FileKind::Watches => "`inotify`",
            // These follow.
            FileKind::Own => continue,
        };
        let what = match kind.way() {
            Moves::Forward => "forwarded",
            Moves::Reopen => "opened there",
            Moves::Create => "moves",
        };
        has(file, what);
    }
    for kind in (0..100).filter_map(OwnKind::from_u32) {
        let (file, what) = match kind {
            OwnKind::Memory => (
                "regular file that was deleted, in memory or mapped shared; `memfd_create`",
                "moves",
            ),
            OwnKind::Again => ("one of these files, opened once more", "moves"),
            OwnKind::Equal => ("local file that is only read, in a drain, if the target has an equal one", "opened there"),
            OwnKind::Copy => ("other local file that is only read, in a drain", "copied"),
            OwnKind::Reset => ("connection to sssd", "reset"),
            OwnKind::Log => ("socket of `sudo` or `su` for a log", "opened there"),
            OwnKind::Pipe => ("pipe", "moves"),
            OwnKind::Fifo => (
                "named pipe that was deleted, or that a process tree has open at both ends on a shared file system",
                "moves",
            ),
            OwnKind::Journal => ("output to the journal, in a drain", "opened there"),
            OwnKind::Ring => ("idle `io_uring`, as Node.js has it", "moves"),
            OwnKind::Queue => ("POSIX message queue (`mq_open`)", "moves"),
            OwnKind::NodeFile => (
                "file of `/proc` or `/sys` about the machine, in a drain or on the way back",
                "opened there",
            ),
            OwnKind::Deleted => (
                "directory that this node has deleted, also as the working directory",
                "moves",
            ),
            OwnKind::Event => ("`eventfd`", "moves"),
            OwnKind::Timer => ("`timerfd`", "moves"),
            OwnKind::Signals => ("`signalfd`", "moves"),
            OwnKind::Epoll => ("`epoll`", "moves"),
            OwnKind::Inotify => (
                "`inotify` that watches only shared file systems",
                "moves",
            ),
            OwnKind::Socket => ("`socketpair`", "moves"),
            OwnKind::Listener => (
                "listening unix socket, in a drain or on the way back from one",
                "moves",
            ),
            OwnKind::Named => ("other unix socket with a name, or one that sends datagrams to it, in a drain or on the way back", "moves"),
            OwnKind::TaskFile => ("file of `/proc` about another process, in a drain or on the way back", "reset"),
            OwnKind::Inet => (
                "socket of TCP or UDP of a program with a floating IP address",
                "moves",
            ),
            OwnKind::Process => (
                "`pidfd` of one of the processes, or of one that has ended",
                "moves",
            ),
            OwnKind::Terminal => ("terminal with the end that shows it", "moves"),
            OwnKind::Path => (
                "regular file on a shared file system",
                "opened there",
            ),
            OwnKind::Segment => ("System V shared memory (`shmget`) that is mapped", "moves"),
            OwnKind::Attachment => (
                "System V shared memory that has become a segment",
                "opened there",
            ),
            OwnKind::ClusterMemory => ("file of the shared `/dev/shm`", "opened there"),
            OwnKind::Proc => ("file of `/proc` about one of the processes", "opened there"),
        };
        has(file, what);
    }
}

#[test]
fn invalid_records_of_sandboxes_are_refused() {
    let parse = |part, path_bytes, rest: &[u8]| {
        let head = SandboxHead {
            part,
            path_bytes,
            numbers: [0; 5],
        };
        let body = [head.as_bytes(), rest].concat();
        SandboxRecord::parse(&body).map(|one| (one.path.len(), one.data.len()))
    };
    let bind = SandboxPart::Bind as u32;
    assert!(matches!(parse(bind, 2, b"/a/b\0"), Ok((2, 3))));
    assert!(matches!(parse(0, 2, b"/a"), Err(Error::Kind)));
    assert!(matches!(parse(bind, 3, b"/a"), Err(Error::Length)));
    assert!(matches!(parse(bind, 3, b"/\0a"), Err(Error::Value)));
    let long = parse(bind, MAX_PATH_BYTES as u32, &[b'a'; MAX_PATH_BYTES]);
    assert!(matches!(long, Err(Error::Value)));
    assert!(SandboxRecord::parse(&[1; size_of::<SandboxHead>() - 1]).is_err());
}

/// Version 8 writes these bytes for file 3, which root has opened and user 1000 owns.
#[test]
fn an_opener_keeps_its_bytes_and_older_modules_skip_it() {
    let recorded: [u32; 12] = [0x8000_0055, 36, 3, 0, 27, 1000, 6, 0, 0, 0, 100, 0];
    let (kind, body) = Records::new(recorded.as_bytes())
        .next_record()
        .unwrap()
        .unwrap();
    assert_eq!((kind, kind.with_flags()), (Kind::OpenedBy, recorded[0]));
    let creds = Creds {
        cap_effective: 6,
        ..Creds::of_user(0, 27)
    };
    let opener = OpenedBy {
        owner: 1000,
        ..OpenedBy::new(3, &creds)
    };
    assert_eq!(fixed(body), Ok((opener, 100_u32.as_bytes())));
}
