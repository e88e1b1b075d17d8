// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages about the processes that use the most CPU time.

/// Asks for the processes that use the processors of a node most.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Uses {}

/// The processes that use the processors of a node most.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Usages {
    /// The processes.
    #[prost(message, repeated, tag = "1")]
    pub processes: Vec<Usage>,
}

/// Use of processors by a process, summed over its threads, in thousandths of one processor.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Usage {
    /// PID of the process.
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    /// Use of processors in the last second.
    #[prost(uint32, tag = "2")]
    pub ran_1s: u32,
    /// Use of processors in the last 10 seconds.
    #[prost(uint32, tag = "3")]
    pub ran_10s: u32,
    /// Use of processors in the last 60 seconds.
    #[prost(uint32, tag = "4")]
    pub ran_60s: u32,
    /// Time spent waiting for a processor in the last 10 seconds, in the same unit.
    #[prost(uint32, tag = "5")]
    pub waited_10s: u32,
    /// Who may see the process.
    #[prost(message, optional, tag = "6")]
    pub visibility: Option<Visibility>,
}

/// Who may see a process.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Visibility {
    /// Its effective UID.
    #[prost(uint32, optional, tag = "1")]
    pub uid: Option<u32>,
    /// Present if its node hides it from other users.
    #[prost(message, optional, tag = "2")]
    pub hiding: Option<Hiding>,
}

/// The option `hidepid` of a node's `/proc`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Hiding {
    /// The group from which nothing is hidden.
    #[prost(uint32, optional, tag = "1")]
    pub gid: Option<u32>,
}
