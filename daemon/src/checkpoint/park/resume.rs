// SPDX-License-Identifier: MIT OR Apache-2.0

//! Resumes the parked programs after a boot. They begin together, and cron and the logins of users wait for that.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use ssi::proto::uapi::Reason;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use unum_api::failure::Failure;

use super::{ALONE_FOR, RESUME_IN, at_once, new_turns};
use crate::base::priority::urgent;
use crate::base::turns::Turns;
use crate::base::user::User;
use crate::base::{command, user_records};
use crate::checkpoint::connections::open_gate;
use crate::checkpoint::error::{Result, declined};
use crate::checkpoint::proof::Held;
use crate::checkpoint::store::Claim;
use crate::checkpoint::units::Units;
use crate::checkpoint::{Images, hooks, lock, on_thread};
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest, Purpose};

/// `ssid-resume.service` holds up cron and logins while this file exists and is written again and again.
const RESUMING: &str = "/run/ssid/resuming";
/// ssid-resume.service makes this a link to that file.
const NOLOGIN: &str = "/run/nologin";
/// What pam_nologin shows meanwhile.
const NOTICE: &str =
    "The programs that were running before the reboot are being resumed. Try again in a moment.\n";
/// The others run without a program when no page was read for so many seconds in all. Each program that is built takes some off.
const STALLED_S: usize = 60;
const GAINED_S: usize = 10;
/// How often it is checked whether the programs that were built run.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause before another attempt.
const AGAIN: Duration = Duration::from_secs(5);
/// The time between two looks for a store that is missing.
const STORE_AGAIN: Duration = Duration::from_secs(2);
/// How long a start waits for another one of the same image.
const ATTEMPT_IN: Duration = Duration::from_secs(90);
/// How long a request waits for an image whose head is being written.
const AMENDED_IN: Duration = Duration::from_secs(5);
/// The time between two looks at a self-test that has no good result yet.
const PROOF_AGAIN: Duration = Duration::from_secs(2);
/// How long logins wait for a self-test that has no quorum.
const QUORUM_IN: Duration = Duration::from_mins(1);
/// Ends when systemd starts nothing but what waits for the resume. A program may need the machine's database at once.
const AWAIT_SERVICES: &str = r#"while systemctl list-jobs | grep -v ssid-resume | grep -q "start *running"; do sleep 1; done"#;
const SERVICES_IN_S: &str = "40";

impl Images {
    /// The images that were parked in an earlier boot, and have not been given up.
    fn due(&self) -> Vec<Arc<Head>> {
        let mut due = self.store.heads();
        due.retain(|head| {
            head.purpose() == Purpose::Parked && head.boot != self.boot && head.trouble.is_empty()
        });
        due
    }

    /// Has cron and logins wait if programs are due. Only the first daemon of a boot does, so one that crashes again and again
    /// locks nobody out.
    pub(super) fn delay_logins(&self) {
        let is_due = !self.due().is_empty() || self.store.is_awaited();
        if is_due && fs::File::create_new(RESUMING).is_ok() {
            self.barrier.delay_logins(true);
            self.renew_delay();
        }
    }

    fn renew_delay(&self) {
        if self.barrier.delays_logins() {
            let _ = fs::write(RESUMING, NOTICE);
        }
    }

    /// Waits for a store that is missing. What waits for the resume does so for [`RESUME_IN`]: a kept service that started anew would
    /// outdate its image.
    pub(in crate::checkpoint) async fn await_late_store(&self) {
        tracing::warn!("{}", self.missing_store().await.unwrap_or_default());
        let until = Instant::now() + RESUME_IN;
        while self.missing_store().await.is_some() {
            match Instant::now() < until {
                true => self.renew_delay(),
                false => drop(fs::remove_file(RESUMING)),
            }
            sleep(STORE_AGAIN).await;
        }
    }

