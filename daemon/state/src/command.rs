// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands that change the replicated state, and their outcomes.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_api::json::base64;

use crate::facts::Facts;
use crate::format::Format;
use crate::json::{Unique, node};
use crate::misbehaviour::Offence;
use crate::{accounts, kv, lock, ssh};

/// A machine that asks to become a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Candidate {
    /// Number that its certificate is made for. It must be [`super::State::next_node`], except for the first node.
    #[serde(with = "node")]
    pub node: NodeId,
    /// Name of the node.
    pub name: String,
    /// Address on which its daemon listens.
    pub addr: SocketAddr,
    /// Fingerprint of its certificate.
    pub fingerprint: Hash,
    /// Expiry time of that certificate in milliseconds since 1970, if known.
    pub ends_ms: Option<u64>,
    /// Properties of the machine.
    pub facts: Facts,
    /// Random number that identifies this join: the same join applied twice adds only one node.
    pub nonce: Unique,
}

/// The reason why a node is no longer a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Why {
    /// The node left on its own request.
    Left,
    /// An administrator removed the node.
    Removed,
    /// The node was declared dead.
    Dead,
}

/// A change of the state. Times are in milliseconds since 1970. Applying a command a second time changes nothing: it
/// has the same outcome or is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Create the cluster. Outcome: [`Outcome::Joined`].
    Found {
        /// Name of the cluster.
        name: String,
        /// Permanent ID of the cluster.
        id: Unique,
        /// Certificate of the CA, PEM.
        ca: String,
        /// Encrypted private key of the CA.
        #[serde(with = "base64")]
        sealed_key: Vec<u8>,
        /// The first node.
        first: Candidate,
        /// The format that the cluster begins with.
        #[serde(default, skip_serializing_if = "Format::is_oldest")]
        format: Format,
        /// Current time.
        now_ms: u64,
    },
    /// Create a join token.
    AddToken {
        /// ID of the token.
        id: String,
        /// SHA-256 of the token's secret.
        secret: Hash,
        /// Time at which the token expires.
        expires_ms: u64,
        /// ID of the user who created the token.
        made_by_uid: u32,
        /// Number of machines that may join with the token.
        uses: u16,
        /// Current time.
        now_ms: u64,
    },
    /// Invalidate a join token.
    DropToken {
        /// ID of the token.
        id: String,
    },
    /// Add a node. Outcome: [`Outcome::Joined`].
    Join {
        /// ID of the token.
        token: String,
        /// SHA-256 of the secret that the machine presented.
        secret: Hash,
        /// The machine that joins.
        candidate: Candidate,
        /// [`super::Authority::generation`] of the CA that issued the machine's certificate.
        generation: u32,
        /// The format that the cluster used when the proposer checked that the machine knows it.
        #[serde(default, skip_serializing_if = "Format::is_oldest")]
        format: Format,
        /// Current time.
        now_ms: u64,
    },
    /// Close a node to new processes.
    Cordon {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
    },
    /// Open a node to new processes again.
    Uncordon {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
    },
    /// Remove a node from the cluster. Outcome: [`Outcome::Gone`].
    Remove {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// [`super::Member::epoch`] of the node. It is needed because numbers are reused.
        since: u64,
        /// The reason.
        why: Why,
        /// Current time.
        now_ms: u64,
    },
    /// Declare a node dead, which ends its liveness epoch. Outcome: [`Outcome::Epoch`].
    DeclareDead {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// [`super::LivenessEpoch::since`] of the node.
        since: u64,
    },
    /// Bring back a node that was declared dead but is alive. The node proposes this after it has ended everything it
    /// shared with other nodes. Outcome: [`Outcome::Epoch`].
    ComeBack {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// [`super::LivenessEpoch::ended`] of the node.
        ended: u64,
    },
    /// Record a new certificate of a node. The previous one stays valid until it expires.
    Renewed {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// As for [`Command::Remove`].
        since: u64,
        /// Fingerprint of the new certificate.
        fingerprint: Hash,
        /// Generation of the CA that issued it.
        generation: u32,
        /// Expiry time of the certificate, if known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ends_ms: Option<u64>,
        /// Current time.
        #[serde(default)]
        now_ms: u64,
    },
    /// Confirm that a node has received its new certificate. Without this, the certificate may have been lost on the
    /// way.
    Adopted {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// As for [`Command::Remove`].
        since: u64,
        /// Fingerprint of the certificate.
        fingerprint: Hash,
    },
    /// Update the properties of a node, for example after it has booted another kernel.
    Describe {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// As for [`Command::Remove`].
        since: u64,
        /// The new properties.
        facts: Facts,
    },
    /// Change the address of a node, because its network has changed. Since format 3.
    Readdress {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// As for [`Command::Remove`].
        since: u64,
        /// The new address.
        addr: SocketAddr,
    },
    /// Start to replace the CA. The old CA stays trusted until [`Command::FinishRotation`]. Outcome:
    /// [`Outcome::Rotating`]. The new CA must have a key that no earlier CA of the cluster had, because revocations of
    /// an earlier CA's certificates are forgotten.
    BeginRotation {
        /// Generation of the new CA: one more than the current [`super::Authority::generation`].
        generation: u32,
        /// Certificate of the new CA, PEM.
        ca: String,
        /// Encrypted private key of the new CA.
        #[serde(with = "base64")]
        sealed_key: Vec<u8>,
    },
    /// Replace a CA whose private key nobody can decrypt. This is also possible during another replacement, which can
    /// then not be finished. All CAs that are trusted stay trusted.
    ReplaceAuthority {
        /// As for [`Command::BeginRotation`].
        generation: u32,
        /// Certificate of the new CA, PEM.
        ca: String,
        /// Encrypted private key of the new CA.
        #[serde(with = "base64")]
        sealed_key: Vec<u8>,
    },
    /// Stop trusting the old CA. Every node must already have a certificate of the new one.
    FinishRotation {
        /// Generation of the new CA, from [`Outcome::Rotating`].
        generation: u32,
    },
    /// Use the next format of the state. All nodes must know it.
    RaiseFormat {
        /// The next format.
        to: Format,
        /// [`super::State::epoch`] when the proposer asked the nodes.
        epoch: u64,
    },
    /// Accuse a node of an offence that no honest node commits. A node that most others accuse is quarantined.
    Accuse {
        /// The node that saw the offence.
        #[serde(with = "node")]
        by: NodeId,
        /// The accused node.
        #[serde(with = "node")]
        node: NodeId,
        /// [`super::Member::answers_since`] of the accused node.
        since: u64,
        /// The offence.
        offence: Offence,
    },
    /// Drop all accusations against a node. It may come back then. Outcome: [`Outcome::Epoch`].
    Pardon {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// As for [`Command::Accuse`].
        since: u64,
    },
    /// Change a value. Outcome: [`Outcome::Kv`].
    Kv(kv::Command),
    /// Change a lock or a session. Outcome: [`Outcome::Lock`].
    Lock(lock::Command),
    /// Change the users and groups that exist on all nodes. Since format 3.
    Account(accounts::Command),
    /// Let users of the cluster log in by ssh from node to node without a password, or end that. Since format 3.
    SetSshLogins {
        /// Whether they can from now on.
        on: bool,
    },
    /// Set what a node says about ssh. Since format 3.
    SetSshHost {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
        /// As for [`Command::Remove`].
        since: u64,
        /// What it says.
        host: ssh::Host,
    },
}

