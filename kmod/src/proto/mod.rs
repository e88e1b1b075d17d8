// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The protocols between nodes, and between ssid and the module. They need neither the kernel nor `unsafe`, so user
//! space and tests on the host use the same code.
//!
//! Frames on a link begin with the head that [`wire`] describes. The other files describe the rest of the frames, each
//! for one subject. They also decide what to do when frames arrive late, twice or in another order.

pub mod account_cache;
pub mod attach;
pub mod backlog;
pub mod completion;
pub mod compression;
pub mod demand;
pub mod file;
pub mod flow;
pub mod id;
pub mod lease;
pub mod local_files;
pub mod location;
pub mod migration;
pub mod node_file;
pub mod pages;
pub mod polls;
pub mod prefetch;
pub mod process;
pub mod progress;
#[cfg(test)]
pub(crate) mod random;
pub mod remote;
pub mod runs;
pub mod session;
pub mod share;
pub mod tape;
pub mod uapi;
pub mod view;
pub mod wire;
