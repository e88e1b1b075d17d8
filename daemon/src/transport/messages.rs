// SPDX-License-Identifier: MIT OR Apache-2.0

//! The messages between the daemons of two nodes: protobuf messages, each preceded by its length.
//!
//! Fields are only added, and their numbers are never reused. All messages come from another machine, so each value is
//! checked when it is converted to an internal type.

pub mod access;
pub mod accounts;
pub mod balance;
pub mod carry;
pub mod check;
pub mod checkpoint;
mod failed;
pub mod load;
pub mod membership;
mod migration;
pub mod parts;
pub mod plan;
pub mod pods;
#[cfg(test)]
mod recorded;
pub mod sites;
pub mod store;
pub mod terminals;
pub mod ties;
pub mod units;
mod usage;
pub mod version;

use prost::Message;
use ssi::proto::id::NodeId;
use unum_state::facts;
use unum_state::hlc::Stamp;

use crate::transport::messages::accounts::Accounts;
use crate::transport::messages::load::Load;

pub use crate::module::MAX_PROCESSES;
pub use crate::transport::messages::migration::{
    Address, Cancel, Companion, Directories, Drain, Drained, File, FileIdentity, Host, List,
    MAX_DIRS, MAX_FILES, Migrate, Migrated, Mount, Movable, Place, Prepare, Prepared, Process,
    Processes, Progress, Session, Transfer,
};
pub use failed::{Failed, FailedKind};
pub use usage::{Hiding, Usage, Usages, Uses, Visibility};

/// Maximum length of a message.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Number of bytes that encode the length of a message.
const LENGTH_BYTES: usize = 4;

/// The reason why received data is not a message.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The message exceeds [`MAX_MESSAGE_BYTES`].
    #[error("a message of {0} bytes is too long")]
    TooLong(usize),
    /// The data is not valid protobuf.
    #[error("not a message")]
    Decode(#[source] prost::DecodeError),
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Purpose {
    /// The field is missing.
    Unknown = 0,
    /// Messages between the daemons.
    Control = 1,
    /// A link between the modules, class Control.
    LinkControl = 2,
    /// A link between the modules, class Memory.
    LinkMemory = 3,
    /// A link between the modules, class Bulk.
    LinkBulk = 4,
    /// A link between the modules, class Bulk2.
    LinkBulk2 = 5,
    /// A link between the modules, class Bulk3.
    LinkBulk3 = 6,
    /// A link between the modules, class Bulk4.
    LinkBulk4 = 7,
}

/// First message on a connection. On a control connection both sides send it, on a link only the connecting side.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Preface {
    /// The oldest version of the protocol that the sender speaks: see [`crate::base::release::Versions`].
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// Number of the sending node. It must match the sender's certificate.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// Purpose of the connection.
    #[prost(enumeration = "Purpose", tag = "3")]
    pub purpose: i32,
    /// Random number that identifies this run of the sender's daemon.
    #[prost(uint64, tag = "4")]
    pub instance: u64,
    /// For links: number of links of this class that the sender has opened so far. [`Relink`] refers to the link by it.
    #[prost(uint64, tag = "5")]
    pub serial: u64,
    /// For control connections: properties of the sender's machine.
    #[prost(message, optional, tag = "6")]
    pub facts: Option<Facts>,
    /// For links: the epoch in which the sender's current liveness epoch began.
    #[prost(uint64, tag = "7")]
    pub own_since: u64,
    /// For links: the epoch in which the receiver's current liveness epoch began, according to the sender.
    #[prost(uint64, tag = "8")]
    pub your_since: u64,
    /// For control connections: the newest version of the protocol that the sender speaks.
    #[prost(uint32, tag = "9")]
    pub newest: u32,
    /// For control connections: number of the newest format of the replicated state that the sender knows.
    #[prost(uint32, tag = "10")]
    pub format: u32,
    /// For control connections: name of the release that the sender runs.
    #[prost(string, tag = "11")]
    pub release: String,
    /// For control connections: the oldest version of the protocol between modules that the sender's module speaks. The
    /// newest one is in `facts`. 0 means that it speaks no other.
    #[prost(uint32, tag = "12")]
    pub oldest_wire: u32,
    /// For control connections: how many links for pushed pages the sender's module asks for. 0 means one.
    #[prost(uint32, tag = "13")]
    pub lanes: u32,
}

