// SPDX-License-Identifier: MIT OR Apache-2.0

//! The nodes as a cluster: members, links, accounts, services, and `ssictl`.

pub mod accounts;
pub mod balance;
pub mod cockpit;
pub mod features;
pub mod forming;
pub mod garbage;
pub mod limits;
mod link_peer;
pub mod load;
pub mod many;
mod pid_ranges;
pub mod rounds;
pub mod service;
pub mod silent;
pub mod tool;
pub mod unit;
pub mod worn;
