// SPDX-License-Identifier: MIT OR Apache-2.0

//! The locks of this node's clients. The rules of locks are in `unum_state::lock`.

pub mod sessions;
