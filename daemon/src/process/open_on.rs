// SPDX-License-Identifier: MIT OR Apache-2.0

//! The mounts and devices that a process uses.

use std::collections::HashSet;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::{fs, io};

use super::proc::living;

/// Where a process has files open, and where it watches some.
#[derive(Debug, Default)]
pub struct OpenOn {
    /// The mounts on which it has files open or its working directory, by their numbers in `mountinfo`.
    pub mounts: HashSet<u64>,
    /// The devices on which it watches files with inotify: major and minor numbers.
    pub watched: HashSet<(u32, u32)>,
}

impl OpenOn {
    /// Does not touch the files.
    pub fn of(pid: u32) -> Self {
        let mut on = Self::default();
        let all = living(pid).join("fdinfo");
        for fd in super::ties::file_descriptors(pid) {
            if let Ok(text) = fs::read_to_string(all.join(fd.to_string())) {
                on.add(&text);
            }
        }
        if let Ok(text) = fdinfo_of(&living(pid).join("cwd")) {
            on.add(&text);
        }
        on
    }

    /// Adds what the kernel says about one descriptor.
    fn add(&mut self, text: &str) {
        for line in text.lines() {
            if let Some(id) = line.strip_prefix("mnt_id:") {
                self.mounts.extend(id.trim().parse::<u64>());
            } else if line.starts_with("inotify ") {
                let device = line.split(' ').find_map(|word| word.strip_prefix("sdev:"));
                let device = device.and_then(|hex| u32::from_str_radix(hex, 16).ok());
                // The kernel's own format.
                self.watched
                    .extend(device.map(|dev| (dev >> 20, dev & 0xf_ffff)));
            }
        }
    }
}

/// What the kernel says about a descriptor that only stands for this path. Unlike `stat`, that asks no FUSE server of a user.
fn fdinfo_of(path: &Path) -> io::Result<String> {
    let mut options = fs::OpenOptions::new();
    let file = options.read(true).custom_flags(libc::O_PATH).open(path)?;
    fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_and_watched_files_are_on_mounts_and_devices() {
        let mut on = OpenOn::default();
        on.add("pos:\t0\nflags:\t02\nmnt_id:\t97\nino:\t5\n");
        on.add("mnt_id:\t15\ninotify wd:2 ino:9e sdev:800013 mask:8 ignored_mask:0\ninotify wd:1 ino:9f sdev:2c mask:8\n");
        assert_eq!(on.mounts, HashSet::from([97, 15]));
        assert_eq!(on.watched, HashSet::from([(8, 0x13), (0, 0x2c)]));
    }

    #[test]
    fn the_mount_of_the_working_directory_is_in_use() {
        let mut cat = std::process::Command::new("cat")
            .current_dir("/proc")
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let on = OpenOn::of(cat.id());
        let all = crate::process::mounts::of(cat.id());
        // Closes its input.
        cat.wait().unwrap();
        assert!(
            all.iter()
                .any(|m| m.path == b"/proc" && on.mounts.contains(&m.id))
        );
    }
}
