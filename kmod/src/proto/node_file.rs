// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Open files that stand for something of the machine. A program that leaves its node for good gets those of the target.

use super::file::flag;

/// Whether a file with this path and these flags is one: it describes the machine and is only read, or only names a part of the
/// installed system.
pub fn is_node_file(path: &[u8], flags: u32) -> bool {
    let describes =
        path.starts_with(b"/sys/") || path.starts_with(b"/proc/") && process_in(path).is_none();
    let is_installed = path.starts_with(b"/usr/") || path.starts_with(b"/etc/");
    let is_detour = |part: &[u8]| matches!(part, b"" | b"." | b".." | b"self" | b"thread-self");
    flags & flag::ACCMODE == 0
        && (describes || is_installed && flags & flag::PATH != 0)
        && !path.split(|b| *b == b'/').skip(1).any(is_detour)
        && !path.contains(&0)
}

/// The process to whose directory in `/proc` a path leads.
pub fn process_in(path: &[u8]) -> Option<u32> {
    let name = path
        .strip_prefix(b"/proc/")?
        .split(|b| matches!(b, b'/' | b' '))
        .next()?;
    core::str::from_utf8(name).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_about_the_machine_count() {
        assert!(is_node_file(b"/proc/stat", 0) && is_node_file(b"/sys/kernel/x", flag::LARGE));
        assert!(is_node_file(b"/usr/bin/sh", flag::PATH) && !is_node_file(b"/usr/bin/sh", 0));
        assert!(!is_node_file(b"/proc/sys/vm/swappiness", flag::READ_WRITE));
        for path in [
            "/proc/1/mem",
            "/proc/self/mem",
            "/proc//1/mem",
            "/sys/../dev/sda",
            "/tmp/x",
        ] {
            assert!(!is_node_file(path.as_bytes(), 0), "{path}");
        }
    }
}
