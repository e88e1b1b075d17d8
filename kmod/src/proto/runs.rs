// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Frames that describe memory in runs of pages. A hole of any length is one run.

use super::pages::{PageKind, PageRun, MAX_PAGES, PAGE_BYTES};
use super::wire::Error;
use crate::formats::unaligned;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::FromBytes;

/// Bytes of a huge page.
pub const HUGE_BYTES: u64 = 2 << 20;
/// Maximum number of runs in a frame. Together they have at most [`MAX_PAGES`] pages of data.
pub const MAX_RUNS: usize = 96;
/// Maximum number of tokens of sharers in a frame.
pub const MAX_SHARERS: usize = 4096;

unaligned! {
    /// Consecutive pages that are alike.
    pub struct Run {
        /// First address.
        pub start: U64,
        /// End address, exclusive.
        pub end: U64,
        /// A [`PageKind`].
        pub kind: U16,
        /// Their NUMA node plus 1, or 0.
        pub node: U16,
        /// How many further processes have the same pages at these addresses.
        pub sharers: U32,
    }

    /// The end of a frame. Before it are the data, the tokens of the sharers of all runs, and the [`Run`]s.
    pub struct Runs {
        /// Identifies the memory.
        pub token: U64,
        /// If the runs are parts of one huge page, a number that only the frames of that page have; otherwise 0.
        pub huge: U64,
        /// Number of runs.
        pub count: U32,
        /// Number of tokens.
        pub sharers: U32,
    }
}

/// Takes the data and the sharers of a run from those that are left.
fn take<'a>(run: &Run, (data, tokens): &mut (&'a [u8], &'a [U64])) -> Option<PageRun<'a>> {
    let (addr, end) = (run.start.get(), run.end.get());
    let kind = PageKind::from_u64(run.kind.get().into())?;
    if addr >= end || (addr | end) as usize % PAGE_BYTES != 0 {
        return None;
    }
    let bytes = usize::try_from(end.checked_sub(addr)?).ok()?;
    let (own, sharers);
    (own, *data) = data.split_at_checked(if kind == PageKind::Data { bytes } else { 0 })?;
    (sharers, *tokens) = tokens.split_at_checked(run.sharers.get() as usize)?;
    Some(PageRun {
        addr,
        kind,
        count: bytes / PAGE_BYTES,
        data: own,
        node: u32::from(run.node.get()).checked_sub(1),
        sharers,
    })
}

/// Parses such a frame.
///
/// # Errors
/// [`Error::Length`] unless it is exactly as long as its runs say; [`Error::Value`] for an invalid value.
pub fn runs(payload: &[u8]) -> Result<(&Runs, impl Iterator<Item = PageRun<'_>>), Error> {
    parse(None, payload)
}

/// The same for a frame whose data is elsewhere.
///
/// # Errors
/// Those of [`runs`].
pub fn runs_apart<'a>(
    data: &'a [u8],
    tail: &'a [u8],
) -> Result<(&'a Runs, impl Iterator<Item = PageRun<'a>>), Error> {
    parse(Some(data), tail)
}

/// The data of a frame, and the rest.
///
/// # Errors
/// Those of [`runs`].
pub fn data_and_tail(payload: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    let bytes = runs(payload)?.1.map(|run| run.data.len()).sum();
    payload.split_at_checked(bytes).ok_or(Error::Length)
}

fn parse<'a>(
    data: Option<&'a [u8]>,
    payload: &'a [u8],
) -> Result<(&'a Runs, impl Iterator<Item = PageRun<'a>>), Error> {
    let (rest, end) = Runs::ref_from_suffix(payload).map_err(|_| Error::Length)?;
    let (count, sharers) = (end.count.get() as usize, end.sharers.get() as usize);
    let (rest, all) =
        <[Run]>::ref_from_suffix_with_elems(rest, count).map_err(|_| Error::Length)?;
    let mut body = <[U64]>::ref_from_suffix_with_elems(rest, sharers).map_err(|_| Error::Length)?;
    if data.is_some_and(|data| !core::mem::replace(&mut body.0, data).is_empty()) {
        return Err(Error::Length);
    }
    if count > MAX_RUNS || sharers > MAX_SHARERS || body.0.len() > MAX_PAGES * PAGE_BYTES {
        return Err(Error::Value);
    }
    let mut left = body;
    for run in all {
        take(run, &mut left).ok_or(Error::Value)?;
        let last = run.end.get().saturating_sub(1);
        let is_in_one = run.start.get() / HUGE_BYTES == last / HUGE_BYTES;
        if end.huge.get() != 0 && !is_in_one {
            return Err(Error::Value);
        }
    }
    if !left.0.is_empty() || !left.1.is_empty() {
        return Err(Error::Length);
    }
    Ok((end, all.iter().map_while(move |run| take(run, &mut body))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use zerocopy::IntoBytes;

    fn frame(huge: u64, pages: usize, tokens: &[u64], all: &[(u64, u64, u16, u32)]) -> Vec<u8> {
        let mut v = [&vec![7; pages * PAGE_BYTES], tokens.as_bytes()].concat();
        for &(start, end, kind, sharers) in all {
            let (start, end, sharers) = (start.into(), end.into(), sharers.into());
            let (kind, node) = (kind.into(), (2 * kind).into());
            v.extend(
                Run {
                    start,
                    end,
                    kind,
                    node,
                    sharers,
                }
                .as_bytes(),
            );
        }
        let (count, sharers) = ((all.len() as u32).into(), (tokens.len() as u32).into());
        v.extend(
            Runs {
                token: 9.into(),
                huge: huge.into(),
                count,
                sharers,
            }
            .as_bytes(),
        );
        v
    }

    #[test]
    fn each_run_gets_its_data_and_its_sharers() {
        let all = [
            (0, 0x2000, 1, 2),
            (0x2000, 1 << 44, 0, 0),
            (1 << 44, 0x1000 | 1 << 44, 1, 1),
        ];
        let f = frame(0, 3, &[4, 5, 6], &all);
        let of = |r: PageRun<'_>| {
            (
                r.count,
                r.data.len(),
                r.node,
                r.sharers.last().map(|t| t.get()),
            )
        };
        let found: Vec<_> = runs(&f).unwrap().1.map(of).collect();
        assert_eq!(
            found,
            [
                (2, 8192, Some(1), Some(5)),
                ((1 << 32) - 2, 0, None, None),
                (1, 4096, Some(1), Some(6))
            ]
        );
    }

    #[test]
    fn unsound_frames_are_refused() {
        for f in [
            frame(0, 1, &[], &[(0, 0x2000, 1, 0)]),
            frame(0, 3, &[], &[(0, 0x2000, 1, 0)]),
            frame(0, 32, &[], &[(0, 0x20000, 1, 0)]),
            frame(0, 0, &[], &[(0, 0x2000, 0, 1)]),
            frame(0, 0, &[4], &[(0, 0x2000, 0, 0)]),
            frame(0, 0, &[], &[(0x2000, 0x2000, 0, 0)]),
            frame(0, 0, &[], &[(1, 0x2000, 0, 0)]),
            frame(0, 0, &[], &[(0, 0x2000, 3, 0)]),
            frame(5, 0, &[], &[(0x1000, HUGE_BYTES + 0x1000, 0, 0)]),
        ] {
            assert!(runs(&f).is_err());
        }
    }
}