impl Command {
    /// The oldest format that has this command.
    pub(super) fn format(&self) -> Format {
        match self {
            Command::Found { format, .. } | Command::Join { format, .. } => *format,
            Command::Account(crate::accounts::Command::AddUser { user, .. })
                if user.first_group.is_some() =>
            {
                Format::FOURTH
            }
            Command::Readdress { .. }
            | Command::Lock(lock::Command::Lengthen { .. })
            | Command::Account(_)
            | Command::SetSshLogins { .. }
            | Command::SetSshHost { .. } => Format::THIRD,
            _ => Format::OLDEST,
        }
    }
}

/// Result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Outcome {
    /// The state is now as the command demands.
    #[default]
    Done,
    /// A node was added.
    Joined {
        /// Number of the node.
        #[serde(with = "node")]
        node: NodeId,
        /// The epoch that began with this.
        epoch: u64,
    },
    /// A node was removed.
    Gone {
        /// Number of the node.
        #[serde(with = "node")]
        node: NodeId,
        /// The epoch that began with this.
        epoch: u64,
    },
    /// The epoch that began with the command.
    Epoch(u64),
    /// The CA is being replaced. Certificates of the old and the new CA are trusted.
    Rotating {
        /// Generation of the new CA.
        generation: u32,
    },
    /// Result of a change of a value.
    Kv(kv::Outcome),
    /// Result of a command for locks.
    Lock(lock::Outcome),
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

