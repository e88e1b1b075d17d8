// SPDX-License-Identifier: MIT OR Apache-2.0

//! The kernels of all nodes.

use std::collections::BTreeMap;

use ssi::proto::id::NodeId;
use tokio::time::timeout;
use unum_api::Problem;
use unum_api::check::Kernel;
use unum_state::State;

use crate::base::next_kernel::is_older;
use crate::this_node::{LOOK_IN, ThisNode};
use crate::transport::messages::check::Inspect;
use crate::transport::messages::{Answer, Request};
use crate::transport::scatter_gather::ask_all;

/// The kernels of the nodes that answer, and whose release tells them.
pub(crate) async fn kernels(node: &ThisNode) -> BTreeMap<NodeId, Kernel> {
    let request = Request::Inspect(Inspect::default());
    let (own, others) = tokio::join!(
        timeout(LOOK_IN, node.kernel()),
        ask_all(node.peer_table(), &request, LOOK_IN)
    );
    let others = others
        .into_iter()
        .filter_map(|(id, asked)| match asked?.answer {
            Answer::Inspected(answer) => Some((id, answer.kernel?.into())),
            _ => None,
        });
    others
        .chain(own.into_iter().flatten().map(|kernel| (node.own(), kernel)))
        .collect()
}

/// Says that a node has installed a newer kernel than it runs, or that another node runs one.
fn outdated(state: &State, node: NodeId, kernel: Option<&Kernel>) -> Option<String> {
    let running = match kernel {
        Some(kernel) => &kernel.running,
        None => state.nodes.get(&node)?.facts.kernel.split(' ').next()?,
    };
    if kernel.is_some_and(|kernel| kernel.outdated) {
        return Some(format!(
            "{node} runs Linux {running}, although a newer kernel is installed"
        ));
    }
    let (ahead, _) = state
        .servers()
        .find(|(id, m)| **id != node && is_older(running, &m.facts.kernel))?;
    Some(format!(
        "{node} runs Linux {running}, which is older than that of {ahead}"
    ))
}

/// Says that a node would run an outdated kernel after a reboot.
pub(super) fn stays_outdated(state: &State, node: NodeId, kernel: &Kernel) -> Option<String> {
    let (running, next) = (&kernel.running, kernel.next.as_ref()?);
    if is_older(next, running) {
        return Some(format!(
            "{node} runs Linux {running}, and a reboot would go back to {next}"
        ));
    }
    let text = outdated(state, node, Some(kernel)).filter(|_| next == running)?;
    Some(format!("{text}, and a reboot would not change that"))
}

/// What the status of the cluster says about these kernels.
pub(crate) fn kernel_notes(state: &State, kernels: &BTreeMap<NodeId, Kernel>) -> Vec<Problem> {
    let of = |node: &NodeId| {
        let (kernel, number) = (kernels.get(node), node.get().into());
        let need = kernel.and_then(|k| k.needs_reboot.as_ref());
        let obstacle = kernel.and_then(|k| k.obstacle.as_ref());
        let notes = [
            ("outdated-kernel", outdated(state, *node, kernel)),
            (
                "needs-reboot",
                need.map(|why| format!("{node} needs a reboot: {why}")),
            ),
            (
                "next-kernel",
                obstacle.map(|why| format!("{node} will not rejoin after a reboot: {why}")),
            ),
        ];
        notes.into_iter().filter_map(move |(kind, text)| {
            Some(Problem {
                kind: kind.to_owned(),
                node: number,
                text: text?,
            })
        })
    };
    state.servers().map(|one| one.0).flat_map(of).collect()
}
