// SPDX-License-Identifier: MIT OR Apache-2.0

//! System V message queues and semaphores. They belong to a node and not to a process, and stay if one of their users does.
//! The kernel remembers only who used one last.

use std::collections::BTreeSet;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use super::{proc, stat::Stat};
use crate::sys;

/// Semaphores that are looked at. Asking for one takes less than a microsecond.
const MAX_SEMAPHORES: i32 = 16_384;

/// The system calls that wait for them: `semop`, `msgsnd`, `msgrcv` and `semtimedop`.
const WAITS: [&str; 4] = ["65", "69", "70", "220"];

/// A queue or a set of semaphores that one of these processes waits for, or was the last to use, in words. Blocks for a moment.
pub fn used_by(pids: &[u32]) -> Option<String> {
    if let Some(pid) = pids.iter().find(|pid| waits(**pid, &WAITS)) {
        return Some(format!(
            "process {pid} waits for a message queue or semaphore"
        ));
    }
    let queues = fs::read_to_string("/proc/sysvipc/msg").unwrap_or_default();
    let queue = rows(&queues).find_map(|row| {
        let used = [(row.get(5)?, row.get(11)?), (row.get(6)?, row.get(12)?)];
        let is_theirs = used.iter().any(|(pid, at)| is_one(pids, **pid, **at));
        is_theirs.then(|| format!("message queue {}", row[1]))
    });
    queue.or_else(|| {
        let sets = fs::read_to_string("/proc/sysvipc/sem").unwrap_or_default();
        let mut left = MAX_SEMAPHORES;
        rows(&sets).find_map(|row| {
            let (id, count) = (*row.get(1)?, i32::try_from(*row.get(3)?).ok()?);
            let at = (*row.get(8)?).max(*row.get(9)?);
            let looked_at = 0..count.min(left);
            left -= looked_at.end;
            let id = i32::try_from(id).ok()?;
            let mut users = looked_at.filter_map(|n| sys::last_user_of_semaphore(id, n));
            users
                .any(|pid| is_one(pids, pid.into(), at))
                .then(|| format!("semaphores {id}"))
        })
    })
}

/// The users who own a queue or a set of semaphores. Blocks for a moment.
pub fn owners() -> BTreeSet<u32> {
    let mut owners = BTreeSet::new();
    for (table, column) in [("/proc/sysvipc/msg", 7_usize), ("/proc/sysvipc/sem", 4)] {
        let text = fs::read_to_string(table).unwrap_or_default();
        owners.extend(rows(&text).filter_map(|row| u32::try_from(*row.get(column)?).ok()));
    }
    owners
}

/// Whether a thread of this process waits in a system call with one of these numbers.
pub fn waits(pid: u32, calls: &[&str]) -> bool {
    let threads = fs::read_dir(proc::directory(pid).join("task"));
    let mut threads = threads.into_iter().flatten().flatten();
    threads.any(|thread| {
        let call = fs::read_to_string(thread.path().join("syscall")).unwrap_or_default();
        let number = call.split_whitespace().next().unwrap_or_default();
        calls.contains(&number)
    })
}

/// The numbers of each line but the first, which names the columns.
fn rows(text: &str) -> impl Iterator<Item = Vec<u64>> {
    let rows = text.lines().skip(1);
    // A key is a signed number, and is not needed.
    rows.map(|line| {
        line.split_whitespace()
            .map(|n| n.parse().unwrap_or_default())
            .collect()
    })
}

/// Whether `pid` is one of `pids`, and existed at `used_s`, in seconds since 1970. Numbers of ended processes are used again.
fn is_one(pids: &[u32], pid: u64, used_s: u64) -> bool {
    let Some(pid) = pids.iter().find(|p| u64::from(**p) == pid && pid != 0) else {
        return false;
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_s = now.map_or(0, |t| t.as_secs());
    let age_s = Stat::of(*pid).map_or(now_s, |stat| stat.age().as_secs());
    // Both times are rounded.
    used_s + 2 >= now_s.saturating_sub(age_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_process_that_lived_then_counts() {
        let own = std::process::id();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        assert!(is_one(&[own], own.into(), now));
        assert!(!is_one(&[own], own.into(), 1000));
        assert!(!is_one(&[own], u64::from(own) + 1, now));
        assert!(!is_one(&[0], 0, now));
    }

    #[test]
    fn a_line_has_numbers() {
        let text = "       key      msqid perms\n        -5          3   600\n";
        assert_eq!(rows(text).collect::<Vec<_>>(), [[0, 3, 600]]);
    }
}