/// The reason why a command is refused. A refused command changes nothing, except that expired tokens are removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Refusal {
    /// There is no cluster yet.
    #[error("there is no cluster yet")]
    NotFounded,
    /// The cluster exists already.
    #[error("there is a cluster already")]
    AlreadyFounded,
    /// There is no token with this ID, or its secret is different.
    #[error("no such token")]
    TokenUnknown,
    /// The token has expired.
    #[error("the token has expired")]
    TokenExpired,
    /// No more machines may join with the token, or it was dropped.
    #[error("the token is used up")]
    TokenUsedUp,
    /// There is another token with this ID.
    #[error("there is another token of that name")]
    TokenExists,
    /// The ID, the lifetime or the number of uses is invalid.
    #[error("a token is good for 30 days at most, and for 1 to 31 machines")]
    TokenInvalid,
    /// The maximum number of tokens is reached.
    #[error("too many tokens: drop some")]
    TooManyTokens,
    /// Another node has this name.
    #[error("another node has that name")]
    NameTaken,
    /// The name is invalid.
    #[error(
        "a name has 1 to 63 of a to z, 0 to 9, `-` and `.`, a letter or digit first and last, and is not the number of another node"
    )]
    NameInvalid,
    /// Another node has this address.
    #[error("another node has that address")]
    AddrTaken,
    /// A node cannot have this address.
    #[error("no node can have that address")]
    AddrInvalid,
    /// Another node has this certificate, or it is revoked.
    #[error("the certificate is another node's, or revoked")]
    FingerprintTaken,
    /// All node numbers are in use.
    #[error("the cluster has as many nodes as it can have")]
    ClusterFull,
    /// Another machine received this number in the meantime. The machine needs a certificate for the next number.
    #[error("the number is not the next free one: ask again")]
    NumberTaken,
    /// There is no such node, or its number now belongs to another node.
    #[error("no such node")]
    NoSuchNode,
    /// The node was declared dead or came back in the meantime.
    #[error("the node was declared dead or came back meanwhile")]
    OtherLivenessEpoch,
    /// This join was applied before, and the node has left since.
    #[error("the node joined before and is gone")]
    JoinedBefore,
    /// The last node of a cluster cannot be removed.
    #[error("the last node cannot be removed")]
    LastNode,
    /// A property of the machine is invalid.
    #[error("the properties of the machine are too long or have invalid characters")]
    FactsInvalid,
    /// The certificate or key of an authority is empty or too long.
    #[error("the CA's certificate or key is empty or too long")]
    AuthorityInvalid,
    /// The CA that issued the certificate is not trusted, or not yet.
    #[error("the certificate is not from a CA of the cluster")]
    OtherAuthority,
    /// The CA is already being replaced.
    #[error("the CA is being changed already")]
    RotationUnderway,
    /// The CA is not being replaced, or not by this one.
    #[error("the CA is not being changed to that one")]
    NoRotation,
    /// A node has no certificate of the new CA yet. It would be locked out.
    #[error("{node} has no certificate of the new CA yet")]
    NotRenewed {
        /// The node.
        #[serde(with = "node")]
        node: NodeId,
    },
    /// The list of revoked certificates is full.
    #[error("too many certificates are revoked: change the CA")]
    TooManyRevoked,
    /// The node has the maximum number of certificates that are still valid.
    #[error("the node has too many certificates that have not run out: wait until one has")]
    TooManyCertificates,
    /// The node reports a certificate that is not the newest one issued for it.
    #[error("another certificate was made for the node since")]
    OtherCertificate,
    /// The node is quarantined because most nodes accuse it.
    #[error("the node is quarantined: `ssictl node show` says what it is accused of")]
    Quarantined,
    /// No node accuses this node.
    #[error("no node accuses this node")]
    NotAccused,
    /// Only another node may propose this command.
    #[error("the node may not propose that")]
    NotYours,
    /// The nodes or the format of the state are no longer those that the proposer saw.
    #[error("the cluster has changed meanwhile: try again")]
    ChangedMeanwhile,
    /// A node says something about ssh that is not valid.
    #[error("the host keys of the node are not valid")]
    HostKeyInvalid,
    /// A change of the accounts is refused.
    #[error(transparent)]
    Account(#[from] accounts::Refusal),
}

impl Refusal {
    /// Stable code of the refusal for programs. It never changes.
    pub const fn code(&self) -> &'static str {
        match self {
            Refusal::NotFounded => "not-founded",
            Refusal::AlreadyFounded => "already-founded",
            Refusal::TokenUnknown => "token-unknown",
            Refusal::TokenExpired => "token-expired",
            Refusal::TokenUsedUp => "token-used-up",
            Refusal::TokenExists => "token-exists",
            Refusal::TokenInvalid => "token-invalid",
            Refusal::TooManyTokens => "too-many-tokens",
            Refusal::NameTaken => "name-taken",
            Refusal::NameInvalid => "name-invalid",
            Refusal::AddrTaken => "addr-taken",
            Refusal::AddrInvalid => "addr-invalid",
            Refusal::FingerprintTaken => "fingerprint-taken",
            Refusal::ClusterFull => "cluster-full",
            Refusal::NumberTaken => "number-taken",
            Refusal::NoSuchNode => "no-such-node",
            Refusal::OtherLivenessEpoch => "other-presence",
            Refusal::JoinedBefore => "joined-before",
            Refusal::LastNode => "last-node",
            Refusal::FactsInvalid => "facts-invalid",
            Refusal::AuthorityInvalid => "authority-invalid",
            Refusal::OtherAuthority => "other-authority",
            Refusal::RotationUnderway => "rotation-underway",
            Refusal::NoRotation => "no-rotation",
            Refusal::NotRenewed { .. } => "not-renewed",
            Refusal::TooManyRevoked => "too-many-revoked",
            Refusal::TooManyCertificates => "too-many-certificates",
            Refusal::OtherCertificate => "other-certificate",
            Refusal::Quarantined => "quarantined",
            Refusal::NotAccused => "not-accused",
            Refusal::NotYours => "not-yours",
            Refusal::ChangedMeanwhile => "changed-meanwhile",
            Refusal::HostKeyInvalid => "host-key-invalid",
            Refusal::Account(refusal) => refusal.code(),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoSuchNode => Failure::NoNode("of that number".to_owned()),
            other => Failure::declined(other.code(), other.to_string()),
        }
    }
}