    pub(in crate::checkpoint) async fn resume_after_boot(self: &Arc<Self>) {
        self.restore_names().await;
        self.renew_delay();
        if !self.due().is_empty() {
            // logind makes no session before logins are allowed.
            let _ = blocking(|| {
                user_records::wait_for_mounts();
                user_records::wait_for_start("systemd-user-sessions");
                command::output([SERVICES_IN_S, "sh", "-c", AWAIT_SERVICES])
            })
            .await;
            self.await_proof().await;
        }
        let due = self.due();
        self.barrier.expect(due.iter().map(|head| head.id.clone()));
        let (mut work, turns, mut of_users) =
            (JoinSet::new(), Arc::new(new_turns()), BTreeMap::new());
        let users = BTreeSet::from_iter(due.iter().map(|head| head.uid)).len();
        for head in due {
            // Each user has an equal number of places in the queue of all.
            let own = of_users.entry(head.uid);
            let own =
                own.or_insert_with(|| Arc::new(Turns::new(at_once().div_ceil(users), ALONE_FOR)));
            let turns = [Arc::clone(own), Arc::clone(&turns)];
            work.spawn(urgent(Arc::clone(self).resume(head, turns)));
        }
        self.follow_builds().await;
        // The programs that were built run within moments, and then take their devices back before others can.
        let has_hooks = blocking(|| !hooks::all().is_empty()).await.unwrap_or(false);
        let until = Instant::now() + if has_hooks { hooks::DONE_IN } else { AGAIN };
        while !lock(&self.ids.starting).is_empty() && Instant::now() < until {
            self.renew_delay();
            sleep(LOOK_EVERY).await;
        }
        self.hold_services().await;
        let _ = fs::remove_file(RESUMING);
        work.join_all().await;
    }

    /// Waits until the kernel has proven itself, or no program is due any more. Only an administrator ends the wait after a failure.
    /// Users log in then, but kept services go on waiting.
    async fn await_proof(self: &Arc<Self>) {
        let began = Instant::now();
        while !self.due().is_empty() {
            let mut proving = Box::pin(self.prove());
            let proven = loop {
                match timeout(PROOF_AGAIN, &mut proving).await {
                    Ok(proven) => break proven,
                    Err(_) => self.continue_delay(),
                }
            };
            let Err(held) = proven else { break };
            self.barrier.hold(Some(held.to_string()));
            let is_brief = matches!(held, Held::NoQuorum) && began.elapsed() < QUORUM_IN;
            match is_brief || self.admit_logins().await {
                true => self.continue_delay(),
                false => {
                    self.barrier.delay_logins(false);
                    let _ = fs::remove_file(RESUMING);
                }
            }
            sleep(PROOF_AGAIN).await;
        }
        self.barrier.hold(None);
    }

    /// Renews the delay if it is not over, even if an earlier daemon has begun it.
    fn continue_delay(&self) {
        self.barrier.delay_logins(Path::new(RESUMING).exists());
        self.renew_delay();
    }

    /// Lets users log in. Returns whether a kept service waits for its resume. A new start would outdate its image.
    async fn admit_logins(self: &Arc<Self>) -> bool {
        let this = Arc::clone(self);
        let admit = move || {
            if fs::read_link(NOLOGIN).is_ok_and(|target| target == Path::new(RESUMING)) {
                let _ = fs::remove_file(NOLOGIN);
            }
            let units = |head: &Arc<Head>| Units::read(&this.store, &head.id).ok();
            let due = this.due();
            due.iter()
                .filter_map(units)
                .any(|all| all.have_marker(&this.units))
        };
        blocking(admit).await.unwrap_or(false)
    }

