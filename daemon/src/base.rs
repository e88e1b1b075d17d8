// SPDX-License-Identifier: MIT OR Apache-2.0

//! Services that all parts of the daemon use: configuration, logs, clocks, random numbers and limits.

pub mod accounts;
pub mod address_pool;
pub mod administrators;
pub mod audit;
pub mod clock;
pub mod command;
pub mod config;
pub mod features;
pub mod files;
pub mod guest_policy;
pub mod journal;
pub mod log_filter;
pub mod machine;
pub mod name_service;
pub mod next_kernel;
pub mod oom;
pub(crate) mod priority;
pub mod quota;
pub mod random;
pub mod rate_limit;
pub mod record_list;
pub mod release;
pub mod single_flight;
pub mod sockets;
pub mod ssh;
pub(crate) mod standing;
pub(crate) mod turns;
pub mod user;
pub mod user_records;
