// SPDX-License-Identifier: MIT OR Apache-2.0

//! Fetches from the nodes what is too large for their heartbeats: their usual weeks, and their signs of failure.

use std::collections::BTreeMap;

use ssi::proto::id::NodeId;

use super::{forecast, hardware};
use crate::this_node::{LOOK_IN, ThisNode};
use crate::transport::messages::check::{Inspect, Outlook};
use crate::transport::messages::{Answer, Request};
use crate::transport::scatter_gather::ask_all;

pub(crate) fn own() -> Outlook {
    Outlook {
        usual_demand: forecast::usual_demand(),
        signs: hardware::signs().into_values().collect(),
    }
}

/// The outlook of each node that answers.
pub(crate) async fn all(node: &ThisNode) -> BTreeMap<NodeId, Outlook> {
    let request = Request::Inspect(Inspect {
        only_outlook: true,
        ..Inspect::default()
    });
    let others = ask_all(node.peer_table(), &request, LOOK_IN).await;
    let others = others
        .into_iter()
        .filter_map(|(id, asked)| match asked?.answer {
            Answer::Inspected(answer) => Some((id, answer.outlook?)),
            _ => None,
        });
    others.chain([(node.own(), own())]).collect()
}
