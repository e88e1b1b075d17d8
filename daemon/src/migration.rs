// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves processes between this node and others: source, target, and the stubs in which processes arrive.

pub mod bindings;
pub mod carry;
pub mod cgroup_filters;
pub(crate) mod cgroups;
pub mod companions;
pub mod directories;
pub mod expected;
pub mod file_hashes;
pub mod harmless;
pub(crate) mod intent;
pub mod layout;
pub mod logins;
pub mod members;
pub mod network;
pub mod other_users;
pub mod pid_cursor;
pub mod plan;
pub mod progress;
pub mod route;
pub mod same_file;
pub mod sandbox;
mod sandbox_network;
pub mod sessions;
pub mod shared_mounts;
pub mod source;
pub mod split_files;
pub(crate) mod state;
pub mod steps;
pub mod stub;
pub mod target;
pub mod tree_user;
pub(crate) mod units;
pub mod user_scope;
