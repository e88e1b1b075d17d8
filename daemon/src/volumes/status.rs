// SPDX-License-Identifier: MIT OR Apache-2.0

//! How the volumes are, by what their agents have said.

use unum_api::Problem;
use unum_api::volume::{Volume, VolumeCopy};
use unum_state::{State, health};
use unum_volume::{Disk, Phase};

use super::Known;

pub(crate) const UP_TO_DATE: &str = "up-to-date";
/// From here on, a note says that a volume is nearly full.
const FULL_PERCENT: u64 = 95;

pub(crate) fn all(state: &State) -> Vec<Volume> {
    Known::all(state).map(|known| known.shown()).collect()
}

pub(crate) fn problems(state: &State) -> impl Iterator<Item = health::Problem> {
    let all = Known::all(state).flat_map(|known| known.problems());
    all.filter_map(|Problem { node, text, .. }| {
        Some(health::Problem::Volume {
            node: crate::transport::messages::node(node)?,
            text,
        })
    })
}

/// What a volume is about to run out of.
pub(crate) fn shortages(volume: &Volume) -> impl Iterator<Item = String> {
    let all = [
        (volume.used_percent, "full"),
        (volume.used_inodes_percent, "of its inodes used"),
    ];
    all.into_iter().filter_map(|(used, what)| {
        used.filter(|used| *used >= FULL_PERCENT)
            .map(|used| format!("{used} % {what}"))
    })
}

/// A line for each volume.
pub(crate) fn notes(state: &State) -> impl Iterator<Item = Problem> {
    all(state).into_iter().map(|v| {
        let server = v
            .server
            .map_or(String::new(), |node| format!(", served by n{node}"));
        let full = String::from_iter(shortages(&v).map(|text| format!(", {text}")));
        Problem {
            kind: "volume".into(),
            node: v.server.unwrap_or(0),
            text: format!(
                "volume {} at {}: {}{server}{full}",
                v.name, v.mount, v.state
            ),
        }
    })
}

impl Known {
    pub(super) fn copy(&self, node: u32) -> VolumeCopy {
        let said = self.report(node);
        let synced = said
            .filter(|said| said.disk != Disk::UpToDate)
            .and_then(|said| said.synced);
        let state = match said.map(|said| said.disk).unwrap_or_default() {
            Disk::Failed => "failed",
            _ if synced.is_some() => "syncing",
            _ if self.record.alone.is_some_and(|other| other != node) => "stale",
            Disk::UpToDate
                if said.is_some_and(|said| said.serves || said.is_connected)
                    || self.record.copies.len() == 1 =>
            {
                UP_TO_DATE
            }
            Disk::Inconsistent | Disk::Outdated => "stale",
            _ => "unknown",
        };
        VolumeCopy {
            node,
            state: state.into(),
            synced,
        }
    }

    fn problem(&self, node: u32, text: &str) -> Problem {
        Problem {
            kind: "volume".into(),
            node,
            text: format!("volume {}: n{node}: {text}", self.record.name),
        }
    }

    /// What keeps a node from doing its part.
    fn trouble(&self, node: u32) -> Option<Problem> {
        let copy = self
            .record
            .copy_on(node)
            .map(|_| self.copy(node))
            .filter(|copy| copy.state != UP_TO_DATE);
        let text = match (self.reports.get(&node), copy) {
            (None, _) => "it has a copy, and is down or has left".into(),
            (Some(None), _) => self.silence(),
            (Some(Some(said)), _) if said.trouble.is_some() => said.trouble.clone()?,
            _ if self.record.phase != Phase::Ready => return None,
            (
                _,
                Some(VolumeCopy {
                    synced: Some(part), ..
                }),
            ) => format!("its copy is syncing, {} % done", part / 10),
            (_, Some(copy)) => format!("its copy is {}", copy.state),
            (Some(Some(said)), _)
                if !said.is_mounted
                    && (self.server().is_some() || self.record.source.is_some()) =>
            {
                format!("{} is not mounted, or does not answer", self.record.mount)
            }
            _ => return None,
        };
        Some(self.problem(node, &text))
    }

