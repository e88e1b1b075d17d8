// SPDX-License-Identifier: MIT OR Apache-2.0

//! Services whose processes leave this node in a drain. systemd must not start them again while those live: see [`Hold`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::Failure;

use super::Drainer;
use super::supervision::Fate;
use crate::migration::user_scope;
use crate::process::hold::{Hold, MANAGER_IN, Manager};
use crate::process::service::Service;
use crate::process::{proc, programs};
use crate::this_node::blocking;

/// The service of this daemon. Keepers run in it, and so do programs that have returned if systemd has made no scope for them.
const OWN_UNIT: &str = "ssid.service";
/// Longest wait for work with a [`Manager`]. It has its own limit, but a user can keep the output of his systemctl open.
const SYSTEMD_IN: Duration = MANAGER_IN.saturating_add(Duration::from_secs(10));
/// Pause before a manager is asked again that has not taken a service back.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// How often a service is offered to the unit on its node. That may be installed later, or its user may log in.
const OFFER_EVERY: Duration = Duration::from_secs(60);
/// How often the processes of held services are looked for.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The holds of one manager for which something is to be done.
#[derive(Default)]
struct Due {
    /// With the node that runs the processes, and whether they are new there.
    arrived: Vec<(Hold, NodeId, bool)>,
    ended: Vec<Hold>,
}

impl Drainer {
    /// The services of this machine that an administrator has named for a drain.
    pub(super) async fn named_services(
        &self,
        names: &[String],
        may_be_missing: bool,
    ) -> Result<Vec<Service>, Failure> {
        let (own, names, units) = (self.node.own(), names.to_vec(), self.units.clone());
        let find = move |name: &String| {
            let refusal = |text| Failure::declined("no-service", text);
            match Service::named(name) {
                Some(service) if service.unit() == OWN_UNIT => {
                    Err(refusal(format!("{OWN_UNIT} cannot leave its node")))
                }
                // An earlier drain may have moved it.
                Some(service) if programs::runs(&service) || is_held(&units, &service) => {
                    Ok(service)
                }
                _ => Err(refusal(format!(
                    "{own} runs no service {name:?} that a drain could move"
                ))),
            }
        };
        let counts = move |found: &Result<_, _>| found.is_ok() || !may_be_missing;
        blocking(move || names.iter().map(find).filter(counts).collect()).await?
    }

    /// Keeps the manager of `user` from starting services as long as one of their processes lives. Returns for each its main
    /// process, if it has one.
    pub(super) async fn hold(
        &self,
        user: Option<u32>,
        holds: Vec<Hold>,
    ) -> Vec<Result<Option<u32>, String>> {
        let begun = with_systemd(Manager::new(&self.units, user), holds, Manager::begin).await;
        // Also after a failure, the drop-in may be there.
        self.service_held.notify_one();
        begun
    }

    /// Gives services back to systemd when their processes have arrived somewhere or ended, for as long as the daemon runs.
    pub async fn tend_services(self: Arc<Self>) {
        self.settle_units();
        // A process that is just leaving or arriving may be missed once.
        let mut missed = BTreeSet::new();
        // By manager, so that none waits for another.
        let mut releases = BTreeMap::<Option<u32>, JoinHandle<()>>::new();
        let mut offered = BTreeMap::<Service, (NodeId, Instant)>::new();
        loop {
            releases.retain(|_, release| !release.is_finished());
            let units = self.units.clone();
            let holds = blocking(move || Hold::all(&units))
                .await
                .unwrap_or_default();
            let missed_before = std::mem::take(&mut missed);
            // A release that fails brings its holds back.
            if holds.is_empty() && releases.is_empty() {
                self.service_held.notified().await;
                continue;
            }
            offered.retain(|service, _| holds.iter().any(|hold| hold.service == *service));
            let mut due = BTreeMap::<_, Due>::new();
            for hold in holds {
                if releases.contains_key(&hold.service.user) {
                    continue;
                }
                if self.lives(&hold).await {
                    let Some(node) = self.place_of(&hold).await else {
                        offered.remove(&hold.service);
                        continue;
                    };
                    let last = offered
                        .get(&hold.service)
                        .filter(|last| last.0 == node)
                        .copied();
                    if last.is_none_or(|last| last.1.elapsed() >= OFFER_EVERY) {
                        offered.insert(hold.service.clone(), (node, Instant::now()));
                        due.entry(hold.service.user).or_default().arrived.push((
                            hold,
                            node,
                            last.is_none(),
                        ));
                    }
                } else if missed_before.contains(&hold.service) {
                    due.entry(hold.service.user).or_default().ended.push(hold);
                } else {
                    missed.insert(hold.service);
                }
            }
            for (user, due) in due {
                releases.insert(
                    user,
                    tokio::spawn(Arc::clone(&self).settle_holds(user, due)),
                );
            }
            sleep(CHECK_EVERY).await;
        }
    }

