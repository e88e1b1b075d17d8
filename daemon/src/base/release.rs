// SPDX-License-Identifier: MIT OR Apache-2.0

//! What this release of the daemon speaks and knows. The nodes of a cluster may run different releases.

use std::fmt;

use unum_state::Format;

/// A range of versions of the protocol between daemons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The oldest version.
    pub oldest: u32,
    /// The newest version.
    pub newest: u32,
}

impl Versions {
    /// The highest version that is also in `other`.
    pub fn common(self, other: Self) -> Option<u32> {
        let highest = self.newest.min(other.newest);
        (highest >= self.oldest.max(other.oldest)).then_some(highest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        match oldest == newest {
            true => write!(f, "{oldest}"),
            false => write!(f, "{oldest} to {newest}"),
        }
    }
}

/// A release of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnRelease {
    /// The versions of the protocol that it speaks.
    pub versions: Versions,
    /// The newest format of the replicated state that it knows.
    pub format: Format,
    /// Its name.
    pub name: &'static str,
}

impl OwnRelease {
    /// This release.
    pub const PRESENT: Self = Self {
        versions: Versions {
            oldest: 15,
            newest: 16,
        },
        format: Format::NEWEST,
        name: env!("CARGO_PKG_VERSION"),
    };

    /// A release that knows only the oldest format of the replicated state, and says nothing about itself but its protocol.
    #[cfg(test)]
    pub const FIRST: Self = Self {
        versions: Versions {
            oldest: 15,
            newest: 15,
        },
        format: Format::OLDEST,
        name: "",
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_use_the_highest_version_that_both_speak() {
        let common = |oldest, newest| {
            let (own, theirs) = (OwnRelease::PRESENT.versions, Versions { oldest, newest });
            let common = own.common(theirs);
            assert_eq!(common, theirs.common(own));
            common
        };
        let Versions { oldest, newest } = OwnRelease::PRESENT.versions;
        assert_eq!(common(oldest, oldest), Some(oldest));
        assert_eq!(common(oldest, newest), Some(newest));
        assert_eq!(common(oldest, newest + 5), Some(newest));
        assert_eq!(common(newest, newest + 5), Some(newest));
        assert_eq!(common(newest + 1, newest + 5), None);
        assert_eq!(common(oldest - 1, oldest - 1), None);
        assert_eq!(common(0, 0), None);
    }
}