    /// Lets users log in, and waits for the kept services that are tried again, as when their disk is late.
    async fn hold_services(self: &Arc<Self>) {
        let until = Instant::now() + RESUME_IN;
        while Instant::now() < until && !self.is_shutting_down.load(SeqCst) {
            if !self.admit_logins().await {
                return;
            }
            self.renew_delay();
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Waits until the barrier is open, and opens it after [`STALLED_S`].
    async fn follow_builds(&self) {
        let (mut read_bytes, mut built, mut stalled_s) = (0, 0, 0_usize);
        while let awaited @ 1.. = self.barrier.awaited() {
            let now = (self.store.moved_bytes.load(Relaxed), self.barrier.waiting());
            stalled_s = stalled_s.saturating_sub(now.1.saturating_sub(built) * GAINED_S);
            stalled_s += usize::from(now.0 == read_bytes && !self.barrier.waits_for_systemd());
            (read_bytes, built) = now;
            if stalled_s > STALLED_S {
                tracing::warn!(
                    "{awaited} parked programs are not ready: the others run without them"
                );
                return self.barrier.expect([]);
            }
            self.renew_delay();
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Claims an image for a user's start or removal. The claim waits while this daemon amends the image, and before a start of a parked
    /// one also for an attempt that is under way. Blocks.
    pub(in crate::checkpoint) fn claim_for(&self, deed: Deed, head: &Head) -> Result<Claim> {
        let is_parked = |head: &Head| head.purpose() == Purpose::Parked;
        let longest = match deed == Deed::Restart && is_parked(head) {
            true => ATTEMPT_IN,
            false => AMENDED_IN,
        };
        let until = Instant::now() + longest;
        loop {
            let claimed = self.store.claim(&head.id, head.uid, false);
            if is_parked(head) && !self.store.head(&head.id).is_some_and(|now| is_parked(&now)) {
                return Err(declined(
                    "image-busy",
                    "it has just been resumed or removed",
                ));
            } else if claimed.is_ok() || Instant::now() > until {
                return claimed;
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    async fn resume(self: Arc<Self>, head: Arc<Head>, turns: [Arc<Turns>; 2]) {
        let mut left = RESUME_IN;
        let failure = loop {
            let both = [turns[0].take().await, turns[1].take().await];
            let began = Instant::now();
            self.barrier.begin(&head.id, both);
            let mut ask = ImageRequest {
                deed: Deed::Restart.into(),
                id: head.id.clone(),
                ..ImageRequest::default()
            };
            ask.about.pid = head.pid;
            let resumed = self.ask(self.here.own, User::ROOT, ask).await;
            let lacks_quorum =
                matches!(&resumed, Err(Failure::Refused(r)) if r.reason == Reason::NoMajority);
            self.barrier.end(&head.id, lacks_quorum);
            let failure = match resumed {
                Ok(answer) => {
                    let this = Arc::clone(&self);
                    let note = move || {
                        this.note_resumed(&answer.heads);
                        this.store.relieve_disk();
                    };
                    return drop(blocking(note).await);
                }
                Err(failure) => failure,
            };
            let now = self.store.head(&head.id);
            if now.is_none_or(|head| head.purpose() != Purpose::Parked)
                || self.is_shutting_down.load(SeqCst)
            {
                return;
            }
            self.barrier.note_failure(&head.id, failure.to_string());
            // The time of other programs does not count.
            left = left.saturating_sub(began.elapsed() + AGAIN);
            if !lacks_quorum && (left.is_zero() || failure.declined_as() == Some("image-damaged")) {
                break failure;
            }
            sleep(AGAIN).await;
        };
        tracing::error!(
            "{} {} is not resumed: {failure}; then run `ssictl resume {}`",
            head.pid,
            head.comm.escape_debug(),
            head.id
        );
        let give_up = move || {
            let claim = self.store.claim(&head.id, head.uid, false)?;
            open_gate(&self.store, &head.id);
            claim.amend(|head| head.trouble = failure.to_string())?;
            Units::read(&self.store, &head.id)
                .map(|units| self.reload(units.release(&self.units, &self.store)))
        };
        drop(on_thread(give_up).await);
    }
}
