// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Demand: how often a process requests pages that are still on another node, and whether pushing other pages meanwhile
//! helps or hinders it.
//!
//! A process that needs a page now and then must not wait behind a long queue of other pages. So pages are pushed
//! gently while it requests some. A process that requests pages all the time needs all of them. The sooner they are
//! there, the sooner it stops requesting.

use crate::proto::flow::Pace;

/// How long after a request another may follow, ns. A process whose requests wait behind pushed pages has not stopped
/// requesting.
const SOON_NS: u64 = 200_000_000;
/// Number of requests after which the time that the process has waited for pages is compared with the time that has
/// passed. A process that has just started touches one or two dozen pages, one after the other.
const COMPARED_REQUESTS: u32 = 48;
/// For how long pages are pushed gently at most, ns. Sources at full pace may leave no room for them meanwhile.
const SLOW_NS: u64 = 10_000_000_000;

/// The requests for the memory of one process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    last_ns: u64,
    /// When the first of the counted requests arrived, their number, and how long the process waited in between.
    since_ns: u64,
    count: u32,
    waited_ns: u64,
    needs_all: bool,
    /// When the source began to push.
    began_ns: Option<u64>,
}

impl Demand {
    /// Pages were requested. Since the request before, the threads of the process have waited so long for pages.
    pub fn requested(&mut self, now_ns: u64, waited_ns: u64) {
        self.last_ns = now_ns;
        if self.count == 0 {
            self.since_ns = now_ns;
            self.waited_ns = 0;
        } else {
            self.waited_ns = self.waited_ns.saturating_add(waited_ns);
        }
        self.count = self.count.saturating_add(1);
        if self.count == COMPARED_REQUESTS {
            self.count = 0;
            // It did little else for three quarters of the time.
            let passed_ns = now_ns.saturating_sub(self.since_ns);
            self.needs_all |= self.waited_ns >= (passed_ns / 4).saturating_mul(3);
        }
    }

    /// The process starts to run, and will request pages in a moment.
    pub fn begin(&mut self, now_ns: u64) {
        self.last_ns = now_ns;
        self.began_ns.get_or_insert(now_ns);
    }

    /// Somebody waits for the last page.
    pub fn hurry(&mut self) {
        self.needs_all = true;
    }

    /// How pages are to be pushed now.
    pub fn pace(&self, now_ns: u64) -> Pace {
        match self.is_occasional(now_ns) {
            true => Pace::Gentle,
            false => Pace::Full,
        }
    }

    /// Whether pages are requested now and then, so that pushed pages stand in their way.
    fn is_occasional(&self, now_ns: u64) -> bool {
        let pushed_ns = self
            .began_ns
            .map_or(0, |began| now_ns.saturating_sub(began));
        !self.needs_all && pushed_ns < SLOW_NS && now_ns.saturating_sub(self.last_ns) < SOON_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn process_without_requests_gets_all_pages() {
        let mut a = Demand::default();
        a.begin(1000 * MS);
        assert!(a.is_occasional(1199 * MS));
        assert!(!a.is_occasional(1200 * MS));
    }

    /// Requests that each take `fault` ms, with `pause` ms between them.
    fn request(demand: &mut Demand, from: u64, count: u64, fault: u64, pause: u64) -> u64 {
        for k in 0..count {
            demand.requested((from + k * (fault + pause)) * MS, fault * MS);
        }
        from + count * (fault + pause)
    }

    #[test]
    fn occasional_requests_stay_occasional() {
        let mut a = Demand::default();
        let end = request(&mut a, 1000, 6000, 4, 10);
        assert!(a.is_occasional(end * MS));
        assert!(!a.is_occasional((end + 1000) * MS));
    }

    #[test]
    fn slow_pushing_ends_although_requests_go_on() {
        let mut a = Demand::default();
        a.begin(1000 * MS);
        let early = request(&mut a, 1000, 100, 1, 49);
        assert!(a.is_occasional(early * MS));
        let late = request(&mut a, early, 100, 1, 49);
        assert!(!a.is_occasional(late * MS));
    }

    #[test]
    fn whoever_waits_for_the_last_page_gets_full_speed() {
        let mut a = Demand::default();
        a.hurry();
        a.begin(1000 * MS);
        let end = request(&mut a, 1000, 10, 1, 49);
        assert!(!a.is_occasional(end * MS));
    }

    #[test]
    fn burst_at_the_start_counts_as_occasional() {
        for fault in [3, 12] {
            let mut a = Demand::default();
            let started = request(&mut a, 1000, 24, fault, 0);
            let end = request(&mut a, started, 6000, fault, 10);
            assert!(a.is_occasional(end * MS), "{fault} ms");
        }
    }

    #[test]
    fn process_that_waits_all_the_time_gets_all_pages() {
        // However long the network and the processors take for a page.
        for fault in [1, 3, 12, 200] {
            let mut a = Demand::default();
            let end = request(&mut a, 1000, 48, fault, 0);
            assert!(!a.is_occasional(end * MS), "{fault} ms");
            // It stays so, although the pushed pages make its requests rarer.
            a.requested((end + 3000) * MS, 0);
            assert!(!a.is_occasional((end + 3001) * MS));
        }
    }
}
