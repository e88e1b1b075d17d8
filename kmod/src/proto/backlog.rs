// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Flow control for pages. A process at its memory limit takes them only as fast as others go to swap. Those that wait
//! meanwhile cannot be swapped, so the target has the source pause while there are many.

/// Number of waiting pages at which the source pauses. Those that are on their way still come.
const HIGH: usize = 1024;
/// Number of waiting pages at which it goes on.
const LOW: usize = HIGH / 2;

/// Whether pages pause. It counts the changes, because two reports may overtake each other.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog(u64);

impl Backlog {
    /// At the target: so many pages wait now. Returns what the source must hear, if anything.
    pub fn update(&mut self, pages: usize) -> Option<u64> {
        let is_full = pages > if self.is_full() { LOW } else { HIGH };
        (is_full != self.is_full()).then(|| {
            self.0 = self.0.saturating_add(1);
            self.0
        })
    }

    /// At the source: a result of [`Self::update`] has arrived.
    pub fn heard(&mut self, change: u64) {
        self.0 = self.0.max(change);
    }

    /// Whether the target wants no further pages now.
    pub fn is_full(&self) -> bool {
        self.0 % 2 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_follows_the_target_whatever_report_comes_first() {
        let mut target = Backlog::default();
        let reports = [HIGH, HIGH + 1, LOW + 1, LOW, 0].map(|pages| target.update(pages));
        assert_eq!(reports, [None, Some(1), None, Some(2), None]);
        for (heard, is_full) in [(&[1][..], true), (&[1, 2], false), (&[2, 1], false)] {
            let mut source = Backlog::default();
            heard.iter().for_each(|change| source.heard(*change));
            assert_eq!(source.is_full(), is_full, "{heard:?}");
        }
    }
}
