// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts programs on the disk for a reboot, and resumes them afterwards.

mod queue;
pub(super) mod temporary;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use ssi::proto::uapi::Reason;
use tokio::task::JoinSet;
use unum_api::failure::Failure;

use super::{Images, lock, on_thread};
use crate::base::priority::urgent;
use crate::base::turns::Turns;
use crate::base::user::User;
use crate::base::{machine, user_records};
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest, Purpose};

/// How long a program that cannot be resumed after a boot is tried again: file servers and directory services may be late.
const RESUME_IN: Duration = Duration::from_mins(3);
const AGAIN: Duration = Duration::from_secs(5);
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// The queue in which programs are parked or resumed. Each waits for the disk about as long as it computes.
fn new_turns() -> Turns {
    Turns::new(2 * machine::processors(), Duration::from_secs(20))
}

impl Images {
    /// Nothing is restarted any more. Waits for what is, so that it is parked again.
    pub(crate) async fn shut_down(&self) {
        self.is_shutting_down.store(true, SeqCst);
        let until = Instant::now() + RESUME_IN;
        while !lock(&self.ids.starting).is_empty() && Instant::now() < until {
            tokio::time::sleep(REPORT_EVERY).await;
        }
    }

    pub(super) async fn resume_after_boot(self: &Arc<Self>) {
        self.restore_names().await;
        let mut due = self.store.heads();
        due.retain(|head| {
            head.purpose() == Purpose::Parked && head.boot != self.boot && head.trouble.is_empty()
        });
        if due.is_empty() {
            return;
        }
        // That unit waits for the file servers. Until it has started, a shutdown would park nothing.
        let _ = blocking(|| ["remote-fs.target", "ssid-detach"].map(user_records::wait_for_start))
            .await;
        let mut work = JoinSet::new();
        let turns = Arc::new(new_turns());
        for uid in due.iter().map(|head| head.uid).collect::<BTreeSet<_>>() {
            let own = due.iter().filter(|head| head.uid == uid).cloned().collect();
            work.spawn(urgent(Arc::clone(self).resume(own, Arc::clone(&turns))));
        }
        work.join_all().await;
    }

    async fn resume(self: Arc<Self>, mut due: Vec<Arc<Head>>, turns: Arc<Turns>) {
        let mut until = Instant::now() + RESUME_IN;
        while !due.is_empty() && !self.is_shutting_down.load(SeqCst) {
            for head in std::mem::take(&mut due) {
                let mut ask = ImageRequest {
                    deed: Deed::Restart.into(),
                    id: head.id.clone(),
                    ..ImageRequest::default()
                };
                ask.about.pid = head.pid;
                // The time of other programs does not count.
                let queued = Instant::now();
                let _turn = turns.take().await;
                let waited = queued.elapsed();
                let resumed = self.ask(self.here.own, User::ROOT, ask).await;
                until += resumed.as_ref().map_or(waited, |_| queued.elapsed());
                let Err(f) = resumed else {
                    let store = Arc::clone(&self.store);
                    drop(blocking(move || store.relieve_disk()).await);
                    continue;
                };
                let lacks_quorum =
                    matches!(&f, Failure::Refused(r) if r.reason == Reason::NoMajority);
                let is_parked = self
                    .store
                    .head(&head.id)
                    .is_some_and(|head| head.purpose() == Purpose::Parked);
                if is_parked
                    && (lacks_quorum
                        || self.is_shutting_down.load(SeqCst)
                        || Instant::now() < until && f.declined_as() != Some("image-damaged"))
                {
                    due.push(head);
                } else if is_parked {
                    tracing::error!(
                        "{} {} is not resumed: {f}; then run `ssictl resume {}`",
                        head.pid,
                        head.comm.escape_debug(),
                        head.id
                    );
                    let store = Arc::clone(&self.store);
                    drop(
                        on_thread(move || {
                            store
                                .claim(&head.id, head.uid, false)?
                                .amend(|head| head.trouble = f.to_string())
                        })
                        .await,
                    );
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
    }
}
