// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the temporary files that a job has made and closed, like the directory of an R session. It has their paths in its memory.

use std::collections::HashSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use memchr::memmem;
use unum_api::failure::Failure;

use super::{Names, stays};
use crate::process::maps::Mapping;
use crate::process::proc;
use crate::process::stat::Stat;

const DIRECTORIES: [&str; 3] = ["/tmp/", "/var/tmp/", "/dev/shm/"];
/// Beginnings of names that every job of a login or of make may know.
const OF_SESSION: [&str; 5] = ["ssh-", "tmux-", "krb5cc", "vscode-", "GMfifo"];
/// If a directory has more entries, jobs stay.
const MAX_ENTRIES: usize = 100_000;
/// A larger job is not searched. It may know all files that are younger than it is.
const MAX_SEARCHED_BYTES: u64 = 1 << 30;
const CHUNK_BYTES: usize = 1 << 20;
/// The longest of these paths.
const PATH_BYTES: usize = 265;

/// The private mappings to which a process has written.
fn written(pid: u32) -> Vec<Range<u64>> {
    let text = fs::read(proc::living(pid).join("smaps")).unwrap_or_default();
    let (mut all, mut range) = (Vec::new(), None);
    for line in String::from_utf8_lossy(&text).lines() {
        let mut words = line.split_whitespace();
        let (first, second) = (words.next().unwrap_or_default(), words.next());
        if let Some(mapping) = Mapping::parse(line.as_bytes()) {
            range = Some(mapping.range);
        } else if ["Anonymous:", "Swap:"].contains(&first) && second != Some("0") {
            all.extend(range.take());
        }
    }
    all
}

fn search(pid: u32, ranges: Vec<Range<u64>>, paths: &HashSet<Vec<u8>>) -> Option<&Vec<u8>> {
    let memory = File::open(proc::living(pid).join("mem")).ok()?;
    let lengths: HashSet<usize> = paths.iter().map(Vec::len).collect();
    let mut room = vec![0; CHUNK_BYTES + PATH_BYTES];
    for range in ranges {
        for at in range.clone().step_by(CHUNK_BYTES) {
            let wanted = room.len().min(usize::try_from(range.end - at).ok()?);
            let length = memory.read_at(&mut room[..wanted], at).unwrap_or(0);
            let chunk = &room[..length];
            let mut places = DIRECTORIES
                .iter()
                .flat_map(|top| memmem::find_iter(chunk, top));
            let found =
                places.find_map(|k| lengths.iter().find_map(|n| paths.get(chunk.get(k..k + n)?)));
            if found.is_some() {
                return found;
            }
        }
    }
    None
}

/// The temporary files of a job's user on this node, and when they were made.
fn list(names: &mut Names) -> Result<Vec<(Vec<u8>, SystemTime)>, Failure> {
    let mut all = Vec::new();
    for top in DIRECTORIES {
        if !names.is_local(Path::new(top)) {
            continue;
        }
        let entries = fs::read_dir(proc::living(names.pid).join(format!("root{top}")));
        for (count, entry) in entries.into_iter().flatten().flatten().enumerate() {
            if count == MAX_ENTRIES {
                return Err(stays(format!("{top} has more than {MAX_ENTRIES} entries")));
            }
            let name = entry.file_name().into_vec();
            if let Ok(found) = entry.metadata()
                && found.uid() == names.uid()
                && !OF_SESSION
                    .iter()
                    .any(|one| name.starts_with(one.as_bytes()))
                && let Ok(made) = found.created().or_else(|_| found.modified())
            {
                all.push(([top.as_bytes(), &name].concat(), made));
            }
        }
    }
    Ok(all)
}

fn verdict(known: Option<&Vec<u8>>) -> Result<(), Failure> {
    known.map_or(Ok(()), |path| {
        Err(stays(format!(
            "it may use the local file {}",
            String::from_utf8_lossy(path)
        )))
    })
}

/// Checks that the user of a job has made no temporary file since this time.
pub(super) fn must_have_none_since(since: SystemTime, names: &mut Names) -> Result<(), Failure> {
    // Files and processes get their times from coarse clocks.
    let since = since - Duration::from_millis(50);
    verdict(
        list(names)?
            .iter()
            .find(|one| one.1 >= since)
            .map(|one| &one.0),
    )
}

/// Checks that these processes know none of their user's temporary files on this node.
pub(super) fn judge(pids: &[u32], names: &mut Names) -> Result<(), Failure> {
    let paths: HashSet<_> = list(names)?.into_iter().map(|one| one.0).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let ranges = Vec::from_iter(pids.iter().map(|pid| written(*pid)));
    if ranges
        .iter()
        .flatten()
        .map(|range| range.end - range.start)
        .sum::<u64>()
        > MAX_SEARCHED_BYTES
    {
        let age = Stat::of(names.pid)
            .ok_or(Failure::NoProcess(names.pid))?
            .age();
        return must_have_none_since(SystemTime::now() - age, names);
    }
    verdict(
        pids.iter()
            .zip(ranges)
            .find_map(|(pid, ranges)| search(*pid, ranges, &paths)),
    )
}
