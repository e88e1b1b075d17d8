// SPDX-License-Identifier: MIT OR Apache-2.0

//! On each node, a user runs an SQLite writer, and a program with a lock and a mapping.

use anyhow::{Context, Result, ensure};

use super::{SETTLED, sh, until};
use crate::harness::cluster::{Cluster, Kind, N3, Node};
use crate::harness::host::eventually;

pub(super) struct Writers<'a> {
    cluster: &'a Cluster,
    script: String,
    directories: String,
    /// For each node, the rows and lines that were seen last, and whether its writers should run.
    seen: [([u32; 2], bool); 3],
}

impl<'a> Writers<'a> {
    pub(super) fn start(cluster: &'a Cluster) -> Result<Self> {
        let script = cluster.program(Kind::Script, "writers.py", &cluster.nodes())?;
        let start = format!("d=$(mktemp -d ~/writers.XXXX); echo $d; setsid python3 -IS {script} write $d </dev/null &>$d/errors &
            until test -s $d/rows -a -s $d/lines; do sleep 1; done");
        let directories = cluster
            .on_all(&cluster.nodes(), |on| {
                sh(
                    cluster,
                    on,
                    &format!("sync -f /; user ssh -n {on} '{start}'"),
                )
            })?
            .join(" ");
        let mut writers = Self {
            cluster,
            script,
            directories,
            seen: [([0; 2], true); 3],
        };
        writers.look(N3).map(|()| writers)
    }

    /// The writers of this node may end from now on.
    pub(super) fn lose(&mut self, node: Node) {
        self.seen[usize::from(node.0) - 1].1 = false;
    }

    /// Nothing that was synced is missing, and those that run have their locks.
    fn look(&mut self, on: Node) -> Result<()> {
        let Self {
            cluster,
            script,
            directories,
            ..
        } = self;
        let said = sh(
            cluster,
            on,
            &format!("user python3 -IS {script} check {directories}"),
        )?;
        let numbers = Vec::<u32>::from_iter(said.split_whitespace().flat_map(str::parse));
        ensure!(numbers.len() == 9, "{said}");
        for ((before, runs), now) in self.seen.iter_mut().zip(numbers.chunks(3)) {
            let is_right = now[0] >= before[0] && now[1] >= before[1] && (now[2] == 2 || !*runs);
            is_right.then_some(()).with_context(|| {
                format!(
                    "{before:?} has become {now:?}: {:?}",
                    sh(
                        cluster,
                        on,
                        &format!("user grep -r --include errors . {directories}")
                    )
                )
            })?;
            *before = [now[0], now[1]];
        }
        Ok(())
    }

    pub(super) fn must_go_on(&mut self, on: Node) -> Result<()> {
        self.look(on)?;
        let before = self.seen;
        eventually(SETTLED, || {
            self.look(on)?;
            let stands = before
                .iter()
                .zip(self.seen)
                .find(|((old, runs), (new, _))| *runs && (old[0] == new[0] || old[1] == new[1]));
            Ok(stands.map(|counts| format!("a writer stands still: {counts:?}")))
        })
    }

    pub(super) fn end(self) -> Result<()> {
        self.cluster
            .on_all(&self.cluster.nodes(), |on| {
                until(self.cluster, on, "! pkill -KILL -u user")
            })
            .map(drop)
    }
}
