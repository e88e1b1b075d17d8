// SPDX-License-Identifier: MIT OR Apache-2.0

//! The request of a drained service's home to the node that runs it.

/// The reason with which [`Step::Follow`] is declined if the unit has not taken the process.
pub const NOT_TAKEN: &str = "no-service";
/// The same if the unit has taken it, and has stopped since.
pub const STOPPED: &str = "stopped";

/// Asks about the unit of a service.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Supervise {
    /// What is to be done.
    #[prost(enumeration = "Step", tag = "1")]
    pub step: i32,
    /// The user whose manager runs it. None for a service of the machine.
    #[prost(uint32, optional, tag = "2")]
    pub user: Option<u32>,
    /// Name of the unit.
    #[prost(string, tag = "3")]
    pub unit: String,
    /// Hash of its settings at the home.
    #[prost(bytes = "vec", tag = "4")]
    pub hash: Vec<u8>,
    /// PID of the main process.
    #[prost(uint32, tag = "5")]
    pub main: u32,
    /// The PIDs of all its processes.
    #[prost(uint32, repeated, tag = "6")]
    pub pids: Vec<u32>,
    /// For [`Step::Check`]: the real UID of the processes.
    #[prost(uint32, tag = "7")]
    pub uid: u32,
}

/// What is asked about a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Step {
    /// Whether it could take the processes.
    Check = 0,
    /// That it takes them.
    Take = 1,
    /// Whether it has taken them and still runs, perhaps with new ones.
    Follow = 2,
}
