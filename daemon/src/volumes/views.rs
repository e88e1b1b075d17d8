// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells the agents of this node what the cluster knows, and starts them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use unum_api::host::replace;
use unum_api::parts::Part;
use unum_state::State;
use unum_state::reach::Reach;
use unum_volume::{DIRECTORY, Phase, RECORDS, Record, SiteRole, View};

use super::{Known, ids, number, removals};
use crate::base::command;
use crate::membership::sites::Sites;
use crate::this_node::{ThisNode, blocking};

const AGAIN: Duration = Duration::from_secs(3);

fn put(view: &View, starts: bool) -> io::Result<()> {
    let name = &view.record.name;
    fs::create_dir_all(Path::new(DIRECTORY).join(name))?;
    replace(&View::path(name), &serde_json::to_vec(view)?)?;
    if starts && Part::Volumes.require().is_ok() {
        command::output([
            "30",
            "systemctl",
            "--no-block",
            "--job-mode=fail",
            "start",
            &format!("ssid-volume@{name}"),
        ])?;
    }
    Ok(())
}

/// Has the agent remove all but the data.
fn retire(mut view: View) -> io::Result<()> {
    (view.revision, view.record.question) = (0, None);
    if view.record.phase != Phase::Deleting {
        view.record.phase = Phase::Removing;
    }
    put(&view, true)
}

/// This node has left its cluster. It goes on with the volumes of which it has a copy.
pub(crate) async fn leave() {
    drop(
        blocking(|| {
            View::all()
                .filter(|view| view.record.copy_on(view.own).is_none())
                .try_for_each(retire)
        })
        .await,
    );
}

/// The views, each with whether its agent has yet to report.
fn of(state: &State, node: &ThisNode, socket: &Path) -> Vec<(View, bool)> {
    let (own, members) = (number(node.own()), state.main_site());
    let is_gateway = state.servers().count() > members.clone().count()
        && Sites::of(state).gateways().any(|one| one == node.own());
    let site = if state.reach(node.own()) == Some(Reach::Far) {
        Some(SiteRole::Far)
    } else {
        is_gateway.then_some(SiteRole::Gateway)
    };
    let view = |known: Known| {
        let is_silent = known.report(own).is_none();
        let is_near =
            |other: &u32| *other != own && members.clone().any(|one| number(*one.0) == *other);
        let others = known.reports.keys().copied().filter(is_near);
        let mut others = others.map(|other| known.report(other)).peekable();
        let is_unheard = known.server() == Some(own)
            && others.peek().is_some()
            && others.all(|said| said.is_some_and(|said| said.is_waiting));
        let view = View {
            is_unheard,
            obstacle: None,
            cluster: state.cluster.as_ref()?.id.to_string(),
            socket: socket.into(),
            own,
            since: state
                .nodes
                .get(&node.own())?
                .liveness_epoch
                .current()
                .unwrap_or(0),
            members: members
                .clone()
                .map(|(id, member)| {
                    (
                        number(*id),
                        (member.addr.ip(), member.liveness_epoch.ended.is_none()),
                    )
                })
                .collect(),
            site: site.filter(|_| known.record.source.is_none()),
            record: known.record,
            revision: known.revision,
        };
        Some((view, is_silent))
    };
    Known::all(state)
        .filter(|known| super::has(state, node.own(), &known.record))
        .filter_map(view)
        .collect()
}

fn publish(state: &State, views: &[(View, bool)], is_first: bool) -> io::Result<()> {
    for old in View::all()
        .filter(|old| removals::lacks_record(state, old) && (is_first || old.revision != 0))
    {
        if removals::is_removed(state, &old.record) {
            retire(old)?;
        } else if is_first {
            tracing::warn!("{}", removals::advice(&old.record.name));
        }
    }
    for (view, is_silent) in views {
        let starts = *is_silent || is_first;
        match View::read(&view.record.name) {
            Some(old) if old.record.id != view.record.id || old.revision == 0 => {}
            Some(old) if removals::is_newer(state, &old) => {
                let kept = View {
                    record: old.record,
                    revision: old.revision,
                    ..view.clone()
                };
                put(&kept, starts)?;
            }
            _ => put(view, starts)?,
        }
    }
    Ok(())
}

/// For each volume that this node has yet to mount, when its accounts were compared, and what came of that.
type Compared = BTreeMap<u64, (Instant, Option<String>)>;

/// Why this node must not begin to mount a volume.
async fn obstacle(
    node: &ThisNode,
    state: &State,
    record: &Record,
    compared: &mut Compared,
) -> Option<String> {
    let has_begun = Path::new(DIRECTORY)
        .join(&record.name)
        .join("aside")
        .exists();
    if has_begun || record.phase != Phase::Ready || record.source.is_some() {
        compared.remove(&record.id);
        return None;
    }
    if compared
        .get(&record.id)
        .is_none_or(|last| last.0.elapsed() > AGAIN)
    {
        let refusal = ids::may_mount(node, &Known::of(state, &record.name).ok()?)
            .await
            .err();
        compared.insert(record.id, (Instant::now(), refusal.map(|f| f.to_string())));
    }
    compared.get(&record.id)?.1.clone()
}

/// Runs for as long as the node does. Without volumes it sleeps.
pub(crate) async fn tend(node: Arc<ThisNode>, socket: PathBuf) {
    let Ok(membership) = node.membership() else {
        return;
    };
    let (mut states, mut published) = (membership.watch(), None);
    if View::all().next().is_none()
        && states
            .wait_for(|state| state.kv.list(RECORDS).next().is_some())
            .await
            .is_err()
    {
        return;
    }
    // A node that has just started knows only an old state.
    while membership.read().await.is_err() {
        sleep(AGAIN / 3).await;
    }
    let mut compared = Compared::new();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let mut views = of(&state, &node, &socket);
        for (view, _) in &mut views {
            view.obstacle = obstacle(&node, &state, &view.record, &mut compared).await;
        }
        if published.as_ref() != Some(&views) {
            let is_first = published.is_none();
            let done = blocking(move || publish(&state, &views, is_first).map(|()| views)).await;
            published = done.ok().and_then(|done| {
                done.inspect_err(|e| tracing::warn!("cannot write to {DIRECTORY}: {e}"))
                    .ok()
            });
        }
        let is_settled = published
            .as_ref()
            .is_some_and(|all| all.iter().all(|one| !one.1 && one.0.obstacle.is_none()));
        match timeout(
            if is_settled { Duration::MAX } else { AGAIN },
            states.changed(),
        )
        .await
        {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => published = published.map(|_| Vec::new()),
        }
    }
}
