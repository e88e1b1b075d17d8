// SPDX-License-Identifier: MIT OR Apache-2.0

//! The message server of this node, through which programs talk by name: `nats-server`, with its files, its keys and the
//! tokens of its users. `Documentation/design/ports.md` says how its parts work together.

pub mod config;
pub mod engine;
pub mod other;
pub mod servers;
pub mod signer;
pub mod survey;
pub mod trust;
