// SPDX-License-Identifier: MIT OR Apache-2.0

//! The CPU time that the VMs of a cluster take on the host.

use std::collections::HashMap;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use std::{fs, thread};

use super::{Cluster, state};

/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);
/// The time of a VM cannot be read after its end, so it is read this often.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);

impl Cluster {
    /// The ticks of each VM that runs, by its PID.
    fn ticks(&self) -> HashMap<String, u32> {
        let of = |node| {
            let pid = fs::read_to_string(state(&self.name).join(format!("{node}/pid"))).ok()?;
            let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).ok()?;
            let user_and_system = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
            Some((pid, user_and_system.flat_map(str::parse::<u32>).sum()))
        };
        self.nodes().into_iter().filter_map(of).collect()
    }

    /// Returns the result of `work`, and the CPU time of the VMs meanwhile.
    pub(crate) fn with_cpu_time<T>(&self, work: impl FnOnce() -> T) -> (T, Duration) {
        let before = self.ticks();
        let mut after = before.clone();
        let result = thread::scope(|scope| {
            let ((_working, ended), after) = (channel::<()>(), &mut after);
            scope.spawn(move || {
                while ended.recv_timeout(SAMPLE_EVERY) == Err(RecvTimeoutError::Timeout) {
                    after.extend(self.ticks());
                }
                after.extend(self.ticks());
            });
            work()
        });
        let ticks = after
            .values()
            .sum::<u32>()
            .saturating_sub(before.values().sum());
        (result, TICK * ticks)
    }
}
