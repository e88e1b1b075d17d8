// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Distributed shared memory: the protocol that keeps the pages of a segment coherent between nodes. It needs no
//! kernel, so tests on the host run it in every order of events.
//!
//! [`page`] is the protocol for one page. [`recovery`] finds the owner of each page again when the members of a segment
//! change. [`batch`] has the pages that are saved together in a segment with two copies.
//! [`habits`], [`straddles`] and [`streams`] guess what programs do next, and [`wire`] has the formats of the messages.

pub mod batch;
mod broken;
pub mod futex;
pub mod habits;
pub mod nodes;
pub mod page;
pub mod recovery;
pub mod straddles;
pub mod streams;
#[cfg(test)]
mod tests;
pub mod wire;
