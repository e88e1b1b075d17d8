// SPDX-License-Identifier: MIT OR Apache-2.0

//! The versions of the protocol between daemons, and what a node knows about the release that another node runs.
//!
//! Each daemon says the range of versions that it speaks, and two daemons use the highest version that both speak. The
//! field for the oldest version is the only one that the first release knows, and it compares that field for equality.

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::Format;

use crate::base::release::Versions;
use crate::transport::messages::membership::Hello;
use crate::transport::messages::{Preface, Request};

/// The reason of a request that the receiver does not know.
pub const OLDER_RELEASE: &str = "older-release";
/// The version that brought [`Transfer`](super::Transfer).
pub const SINCE_TRANSFERS: u32 = 14;
/// The first version of daemons that hide the Secrets of manifests from users.
pub const SINCE_SECRETS: u32 = 14;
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

impl Request {
    /// The version of the protocol that brought this request. A node that speaks only older ones does not get it.
    fn since(&self) -> u32 {
        match self {
            Request::Drain(drain)
                if drain.strict || drain.end_unmovable || drain.extend || drain.park =>
            {
                14
            }
            Request::Supervise(_)
            | Request::Balance(_)
            | Request::Image(_)
            | Request::Store(_)
            | Request::Pods(_)
            | Request::Reach(_)
            | Request::Site(_)
            | Request::SetExport(_)
            | Request::AskTerminals(_)
            | Request::Inspect(_)
            | Request::Carry(_) => 14,
            Request::Migrate(_)
            | Request::Prepare(_)
            | Request::Cancel(_)
            | Request::List(_)
            | Request::Why(_)
            | Request::Look(_)
            | Request::Host(_)
            | Request::Raft(_)
            | Request::Admit(_)
            | Request::Certify(_)
            | Request::TakeSeal(_)
            | Request::Retire(_)
            | Request::Rotate(_)
            | Request::Recent(_)
            | Request::GiveSeal(_)
            | Request::Uses(_) => 12,
            Request::Drain(_)
            | Request::AskTies(_)
            | Request::SendHome(_)
            | Request::IsAddressFree(_)
            | Request::CertifyHost(_)
            | Request::MeetPorts(_) => 13,
        }
    }

    /// Checks that `node` understands this request, if the two nodes use the version `protocol`.
    ///
    /// # Errors
    /// A failure that names the node and says that its release is too old.
    pub fn is_known_to(&self, node: NodeId, protocol: u32) -> Result<(), Failure> {
        check_since(self.since(), node, protocol)
    }
}

fn check_since(since: u32, node: NodeId, protocol: u32) -> Result<(), Failure> {
    if since <= protocol {
        return Ok(());
    }
    let text = format!("{node} runs an older release, which cannot do this: upgrade it first");
    Err(Failure::declined(OLDER_RELEASE, text))
}

/// The number of a format in a message. The first release does not send one.
pub fn known_format(said: u32) -> u32 {
    said.max(Format::OLDEST.number())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_node_is_not_asked_for_what_it_does_not_know() {
        let two = NodeId::new(2).unwrap();
        assert_eq!(check_since(12, two, 12), Ok(()));
        assert_eq!(check_since(12, two, 13), Ok(()));
        let refused = check_since(13, two, 12).unwrap_err().to_string();
        assert!(refused.contains("n2 runs an older release"), "{refused}");
    }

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
