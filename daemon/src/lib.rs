// SPDX-License-Identifier: MIT OR Apache-2.0

//! The node daemon of a Unum cluster.
#![deny(unsafe_code)]

mod access;
pub mod accounts;
pub mod addresses;
mod balance;
pub mod base;
mod check;
mod checkpoint;
pub mod cluster;
pub mod drain;
pub mod frontend;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod load;
pub mod locks;
pub mod membership;
pub mod migration;
pub mod module;
pub mod node;
pub mod pki;
pub mod placement;
mod pods;
pub mod ports;
pub mod process;
pub mod reboot;
mod service;
mod sites;
mod store;
pub mod sys;
pub mod this_node;
pub mod transport;
mod volumes;
pub mod worker;

pub use checkpoint::{outdate_after_end, shut_gate_at_boot};