/// Properties of a machine: [`facts::Facts`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Facts {
    /// Release and version of the kernel.
    #[prost(string, tag = "1")]
    pub kernel: String,
    /// Version of the protocol between the modules.
    #[prost(uint32, tag = "2")]
    pub wire: u32,
    /// Processor features that programs can use.
    #[prost(string, repeated, tag = "3")]
    pub features: Vec<String>,
    /// Parts of the processor state that the kernel saves: bits of XCR0.
    #[prost(uint64, tag = "4")]
    pub xfeatures: u64,
    /// Time without a sign of life after which the node gives others up, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub dead_after_ms: u64,
}

impl From<&facts::Facts> for Facts {
    fn from(f: &facts::Facts) -> Self {
        Self {
            kernel: f.kernel.clone(),
            wire: f.wire,
            features: f.features.iter().cloned().collect(),
            xfeatures: f.xfeatures,
            dead_after_ms: f.dead_after_ms,
        }
    }
}

impl From<Facts> for facts::Facts {
    fn from(f: Facts) -> Self {
        Self {
            kernel: f.kernel,
            wire: f.wire,
            features: f.features.into_iter().collect(),
            xfeatures: f.xfeatures,
            dead_after_ms: f.dead_after_ms,
        }
    }
}

/// A message on a control connection.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Envelope {
    /// The content.
    #[prost(oneof = "Body", tags = "1, 2, 3, 4")]
    pub body: Option<Body>,
    /// Load of the sender, sent from time to time.
    #[prost(message, optional, tag = "14")]
    pub load: Option<Load>,
    /// Timestamp of the message: [`unum_state::hlc::Stamp::bits`].
    #[prost(fixed64, tag = "15")]
    pub stamp: u64,
}

/// The contents of an [`Envelope`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Body {
    /// A sign of life.
    #[prost(message, tag = "1")]
    Heartbeat(Heartbeat),
    /// A request to connect a link again.
    #[prost(message, tag = "2")]
    Relink(Relink),
    /// A request.
    #[prost(message, tag = "3")]
    Call(Call),
    /// An answer to a request.
    #[prost(message, tag = "4")]
    Reply(Reply),
    // The number 5 was used earlier.
}

/// A sign of life without further content.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Heartbeat {}

/// Asks the connecting node for a new link of this class, because the current one broke or nears the limit of its keys.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Relink {
    /// Class of the link: a [`ssi::proto::wire::Class`].
    #[prost(uint32, tag = "1")]
    pub class: u32,
    /// Number of the last link of this class that reached the sender of this message.
    #[prost(uint64, tag = "2")]
    pub serial: u64,
}

/// A request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Call {
    /// Number of the request, chosen by the caller and repeated in the answers.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The content.
    #[prost(
        oneof = "Request",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 25, 26, 50, 80, 110, 140, 150, 160, 170, 180, 190, 191, 200, 210"
    )]
    pub request: Option<Request>,
}

