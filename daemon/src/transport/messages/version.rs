// SPDX-License-Identifier: MIT OR Apache-2.0

//! The versions of the protocol between daemons, and what a node knows about the release that another node runs.
//!
//! Each daemon says the range of versions that it speaks, and two daemons use the highest version that both speak. The
//! field for the oldest version is the only one that the first release knows, and it compares that field for equality.

use unum_state::Format;

use crate::base::release::Versions;
use crate::transport::messages::Preface;
use crate::transport::messages::membership::Hello;

/// The reason for a refusal that an upgrade of another node would end.
pub const OLDER_RELEASE: &str = "older-release";
/// Maximum length of the name of a release that another node reports.
const MAX_NAME_CHARS: usize = 32;

impl From<&Preface> for Versions {
    fn from(preface: &Preface) -> Self {
        said(preface.version, preface.newest)
    }
}

impl From<&Hello> for Versions {
    fn from(hello: &Hello) -> Self {
        said(hello.version, hello.newest)
    }
}

/// The versions that the sender of a message speaks. A sender that speaks only one need not name the newest.
fn said(oldest: u32, newest: u32) -> Versions {
    let newest = newest.max(oldest);
    Versions { oldest, newest }
}

/// What this node knows about the release that a peer runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Version of the protocol that the two nodes use.
    pub protocol: u32,
    /// Number of the newest format of the replicated state that the peer knows: see [`Format`].
    pub format: u32,
    /// Name of the release, for people; empty if the peer does not say it.
    pub name: String,
}

impl Release {
    /// The release of the peer that sent `preface`. The two nodes use the version `protocol`.
    pub fn of(preface: &Preface, protocol: u32) -> Self {
        let is_plain = |c: &char| c.is_ascii_graphic();
        let name = preface.release.chars().filter(is_plain);
        Self {
            protocol,
            format: known_format(preface.format),
            name: name.take(MAX_NAME_CHARS).collect(),
        }
    }
}

/// The number of a format in a message. The first release does not send one.
pub fn known_format(said: u32) -> u32 {
    said.max(Format::OLDEST.number())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_peer_says_of_its_release_is_bounded() {
        let release = format!("1.2\n\u{1b}[2J{}", "x".repeat(100));
        let preface = Preface {
            release,
            ..Preface::default()
        };
        let release = Release::of(&preface, 12);
        assert!(release.name.starts_with("1.2[2Jx") && release.name.len() == MAX_NAME_CHARS);
        assert_eq!(release.format, 2);
    }
}
