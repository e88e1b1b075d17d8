// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Notices an instruction that needs two pages at once. Two nodes would take these from each other in turn.

use crate::proto::prefetch::to_front;

/// Number of threads that are followed.
const THREADS: usize = 8;

/// A thread, and the address of its instruction.
pub type Instruction = (u32, u64);

#[derive(Clone, Copy, Default, Debug)]
struct Got {
    by: Instruction,
    page: u64,
    is_kept: bool,
}

/// The page that each of the latest threads has got last.
#[derive(Default, Debug)]
pub struct Straddles([Got; THREADS]);

impl Straddles {
    /// An instruction has to wait for a page. Returns another one to keep meanwhile, once. That is always a lower one, so no two
    /// nodes wait for each other.
    pub fn wait(&mut self, by: Instruction, page: u64) -> Option<u64> {
        let got = self
            .0
            .iter_mut()
            .find(|got| got.by == by && got.page < page && !got.is_kept)?;
        got.is_kept = true;
        Some(got.page)
    }

    /// An instruction gets a page. Returns the one that was kept for its thread.
    pub fn get(&mut self, by: Instruction, page: u64) -> Option<u64> {
        let place = self.0.iter().position(|got| got.by.0 == by.0);
        to_front(&mut self.0, place);
        let old = core::mem::replace(
            &mut self.0[0],
            Got {
                by,
                page,
                is_kept: false,
            },
        );
        old.is_kept.then_some(old.page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_page_of_the_same_instruction_is_kept_and_only_once() {
        let mut s = Straddles::default();
        assert_eq!([s.get((1, 100), 5), s.get((2, 100), 9)], [None; 2]);
        assert_eq!(
            [
                s.wait((1, 100), 4),
                s.wait((1, 101), 6),
                s.wait((2, 100), 6)
            ],
            [None; 3]
        );
        assert_eq!([s.wait((1, 100), 6), s.wait((1, 100), 6)], [Some(5), None]);
        assert_eq!([s.get((1, 100), 6), s.get((1, 100), 7)], [Some(5), None]);
    }
}
