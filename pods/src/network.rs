// SPDX-License-Identifier: MIT OR Apache-2.0

//! Leads connections to pods. Every node has a proxy for each Service, and nftables leads all its addresses and ports there.

pub mod address;
mod ingress;
pub mod proxy;
pub mod rules;
