// SPDX-License-Identifier: MIT OR Apache-2.0

//! Parses `/proc/PID/maps`, and the lines of `smaps` that have the same form.

use std::ops::Range;

/// One mapping of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping<'a> {
    /// Its addresses.
    pub range: Range<u64>,
    /// Whether the process may store to it now.
    pub is_writable: bool,
    /// Whether it was made with `MAP_SHARED`.
    pub is_shared: bool,
    /// The major and minor number of its file's device.
    pub device: (u32, u32),
    /// The inode number of its file.
    pub ino: u64,
    /// A path, a name like `[heap]`, or nothing. The kernel writes a newline in it as `\012`.
    pub name: &'a [u8],
}

impl<'a> Mapping<'a> {
    /// Parses a line without its newline.
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut fields = line.splitn(6, |byte| *byte == b' ');
        let mut word = || std::str::from_utf8(fields.next()?).ok();
        let (start, end) = word()?.split_once('-')?;
        let access = word()?;
        let _offset = word()?;
        let (major, minor) = word()?.split_once(':')?;
        Some(Self {
            range: u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?,
            is_writable: access.contains('w'),
            is_shared: access.ends_with('s'),
            device: (
                u32::from_str_radix(major, 16).ok()?,
                u32::from_str_radix(minor, 16).ok()?,
            ),
            ino: word()?.parse().ok()?,
            name: fields.next().unwrap_or_default().trim_ascii_start(),
        })
    }

    /// Its name in `/proc/PID/map_files`, where addresses are not padded with zeros.
    pub fn link_name(&self) -> String {
        format!("{:x}-{:x}", self.range.start, self.range.end)
    }
}

/// The mappings in the contents of a file `maps`.
pub fn mappings(text: &[u8]) -> impl Iterator<Item = Mapping<'_>> {
    text.split(|byte| *byte == b'\n').filter_map(Mapping::parse)
}

/// Those that were made with `MAP_SHARED`. The other lines are not parsed.
pub fn shared_mappings(text: &[u8]) -> impl Iterator<Item = Mapping<'_>> {
    let is_shared = |line: &&[u8]| {
        let access = line.split(|byte| *byte == b' ').nth(1);
        access.is_some_and(|access| access.ends_with(b"s"))
    };
    let lines = text.split(|byte| *byte == b'\n');
    lines.filter(is_shared).filter_map(Mapping::parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_bytes() {
        let text = b"00400000-00401000 rw-s 00000000 103:0a 9    /a  \xff \n1000-2000 r--p 0 00:00 0 \nSwap: 0 kB\n";
        let [file, anonymous] = &Vec::from_iter(mappings(text))[..] else {
            panic!("there are two mappings");
        };
        assert_eq!(
            (file.device, file.ino, file.name),
            ((259, 10), 9, &b"/a  \xff "[..])
        );
        assert_eq!(file.link_name(), "400000-401000");
        assert!(file.is_shared && file.is_writable);
        assert!(shared_mappings(text).eq([file.clone()]));
        assert!(anonymous.name.is_empty() && !anonymous.is_shared && !anonymous.is_writable);
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "([0s/:-]{0,3}\\PC? ){0,8}") {
            Mapping::parse(text.as_bytes());
        }
    }
}
