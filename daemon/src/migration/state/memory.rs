// SPDX-License-Identifier: MIT OR Apache-2.0

//! The size of the processes: the room that they need, and the time for which they may stand still.

use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::capacity::no_room;
use crate::migration::plan::{Fate, Plan, forked, memory};
use crate::process::maps::mappings;
use crate::process::{proc, ties};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::Needs;

/// What a thread, an open file or a mapping, and shared memory add to the longest pause. Only the modules see its progress.
const THREAD_MS: u64 = 200;
const FILE_MS: u64 = 1;
const BYTES_IN_A_MS: u64 = 10_000;

/// The fields are those of [`Needs`].
#[derive(Default)]
pub(crate) struct Memory {
    private_bytes: u64,
    repeated_bytes: u64,
    shared_bytes: u64,
    extra_ms: u64,
    /// The part of the shared memory that has names in `/dev/shm`.
    named_bytes: u64,
}

impl State for Memory {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let pids = &tree.pids;
        let repeated_bytes = forked::repeated_bytes(pids);
        let maps = memory::maps(pids);
        let shared_bytes = memory::shared_bytes_with(pids, tree.open(), &maps);
        let pause_ms = |(&pid, maps): (&u32, &Vec<u8>)| {
            proc::threads(pid).len() as u64 * THREAD_MS
                + (ties::count(pid) + mappings(maps).count() as u64) * FILE_MS
        };
        Ok(Self {
            private_bytes: memory::distinct_bytes(pids, repeated_bytes),
            repeated_bytes,
            shared_bytes,
            extra_ms: pids.iter().zip(&maps).map(pause_ms).sum::<u64>()
                + shared_bytes / BYTES_IN_A_MS,
            named_bytes: if shared_bytes == 0 {
                0
            } else {
                memory::named_bytes(pids)
            },
        })
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        needs.private_bytes = self.private_bytes;
        needs.repeated_bytes = self.repeated_bytes;
        needs.shared_bytes = self.shared_bytes;
        needs.extra_ms = self.extra_ms;
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        plan.add(Fate::Kept, "its memory");
        let Some(Target {
            node,
            answer,
            fit,
            forecast,
            ..
        }) = target
        else {
            return Ok(());
        };
        plan.directions.common_shm = answer.common_shm && !plan.intent.is_automatic();
        if fit.bytes > fit.machine_room {
            return Err(no_room(*node, fit.bytes, fit.machine_room, None));
        }
        // In a move, the module of the target reserves the room in /dev/shm. What first becomes a segment takes none.
        if let Some(forecast) = forecast {
            let converted = forecast.segments.needed.iter().filter(|[id, _]| *id == 0);
            plan.cost.shm_bytes = converted
                .map(|[_, bytes]| *bytes)
                .fold(self.named_bytes, u64::saturating_sub);
        }
        match fit.shm_room {
            Some(room) if room < plan.cost.shm_bytes => {
                Err(no_room(*node, plan.cost.shm_bytes, room, Some(memory::SHM)))
            }
            _ => Ok(()),
        }
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("memory for which there is room", |_, _| Self::default());
    }
}
