// SPDX-License-Identifier: MIT OR Apache-2.0

//! The metrics of volumes.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use unum_api::volume::Volume;
use unum_state::State;

use crate::volumes::status::{self, UP_TO_DATE};

pub(super) fn register(registry: &mut Registry, state: &State) {
    let volumes = status::all(state);
    let mut add = |name: &str, help: &str, value: fn(&Volume) -> Option<u64>| {
        let family: Family<Vec<(&str, String)>, Gauge> = Family::default();
        for (volume, value) in volumes
            .iter()
            .filter_map(|volume| Some((volume, value(volume)?)))
        {
            family
                .get_or_create(&vec![("volume", volume.name.clone())])
                .set(value.cast_signed());
        }
        if !volumes.is_empty() {
            registry.register(name, help, family);
        }
    };
    add(
        "volume_ok",
        "1 if nothing is wrong with the volume, else 0",
        |v| Some(v.problems.is_empty().into()),
    );
    add(
        "volume_server",
        "Number of the node that serves it, or 0",
        |v| Some(v.server.unwrap_or(0).into()),
    );
    add("volume_copies", "Copies that it should have", |v| {
        Some(v.copies.len() as u64)
    });
    add(
        "volume_copies_up_to_date",
        "Copies that are up to date",
        |v| {
            Some(
                v.copies
                    .iter()
                    .filter(|copy| copy.state == UP_TO_DATE)
                    .count() as u64,
            )
        },
    );
    add(
        "volume_mounted_nodes",
        "Nodes on which it is mounted, and answers",
        |v| Some(v.mounted.len() as u64),
    );
    add("volume_size_bytes", "Size of its file system", |v| v.bytes);
    add(
        "volume_used_bytes",
        "What is used of that, to a hundredth",
        |v| Some(v.bytes? / 100 * v.used_percent?.min(100)),
    );
    add("volume_inodes", "Inodes of its file system", |v| v.inodes);
    add(
        "volume_used_inodes",
        "Those that are used, to a hundredth",
        |v| Some(v.inodes?.saturating_mul(v.used_inodes_percent?.min(100)) / 100),
    );
    add(
        "volume_ext4_errors",
        "Errors that ext4 has met since its last check",
        |v| v.ext4_errors,
    );
    add(
        "volume_writable",
        "1 if the last test write of its server has succeeded, else 0",
        |v| v.writable.map(u64::from),
    );
    add(
        "volume_keeps_locks",
        "1 if nfsdcld has reported no error, else 0",
        |v| v.keeps_locks.map(u64::from),
    );
}
