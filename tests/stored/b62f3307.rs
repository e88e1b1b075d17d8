// SPDX-License-Identifier: MIT OR Apache-2.0

//! The names that this release has for the parts of its daemon.

pub use ssi::proto::uapi::Cmd;
pub use ssid::base::audit::Audit;
pub use ssid::base::config::Config;
pub use ssid::base::machine;
pub use ssid::base::sockets::Sockets;
pub use ssid::cluster::lifecycle::{Environment, Lifecycle};
pub use ssid::frontend::varlink::{listen, serve};
pub use ssid::membership::local_state::Store;
pub use ssid::migration::stub::Stubs;
pub use ssid::module::{Channel, Event, Kmod, netlink};
pub use unum_api::admin::{InvitationReply, JoinReply};
pub use unum_api::varlink::{self, Client};
pub use unum_raft::Timing;
pub use unum_state::facts::Facts;
