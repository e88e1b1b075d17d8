// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! A *tape* is a unix stream between the module and ssid, over which a family goes to a disk, or comes from there. Its frames have
//! the [kinds](super::wire::Kind) and contents of those on a link.
//!
//! ```text
//! module                           ssid
//!   stop the family   <- Working ->  with `Attr::Pause`: the value of `Attr::NewNames`
//!                     -- Image -->   the records, in parts without heads
//!                     -- Connections ->  with `Attr::SameMachine`
//!                     -- Ready -->
//!                     <-- ContentsAsk
//!                     -- Contents ->
//!                     <-- PagesTaken names a member and its fork that was written ahead; any number of times
//!                     <-- Ready --   has noted the open files
//!   fork, and let go  <- Batch ---->
//!                     -- PagesEnd ->
//!   is it unchanged?  <- Ready ---->  any number of times
//!   or else end it    <-- Commit --  the image is on the disk; with a payload, that question is not asked again
//!                     -- Ended -->   the attributes of `Cmd::Migrated`
//! ```
//!
//! Memory that is written ahead takes only batches and `PagesEnd`. Without an errno, the module then keeps a fork until the tape ends.
//! `ENOENT` says that there was none, and `ENOMEM` that it was freed before it was read to its end.
//!
//! For an arrival, ssid acts as the source. Each pager sends `PagesAll` before `Ready`, and gets all its pages before the commit.
//! After those, `Working` postpones the commit; without a payload it also ends the use of the buffers. After a commit with the
//! round [`LAZILY`], the pages come later, and their pagers outlive the tape. A new tape for them begins with `PagesAll` and `Ready`.
//!
//! Either side gives up by closing the stream.
//!
//! Streamed pages bypass the socket. It begins with the addresses (`u64`) of [`BUFFERS`] buffers of ssid. A `Batch` has the number of
//! one (`u32`), and then for each frame of [runs](super::runs) its [`Sizes`] and all but its data. The receiver gives the buffers
//! back in the same order, each with a `Batch` whose contents mean nothing.

use super::wire::{split, Error};
use crate::formats::{numbered, unaligned};
use zerocopy::little_endian::{U32, U64};
use zerocopy::FromBytes;

/// How long either side waits for the other, ms. `Working` begins that anew.
pub const SILENCE_MS: u32 = 600_000;

/// The oldest version of the protocol between modules for which images were stored. It never changes.
pub const OLDEST_STORED: u32 = 7;

/// One for the module, one for the checksums, and one for the disk.
pub const BUFFERS: usize = 3;
/// The size of each.
pub const BUFFER_PAGES: usize = 512;
/// A batch gets no further frame when it has so many bytes besides its data.
pub const FULL_LIST_BYTES: usize = 64 << 10;
/// In the round of a commit: the processes run before they have their pages.
pub const LAZILY: u64 = 1;
/// In [`Sizes::data`]: the rest ends with an [`Omitted`].
pub const OMITS: usize = 1;

unaligned! {
    /// Those of a frame in a batch.
    pub struct Sizes {
        /// Its data, which follows that of the last frame in the buffer.
        pub data: U32,
        /// The rest.
        pub tail: U32,
    }

    /// The pages that the data of a frame leaves out, because ssid has got them from a fork at the same addresses.
    pub struct Omitted {
        /// The token of that fork.
        pub fork: U64,
        /// A bit for each page with data that the runs describe, the lowest first.
        pub pages: U32,
    }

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

impl Sizes {
    /// For parts of so many bytes.
    pub fn new(data: usize, tail: usize) -> Self {
        Self {
            data: (data as u32).into(),
            tail: (tail as u32).into(),
        }
    }
}

/// A frame in a batch.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a, 'b> {
    /// Its pages.
    pub data: &'a [u8],
    /// What follows them.
    pub tail: &'b [u8],
    /// The pages that are missing in `data`.
    pub omitted: Option<&'b Omitted>,
}

/// Takes the first frame from what is left of a batch.
///
/// # Errors
/// [`Error::Length`].
pub fn take_frame<'a, 'b>(
    buffer: &mut &'a [u8],
    list: &mut &'b [u8],
) -> Result<Frame<'a, 'b>, Error> {
    let (sizes, rest) = split::<Sizes>(list)?;
    let (data, tail);
    (data, *buffer) = buffer
        .split_at_checked(sizes.data.get() as usize & !OMITS)
        .ok_or(Error::Length)?;
    (tail, *list) = rest
        .split_at_checked(sizes.tail.get() as usize)
        .ok_or(Error::Length)?;
    let (tail, omitted) = match sizes.data.get() as usize & OMITS {
        0 => (tail, None),
        _ => Omitted::ref_from_suffix(tail)
            .map(|(tail, omitted)| (tail, Some(omitted)))
            .map_err(|_| Error::Length)?,
    };
    Ok(Frame {
        data,
        tail,
        omitted,
    })
}
