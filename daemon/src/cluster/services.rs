// SPDX-License-Identifier: MIT OR Apache-2.0

//! Services whose processes leave this node in a drain. systemd must not start them again while those live: see [`Hold`].

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use unum_api::failure::Failure;

use super::{Cluster, blocking};
use crate::migration::user_scope;
use crate::process::hold::{Hold, UNITS};
use crate::process::service::Service;
use crate::process::{proc, programs};

/// The service of this daemon. Keepers run in it, and so do programs that have returned if systemd has made no scope for them.
const OWN_UNIT: &str = "ssid.service";
/// Longest wait until a hold has begun or ended. The service manager of a user is his, and may never answer.
const SYSTEMD_IN: Duration = Duration::from_secs(100);
/// How often the processes of held services are looked for.
const CHECK_EVERY: Duration = Duration::from_secs(5);

impl Cluster {
    /// The services of this machine that an administrator has named for a drain.
    pub(super) async fn named_services(&self, names: &[String]) -> Result<Vec<Service>, Failure> {
        let (own, names) = (self.own(), names.to_vec());
        let find = move |name: &String| {
            let refusal = |text| Failure::declined("no-service", text);
            match Service::named(name) {
                Some(service) if service.unit() == OWN_UNIT => {
                    Err(refusal(format!("{OWN_UNIT} cannot leave its node")))
                }
                // An earlier drain may have moved it.
                Some(service) if programs::runs(&service) || is_held(&service) => Ok(service),
                _ => Err(refusal(format!(
                    "{own} runs no service {name:?} that a drain could move"
                ))),
            }
        };
        blocking(move || names.iter().map(find).collect()).await?
    }

    /// Keeps systemd from starting a service as long as one of these processes lives. Returns its main process, if it has one.
    pub(super) async fn hold(&self, hold: Hold) -> Result<Option<u32>, Failure> {
        let begun = with_systemd(move || hold.begin()).await;
        // Also after a failure, the drop-in may be there.
        self.service_held.notify_one();
        begun
    }

    /// Gives services back to systemd when their processes have ended, for as long as the daemon runs.
    pub async fn tend_services(self: Arc<Self>) {
        // A process that is just leaving or arriving may be missed once.
        let mut missed = BTreeSet::new();
        loop {
            let holds = blocking(|| Hold::all(Path::new(UNITS))).await;
            let holds = holds.unwrap_or_default();
            let missed_before = std::mem::take(&mut missed);
            if holds.is_empty() {
                self.service_held.notified().await;
                continue;
            }
            for hold in holds {
                if self.lives(&hold).await {
                    continue;
                }
                if missed_before.contains(&hold.service) {
                    release(hold).await;
                } else {
                    missed.insert(hold.service);
                }
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Whether a process of a held service lives, on any node. After a boot, a stranger may have the number of one that has ended.
    async fn lives(&self, hold: &Hold) -> bool {
        for &pid in &hold.pids {
            let cgroup = proc::cgroup(pid);
            let is_here = user_scope::is_for_returned(&cgroup)
                || Service::of_cgroup(&cgroup)
                    .is_some_and(|s| s == hold.service || s.unit() == OWN_UNIT);
            if is_here || self.detached.has(pid).await {
                return true;
            }
        }
        false
    }
}

fn is_held(service: &Service) -> bool {
    let holds = Hold::all(Path::new(UNITS));
    holds.iter().any(|hold| hold.service == *service)
}

async fn release(hold: Hold) {
    let service = hold.service.clone();
    match with_systemd(move || hold.end()).await {
        Ok(()) => tracing::info!("{service} had moved and has ended: systemd may start it again"),
        Err(f) => tracing::warn!("{service} had moved and has ended, but may not start: {f}"),
    }
}

/// Does work that waits for systemd.
async fn with_systemd<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let silent = |_| Failure::Unavailable("systemd does not answer".to_owned());
    let done = timeout(SYSTEMD_IN, blocking(work))
        .await
        .map_err(silent)??;
    done.map_err(|e| Failure::Unavailable(e.to_string()))
}