/// The contents of a [`Call`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Request {
    /// Move a process. The receiver may pass the request on to the node that runs it.
    #[prost(message, tag = "2")]
    Migrate(Migrate),
    /// Prepare to receive a process.
    #[prost(message, tag = "3")]
    Prepare(Prepare),
    /// Cancel the preparation for a process.
    #[prost(message, tag = "4")]
    Cancel(Cancel),
    /// List the processes of the node.
    #[prost(message, tag = "5")]
    List(List),
    /// Check whether a process can move.
    #[prost(message, tag = "6")]
    Why(Migrate),
    /// Report the states of the other nodes, and the clock.
    #[prost(message, tag = "7")]
    Look(Look),
    /// Check whether the node would host a process.
    #[prost(message, tag = "8")]
    Host(Host),
    /// A part of a Raft message.
    #[prost(message, tag = "9")]
    Raft(membership::RaftPart),
    /// Admit a machine to the cluster.
    #[prost(message, tag = "10")]
    Admit(membership::Admit),
    /// Issue a new certificate for the caller.
    #[prost(message, tag = "11")]
    Certify(membership::Certify),
    /// Store the key that decrypts the CA key, because the receiver will become a voter.
    #[prost(message, tag = "12")]
    TakeSeal(membership::TakeSeal),
    /// Remove a node from the cluster.
    #[prost(message, tag = "13")]
    Retire(membership::Retire),
    /// Replace the CA.
    #[prost(message, tag = "14")]
    Rotate(membership::Rotate),
    /// Return recent records of the audit log.
    #[prost(message, tag = "15")]
    Recent(Recent),
    /// Return the key that decrypts the CA key. The caller is a voter that has lost it.
    #[prost(message, tag = "16")]
    GiveSeal(membership::GiveSeal),
    /// Return the use of processors by the processes of the node.
    #[prost(message, tag = "17")]
    Uses(Uses),
    /// Move the programs of users to other nodes.
    #[prost(message, tag = "18")]
    Drain(Drain),
    /// Tell what a process needs on other nodes than the one that runs it.
    #[prost(message, tag = "19")]
    AskTies(ties::AskTies),
    /// Move those programs to their home that live on without it.
    #[prost(message, tag = "20")]
    SendHome(ties::SendHome),
    /// Run a drained service in its unit, or tell of that.
    #[prost(message, tag = "140")]
    Supervise(units::Supervise),
    /// List or use the terminals of sessions that have moved.
    #[prost(message, tag = "110")]
    AskTerminals(terminals::AskTerminals),
    /// Connect the message servers of the two nodes. The caller starts its own.
    #[prost(message, tag = "21")]
    MeetPorts(PortServer),
    /// Check that no program of the node has this address.
    #[prost(message, tag = "25")]
    IsAddressFree(Address),
    /// Issue a certificate for the caller's host key of ssh.
    #[prost(message, tag = "26")]
    CertifyHost(membership::CertifyHost),
    /// Tell how the machine is set up.
    #[prost(message, tag = "50")]
    Inspect(check::Inspect),
    /// Take local files of a user.
    #[prost(message, tag = "80")]
    Carry(Box<carry::Carry>),
    /// A step of balancing.
    #[prost(message, tag = "150")]
    Balance(Box<balance::Ask>),
    /// About a stored program.
    #[prost(message, tag = "160")]
    Image(Box<checkpoint::ImageRequest>),
    /// About a file of the store.
    #[prost(message, tag = "170")]
    Store(Box<store::StoreRequest>),
    /// For the program that runs pods.
    #[prost(message, tag = "180")]
    Pods(Box<pods::PodsRequest>),
    /// Find or signal a process.
    #[prost(message, tag = "190")]
    Reach(Box<access::Reach>),
    /// Export a directory.
    #[prost(message, tag = "191")]
    SetExport(access::SetExport),
    /// Of another site, or of an edge node.
    #[prost(message, tag = "200")]
    Site(sites::SiteMessage),
    /// Report what a drain would do to the program of a process. Since protocol 15.
    #[prost(message, tag = "210")]
    WhyReboot(Migrate),
}

/// Asks a node for the states of the other nodes and for its clock.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Look {
    /// Whether the answer contains the accounts of the node.
    #[prost(bool, tag = "1")]
    pub accounts: bool,
    /// Whether those of the cluster are left out.
    #[prost(bool, tag = "2")]
    pub without_cluster: bool,
}

/// An answer to a [`Call`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reply {
    /// [`Call::id`] of the request.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The content. Only an [`Answer::Progress`] is followed by further answers.
    #[prost(
        oneof = "Answer",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 50, 80, 110, 150, 160, 170, 180, 190, 200"
    )]
    pub answer: Option<Answer>,
}

/// The contents of a [`Reply`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Answer {
    /// A migration has entered a new phase.
    #[prost(message, tag = "2")]
    Progress(Progress),
    /// A process has moved.
    #[prost(message, tag = "3")]
    Migrated(Migrated),
    /// The node is ready to receive the process.
    #[prost(message, tag = "4")]
    Prepared(Prepared),
    /// The request was carried out.
    #[prost(message, tag = "5")]
    Done(Done),
    /// The processes of the node.
    #[prost(message, tag = "6")]
    Processes(Processes),
    /// The process can move.
    #[prost(message, tag = "7")]
    Movable(Movable),
    /// The request failed.
    #[prost(message, tag = "8")]
    Failed(Failed),
    /// The states of the other nodes, and the clock.
    #[prost(message, tag = "9")]
    Seen(Seen),
    /// The answer to a part of a Raft message.
    #[prost(message, tag = "10")]
    Raft(membership::RaftAnswer),
    /// The machine was admitted.
    #[prost(message, tag = "11")]
    Admitted(membership::Admitted),
    /// The new certificate.
    #[prost(message, tag = "12")]
    Certified(membership::Certified),
    /// Recent records of the audit log.
    #[prost(message, tag = "13")]
    Recent(Records),
    /// The key that decrypts the CA key.
    #[prost(message, tag = "14")]
    Seal(membership::TakeSeal),
    /// The processes that use the processors most.
    #[prost(message, tag = "15")]
    Usages(Usages),
    /// What a process needs on other nodes.
    #[prost(message, tag = "16")]
    Ties(ties::Ties),
    /// The terminals of sessions that have moved, or the output of one.
    #[prost(message, tag = "110")]
    Terminals(terminals::Terminals),
    /// The message server of the node.
    #[prost(message, tag = "17")]
    PortServer(PortServer),
    /// The certificate for the host key.
    #[prost(message, tag = "18")]
    HostCertified(membership::HostCertified),
    /// How the machine is set up.
    #[prost(message, tag = "50")]
    Inspected(Box<check::Inspected>),
    /// The answer to [`Request::Carry`].
    #[prost(message, tag = "80")]
    Carried(carry::Carried),
    /// The answer to [`Request::Balance`].
    #[prost(message, tag = "150")]
    Balance(Box<balance::Told>),
    /// The answer to [`Request::Image`].
    #[prost(message, tag = "160")]
    Image(Box<checkpoint::ImageAnswer>),
    /// The answer to [`Request::Store`].
    #[prost(message, tag = "170")]
    Store(store::StorePart),
    /// The answer to [`Request::Pods`].
    #[prost(message, tag = "180")]
    Pods(pods::PodsAnswer),
    /// The answer to [`Request::Reach`].
    #[prost(message, tag = "190")]
    Reached(access::Reached),
    /// The answer to [`Request::Site`].
    #[prost(message, tag = "200")]
    Site(sites::SiteMessage),
}