    async fn settle_holds(self: Arc<Self>, user: Option<u32>, due: Due) {
        for (hold, node, is_new) in due.arrived {
            if let (Err(why), true) = (self.offer(&hold, node).await, is_new) {
                tracing::info!("{} runs outside its unit on {node}: {why}", hold.service);
            }
        }
        let (mut over, mut stopped) = (Vec::new(), Vec::new());
        for hold in due.ended {
            match self.fate_of(&hold).await {
                Fate::MayRun => {
                    let units = self.units.clone();
                    let _ = blocking(move || hold.forget_processes(&units)).await;
                    continue;
                }
                Fate::Stopped => stopped.push(hold.service.clone()),
                Fate::Ended => {}
            }
            over.push(hold);
        }
        if !over.is_empty() {
            release(self.units.clone(), user, over, stopped).await;
        }
    }

    /// Ends all holds, because this machine has left the cluster and cannot watch their processes any more. These may still live,
    /// so no service is started.
    pub(crate) async fn drop_holds(&self) {
        let units = self.units.clone();
        let remove = move || {
            let mut users = BTreeSet::new();
            for hold in Hold::all(&units) {
                if let Err(e) = hold.remove(&units) {
                    tracing::warn!("{} had moved, and still cannot start: {e}", hold.service);
                }
                users.insert(hold.service.user);
            }
            users
        };
        for user in blocking(remove).await.unwrap_or_default() {
            let manager = Manager::new(&self.units, user);
            // No user can delay the leave.
            drop(spawn_blocking(move || manager.reload()));
        }
    }

    /// Whether a process of a held service lives, on any node. After a boot, a stranger may have the number of one that has ended.
    async fn lives(&self, hold: &Hold) -> bool {
        for &pid in &hold.pids {
            if self.detached.has(pid).await {
                return true;
            }
        }
        let Hold { service, pids, .. } = hold.clone();
        let is_here = move |pid| {
            let cgroup = proc::cgroup(pid);
            user_scope::is_for_returned(&cgroup)
                || Service::of_cgroup(&cgroup).is_some_and(|s| s == service || s.unit() == OWN_UNIT)
        };
        blocking(move || pids.into_iter().any(is_here))
            .await
            .unwrap_or(true)
    }
}

fn is_held(units: &Path, service: &Service) -> bool {
    Hold::all(units).iter().any(|hold| hold.service == *service)
}

/// Ends holds of the manager of `user`.
async fn release(units: PathBuf, user: Option<u32>, holds: Vec<Hold>, stopped: Vec<Service>) {
    let end = move |manager: &Manager, holds: &[Hold]| manager.end(holds, &stopped);
    let ended = with_systemd(Manager::new(&units, user), holds.clone(), end).await;
    for (Hold { service, .. }, ended) in holds.iter().zip(&ended) {
        match ended {
            Ok(()) => {
                tracing::info!("{service} had moved and has ended: systemd may start it again")
            }
            Err(why) => {
                tracing::warn!("{service} had moved and has ended, but cannot start yet: {why}")
            }
        }
    }
    if ended.iter().any(Result::is_err) {
        sleep(RETRY_AFTER).await;
    }
}

/// Does work that waits for a manager. Returns a result for each hold.
async fn with_systemd<T: Clone + Send + 'static>(
    manager: Manager,
    holds: Vec<Hold>,
    work: impl FnOnce(&Manager, &[Hold]) -> Vec<io::Result<T>> + Send + 'static,
) -> Vec<Result<T, String>> {
    let count = holds.len();
    match timeout(SYSTEMD_IN, blocking(move || work(&manager, &holds))).await {
        Ok(Ok(done)) => Vec::from_iter(done.into_iter().map(|r| r.map_err(|e| e.to_string()))),
        Ok(Err(f)) => vec![Err(f.to_string()); count],
        Err(_) => vec![Err("systemd does not answer".to_owned()); count],
    }
}
