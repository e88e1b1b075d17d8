// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs the Deployments and Services of Kubernetes manifests with podman and haproxy. `Documentation/design/services.md` has the
//! design.
#![forbid(unsafe_code)]

mod agent;
mod command;
mod control;
mod machine;
mod manifest;
mod network;
mod pod;
mod state;

pub use command::main;
pub use manifest::fuzz;
