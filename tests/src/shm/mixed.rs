// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes of two releases share segments.

use anyhow::{Context, Result};

use super::{files, moves, must_pass, set_common_shm, start};
use crate::harness::cluster::{Cluster, N1, N2, N3};

/// n2 has the last release. It leads some segments, and is a member of others.
pub(crate) fn with_old_n2(cluster: &Cluster) -> Result<()> {
    let turn = |is_on| {
        cluster.on_all(&cluster.nodes(), |node| {
            set_common_shm(cluster, node, is_on)
        })
    };
    turn(true)?;
    for (kind, nodes) in [("locks", &[N1, N2, N3][..]), ("kernel", &[N2, N1])] {
        must_pass(&mut start(cluster, kind, nodes)?).context(kind)?;
    }
    files(cluster)?;
    moves(cluster)?;
    turn(false).map(drop)
}
