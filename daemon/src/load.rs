// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures how loaded each node is.
//!
//! The nodes add their load to messages that they send anyway, every two seconds. So the measurement causes no traffic
//! of its own in an idle cluster.

pub mod anomaly;
mod btf;
mod forecast;
pub(crate) mod hardware;
mod history;
pub mod measure;
pub mod nodes;
pub(crate) mod outlook;
pub mod probes;
mod seasons;
pub(crate) mod stored;

/// Converts thousandths, in which a [`Load`](crate::transport::messages::load::Load) gives fractions, into a fraction.
pub fn part(thousandths: u32) -> f64 {
    f64::from(thousandths) / 1000.0
}
