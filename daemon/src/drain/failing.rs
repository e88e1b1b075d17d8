// SPDX-License-Identifier: MIT OR Apache-2.0

//! Watches the hardware of this node, and drains the node when it is failing, if the configuration says so.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;

use super::{Drainer, Plan};
use crate::base::audit::{DONE, Event};
use crate::base::user::User;
use crate::load::hardware::{self, Hardware, LOOK_EVERY};
use crate::load::stored;
use crate::this_node::{blocking, outcome};

/// Longest wait for a failing disk.
const DISK_IN: Duration = Duration::from_secs(300);
/// Nodes that fail together hear of each other in this time.
const HEARD_IN: Duration = Duration::from_secs(15);
/// Most signs that are remembered. A machine cannot show more at once.
const MAX_HANDLED: usize = 256;

impl Drainer {
    /// Runs for as long as the node does. `state` is the state directory.
    pub async fn watch_hardware(self: Arc<Self>, state: PathBuf, drain_when_failing: bool) {
        let path = stored::path(&state, "signs.json");
        let from = path.clone();
        let mut handled: Vec<String> = blocking(move || stored::read(&from))
            .await
            .unwrap_or_default();
        let machine = Arc::new(Mutex::new(Hardware::default()));
        loop {
            // Not even SIGKILL ends a smartctl that hangs in a driver. Then no second one starts.
            if let Ok(mut machine) = Arc::clone(&machine).try_lock_owned() {
                let _ = timeout(DISK_IN, blocking(move || machine.look())).await;
            }
            let mut new = Vec::from_iter(
                hardware::signs()
                    .into_keys()
                    .filter(|key| !handled.contains(key)),
            );
            if drain_when_failing && !new.is_empty() {
                sleep(HEARD_IN).await;
                let done = self.drain_failing().await;
                self.node.audit.record(Event::Governed {
                    uid: User::ROOT.uid,
                    action: "Drain",
                    subject: format!("{} failing", self.node.own()),
                    outcome: outcome(&done, DONE),
                });
                // After this refusal nothing has happened, so the next look tries again.
                if !matches!(&done, Err(Failure::Declined { code, .. }) if code == NOT_SAFE) {
                    new.append(&mut handled);
                    new.truncate(MAX_HANDLED);
                    handled.clone_from(&new);
                    remember(&path, new).await;
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn drain_failing(self: &Arc<Self>) -> Result<(), Failure> {
        let state = self.node.membership()?.state();
        let fit = state.servers().filter(|(id, member)| {
            let load = self.node.peer(**id).and_then(|peer| peer.load());
            self.node.is_up(**id)
                && !member.cordoned
                && !state.is_quarantined(**id)
                && load.is_some_and(|(load, _)| !load.is_failing)
        });
        if 2 * fit.count() < state.servers().count().max(1) {
            let text = "nothing has moved, because most nodes are down, cordoned or failing";
            return Err(Failure::declined(NOT_SAFE, text));
        }
        let plan = Plan {
            strict: true,
            within: Some(LOOK_EVERY),
            ..Plan::default()
        };
        let (mut reports, mut done) = (self.drain(User::ROOT, self.node.own(), plan), Ok(()));
        while let Some(report) = reports.recv().await {
            match report.map(|progress| progress.program) {
                Ok(Some(p)) if p.to == 0 => {
                    done = Err(Failure::Unavailable(format!(
                        "process {} stays: {}",
                        p.pid, p.why
                    )));
                }
                Ok(_) => {}
                Err(f) => done = Err(f),
            }
        }
        done
    }
}

/// This comes after the drain, which must not depend on a failing disk.
async fn remember(path: &Path, handled: Vec<String>) {
    let to = path.to_owned();
    if let Ok(Ok(Err(e))) = timeout(DISK_IN, blocking(move || stored::write(&to, &handled))).await {
        tracing::warn!("cannot write {}: {e}", path.display());
    }
}
