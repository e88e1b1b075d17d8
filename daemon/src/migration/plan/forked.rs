// SPDX-License-Identifier: MIT OR Apache-2.0

//! The memory that the members of a move share since a fork, and share again at the target. Everything here blocks.
//!
//! It compares the page frames of the members while they run. Their proportional set sizes would be too small, because processes
//! that stay may have the same pages.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use zerocopy::IntoBytes;

use super::counters::{number, read};
use crate::process::maps::{Mapping, mappings};
use crate::process::proc;
use crate::sys::pagemap;

/// A member with less anonymous memory gets pages of its own.
const LEAST_BYTES: u64 = 4 << 20;
/// Pages that were not compared by then count for each member.
const COMPARE_IN: Duration = Duration::from_secs(15);
const PAGE: u64 = 4096;
/// Number of pages of each member that are compared at a time.
const WINDOW: usize = 2048;
/// Bits of an entry of `pagemap`.
const PRESENT: u64 = 1 << 63;
const OF_FILE: u64 = 1 << 61;
const EXCLUSIVE: u64 = 1 << 56;
const FRAME: u64 = (1 << 55) - 1;

/// The pages of one process, in the order of their addresses.
struct Member {
    pagemap: File,
    mappings: VecDeque<Range<u64>>,
    runs: VecDeque<Range<u64>>,
}

impl Member {
    fn open(pid: u32) -> Option<Self> {
        let directory = proc::living(pid);
        Some(Self {
            pagemap: File::open(directory.join("pagemap")).ok()?,
            mappings: mappings(&proc::maps(pid))
                .filter(is_anonymous)
                .map(|m| m.range)
                .collect(),
            runs: VecDeque::new(),
        })
    }

    /// The next resident pages at or above `from`. Those below are forgotten.
    fn next_run(&mut self, from: u64) -> Option<Range<u64>> {
        loop {
            if let Some(run) = first_above(&mut self.runs, from) {
                return Some(run);
            }
            let within = first_above(&mut self.mappings, from)?;
            self.runs = pagemap::resident(&self.pagemap, within, WINDOW as u64)
                .ok()?
                .into();
            if self.runs.is_empty() {
                self.mappings.pop_front();
            }
        }
    }

    /// Adds its frames to those that were `seen` at each page from `start` on. Returns how many were there already.
    fn compare(&mut self, start: u64, seen: &mut [Vec<u64>]) -> u64 {
        let (mut at, end, mut repeated) = (start, start + WINDOW as u64 * PAGE, 0);
        let index = |address: u64| usize::try_from((address - start) / PAGE).unwrap_or(0);
        while let Some(run) = self.next_run(at).filter(|run| run.start < end) {
            at = run.end.min(end);
            let seen = &mut seen[index(run.start)..index(at)];
            let mut entries = vec![0u64; seen.len()];
            if self
                .pagemap
                .read_exact_at(entries.as_mut_bytes(), run.start / PAGE * 8)
                .is_err()
            {
                break;
            }
            for (entry, frames) in entries.into_iter().zip(seen) {
                // Without CAP_SYS_ADMIN, all frames are 0.
                let frame = entry & FRAME;
                if entry & (PRESENT | OF_FILE | EXCLUSIVE) != PRESENT || frame == 0 {
                    continue;
                }
                match frames.contains(&frame) {
                    true => repeated += 1,
                    false => frames.push(frame),
                }
            }
        }
        repeated
    }
}

/// Removes the ranges below `from`, and returns what is left of the next one.
fn first_above(ranges: &mut VecDeque<Range<u64>>, from: u64) -> Option<Range<u64>> {
    while ranges.front()?.end <= from {
        ranges.pop_front();
    }
    ranges.front().map(|first| first.start.max(from)..first.end)
}

/// Whether a mapping is private and anonymous, and not the stack.
fn is_anonymous(mapping: &Mapping<'_>) -> bool {
    !mapping.is_shared
        && (matches!(mapping.name, b"" | b"[heap]") || mapping.name.starts_with(b"[anon:"))
}

/// What the module compares to find the members that may share pages: the user, and the start of the stack, which an exec changes.
fn kinship(pid: u32) -> Option<(u64, u64)> {
    let directory = proc::living(pid);
    let status = read(directory.join("status"));
    // Locking its memory at the target may give a process copies of its own.
    if number(&status, "RssAnon:")? < LEAST_BYTES / 1024 || number(&status, "VmLck:")? != 0 {
        return None;
    }
    let stat = read(directory.join("stat"));
    let stack = stat.rsplit_once(')')?.1.split_whitespace().nth(25)?;
    Some((number(&status, "Uid:")?, stack.parse().ok()?))
}

/// By how much the sum of the private memory of these processes exceeds what they need together.
pub fn repeated_bytes(pids: &[u32]) -> u64 {
    let (began, mut all) = (Instant::now(), BTreeMap::<_, Vec<u32>>::new());
    for &pid in pids.iter().filter(|_| pids.len() > 1) {
        if let Some(kinship) = kinship(pid) {
            all.entry(kinship).or_default().push(pid);
        }
    }
    let several = all.into_values().filter(|kin| kin.len() > 1);
    several.map(|kin| repeated_among(kin, began)).sum()
}

fn repeated_among(kin: Vec<u32>, began: Instant) -> u64 {
    let mut members = Vec::from_iter(kin.into_iter().filter_map(Member::open));
    let (mut seen, mut at, mut pages) = (vec![Vec::new(); WINDOW], 0, 0);
    while began.elapsed() < COMPARE_IN {
        let mut starts = Vec::from_iter(
            members
                .iter_mut()
                .filter_map(|m| Some(m.next_run(at)?.start)),
        );
        starts.sort_unstable();
        // Below that, only one member has pages.
        let Some(&start) = starts.get(1) else { break };
        seen.iter_mut().for_each(Vec::clear);
        for member in &mut members {
            pages += member.compare(start, &mut seen);
        }
        at = start + WINDOW as u64 * PAGE;
    }
    pages * PAGE
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[ignore = "`tests/run plain-unit` runs it"]
    fn only_members_of_one_user_share_in_a_vm() {
        let code = "import os
data = b'x' * (64 << 20)
for uid in 0, 0, 1:
    if not os.fork():
        os.setuid(uid); os.write(1, b'%d\\n' % os.getpid()); break
os.close(1); os.read(0, 1)";
        let mut python = Command::new("python3");
        python
            .args(["-Sc", code])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut parent = python.spawn().unwrap();
        let lines = BufReader::new(parent.stdout.take().unwrap()).lines();
        let children: Vec<u32> = lines.map(|line| line.unwrap().parse().unwrap()).collect();
        let mib = repeated_bytes(&children) >> 20;
        parent.wait().unwrap();
        assert!((64..72).contains(&mib), "{mib} MiB");
    }

    #[test]
    fn only_private_anonymous_mappings_count() {
        let counts =
            |rest| is_anonymous(&Mapping::parse(format!("1000-3000 {rest}").as_bytes()).unwrap());
        assert!(counts("rw-p 0 00:00 0") && counts("rw-p 0 00:00 0 [heap]"));
        assert!(!counts("rw-p 0 00:00 0 [stack]") && !counts("rw-p 0 fe:00 9 /data"));
    }
}
