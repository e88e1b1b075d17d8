// SPDX-License-Identifier: MIT OR Apache-2.0

//! The parts of Unum that are packages of their own. A machine that has only `unum-core` lacks them all.

use std::path::Path;

use crate::failure::Failure;

/// The code of the refusal for a part that is missing.
pub const NOT_INSTALLED: &str = "not-installed";
/// dpkg has this file while `unum-core` is installed.
const PACKAGED: &str = "var/lib/dpkg/info/unum-core.md5sums";
/// `unum-sites` has no program, but this file.
const SITES: &str = "usr/share/unum/sites";

/// A part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Capabilities and rules.
    Access,
    /// `/ssi`, and 9P.
    Files,
    /// Manifests.
    Pods,
    /// Other sites, and edge nodes.
    Sites,
    /// Volumes.
    Volumes,
}

impl Part {
    /// Its package, and its program in `/usr/libexec`.
    fn names(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Access => ("unum-access", Some("ssi-access")),
            Self::Files => ("unum-files", Some("ssi-files")),
            Self::Pods => ("unum-pods", Some("ssi-pods")),
            Self::Sites => ("unum-sites", None),
            Self::Volumes => ("unum-volumes", Some("ssi-volume")),
        }
    }

    /// Checks that this machine has it.
    ///
    /// # Errors
    /// [`NOT_INSTALLED`], with the package and the machine.
    pub fn require(self) -> Result<(), Failure> {
        let (package, program) = self.names();
        let is_there = match program {
            Some(program) => crate::helper(program).exists(),
            None => has_sites(Path::new("/")),
        };
        if is_there {
            return Ok(());
        }
        let text = format!(
            "{} lacks a part of Unum: run `apt install {package}` there",
            crate::host::name()
        );
        Err(Failure::declined(NOT_INSTALLED, text))
    }
}

/// An installation without packages has all that `ssid` itself does.
fn has_sites(root: &Path) -> bool {
    root.join(SITES).exists() || !root.join(PACKAGED).exists()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_an_installation_with_packages_can_lack_sites() {
        let root = std::env::temp_dir().join(format!("unum-parts-{}", std::process::id()));
        let has_it_with = |file| {
            fs::create_dir_all(root.join(file)).unwrap();
            has_sites(&root)
        };
        let found = ["usr", PACKAGED, SITES].map(has_it_with);
        fs::remove_dir_all(&root).unwrap();
        assert_eq!(found, [true, false, true]);
    }
}
