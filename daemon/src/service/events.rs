// SPDX-License-Identifier: MIT OR Apache-2.0

//! The method `Events`, which collects the audit records of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use ssi::proto::id::NodeId;
use unum_api::access::READ;
use unum_api::{Event, EventsReply};
use unum_state::hlc::Stamp;

use super::{Caller, Client, Last};
use crate::cluster::Cluster;
use crate::transport::messages::{Answer, Recent, Request};
use crate::transport::scatter_gather;

/// Pause between two requests to all nodes.
const EVERY: Duration = Duration::from_millis(500);
/// Longest wait for another node's records.
const TOLD_IN: Duration = Duration::from_secs(3);

/// For each node, the time stamp of the last record that was read. The key `None` stands for this machine.
type Known = BTreeMap<Option<NodeId>, Stamp>;

impl Caller {
    /// Answers with the latest events. If the client wants more, later events follow until it disconnects.
    pub(crate) async fn events<C: Client<EventsReply>>(
        &self,
        client: &mut C,
    ) -> Last<EventsReply, C> {
        if let Err(refused) = self.permit(&[READ], "events").await {
            return Ok(self.done("Events", "", Err(refused)));
        }
        let mut known = Known::new();
        let mut first = true;
        loop {
            let events = self.news(&mut known).await;
            if !client.wants_more() {
                return Ok(Ok(EventsReply { events }));
            }
            // A token may have been revoked meanwhile.
            if !first
                && !events.is_empty()
                && self.presented.is_some()
                && let Err(refused) = self.permit(&[READ], "events").await
            {
                return Ok(Err(refused));
            }
            if first || !events.is_empty() {
                client.send(EventsReply { events }).await?;
            }
            first = false;
            tokio::time::sleep(EVERY).await;
            if client.has_hung_up() {
                return Err(C::CLOSED);
            }
        }
    }

    /// Reads the events of all nodes that are newer than `known`, in order.
    async fn news(&self, known: &mut Known) -> Vec<Event> {
        let after = |known: &Known, node| known.get(&node).copied().unwrap_or_default();
        let own = self.lifecycle.audit().recent(after(known, None));
        if let Some((last, _)) = own.last() {
            known.insert(None, *last);
        }
        // Records that cannot be parsed are left out.
        let own = own.into_iter();
        let mut all: Vec<(Stamp, Event)> = own
            .filter_map(|(at, json)| Some((at, serde_json::from_str(&json).ok()?)))
            .collect();
        // A machine that is in no cluster has only its own records.
        if let Ok(cluster) = self.lifecycle.cluster() {
            for (node, told) in ask(&cluster, known).await {
                let Some(Answer::Recent(recent)) = told else {
                    continue;
                };
                let first = after(known, Some(node));
                for record in recent.records {
                    let at = Stamp::from_bits(record.stamp);
                    if at > first
                        && let Some(event) = told_by(node, at, &record.json)
                    {
                        known.insert(Some(node), at.max(after(known, Some(node))));
                        all.push((at, event));
                    }
                }
            }
        }
        all.sort_by_key(|(at, _)| *at);
        all.into_iter().map(|(_, event)| event).collect()
    }
}

/// Parses a record that `node` sent. Returns `None` if the record claims to be of another node or has another time
/// stamp than `at`. Records that the machine wrote before it was a node have the node number 0.
fn told_by(node: NodeId, at: Stamp, json: &str) -> Option<Event> {
    let event: Event = serde_json::from_str(json).ok()?;
    let is_its_own = [0, u32::from(node.get())].contains(&event.node);
    (is_its_own && event.hlc.parse() == Ok(at)).then_some(event)
}

/// Asks the other nodes for their records.
async fn ask(cluster: &Cluster, known: &Known) -> Vec<(NodeId, Option<Answer>)> {
    let request = |node| {
        let after = known.get(&Some(node)).copied().unwrap_or_default();
        Request::Recent(Recent {
            after: after.bits(),
        })
    };
    let told = scatter_gather::ask_each(cluster.node.peer_table(), request, TOLD_IN).await;
    let told = told
        .into_iter()
        .map(|(node, a)| (node, a.map(|a| a.answer)));
    told.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_tells_only_what_happened_on_itself_and_when() {
        let at = Stamp::from_bits(7 << 20);
        let told = |node: u32, hlc: Stamp| {
            let time = "2027-01-02T03:04:05Z";
            let event = serde_json::json!({
                "hlc": hlc.to_string(), "time": time, "node": node, "event": "stopped",
            });
            event.to_string()
        };
        let two = NodeId::new(2).unwrap();
        let later = Stamp::from_bits(8 << 20);
        assert!(told_by(two, at, &told(2, at)).is_some());
        // The machine had no node number then.
        assert!(told_by(two, at, &told(0, at)).is_some());
        assert!(told_by(two, at, &told(1, at)).is_none());
        assert!(told_by(two, at, &told(2, later)).is_none());
        assert!(told_by(two, at, "{}").is_none());
    }
}
