// SPDX-License-Identifier: MIT OR Apache-2.0

//! What nodes ask each other about jobs that move although nobody has asked.

use std::collections::BTreeMap;

use super::Migrate;

/// A request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ask {
    /// What is to be done.
    #[prost(enumeration = "Step", tag = "1")]
    pub step: i32,
    /// The job, its user or the one who asks, and its target.
    #[prost(message, required, tag = "2")]
    pub about: Migrate,
    /// For a slot: the CPUs that the job wants.
    #[prost(double, tag = "3")]
    pub demand: f64,
    /// For a slot: its memory.
    #[prost(double, tag = "4")]
    pub bytes: f64,
    /// For a slot: the part of a CPU that each of its tasks has to get.
    #[prost(double, tag = "5")]
    pub share: f64,
    /// For a slot: the hash of the receiver's software, as the sender has compared it.
    #[prost(fixed64, tag = "6")]
    pub software: u64,
    /// For [`Step::Moved`]: the reason, for people.
    #[prost(string, tag = "7")]
    pub why: String,
    /// Whether its node lacks memory.
    #[prost(bool, tag = "8")]
    pub for_memory: bool,
    /// For [`Step::Consent`]: whether it cannot wait for the end of its rest.
    #[prost(bool, tag = "10")]
    pub is_urgent: bool,
    /// For [`Step::Moved`]: how long it stays, seconds.
    #[prost(double, tag = "9")]
    pub rest_s: f64,
}

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Step {
    /// What the node does, and what hinders it.
    Status = 0,
    /// Its software.
    Software = 1,
    /// A slot for a running job.
    Slot = 2,
    /// A slot for a new job.
    StartSlot = 3,
    /// Of a job's home: whether the job may move on.
    Consent = 4,
    /// Tells the home that it has.
    Moved = 5,
    /// Of a job's home: that it stays where it is.
    Pin = 6,
    /// The opposite.
    Unpin = 7,
    /// Of a job's home: why it is where it is.
    Explain = 8,
    /// Of a job's host: that it sends the job home, for the reason in the request.
    SendHome = 9,
}

/// The answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Told {
    /// Sentences for people.
    #[prost(string, repeated, tag = "1")]
    pub notes: Vec<String>,
    /// The versions of packages and directories, and the sources of shared mounts.
    #[prost(btree_map = "string, string", tag = "2")]
    pub software: BTreeMap<String, String>,
    /// Their hash.
    #[prost(fixed64, tag = "3")]
    pub hash: u64,
    /// The node that runs the job.
    #[prost(uint32, tag = "4")]
    pub node: u32,
    /// Whether the job is pinned.
    #[prost(bool, tag = "5")]
    pub is_pinned: bool,
    /// The running jobs that have left the node since its daemon started.
    #[prost(uint64, tag = "6")]
    pub moved: u64,
    /// The same for new jobs.
    #[prost(uint64, tag = "7")]
    pub placed: u64,
}

impl Ask {
    /// A request about a job of this user.
    pub fn new(step: Step, pid: u32, uid: u32) -> Self {
        Self {
            step: step.into(),
            about: Migrate {
                pid,
                uid,
                ..Migrate::default()
            },
            ..Self::default()
        }
    }
}
