// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures the load of this node from counters of the kernel.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use unum_ebpf::record::BUCKETS;

use super::{forecast, hardware, probes};
use crate::base::accounts;
use crate::base::clock::now_ms;
use crate::transport::messages::load::Anomaly;
use crate::transport::messages::load::Load;

/// A measured load is reused for this time. Heartbeats carry it every second, and every second one carries a new load.
const FRESH: Duration = Duration::from_millis(1500);
/// Shortest interval over which tasks are counted.
const SPAN: Duration = Duration::from_millis(1500);

/// Room for a file of the kernel, which is enough for most machines.
const ROOM_BYTES: usize = 16 * 1024;

/// A file of the kernel. It stays open, because it is read all the time.
#[derive(Debug)]
struct KernelFile {
    path: &'static str,
    /// Whether one read returns all of it, if there is room.
    is_one_record: bool,
    file: Option<File>,
}

impl KernelFile {
    const fn new(path: &'static str, is_one_record: bool) -> Self {
        Self {
            path,
            is_one_record,
            file: None,
        }
    }

    /// Its present text, which is put into `room`. Empty if this kernel does not have the file.
    fn read<'a>(&mut self, room: &'a mut Vec<u8>) -> &'a str {
        if self.file.is_none() {
            self.file = File::open(self.path).ok();
        }
        let Some(file) = &self.file else {
            return "";
        };
        let mut length = 0;
        loop {
            if length == room.len() {
                room.resize((2 * length).max(ROOM_BYTES), 0);
            }
            match file.read_at(&mut room[length..], length as u64) {
                Ok(0) | Err(_) => break,
                Ok(n) => length += n,
            }
            if self.is_one_record && length < room.len() {
                break;
            }
        }
        std::str::from_utf8(&room[..length]).unwrap_or_default()
    }
}

/// What a load is computed from.
#[derive(Debug)]
struct KernelFiles {
    schedstat: KernelFile,
    stat: KernelFile,
    meminfo: KernelFile,
    /// Where tasks waited for processors, memory and disks.
    pressure: [KernelFile; 3],
    sockstat: KernelFile,
    room: Vec<u8>,
}

impl Default for KernelFiles {
    fn default() -> Self {
        let one = |path| KernelFile::new(path, true);
        Self {
            schedstat: KernelFile::new("/proc/schedstat", false),
            stat: one("/proc/stat"),
            meminfo: one("/proc/meminfo"),
            pressure: [
                one("/proc/pressure/cpu"),
                one("/proc/pressure/memory"),
                one("/proc/pressure/io"),
            ],
            sockstat: one("/proc/net/sockstat"),
            room: Vec::new(),
        }
    }
}

/// Nanoseconds that tasks ran and waited, and the number of waits, since the boot.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Ran {
    ran_ns: u64,
    waited_ns: u64,
    times: u64,
}

#[derive(Debug, Default)]
struct Meter {
    files: KernelFiles,
    last: Option<(Instant, Ran)>,
    /// The demand and the mean wait of the last interval.
    tasks: (u32, u32),
    /// The ticks at the end of the last interval, and the part that was stolen in it.
    ticks: Ticks,
    stolen: u32,
    /// Histogram of the waits for a processor at the last sample. `slow_wait_us` is derived from the last two samples.
    waits: [u64; BUCKETS],
    slow_wait_us: u32,
    /// What is known from the comparison with other nodes.
    compared: Compared,
    load: Option<(Instant, Load)>,
}

/// What the daemon learns about this node by comparing it with the others.
#[derive(Clone, Debug, Default)]
pub struct Compared {
    /// See [`Load::resent`].
    pub resent: u32,
    /// See [`Load::anomalies`].
    pub anomalies: Vec<Anomaly>,
}

static METER: Mutex<Option<Meter>> = Mutex::new(None);

/// The current load of this node. Reads a few small files, every other second.
pub fn now() -> Load {
    let mut meter = METER.lock().unwrap_or_else(PoisonError::into_inner);
    meter.get_or_insert_default().look(Instant::now())
}

