// SPDX-License-Identifier: MIT OR Apache-2.0

//! The lines of `/proc/PID/mountinfo`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use ssi::proto::uapi::Device;

/// Types of file systems that several machines can have mounted.
const SHARED_TYPES: [&str; 14] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "9p",
    "virtiofs",
    "lustre",
    "gpfs",
    "beegfs",
    "ocfs2",
    "gfs2",
    "fuse.glusterfs",
    "fuse.juicefs",
];

/// A mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    /// Number of the mount.
    pub id: u64,
    /// Number of the mount on which it is.
    pub parent: u64,
    /// Its flags, like `ro,noexec`.
    pub flags: String,
    /// Whether what is mounted on it also appears on its copies in other namespaces.
    pub propagates: bool,
    /// Device of the file system.
    pub device: Device,
    /// The part of the file system that is mounted.
    pub root: Vec<u8>,
    /// Where it is mounted.
    pub path: Vec<u8>,
    /// Its type, like `nfs4`.
    pub fs_type: String,
    /// Its source, like `server:/export`.
    pub source: Vec<u8>,
    /// Options of the file system.
    pub options: String,
}

impl Mounted {
    /// Where it is mounted.
    pub fn place(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }

    /// Whether it has a flag like `ro`.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(',').any(|one| one == flag)
    }

    /// Whether several machines can have it mounted.
    pub fn is_shared(&self) -> bool {
        SHARED_TYPES.contains(&self.fs_type.as_str()) && !self.is_cluster_tree()
    }

    /// Whether this is `/ssi`. To open one of its files again would take a lock a second time.
    pub fn is_cluster_tree(&self) -> bool {
        self.fs_type == "9p" && self.source == crate::files::SOURCE.as_bytes()
    }
}

/// Those of this process.
///
/// # Errors
/// When `/proc` cannot be read.
pub fn own() -> std::io::Result<Vec<Mounted>> {
    fs::read("/proc/self/mountinfo").map(|text| parse(&text))
}

/// Parses the lines of `mountinfo`. Leaves out those that it does not understand.
pub fn parse(text: &[u8]) -> Vec<Mounted> {
    text.split(|b| *b == b'\n').filter_map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> Option<Mounted> {
    let mut fields = line.split(|b| *b == b' ');
    let mut text = || std::str::from_utf8(fields.next()?).ok();
    let id = text()?.parse().ok()?;
    let parent = text()?.parse().ok()?;
    let (major, minor) = text()?.split_once(':')?;
    let device = Device {
        major: major.parse::<u32>().ok()?.into(),
        minor: minor.parse::<u32>().ok()?.into(),
    };
    let (root, path) = (fields.next()?, fields.next()?);
    let flags = String::from_utf8_lossy(fields.next()?).into_owned();
    // A variable number of optional fields ends with a hyphen.
    let mut optional = fields.clone().take_while(|f| *f != b"-");
    let propagates = optional.any(|f| f.starts_with(b"shared:"));
    let mut rest = fields.skip_while(|f| *f != b"-").skip(1);
    let (fs_type, source) = (rest.next()?, rest.next()?);
    let options = rest.next().unwrap_or_default();
    Some(Mounted {
        id,
        parent,
        flags,
        propagates,
        device,
        root: unescaped(root),
        path: unescaped(path),
        fs_type: std::str::from_utf8(fs_type).ok()?.to_owned(),
        source: unescaped(source),
        options: String::from_utf8_lossy(options).into_owned(),
    })
}

/// Replaces octal numbers like `\040` by the bytes that they stand for.
pub fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, after)) = rest.split_first() {
        let number = after.get(..3).filter(|_| first == b'\\');
        let number = number.and_then(|n| std::str::from_utf8(n).ok());
        if let Some(byte) = number.and_then(|n| u8::from_str_radix(n, 8).ok()) {
            bytes.push(byte);
            rest = &after[3..];
        } else {
            bytes.push(first);
            rest = after;
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_optional_fields_and_escaped_characters() {
        let text = b"\
22 28 0:21 / /proc rw,relatime - proc unum rw,sums\n\
97 28 0:55 /dept /home/my\\040dept rw,relatime shared:1 master:2 - nfs4 server:/export rw,vers=4.2\n\
99 28 0:60 / /mnt rw\n";
        let [on_proc, home] = &parse(text)[..] else {
            panic!("two lines are whole");
        };
        assert_eq!(
            (&on_proc.path[..], on_proc.options.as_str()),
            (&b"/proc"[..], "rw,sums")
        );
        assert_eq!((home.id, home.device.minor.get()), (97, 55));
        assert_eq!(home.path, b"/home/my dept");
        assert_eq!(home.root, b"/dept");
        assert_eq!(home.source, b"server:/export");
        assert_eq!(home.fs_type, "nfs4");
    }

    #[test]
    fn text_is_unescaped() {
        assert_eq!(unescaped(b"a\\040b\\134c\\9"), b"a b\\c\\9");
        assert_eq!(unescaped(b"\\77"), b"\\77");
    }
}
