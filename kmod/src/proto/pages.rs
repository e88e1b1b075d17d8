// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Frames with the pages of a process that has left, and the requests for them.

use super::wire::Error;
use crate::formats::{numbered, unaligned};
use zerocopy::little_endian::{U32, U64};
use zerocopy::FromBytes;

/// Bytes of a page.
pub const PAGE_BYTES: usize = 4096;
/// Maximum number of pages in one [`Pages`] frame. With its heads, such a frame just fits into 128 KiB; the kernel
/// allocates powers of two.
pub const MAX_PAGES: usize = 31;
/// Maximum number of pages in one [`PageRequest`].
pub const MAX_ASKED: usize = 512;

unaligned! {
    /// A request for pages.
    pub struct PageRequest {
        /// Identifies the migration to which the memory belongs.
        pub token: U64,
        /// Address of the first page.
        pub addr: U64,
        /// Number of pages, at most [`MAX_ASKED`]. The answers cover all of them.
        pub count: U32,
        /// How long threads of the process have waited for pages since the last request, µs, all added up.
        pub waited_us: U32,
    }
}
const _: () = assert!(size_of::<PageRequest>() == 24);

unaligned! {
    /// The end of a frame of pages. The frame begins with the data of the pages that have data, so that it is aligned
    /// to pages in the receiver's memory. Then follow `count` [`U64`] heads, then this structure. A head is the address
    /// of a page, with a [`PageKind`] in its low bits.
    pub struct Pages {
        /// Identifies the migration to which the memory belongs.
        pub token: U64,
        /// Number of pages, at most [`MAX_PAGES`].
        pub count: U32,
        /// 1 in an answer to a request, otherwise 0.
        pub asked: U32,
    }
}
const _: () = assert!(size_of::<Pages>() == 16);

numbered! {
    /// What a page contains.
    pub enum PageKind: u64 {
        /// Zeros; the frame has no data for it.
        Zero = 0,
        /// Data.
        Data = 1,
        /// The contents of the mapped file; the frame has no data for it.
        File = 2,
    }
}

impl PageKind {
    /// Splits a head into address and kind.
    pub fn split(head: u64) -> Option<(u64, Self)> {
        Some((head & !0xfff, Self::from_u64(head & 0xfff)?))
    }
}

/// An iterator over the pages of a [`Pages`] frame, in runs.
#[derive(Clone, Debug)]
pub struct PageRuns<'a> {
    heads: &'a [U64],
    data: &'a [u8],
}

/// Consecutive pages of the same kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageRun<'a> {
    /// Address of the first page.
    pub addr: u64,
    /// What each page contains.
    pub kind: PageKind,
    /// Number of pages, at least 1.
    pub count: usize,
    /// The contents of the pages for [`PageKind::Data`], otherwise empty.
    pub data: &'a [u8],
    /// Their NUMA node at the source.
    pub node: Option<u32>,
    /// The tokens of further memories that have the same pages.
    pub sharers: &'a [U64],
}

/// Parses a frame of pages.
///
/// # Errors
/// [`Error::Length`] unless the frame is exactly as long as its heads say; [`Error::Value`] for an invalid value.
pub fn pages(payload: &[u8]) -> Result<(&Pages, PageRuns<'_>), Error> {
    let (rest, p) = Pages::ref_from_suffix(payload).map_err(|_| Error::Length)?;
    let count = p.count.get() as usize;
    if count > MAX_PAGES {
        return Err(Error::Value);
    }
    let (data, heads) =
        <[U64]>::ref_from_suffix_with_elems(rest, count).map_err(|_| Error::Length)?;
    let mut rest = data;
    for h in heads {
        let (_, kind) = PageKind::split(h.get()).ok_or(Error::Value)?;
        if kind == PageKind::Data {
            rest = rest.get(PAGE_BYTES..).ok_or(Error::Length)?;
        }
    }
    if !rest.is_empty() {
        return Err(Error::Length);
    }
    Ok((p, PageRuns { heads, data }))
}

impl<'a> Iterator for PageRuns<'a> {
    type Item = PageRun<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        let (addr, kind) = PageKind::split(self.heads.first()?.get())?;
        let count = (addr..=u64::MAX)
            .step_by(PAGE_BYTES)
            .zip(self.heads)
            .take_while(|(at, h)| at | kind as u64 == h.get())
            .count();
        self.heads = self.heads.get(count..)?;
        let bytes = if kind == PageKind::Data {
            count.checked_mul(PAGE_BYTES)?
        } else {
            0
        };
        let (data, rest) = self.data.split_at_checked(bytes)?;
        self.data = rest;
        Some(PageRun {
            addr,
            kind,
            count,
            data,
            node: None,
            sharers: &[],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::IntoBytes;

    fn frame(heads: &[u64], data: usize) -> Vec<u8> {
        let p = Pages {
            token: U64::new(9),
            count: U32::new(heads.len() as u32),
            asked: U32::new(1),
        };
        let mut v = vec![7; data];
        for h in heads {
            v.extend_from_slice(&h.to_le_bytes());
        }
        v.extend_from_slice(p.as_bytes());
        v
    }

    #[test]
    fn pages_are_parsed_in_order() {
        let f = frame(
            &[0x1000, 0x2000, 0x3001, 0x5001, 0x6001, 0x7002],
            3 * PAGE_BYTES,
        );
        let (p, runs) = pages(&f).unwrap();
        assert_eq!(p.token.get(), 9);
        let v: Vec<_> = runs
            .map(|r| (r.addr, r.kind, r.count, r.data.len()))
            .collect();
        assert_eq!(
            v,
            [
                (0x1000, PageKind::Zero, 2, 0),
                (0x3000, PageKind::Data, 1, PAGE_BYTES),
                (0x5000, PageKind::Data, 2, 2 * PAGE_BYTES),
                (0x7000, PageKind::File, 1, 0)
            ]
        );
    }

    #[test]
    fn run_of_pages_does_not_wrap_past_the_last_address() {
        let last = !0xfff;
        let (f, runs) = (frame(&[last, 0], 0), 2);
        assert_eq!(pages(&f).unwrap().1.count(), runs);
    }

    #[test]
    fn truncated_or_overlong_frame_is_refused() {
        let f = frame(&[0x1000, 0x2001], PAGE_BYTES);
        for n in 0..f.len() {
            assert!(pages(&f[..n]).is_err());
        }
        assert!(pages(&frame(&[0x2001], PAGE_BYTES + 1)).is_err());
        assert!(pages(&frame(&[0x2003], 0)).is_err());
        assert!(pages(&frame(&[0; MAX_PAGES + 1], 0)).is_err());
    }
}