/// The message server of a node, through which programs talk by name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PortServer {
    /// TCP port for the message servers of other nodes; 0 if the node has no message server.
    #[prost(uint32, tag = "1")]
    pub port: u32,
    /// The certificate with which the message server proves its identity, DER.
    #[prost(bytes = "vec", tag = "2")]
    pub certificate: Vec<u8>,
}

/// Asks for recent records of the audit log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Recent {
    /// Only records with a later [`unum_state::hlc::Stamp`] than this are returned.
    #[prost(fixed64, tag = "1")]
    pub after: u64,
}

/// Recent records of a node's audit log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Records {
    /// The records, ordered by their timestamps.
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<Record>,
}

/// A record of the audit log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    /// Timestamp of the record: a [`unum_state::hlc::Stamp`].
    #[prost(fixed64, tag = "1")]
    pub stamp: u64,
    /// The complete record.
    #[prost(string, tag = "2")]
    pub json: String,
}

/// What a node knows about the other nodes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Seen {
    /// The other nodes.
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<SeenNode>,
    /// System time of the node, in nanoseconds since 1970.
    #[prost(int64, tag = "2")]
    pub realtime_ns: i64,
    /// The accounts of the node, if they were asked for.
    #[prost(message, optional, tag = "3")]
    pub accounts: Option<Accounts>,
}

/// State of a node as another node sees it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SeenNode {
    /// Number of the node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// Name of the state as users see it, at most 16 bytes.
    #[prost(string, tag = "2")]
    pub state: String,
}

/// The request was carried out, and there is nothing to return.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Done {}

impl From<Request> for Envelope {
    /// The number of the call is set when it is sent.
    fn from(request: Request) -> Self {
        Body::Call(Call {
            id: 0,
            request: Some(request),
        })
        .into()
    }
}

impl From<Body> for Envelope {
    fn from(body: Body) -> Self {
        Self::new(body, Stamp::default())
    }
}

impl Envelope {
    /// An envelope with the timestamp `at`.
    pub fn new(body: Body, at: Stamp) -> Self {
        Self {
            body: Some(body),
            load: None,
            stamp: at.bits(),
        }
    }
}

/// The node with the number `n`, if this is a valid number.
pub fn node(n: u32) -> Option<NodeId> {
    NodeId::new(u16::try_from(n).ok()?)
}

/// Appends the length of a message and the message to `out`.
///
/// # Errors
/// [`Error::TooLong`]. Nothing is appended in this case.
pub fn encode(message: &impl Message, out: &mut Vec<u8>) -> Result<(), Error> {
    let length = message.encoded_len();
    match u32::try_from(length) {
        Ok(n) if length <= MAX_MESSAGE_BYTES => out.extend_from_slice(&n.to_be_bytes()),
        _ => return Err(Error::TooLong(length)),
    }
    out.extend_from_slice(&message.encode_to_vec());
    Ok(())
}

/// Removes the first message from the received data. `None` if it has not arrived completely.
///
/// # Errors
/// See [`Error`]. The connection cannot be used after an error.
pub fn decode<M: Message + Default>(arrived: &mut Vec<u8>) -> Result<Option<M>, Error> {
    let Some(length) = arrived.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > MAX_MESSAGE_BYTES {
        return Err(Error::TooLong(length));
    }
    let Some(body) = arrived.get(LENGTH_BYTES..LENGTH_BYTES + length) else {
        return Ok(None);
    };
    let message = M::decode(body).map_err(Error::Decode)?;
    arrived.drain(..LENGTH_BYTES + length);
    Ok(Some(message))
}

#[cfg(test)]
mod tests;
