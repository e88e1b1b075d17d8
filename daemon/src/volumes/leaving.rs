// SPDX-License-Identifier: MIT OR Apache-2.0

//! What must happen before a node with a copy reboots, or leaves the cluster.

use ssi::proto::id::NodeId;
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;
use unum_state::State;
use unum_volume::{Disk, Phase};

use super::{Known, Named, Result, number, unfit};
use crate::base::command;
use crate::this_node::{ThisNode, blocking};

impl Known {
    /// Why the other copy cannot do without that of this node.
    fn needs(&self, own: u32) -> Option<String> {
        let is_useless = self.server().is_some_and(|server| server != own)
            && self
                .report(own)
                .is_some_and(|said| said.disk == Disk::Failed || !said.is_connected);
        self.out_of_sync()
            .filter(|_| !is_useless)
            .map(|problem| problem.text)
    }
}

/// The volumes of which this node has one of two copies, each with the other node.
fn pairs(node: &ThisNode) -> Result<Vec<(u32, Known)>> {
    let state = node.membership()?.state();
    let all = Known::all(&state).filter(|known| known.record.phase == Phase::Ready);
    Ok(all
        .filter_map(|known| Some((known.record.other_than(number(node.own()))?.node, known)))
        .collect())
}

/// What a drain of this node says first: its warnings, and what it does to the volumes that this node serves.
pub(crate) async fn plan(
    node: &ThisNode,
    will_wait: bool,
    has_time: bool,
) -> Result<(Vec<String>, Vec<String>)> {
    let (state, own) = (node.membership()?.state(), number(node.own()));
    let (mut warnings, mut notes) = (copy_warnings(node, will_wait).await?, Vec::new());
    let served = Known::all(&state)
        .filter(|known| known.server() == Some(own) && known.record.phase == Phase::Ready);
    for known in Vec::from_iter(served) {
        let (name, other) = (
            &known.record.name,
            known.record.other_than(own).map(|copy| copy.node),
        );
        if has_time {
            let harm = Named::new(node, name).harm(&known).await.into_iter();
            warnings
                .extend(harm.map(|text| format!("when the server of volume {name} stops: {text}")));
        }
        notes.push(match other {
            Some(other) => format!("n{other} takes over as the server of volume {name}"),
            None => format!("volume {name} has one copy, so programs on all nodes wait for it while n{own} boots"),
        });
        let is_cordoned = |other: &u32| {
            state
                .nodes
                .iter()
                .any(|(id, member)| number(*id) == *other && member.cordoned)
        };
        warnings.extend(other.filter(is_cordoned).map(|other| {
            format!("n{other} is cordoned, but becomes the server of volume {name}: do not reboot it before n{own} is back")
        }));
    }
    Ok((warnings, notes))
}

async fn copy_warnings(node: &ThisNode, will_wait: bool) -> Result<Vec<String>> {
    let (own, pairs) = (node.own(), pairs(node)?);
    let waits = pairs
        .iter()
        .filter(|_| !will_wait)
        .filter_map(|(_, known)| known.needs(number(own)));
    let mut all = Vec::from_iter(waits.map(|why| format!("a reboot should wait: {why}")));
    if !pairs.is_empty()
        && let Some(next) = node.kernel().await?.next
    {
        let version = blocking(move || {
            command::output(["30", "modinfo", "-F", "version", "-k", &next, "drbd"])
        })
        .await?;
        if !version.is_ok_and(|text| text.starts_with(b"8.4.")) {
            all.push(format!(
                "the next kernel of {own} lacks DRBD 8.4, so its copies of volumes may not start"
            ));
        }
    }
    Ok(all)
}

/// Waits until both copies are up to date, and has the other one serve.
pub(crate) async fn hand_over(node: &ThisNode) -> Result<()> {
    let own = number(node.own());
    for (other, known) in pairs(node)? {
        let volume = Named::new(node, &known.record.name);
        let now = volume.wait(|known| known.needs(own)).await;
        let now = now.map_err(|f| {
            Failure::declined(
                NOT_SAFE,
                format!("{f}; bring that copy back, or see `ssictl volume repair`"),
            )
        })?;
        if now.record.server == own && !now.record.is_stopped {
            volume.hand_over(other).await?;
        }
    }
    Ok(())
}

pub(crate) fn must_hold_none(state: &State, node: NodeId) -> Result<()> {
    let held = Known::all(state).find(|known| known.record.copy_on(number(node)).is_some());
    held.map_or(Ok(()), |known| {
        Err(unfit(format!(
            "{node} has a copy of volume {}: see `ssictl volume repair` and `rm`, or use --force",
            known.record.name
        )))
    })
}

/// A node that leaves loses the volumes that the cluster serves.
pub(crate) async fn must_use_none(state: &State) -> Result<()> {
    let names = Vec::from_iter(
        Known::all(state)
            .filter(|known| known.record.source.is_none())
            .map(|known| known.record.name),
    );
    let users = |name: &String| {
        command::output(["30", super::AGENT, "users", name])
            .ok()
            .filter(|said| !said.is_empty())
    };
    blocking(move || names.iter().find_map(users))
        .await?
        .map_or(Ok(()), |said| Err(unfit(String::from_utf8_lossy(&said))))
}
