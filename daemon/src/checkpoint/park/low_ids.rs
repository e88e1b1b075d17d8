// SPDX-License-Identifier: MIT OR Apache-2.0

//! The IDs of programs that are older than the module. A boot gives out low ones before the module can reserve any. So
//! `ssid-gate.service` moves the kernel past them, and a dry run names the programs whose IDs may be gone even by then.

use std::path::Path;

use ssi::proto::id::ALIASES;

use crate::checkpoint::store::Store;
use crate::migration::pid_cursor;
use crate::placement::reports::warns_user;
use crate::process::programs::Program;
use crate::process::stat::Stat;
use crate::process::unit_file::Properties;
use crate::process::{clocks, proc};
use crate::transport::messages::Progress;
use crate::transport::messages::checkpoint::Purpose;

/// `ssid-gate.service` starts after this unit.
const BEFORE_GATE: &str = "local-fs.target";

/// Has the rest of this boot take other IDs than those of parked programs. Blocks.
pub(in crate::checkpoint) fn pass_over(store: &Store) {
    let mut heads = store.heads();
    heads.retain(|head| head.purpose() == Purpose::Parked);
    let ids = heads
        .iter()
        .flat_map(|one| one.ids.iter().chain(&one.groups));
    if let Err(e) = pid_cursor::avoid(&Vec::from_iter(ids.copied()), &(0..u32::MAX / 2)) {
        tracing::warn!("the boot may take the PIDs of parked programs: {e}");
    }
}

/// The first ID that a boot leaves alone, judged by the processes that the last one has `started`: their PIDs and times. Those that
/// have ended are missing, other units start beside the gate, and no two boots are alike. Without systemd, there is no gate.
fn first_safe(started: impl Iterator<Item = (u32, i64)>, gate_ns: Option<i64>) -> u32 {
    let early = started.filter(|(_, at)| gate_ns.is_some_and(|gate| *at <= gate));
    let last = early.map(|one| one.0).filter(|pid| *pid < ALIASES).max();
    last.map_or(ALIASES, |pid| pid * 2)
}

/// The lowest ID that a resume of this program needs.
fn lowest(program: &Program) -> Option<u32> {
    let family = proc::family(program.pid);
    family.into_iter().flat_map(proc::threads).min()
}

/// Names the programs whose IDs the next boot may take. `units` has the units of systemd. Blocks.
pub(super) fn warnings(units: &Path, programs: &[Program]) -> Vec<Progress> {
    let mut low = Vec::from_iter(programs.iter().filter_map(|one| Some((one, lowest(one)?))));
    low.retain(|(_, id)| *id < 2 * ALIASES);
    if low.is_empty() {
        return Vec::new();
    }
    let gate = Properties::of(units, None, BEFORE_GATE).ok();
    let gate_ns = gate.and_then(|one| {
        i64::try_from(one.time("ActiveEnter")?)
            .ok()?
            .checked_mul(1000)
    });
    let started = proc::all().filter_map(|pid| {
        // A resumed process has the age of its first start.
        let stat = Stat::of(pid).filter(|one| one.is_kernel_thread || !clocks::are_own(pid))?;
        Some((pid, stat.started_ns()))
    });
    let safe = first_safe(started, gate_ns);
    let warn = |(program, id): (&Program, u32)| {
        let (pid, comm) = (program.pid, program.comm.escape_debug());
        let text = format!(
            "{pid} {comm} may not resume, because the next boot may give its PID {id} to another process: start it anew to be safe"
        );
        warns_user(program.uid, text)
    };
    low.into_iter()
        .filter(|one| one.1 < safe)
        .map(warn)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_started_before_the_gate_tells_which_ids_a_boot_takes() {
        // The last one is from before a soft-reboot.
        let all = [
            (1, 0),
            (310, 900),
            (640, 2000),
            (150, 9000),
            (4_100_000, 500),
        ];
        assert_eq!(first_safe(all.into_iter(), Some(1000)), 620);
        assert_eq!(first_safe(all.into_iter(), None), ALIASES);
    }
}
