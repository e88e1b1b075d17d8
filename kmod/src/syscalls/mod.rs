// SPDX-License-Identifier: GPL-2.0-only

//! System calls that the module intercepts: they wait for memory, or name a process of another node.

pub mod ask;
mod at_home;
pub mod group;
mod host_name;
pub mod memory;
pub mod pidfds;
mod relations;
pub mod remote;
pub mod route;
pub mod serve;
pub mod state;
pub mod unfinished;
pub mod wait;
