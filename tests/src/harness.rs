// SPDX-License-Identifier: MIT OR Apache-2.0

//! What all tests use: clusters of VMs, programs on them, and the runner.

pub mod changed;
pub mod cluster;
pub(crate) mod guide;
pub mod host;
pub mod ledger;
pub mod lines;
pub(crate) mod members;
mod names;
pub(crate) mod packages;
pub mod place;
pub mod proc;
pub mod runner;
pub mod script;
pub mod size;
pub mod ssictl;
pub mod suite;
pub mod turn;