/// Adds the result of a comparison with other nodes to the load of this node.
pub fn compared(compared: Compared) {
    let mut meter = METER.lock().unwrap_or_else(PoisonError::into_inner);
    meter.get_or_insert_default().compared = compared;
}

impl Meter {
    fn look(&mut self, now: Instant) -> Load {
        if let Some((at, load)) = &self.load
            && now - *at < FRESH
        {
            return load.clone();
        }
        let KernelFiles {
            schedstat,
            stat,
            meminfo,
            pressure,
            sockstat,
            room,
        } = &mut self.files;
        let (ran, processors) = ran(schedstat.read(room));
        let ticks = ticks(stat.read(room));
        match self.last {
            Some((at, before)) if now - at >= SPAN => {
                // `/proc/schedstat` counts the time of a running task only when the task leaves its processor.
                let ran_ns = before.ran_ns + busy_ns(self.ticks, ticks, (now - at) * processors);
                self.tasks = tasks(before, Ran { ran_ns, ..ran }, now - at);
                self.stolen = stolen(std::mem::replace(&mut self.ticks, ticks), ticks);
                self.last = Some((now, ran));
                if let Some(probes) = probes::get() {
                    let waits = probes::waits(&probes.processors());
                    self.slow_wait_us = probes::slow_wait_us(&self.waits, &waits);
                    self.waits = waits;
                }
            }
            Some(_) => {}
            None => (self.last, self.ticks) = (Some((now, ran)), ticks),
        }
        let memory = meminfo.read(room);
        let (memory_bytes, available_bytes) = (
            kilobytes(memory, "MemTotal:"),
            kilobytes(memory, "MemAvailable:"),
        );
        let [processor_stall, memory_stall, io_stall] =
            pressure.each_mut().map(|file| stall(file.read(room)));
        let mut load = Load {
            processors: processors.max(1),
            demand: self.tasks.0,
            wait_us: self.tasks.1,
            memory_bytes,
            available_bytes,
            processor_stall,
            memory_stall,
            io_stall,
            connections: connections(sockstat.read(room)),
            is_probed: probes::get().is_some(),
            accounts: accounts::version(),
            slow_wait_us: self.slow_wait_us,
            resent: self.compared.resent,
            anomalies: self.compared.anomalies.clone(),
            expected_demand: None,
            expected_available_bytes: None,
            stolen: self.stolen,
            is_failing: !hardware::signs().is_empty(),
        };
        forecast::add_to(&mut load, now_ms());
        self.load = Some((now, load.clone()));
        load
    }
}

/// Sums the lines of `/proc/schedstat` (Documentation/scheduler/sched-stats.rst). Also returns the number of
/// processors.
fn ran(text: &str) -> (Ran, u32) {
    let mut all = Ran::default();
    let mut processors = 0;
    for line in text.lines().filter(|l| l.starts_with("cpu")) {
        let numbers: Vec<u64> = line
            .split(' ')
            .skip(7)
            .filter_map(|w| w.parse().ok())
            .collect();
        if let [ran_ns, waited_ns, times, ..] = numbers[..] {
            all.ran_ns += ran_ns;
            all.waited_ns += waited_ns;
            all.times += times;
            processors += 1;
        }
    }
    (all, processors)
}

/// The first line of `/proc/stat`: user, nice, system, idle, iowait, irq, softirq and steal.
type Ticks = [u64; 8];

fn ticks(text: &str) -> Ticks {
    let mut words = text.split_whitespace().skip(1);
    std::array::from_fn(|_| words.next().and_then(|w| w.parse().ok()).unwrap_or(0))
}

/// The part of `all` time in which processors were not idle or waiting for disks. The kernel measures these two, but only counts
/// ticks for the rest, which a virtual machine loses while its host is busy.
fn busy_ns(before: Ticks, after: Ticks, all: Duration) -> u64 {
    const TICK_NS: u64 = 10_000_000;
    let idle = (after[3] + after[4]).saturating_sub(before[3] + before[4]);
    u64::try_from(all.as_nanos())
        .unwrap_or(0)
        .saturating_sub(idle * TICK_NS)
}

