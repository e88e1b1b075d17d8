// SPDX-License-Identifier: MIT OR Apache-2.0

//! The NUMA nodes that memory policies name. A policy must keep one of them at the target.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::Plan;
use crate::migration::plan::counters::read;
use crate::migration::plan::cpus::{NUMA_NODES, parse};
use crate::process::proc;

/// A node of a policy that would keep none. In a move, the module of the target finds that out.
pub(crate) struct Policies(Option<usize>);

impl State for Policies {
    fn survey(_: &Tree) -> Result<Self, Failure> {
        Ok(Self(None))
    }

    fn foresee(&mut self, Tree { pids, .. }: &Tree, target: &Target) {
        let there = parse(&target.fit.numa_nodes);
        // For each line of `numa_maps` the kernel looks at all pages of a mapping, so few are read.
        if there.is_empty() || parse(&read(NUMA_NODES)).is_subset(&there) {
            return;
        }
        let lacks = |tid: u32| {
            let maps = File::open(proc::directory(tid).join("numa_maps")).ok()?;
            // A mapping without a policy shows that of the thread.
            let count = if pids.contains(&tid) { usize::MAX } else { 1 };
            let lines = BufReader::with_capacity(64, maps).split(b'\n').take(count);
            lines
                .map_while(Result::ok)
                .find_map(|line| lacking(&String::from_utf8_lossy(&line), &there))
        };
        self.0 = pids
            .iter()
            .flat_map(|pid| proc::threads(*pid))
            .find_map(lacks);
    }

    fn plan(&self, target: Option<&Target>, _: &mut Plan) -> Result<(), Failure> {
        let Some((node, target)) = self.0.zip(target) else {
            return Ok(());
        };
        let text = format!(
            "its memory policy names NUMA node {node}, which it cannot use on {}",
            target.node
        );
        Err(Failure::refused(Reason::TargetRefused, text))
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row(
            "memory bound to a NUMA node that the target lacks",
            |_, _| Self(Some(1)),
        );
    }
}

/// The first node of the policy in a line of `numa_maps`, if none of its nodes is `there`.
fn lacking(line: &str, there: &BTreeSet<usize>) -> Option<usize> {
    let (mode, rest) = line.split(" file=").next()?.split_once(':')?;
    let nodes = parse(rest.split(' ').next()?);
    let fails = !mode.contains("relative") && nodes.is_disjoint(there);
    nodes.first().copied().filter(|_| fails)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_needs_one_of_its_nodes() {
        for (line, node) in [
            ("400000 bind:1 file=/bin/a mapped=1 N1=1", Some(1)),
            ("400000 prefer (many)=static:2-3", Some(2)),
            ("400000 interleave:0-1 anon=2", None),
            ("400000 bind=relative:1", None),
            ("400000 default file=/bin/a:1 N1=1", None),
        ] {
            assert_eq!(lacking(line, &parse("0")), node, "{line}");
        }
    }
}
