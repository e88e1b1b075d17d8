// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A *tape* is a unix stream between the module and ssid, over which a family goes to a disk, or comes from there. Its frames have
//! the [kinds](super::wire::Kind) and contents of those on a link.
//!
//! ```text
//! module                           ssid
//!   stop the family   <- Working ->  with `Attr::Pause`: the value of `Attr::NewNames`
//!                     -- Image -->   the records, in parts without heads
//!                     -- Ready -->
//!                     <-- ContentsAsk
//!                     -- Contents ->
//!                     <-- Ready --   has noted the open files
//!   fork, and let go  -- PageRuns ->
//!                     -- PagesEnd ->
//!   or else end it    <-- Commit --  the image is on the disk
//!                     -- Ended -->   the attributes of `Cmd::Migrated`
//! ```
//!
//! For an arrival, ssid acts as the source. Each pager sends `PagesAll` before `Ready`, and gets all its pages before the commit.
//! Either side gives up by closing the stream.

use crate::formats::{numbered, unaligned};
use zerocopy::little_endian::U32;

/// How long either side waits for the other, ms. `Working` begins that anew.
pub const SILENCE_MS: u32 = 600_000;

/// The oldest version of the protocol between modules for which images were stored. It never changes.
pub const OLDEST_STORED: u32 = 7;

unaligned! {
    /// The start of a frame.
    pub struct Head {
        /// Its kind.
        pub kind: U32,
        /// The length of what follows.
        pub bytes: U32,
    }
}

numbered! {
    /// What becomes of a family that is stored.
    pub enum Afterwards: u32 {
        /// It ends.
        Ends = 1,
        /// It goes on when all is written.
        Waits = 2,
        /// It goes on at once, as far as its members can fork.
        Forks = 3,
    }
}