    /// What a node has found wrong with the data.
    pub(super) fn faults(&self, node: u32) -> impl Iterator<Item = String> {
        let said = self.report(node).cloned().unwrap_or_default();
        let (health, is_server) = (said.health, self.record.server == node);
        let all = [
            health
                .write_error
                .map(|e| format!("it cannot be written: {e}")),
            (health.ext4_errors > 0).then(|| {
                format!(
                    "ext4 has met {} errors: see `ssictl volume fsck`",
                    health.ext4_errors
                )
            }),
            health
                .tracker_error
                .map(|e| format!("a change of server may cost programs their locks: {e}")),
            (said.differing > 0 && is_server).then(|| {
                format!(
                    "the copies differ in {} KiB: see `ssictl volume verify`",
                    said.differing >> 10
                )
            }),
            (said.generation > self.record.generation && is_server).then(|| {
                "the cluster has an older record than its nodes: see `ssictl volume adopt`".into()
            }),
        ];
        all.into_iter().flatten()
    }

    pub(super) fn out_of_sync(&self) -> Option<Problem> {
        let node = self
            .record
            .copies
            .iter()
            .map(|copy| copy.node)
            .find(|node| self.copy(*node).state != UP_TO_DATE)?;
        self.trouble(node)
            .or(Some(self.problem(node, "its copy is not ready")))
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let clients = self
            .reports
            .keys()
            .copied()
            .filter(|node| self.record.copy_on(*node).is_none());
        let nodes = Vec::from_iter(
            self.record
                .copies
                .iter()
                .map(|copy| copy.node)
                .chain(clients),
        );
        let mut all = Vec::from_iter(nodes.iter().filter_map(|node| self.trouble(*node)));
        for copy in &self.record.copies {
            all.extend(
                self.faults(copy.node)
                    .map(|text| self.problem(copy.node, &text)),
            );
        }
        if self.record.is_stopped {
            let text = "it is stopped, and programs wait for `ssictl volume start`";
            all.insert(0, self.problem(self.record.server, text));
        }
        if all.is_empty()
            && (self.record.phase != Phase::Ready
                || self.record.source.is_none() && self.server().is_none())
        {
            all.extend(
                nodes
                    .first()
                    .map(|node| self.problem(*node, "it is not served")),
            );
        }
        all
    }

    pub(super) fn shown(&self) -> Volume {
        let (record, problems) = (&self.record, self.problems());
        let said = || {
            self.reports
                .iter()
                .filter_map(|(node, said)| Some((*node, said.as_ref()?)))
        };
        let mounted = Vec::from_iter(said().filter(|one| one.1.is_mounted).map(|one| one.0));
        let (bytes, used_percent) = said().find_map(|one| one.1.usage).unzip();
        let (inodes, used_inodes_percent) = said().find_map(|one| one.1.inodes).unzip();
        let health = self
            .server()
            .and_then(|node| Some(&self.report(node)?.health));
        let state = match record.phase {
            Phase::Checking | Phase::Making | Phase::Trying => "creating",
            Phase::Ready if problems.is_empty() => "ok",
            Phase::Ready if mounted.is_empty() || record.is_stopped => "down",
            Phase::Ready => "degraded",
            _ => "removing",
        };
        Volume {
            name: record.name.clone(),
            mount: record.mount.clone(),
            source: record.what(),
            state: state.into(),
            server: self.server(),
            copies: record
                .copies
                .iter()
                .map(|copy| self.copy(copy.node))
                .collect(),
            notes: said()
                .flat_map(|(node, said)| {
                    said.notes
                        .iter()
                        .map(move |note| format!("n{node}: {note}"))
                })
                .collect(),
            cache: record.cache,
            mounted,
            bytes,
            used_percent,
            inodes,
            used_inodes_percent,
            ext4_errors: health.map(|health| health.ext4_errors),
            writable: health.map(|health| health.write_error.is_none()),
            keeps_locks: health.map(|health| health.tracker_error.is_none()),
            problems,
        }
    }
}
