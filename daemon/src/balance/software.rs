// SPDX-License-Identifier: MIT OR Apache-2.0

//! The software and the shared file systems of a node. A job loads and starts programs from its host, so these must be as at home.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use unum_api::hash::Hash;

use crate::migration::shared_mounts::is_shared;
use crate::process::{mounts, proc};

const PACKAGES: &str = "/var/lib/dpkg/status";
/// A change of these or of the mounts is noticed at once, and any other after [`VALID`].
const WATCHED: [&str; 4] = [PACKAGES, "/usr/bin", "/usr/local/bin", "/etc/alternatives"];
const VALID: Duration = Duration::from_secs(300);
/// Software without packages is compared by its names and sizes, down to [`DEPTH`] and up to [`MAX_FILES`] in each directory here.
const UNPACKED: [&str; 2] = ["/usr/local", "/opt"];
const DEPTH: usize = 4;
const MAX_FILES: usize = 20_000;
/// Sections of Debian that no job uses.
const OF_MACHINE: [&str; 4] = ["kernel", "admin", "doc", "metapackages"];
/// Sections in which an additional package can change what a job does.
const OF_LANGUAGES: [&str; 6] = [
    "devel",
    "libdevel",
    "python",
    "gnu-r",
    "java",
    "interpreters",
];
/// Begins the version of what a host may have in addition.
const OPTIONAL: &str = "?";

/// Versions by names.
pub(super) type Versions = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) struct Software {
    pub(super) versions: Versions,
    pub(super) hash: u64,
    read_at: Instant,
    changed: Stamp,
}

type Stamp = ([Option<SystemTime>; 4], Option<Vec<u8>>);

fn changed() -> Stamp {
    (
        WATCHED.map(|path| fs::metadata(path).ok()?.modified().ok()),
        fs::read("/proc/1/mounts").ok(),
    )
}

fn packages(status: &str) -> Versions {
    let package = |text: &str| {
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let (name, section) = (field("Package: ")?, field("Section: ").unwrap_or_default());
        let section = section.rsplit('/').next()?;
        let counts =
            !OF_MACHINE.contains(&section) && !field("Status: ")?.ends_with("config-files");
        let mark = if OF_LANGUAGES.contains(&section) {
            ""
        } else {
            OPTIONAL
        };
        counts.then_some((name.to_owned(), format!("{mark}{}", field("Version: ")?)))
    };
    status.split("\n\n").filter_map(package).collect()
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut all = Vec::from_iter(
        all.filter(|e| e.file_name() != "__pycache__")
            .map(|e| e.path()),
    );
    all.sort();
    all
}

/// Lists what only root can change below a path, without entering what is `shared`.
fn list(path: &Path, depth: usize, shared: &[PathBuf], lines: &mut Vec<Vec<u8>>) {
    if lines.len() >= MAX_FILES || shared.iter().any(|top| path.starts_with(top)) {
        return;
    }
    let Ok(found) = path.symlink_metadata() else {
        return;
    };
    if !found.is_dir() || depth == 0 {
        let size = if found.is_dir() { 0 } else { found.len() };
        let target = fs::read_link(path).unwrap_or_default();
        lines.push(
            [
                path.as_os_str().as_bytes(),
                target.as_os_str().as_bytes(),
                &size.to_le_bytes(),
            ]
            .concat(),
        );
    } else if found.uid() == 0 && found.mode() & 0o2 == 0 {
        for entry in entries(path) {
            list(&entry, depth - 1, shared, lines);
        }
    }
}

impl Software {
    /// That of this node. Blocks.
    pub(super) fn read() -> Self {
        let changed = changed();
        let mut versions = packages(&String::from_utf8_lossy(
            &fs::read(PACKAGES).unwrap_or_default(),
        ));
        let (all, mut shared) = (mounts::of(1), Vec::<PathBuf>::new());
        let mut automatic = vec![PathBuf::from("/proc"), "/boot".into(), "/efi".into()];
        for mount in all.iter().filter(|m| is_shared(m) || m.fs_type == "autofs") {
            let path = proc::path(&mount.path);
            // What is below may be mounted only at its first use.
            if !automatic.iter().any(|top| path.starts_with(top)) {
                versions.insert(
                    format!("the mount {}", path.display()),
                    format!("{OPTIONAL}{}", mount.source.escape_ascii()),
                );
            }
            automatic.push(path.clone());
            shared.push(path);
        }
        let tops = UNPACKED
            .iter()
            .map(Path::new)
            .filter(|top| !shared.iter().any(|one| top.starts_with(one)));
        for path in tops
            .flat_map(entries)
            .filter(|path| !path.ends_with("sbin"))
        {
            let mut lines = Vec::new();
            list(&path, DEPTH, &shared, &mut lines);
            if !lines.is_empty() {
                let mark = if path.starts_with("/opt") {
                    OPTIONAL
                } else {
                    ""
                };
                versions.insert(
                    path.display().to_string(),
                    format!("{mark}{}", Hash::of(&lines.concat())),
                );
            }
        }
        // What an administrator chooses among the installed things.
        let chosen = [
            "/usr/bin/cc",
            "/usr/bin/gcc",
            "/usr/bin/c++",
            "/usr/bin/g++",
            "/usr/bin/gfortran",
            "/usr/bin/java",
            "/usr/bin/python3",
            "/etc/localtime",
            "/usr/lib/locale/locale-archive",
            "/usr/lib/x86_64-linux-gnu/libblas.so.3",
        ];
        versions.extend(chosen.iter().filter_map(|name| {
            let target = fs::canonicalize(name).ok()?;
            Some((
                (*name).to_owned(),
                format!(
                    "{OPTIONAL}{} {}",
                    target.display(),
                    target.metadata().ok()?.len()
                ),
            ))
        }));
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&versions);
        Self {
            versions,
            hash,
            read_at: Instant::now(),
            changed,
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.read_at.elapsed() < VALID && self.changed == changed()
    }
}

/// The names of what keeps the jobs of `home` from running on `host`.
pub(super) fn differences<'a>(
    home: &'a Versions,
    host: &'a Versions,
) -> impl Iterator<Item = &'a String> {
    let missing = home
        .iter()
        .filter(|(name, version)| host.get(*name) != Some(version));
    let more = host
        .iter()
        .filter(|(name, version)| !home.contains_key(*name) && !version.starts_with(OPTIONAL));
    missing.chain(more).map(|one| one.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_host_needs_all_that_the_home_has_and_no_other_languages() {
        let of = |all: &[[&str; 3]]| {
            let one = |[name, section, version]: &[&str; 3]| {
                format!(
                    "Package: {name}\nStatus: install ok installed\nSection: {section}\nVersion: {version}\n\n"
                )
            };
            packages(&all.iter().map(one).collect::<String>())
        };
        let home = of(&[
            ["gcc", "devel", "14"],
            ["curl", "web", "8"],
            ["linux-a", "kernel", "7"],
            ["bc", "math", "1"],
        ]);
        let host = of(&[
            ["gcc", "devel", "15"],
            ["vim", "editors", "9"],
            ["r-x", "contrib/gnu-r", "1"],
            ["bc", "math", "1"],
        ]);
        assert_eq!(
            Vec::from_iter(differences(&home, &host)),
            ["curl", "gcc", "r-x"]
        );
    }

    proptest! {
        #[test]
        fn no_list_differs_from_itself(text in "((Package|Status|Section|Version): .{0,4}\n{1,2}|.){0,30}") {
            let read = packages(&text);
            prop_assert_eq!(differences(&read, &read).count(), 0);
        }
    }
}
