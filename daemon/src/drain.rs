// SPDX-License-Identifier: MIT OR Apache-2.0

//! The bookkeeping of a drain: the room that it has given away on other nodes, and what a reboot would cost the users.

pub mod dependents;
pub mod ends;
pub mod ledger;
pub mod local_files;
pub mod room;
