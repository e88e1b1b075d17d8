// SPDX-License-Identifier: MIT OR Apache-2.0

//! Where a worker, which has the mounts of the machine, finds the paths of a program that may have others.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use unum_api::session::COMMON_DIRECTORIES;

use crate::process::proc;
use crate::worker::marshal;

/// How the mounts of a program differ from those of the machine. By default they do not.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The root directory of the program, and the places that are found below it.
    pub(super) own: Option<(Arc<File>, Vec<PathBuf>)>,
    /// The directory with the `/tmp` and `/var/tmp` of its cluster session.
    pub(super) common: Option<PathBuf>,
}

marshal!(Layout { own, common });

impl Layout {
    /// Finds all paths below a root directory.
    pub(super) fn below(root: File) -> Self {
        let own = Some((Arc::new(root), vec![PathBuf::from("/")]));
        Self { own, common: None }
    }

    /// The places that only this program has, such as the `/tmp` of a hardened unit.
    pub(crate) fn private_places(&self) -> &[PathBuf] {
        self.own.as_ref().map_or(&[], |own| &own.1)
    }

    /// Where the calling process finds what the program has at `path`.
    pub fn place(&self, path: &[u8]) -> PathBuf {
        let path = proc::path(path);
        if let Some((root, places)) = &self.own
            && let Ok(below) = path.strip_prefix("/")
            && places.iter().any(|place| path.starts_with(place))
        {
            return Path::new(&format!("/proc/self/fd/{}", root.as_raw_fd())).join(below);
        }
        let found = self.common.as_ref().and_then(|common| {
            COMMON_DIRECTORIES
                .iter()
                .find_map(|(name, at)| Some(common.join(name).join(path.strip_prefix(at).ok()?)))
        });
        found.unwrap_or(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_common_directories_are_found_on_the_machine() {
        let session = Layout {
            common: Some("/home/.tmp".into()),
            ..Layout::default()
        };
        for (path, found) in [
            ("/tmp/a/b", "/home/.tmp/tmp/a/b"),
            ("/tmp", "/home/.tmp/tmp/"),
            ("/var/tmp/c", "/home/.tmp/var-tmp/c"),
            ("/tmpfile", "/tmpfile"),
            ("/home/user", "/home/user"),
        ] {
            assert_eq!(session.place(path.as_bytes()), Path::new(found));
            assert_eq!(Layout::default().place(path.as_bytes()), Path::new(path));
        }
    }
}
