// SPDX-License-Identifier: GPL-2.0-only

//! Writes the memory of a process to a [tape](crate::proto::tape) while it runs, so that a later pause has little left to write.
//!
//! If the process can fork, the memory of that fork is written, and stays as a [`Baseline`]. Otherwise its own memory is read as it
//! changes. That is still useful: ssid finds the pages that it has by their hashes.

use super::forks::{self, Fork};
use super::movers::{begin_to_leave, stay};
use super::probes::Moving;
use crate::base::timing::Timing;
use crate::capture::{check, judge, settled, suits_fork, Children, Judged, Snapshot};
use crate::link::tape::Tape;
use crate::link::{self, Target};
use crate::memory::origin::{Origin, Range};
use crate::memory::pager;
use crate::memory::source::{Baseline, Source};
use crate::proto::process::Notice;
use crate::proto::tape::Afterwards;
use crate::proto::wire::{self, Kind};
use crate::sys::mm::weak::WeakMemory;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

/// One pass over the memory of a process.
pub struct Round {
    /// Where it goes.
    pub tape: Arc<Tape>,
    /// The process.
    pub pid: u32,
    /// Names its frames, and its baseline.
    pub token: u64,
    /// The baseline of the last round.
    pub last: Option<u64>,
    /// Whether there is memory for a fork.
    pub may_fork: bool,
}

/// Begins a round. After a failure its tape just ends.
///
/// # Errors
/// `EBUSY` while pages of the process are missing; `ENOMEM`.
pub fn write_ahead(round: Round) -> Result {
    if pager::of_process(round.pid).is_some() {
        return Err(EBUSY);
    }
    work::spawn_in(Queue::Migrations, move || {
        if let Err(e) = round.run() {
            pr_debug!("process {}: not written ahead: {:?}\n", round.pid, e);
        }
    })
}

impl Round {
    #[inline(never)]
    fn run(&self) -> Result {
        let fork = self.may_fork.then(|| fork(self.pid).ok()?).flatten();
        let baseline = fork.as_ref().map(|memory| {
            // Its references would keep locks, and make files look shared.
            memory.unmap_files();
            Baseline::register(self.token, memory)
        });
        let baseline = baseline.transpose()?;
        let reading = Fork {
            source: self.source(fork)?,
        };
        self.last.inspect(|last| reading.source.compare_with(*last));
        reading.source.pour_all()?;
        reading.source.cancel();
        let end = Notice::new(self.token, self.pid).failed(match baseline {
            None => ENOENT.to_errno(),
            Some(_) if Baseline::is_whole(self.token) => 0,
            Some(_) => ENOMEM.to_errno(),
        });
        self.tape.write(Kind::PagesEnd, wire::bytes(&end))?;
        self.tape.drop_buffers();
        let mut buffer = KVVec::new();
        while Baseline::is_whole(self.token) {
            match self.tape.read(&mut buffer) {
                Err(e) if e != ETIMEDOUT => break,
                _ => {}
            }
        }
        Ok(())
    }

    /// The source of all anonymous mappings of the fork, or else of the process.
    #[inline(never)]
    fn source(&self, fork: Option<Memory>) -> Result<Arc<Source>> {
        let (leader, has_fork) = (TaskRef::first_of(self.pid).ok_or(ESRCH)?, fork.is_some());
        let memory = fork.or_else(|| Memory::of(&leader)).ok_or(ESRCH)?;
        let mut ranges = KVVec::new();
        let (mappings, paths) = memory.vmas()?;
        for v in mappings
            .iter()
            .filter(|v| v.special == 0 && v.has_anon != 0)
        {
            if matches!(v.path(&paths), b"" | b"/dev/zero") {
                let (start, end, file_known) = (v.start, v.end, false);
                ranges.push(
                    Range {
                        start,
                        end,
                        file_known,
                    },
                    GFP_KERNEL,
                )?;
            }
        }
        let origin = match has_fork {
            true => Origin::Process(memory),
            false => Origin::Running(WeakMemory::of(&memory)),
        };
        Source::new(
            self.token,
            (self.token, self.pid),
            (self.pid, leader.uid()),
            KBox::new(self.tape.clone(), GFP_KERNEL)?,
            (origin, None),
            ranges,
            Timing::new()?,
        )
    }
}

/// Stops a process for a fork, and lets it go on. Returns the memory of the child, if there is one.
#[inline(never)]
fn fork(pid: u32) -> Judged<Option<Memory>> {
    let here = link::me().ok_or(ENOTCONN)?;
    let target = Target {
        for_good: true,
        stored: Some(Afterwards::Forks),
        in_unit: true,
        ..Target::new(Some(here))
    };
    let _probes = Moving::leaves()?;
    let (leader, known, _) = check(pid, here, Children::Move, &target)?;
    let process = begin_to_leave((pid, known), here, &leader)?.ok_or(EBUSY)?;
    let forked = Snapshot::begin(&leader, pid, &target).and_then(|snapshot| {
        snapshot.finish(&leader)?;
        let forked = fork_stopped(pid, &snapshot, &target);
        snapshot.let_go();
        forked
    });
    stay(&process, here);
    forked
}

#[inline(never)]
fn fork_stopped(pid: u32, snapshot: &Arc<Snapshot>, target: &Target) -> Judged<Option<Memory>> {
    let first = snapshot.threads()?.first().map(|puppet| puppet.tid);
    let leader = first.and_then(TaskRef::find).ok_or(ESRCH)?;
    judge(&settled(&leader, pid), Children::Move, target)?;
    if !suits_fork(&Memory::of(&leader).ok_or(ESRCH)?)? {
        return Ok(None);
    }
    snapshot.collected(&*snapshot.lend_area()?)?;
    match forks::can_fork(&leader, snapshot) {
        true => Ok(forks::copy_memory(&leader, snapshot)?),
        false => Ok(None),
    }
}
