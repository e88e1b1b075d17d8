// SPDX-License-Identifier: MIT OR Apache-2.0

//! Takes the local files of a person along when one of his programs moves for good.
//!
//! Nobody knows which names a program remembers, so all that he owns in the places for temporary files is copied to the same paths.
//! One pass copies while the program runs, and another one the changes while it stands still. The module then opens the copies.

mod change;
mod closes;
pub mod incoming;
mod journal;
pub mod outgoing;
pub mod places;
mod receive;
mod scan;
mod send;
mod store;
#[cfg(test)]
mod tests;
mod usage;
mod users;
mod versions;