/// The part of an interval that a hypervisor took away, in thousandths.
fn stolen(before: Ticks, after: Ticks) -> u32 {
    let passed: Ticks = std::array::from_fn(|n| after[n].saturating_sub(before[n]));
    u32::try_from(passed[7].saturating_mul(1000) / passed.iter().sum::<u64>().max(1)).unwrap_or(0)
}

/// The mean number of tasks that ran or waited, in thousandths, and the mean length of a wait in microseconds.
fn tasks(before: Ran, after: Ran, span: Duration) -> (u32, u32) {
    let waited = after.waited_ns.saturating_sub(before.waited_ns);
    let both = waited + after.ran_ns.saturating_sub(before.ran_ns);
    let span_us = u64::try_from(span.as_micros()).unwrap_or(u64::MAX).max(1);
    let times = after.times.saturating_sub(before.times).max(1);
    let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    (small(both / span_us), small(waited / times / 1000))
}

fn kilobytes(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|l| l.strip_prefix(name));
    let number = line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok());
    number.unwrap_or(0) * 1024
}

/// The mean over ten seconds from `some avg10=1.23 avg60=...`, in thousandths.
fn stall(text: &str) -> u32 {
    let mean = text
        .split_whitespace()
        .find_map(|w| w.strip_prefix("avg10="));
    let digits = mean.unwrap_or_default().replace('.', "");
    // The digits are hundredths of a percent.
    digits.parse::<u32>().unwrap_or(0).div_ceil(10).min(1000)
}

fn connections(text: &str) -> u32 {
    let line = text.lines().find_map(|l| l.strip_prefix("TCP: inuse "));
    line.and_then(|l| l.split(' ').next()?.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_s_files_are_read() {
        let text = "version 17\ntimestamp 4\ncpu0 0 0 0 0 0 0 2000000000 500000000 10\ndomain0 x\ncpu1 0 0 0 0 0 0 1 1 1\n";
        let (all, processors) = ran(text);
        assert_eq!(
            (all.ran_ns, all.waited_ns, all.times, processors),
            (2_000_000_001, 500_000_001, 11, 2)
        );
        assert_eq!(
            tasks(Ran::default(), all, Duration::from_secs(1)),
            (2500, 45_454)
        );
        assert_eq!(
            kilobytes("MemTotal:  7 kB\nMemAvailable: 3 kB\n", "MemAvailable:"),
            3072
        );
        assert_eq!(
            stall("some avg10=12.34 avg60=0.00 total=1\nfull avg10=0.00"),
            124
        );
        assert_eq!(stall(""), 0);
        let stat = "cpu  1 2 3 99 98 4 5 6 1 1\ncpu0 7";
        let later = ticks("cpu  51 2 3 199 98 4 5 56 9 9");
        // A second is missing from the ticks.
        assert_eq!(
            busy_ns(ticks(stat), later, Duration::from_secs(3)),
            2_000_000_000
        );
        assert_eq!(stolen(ticks(stat), later), 250);
        assert_eq!(stolen(later, ticks("")), 0);
        assert_eq!(connections("sockets: used 1\nTCP: inuse 12 orphan 0\n"), 12);
    }

    #[test]
    fn a_file_is_read_anew_and_whole() {
        // It has several records, and more of them with each thread.
        let mut maps = KernelFile::new("/proc/self/maps", false);
        let mut room = Vec::new();
        let before = maps.read(&mut room).to_owned();
        assert_eq!(before.lines().next(), maps.read(&mut room).lines().next());
        assert!(before.ends_with('\n'), "{before}");
        let (started, end) = (std::sync::mpsc::channel(), std::sync::mpsc::channel::<()>());
        let thread = std::thread::spawn(move || {
            started.0.send(()).unwrap();
            let _ = end.1.recv();
        });
        started.1.recv().unwrap();
        assert_ne!(before, maps.read(&mut room));
        drop(end.0);
        thread.join().unwrap();
        assert_eq!(KernelFile::new("/proc/none", true).read(&mut room), "");
    }

    #[test]
    fn this_machine_is_possible() {
        let load = now();
        assert!(load.is_possible(), "{load:?}");
    }
}
