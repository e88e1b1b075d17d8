// SPDX-License-Identifier: GPL-2.0-only

//! Capture: a process stops, and its state is written to an image.
//!
//! [`check`] tells whether a process can move before anything is touched. A [`Snapshot`] stops its threads, has them
//! record their state, and writes the image. If the image is not needed after all, the threads continue as if nothing
//! had happened.

pub mod aio;
mod changes;
mod collect;
mod conversion;
mod convoy;
mod flags;
mod ipc;
mod judge;
mod landlock;
mod limits;
mod mappings;
mod notes;
mod own;
mod passing;
mod refusal;
mod rights;
mod room;
mod sandbox;
mod sharers;
mod stop;
mod tables;
mod terminal;
mod unwritten;
mod why;
mod write;

pub use collect::Snapshot;
pub use conversion::{convert, converting, wait_for_conversion, wait_for_release};
pub use ipc::OwnIpc;
pub use judge::{at_home, check, is_away, judge, judge_machine, settled, Children, Move};
pub use limits::{members_for, Limit};
pub use mappings::suits_fork;
pub use notes::Sent;
pub use own::{Names, OwnFiles, Together};
pub use refusal::{Judged, Refusal};
pub use rights::judge_rights;
pub use stop::end_of_stop_ns;
pub use tables::{judge_tables, shared_tables};
pub use terminal::SessionTerminal;
pub use unwritten::write_closed_files;
pub use why::{staying, why};
