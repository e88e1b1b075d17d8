// SPDX-License-Identifier: MIT OR Apache-2.0

//! Which volumes were removed. A missing record does not tell: the state may be that of a backup from before the volume.

use unum_state::State;
use unum_volume::{Phase, RECORDS, Record, View};

use super::{Known, Result};
use crate::membership::{Membership, stored};

/// The value with the IDs of removed volumes, for the nodes that were down meanwhile.
const NAME: &str = "unum/volume-removals";
/// A node that misses more removals keeps the oldest of those volumes.
const MAX_REMOVALS: usize = 256;

pub(super) async fn add(membership: &Membership, id: u64) -> Result<()> {
    stored::change(membership, NAME, |_, all: &mut Vec<u64>| {
        all.insert(0, id);
        all.truncate(MAX_REMOVALS);
        Ok(())
    })
    .await
}

/// Whether a volume of this node belongs to this cluster, which has no record of it. A record that this release does not understand
/// may be its own.
pub(super) fn lacks_record(state: &State, view: &View) -> bool {
    let Record { name, id, .. } = &view.record;
    state
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.id.to_string() == view.cluster)
        && (state.kv.get(&format!("{RECORDS}{name}")).is_none()
            || Known::of(state, name).is_ok_and(|now| now.record.id != *id))
}

/// Whether the cluster has a record of this volume from before its last resize or repair.
pub(super) fn is_newer(state: &State, view: &View) -> bool {
    let Record {
        name,
        id,
        generation,
        ..
    } = &view.record;
    Known::of(state, name)
        .is_ok_and(|now| now.record.id == *id && now.record.generation < *generation)
}

/// Whether a volume that lacks its record was removed or never made. `last` is the last record that this node has seen.
pub(super) fn is_removed(state: &State, last: &Record) -> bool {
    is_among(&stored::read(state, NAME).unwrap_or_default(), last)
}

fn is_among(removals: &[u64], last: &Record) -> bool {
    !matches!(last.phase, Phase::Making | Phase::Ready) || removals.contains(&last.id)
}

/// What an administrator is told of a volume that lacks its record, and was not removed.
pub(super) fn advice(name: &str) -> String {
    format!(
        "this node has the volume {name}, but the cluster has no record of it: run `ssictl volume adopt {name}` on its server"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_in_use_goes_only_on_a_record_of_its_removal() {
        let removals = stored::decode(include_bytes!("recorded/removals-1")).unwrap();
        let goes = |id, phase| {
            is_among(
                &removals,
                &Record {
                    id,
                    phase,
                    ..Record::default()
                },
            )
        };
        assert!(!goes(1, Phase::Ready) && !goes(1, Phase::Making));
        assert!(goes(4_503_599_627_370_497, Phase::Ready));
        assert!(goes(1, Phase::Checking) && goes(1, Phase::Removing));
    }
}
