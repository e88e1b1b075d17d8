// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Reads `/proc/PID/mountinfo`. Paths keep their escapes, and have no slash at their end: that of the root is empty.

/// Flags of mount_setattr(2).
pub const READ_ONLY: u64 = 1;
const RESTRICTIONS: [(&[u8], u64); 5] = [
    (b"ro", READ_ONLY),
    (b"nosuid", 2),
    (b"nodev", 4),
    (b"noexec", 8),
    (b"nosymfollow", 0x20_0000),
];

/// One line.
#[allow(missing_docs, reason = "named as in proc_pid_mountinfo(5)")]
#[derive(Debug)]
pub struct Mount<'a> {
    pub id: &'a [u8],
    pub parent: &'a [u8],
    pub device: &'a [u8],
    /// The part of its file system that it shows.
    pub root: &'a [u8],
    pub path: &'a [u8],
    pub restrictions: u64,
    /// Its flags for access times.
    pub times: u64,
    /// Whether it gets later mounts of another one.
    pub is_slave: bool,
    /// Whether it is shared or unbindable.
    pub is_special: bool,
    pub kind: &'a [u8],
    pub source: &'a [u8],
    pub options: &'a [u8],
}

/// `None` if fields are missing.
#[must_use]
pub fn parse_line(line: &[u8]) -> Option<Mount<'_>> {
    let mut fields = line.split(|b| *b == b' ');
    let [id, parent, device, root, path, flags] =
        core::array::from_fn(|_| fields.next().unwrap_or_default());
    let (mut is_slave, mut is_special) = (false, false);
    for tag in fields.by_ref().take_while(|tag| *tag != b"-") {
        is_slave |= tag.starts_with(b"master:");
        is_special |= tag.starts_with(b"shared:") || tag == b"unbindable";
    }
    let (kind, source, options) = (fields.next()?, fields.next()?, fields.next()?);
    // NFS shows it only there.
    let root = if matches!(kind, b"nfs" | b"nfs4") {
        source
    } else {
        root
    };
    let [root, path] = [root, path].map(|p| p.strip_suffix(b"/").unwrap_or(p));
    let has = |word: &[u8]| flags.split(|b| *b == b',').any(|one| one == word);
    let restrictions = RESTRICTIONS.iter().filter(|r| has(r.0)).map(|r| r.1).sum();
    let times = match (has(b"relatime"), has(b"noatime")) {
        (true, _) => 0,
        (_, true) => 0x10,
        _ => 0x20,
    };
    let times = times | if has(b"nodiratime") { 0x80 } else { 0 };
    Some(Mount {
        id,
        parent,
        device,
        root,
        path,
        restrictions,
        times,
        is_slave,
        is_special,
        kind,
        source,
        options,
    })
}

/// What is left of a path that is at or below `top`.
#[must_use]
pub fn below<'a>(path: &'a [u8], top: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(top)
        .filter(|rest| matches!(rest, [] | [b'/', ..]))
}

/// The bytes of a path as system calls take it.
pub fn unescaped(path: &[u8]) -> impl Iterator<Item = u8> + '_ {
    let mut rest = if path.is_empty() { b"/" } else { path };
    core::iter::from_fn(move || {
        let byte;
        (byte, rest) = match rest {
            [b'\\', a, b, c, more @ ..] => (((a & 3) << 6) | ((b & 7) << 3) | (c & 7), more),
            [one, more @ ..] => (*one, more),
            [] => return None,
        };
        Some(byte)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_those_of_the_mount_and_not_of_its_file_system() {
        let m = parse_line(b"7 1 8:1 /a / rw,nodev,noatime master:3 - ext4 shared:1 ro").unwrap();
        assert_eq!([m.id, m.root, m.path], ["7", "/a", ""].map(str::as_bytes));
        assert_eq!((m.restrictions, m.times), (4, 0x10));
        assert!(m.is_slave && !m.is_special);
        let m = parse_line(b"7 1 0:9 / /b ro,relatime shared:2 - nfs4 far:/home/ rw").unwrap();
        assert_eq!((m.restrictions, m.times), (READ_ONLY, 0));
        assert!(m.is_special && m.root == b"far:/home");
    }

    #[test]
    fn a_source_may_be_empty_but_no_field_may_be_missing() {
        let line = b"7 1 0:9 / /b rw - tmpfs  rw";
        assert_eq!(parse_line(line).unwrap().options, b"rw");
        assert!((0..line.len() - 2).all(|n| parse_line(&line[..n]).is_none()));
    }

    #[test]
    fn paths_are_compared_by_whole_names() {
        assert_eq!(below(b"/a/b", b"/a").unwrap(), b"/b");
        assert_eq!(below(b"/a", b"").unwrap(), b"/a");
        assert_eq!(below(b"/ab", b"/a"), None);
    }

    #[test]
    fn escapes_are_undone_once() {
        assert!(unescaped(br"/a\040b\134012\0").eq(*br"/a b\012\0"));
        assert!(unescaped(b"").eq(*b"/"));
    }
}
