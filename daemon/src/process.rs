// SPDX-License-Identifier: MIT OR Apache-2.0

//! Lists the processes of this node and of the whole cluster, and the programs of users among them.

pub mod anchor;
pub mod birth;
pub mod bonds;
pub mod cgroup_limits;
pub mod clients;
pub mod clocks;
pub mod cron;
pub mod fate;
pub mod hidepid;
pub mod hold;
pub mod huge_pages;
pub mod idle_login;
pub mod ipc;
pub mod job;
pub mod limits;
pub mod list;
pub mod maps;
pub mod mounts;
pub mod object;
pub mod open_on;
pub mod orphans;
pub mod proc;
pub mod programs;
pub mod queues;
pub mod service;
pub mod sockets;
pub mod tcp;
pub mod ties;
pub mod unit_file;
pub mod unix_peers;
pub mod wrappers;
pub mod writers;

pub use unum_api::stat;
