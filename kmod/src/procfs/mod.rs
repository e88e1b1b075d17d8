// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The texts of /proc, printed from records: about one task, and about all machines of the cluster together. One is read.

pub mod listing;
pub mod mountinfo;
pub mod sums;
pub mod text;
