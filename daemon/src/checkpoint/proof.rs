// SPDX-License-Identifier: MIT OR Apache-2.0

//! A kernel and its module pass the self-test before they get a program from an earlier boot.
//!
//! A resume uses up a parked image, and the next checkpoint replaces that of a protected program. So a kernel that damages programs
//! would destroy their last good copies. The test is `ssictl selftest`, which is a client of this daemon like any other.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::time::timeout;
use unum_api::proof::{Build, Finding, Proofs, SUBJECT, SUBJECT_UID, Step, Verdict};

use super::error::{Result, declined};
use super::{Images, connections, lock, on_thread, wait};
use crate::base::user::User;
use crate::base::{command, next_kernel};
use crate::process::proc;
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::{Head, ImageRequest, Purpose};

/// A test that takes longer has hung.
const TEST_IN: Duration = Duration::from_mins(5);
/// The memory of the test program.
const MEMORY: &str = "8M";

/// Why the programs of earlier boots do not start now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Held {
    #[error("the self-test of this kernel waits for a quorum")]
    NoQuorum,
    #[error("this kernel has failed its self-test: see `ssictl status`")]
    Failed,
    #[error("this machine shuts down")]
    ShuttingDown,
}

/// What this daemon knows beside the record on the disk.
#[derive(Debug, Default)]
pub(super) struct Proof {
    /// That of this daemon.
    socket: PathBuf,
    /// Whether programs may resume. That never changes back.
    is_given: AtomicBool,
    /// Held while the record is consulted, and while the test runs.
    turn: tokio::sync::Mutex<()>,
    /// Whether the record says that a test of this daemon is under way. Held while that changes.
    is_testing: Mutex<bool>,
    /// Why the test of this daemon has failed. A full disk may not have taken that.
    failure: Mutex<Option<String>>,
}

fn root() -> &'static Path {
    Path::new("/")
}

/// Blocks.
fn note(verdict: Option<Verdict>) {
    if let Err(e) = Proofs::note(root(), verdict) {
        tracing::warn!("the record of the self-test is not saved: {e}");
    }
}

impl Proof {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            ..Self::default()
        }
    }

    pub(super) fn is_given(&self) -> bool {
        self.is_given.load(SeqCst)
    }

    /// Blocks.
    fn step(&self) -> Step {
        let (all, running) = (Proofs::read(root()), Build::running(root()));
        let step = Step::of(
            all.verdict(|one| *one == running),
            &unum_api::host::boot(root()),
        );
        match (step, &*lock(&self.failure)) {
            (Step::Test(_), Some(why)) => Step::Wait(why.clone()),
            (step, _) => step,
        }
    }

    /// Replaces the note that a test is under way. Returns whether there was one. Blocks.
    pub(super) fn end_test(&self, verdict: Option<Verdict>) -> bool {
        let mut is_testing = lock(&self.is_testing);
        if *is_testing {
            note(verdict);
        }
        std::mem::take(&mut is_testing)
    }

    /// Whether root suspends the program of this test, which needs no feature to be switched on.
    pub(super) fn is_about_subject(&self, user: User, ask: &ImageRequest) -> bool {
        user.uid == 0 && *lock(&self.is_testing) && proc::comm(ask.about.pid) == SUBJECT
    }

    async fn run_test(&self) -> Finding {
        let beside = Some(unum_api::helper("ssictl")).filter(|path| path.exists());
        let mut line =
            Vec::from(["--signal=KILL", &TEST_IN.as_secs().to_string()].map(OsString::from));
        line.push(beside.unwrap_or_else(|| "ssictl".into()).into());
        line.extend(["--socket".into(), self.socket.clone().into()]);
        line.extend(["selftest", "--before-resume", "--memory", MEMORY].map(OsString::from));
        // No signal ends a process that hangs in the kernel.
        match timeout(TEST_IN, on_thread(|| Ok(command::output(line)?))).await {
            Ok(Ok(said)) => serde_json::from_slice(&said).unwrap_or_else(|_| {
                Finding::Failed("`ssictl selftest` has given no result".to_owned())
            }),
            Ok(Err(e)) => Finding::Failed(format!("it does not start: {}", e.0)),
            Err(_) => Finding::Failed("it has hung".to_owned()),
        }
    }
}

impl Images {
    /// Says whether programs of earlier boots may start. If the running build has no verdict, this runs the test, or waits for it.
    pub(super) async fn prove(self: &Arc<Self>) -> std::result::Result<(), Held> {
        let _turn = self.proof.turn.lock().await;
        if self.proof.is_given() {
            return Ok(());
        }
        let this = Arc::clone(self);
        let step = blocking(move || this.proof.step()).await;
        let step = step.map_err(|_| Held::ShuttingDown)?;
        self.discard_subjects().await;
        match step {
            Step::Resume => {}
            Step::Wait(_) => return Err(Held::Failed),
            Step::Test(begun) => self.test(begun).await?,
        }
        self.proof.is_given.store(true, SeqCst);
        Ok(())
    }

    /// Like [`Self::prove`], but the test runs in the background.
    pub(super) fn is_proven(self: &Arc<Self>) -> bool {
        if !self.proof.is_given() && self.proof.turn.try_lock().is_ok() {
            let this = Arc::clone(self);
            tokio::spawn(async move { this.prove().await });
        }
        self.proof.is_given()
    }

    /// A resume by hand waits for the test, too. Blocks.
    pub(super) fn must_be_proven(self: &Arc<Self>, ask: &ImageRequest) -> Result<()> {
        let is_due = |head: Arc<Head>| head.purpose() == Purpose::Parked && head.boot != self.boot;
        match !ask.force && self.store.head(&ask.id).is_some_and(is_due) {
            true => {
                wait(self.prove()).map_err(|held| declined("kernel-unproven", held.to_string()))
            }
            false => Ok(()),
        }
    }

    async fn test(self: &Arc<Self>, begun: Verdict) -> std::result::Result<(), Held> {
        let admitted = self.here.incoming.may_come(self.here.own, &[]);
        admitted.map_err(|_| Held::NoQuorum)?;
        let (this, began) = (Arc::clone(self), Instant::now());
        // The processes of the test must get no ID of an image.
        self.reserve_ids().await;
        let begin = move || {
            let mut is_testing = lock(&this.proof.is_testing);
            *is_testing = !this.is_shutting_down.load(SeqCst);
            is_testing.then(|| note(Some(begun)))
        };
        let has_begun = blocking(begin).await.ok().flatten();
        has_begun.ok_or(Held::ShuttingDown)?;
        tracing::info!("this kernel has its self-test before programs resume");
        let finding = self.proof.run_test().await;
        connections::excuse(began.elapsed());
        let verdict = match &finding {
            Finding::Passed => Some(Verdict::Passed),
            Finding::Failed(why) => Some(Verdict::Failed(why.clone())),
            Finding::NoQuorum | Finding::NoRoom(_) => None,
        };
        let this = Arc::clone(self);
        let counts = blocking(move || this.proof.end_test(verdict)).await;
        match finding {
            _ if !counts.unwrap_or(false) => return Err(Held::ShuttingDown),
            Finding::NoQuorum => return Err(Held::NoQuorum),
            Finding::Failed(why) => {
                tracing::error!("this kernel has failed its self-test, and programs wait: {why}");
                *lock(&self.proof.failure) = Some(why);
                return Err(Held::Failed);
            }
            Finding::NoRoom(why) => tracing::warn!("programs resume without a self-test: {why}"),
            Finding::Passed => {
                tracing::info!("the self-test has passed in {:.1?}", began.elapsed());
            }
        }
        Ok(())
    }

    /// Deletes the images that the tests of earlier boots have left.
    async fn discard_subjects(self: &Arc<Self>) {
        for head in self.store.heads() {
            if (head.uid, head.purpose()) == (SUBJECT_UID, Purpose::Suspended)
                && head.comm == SUBJECT
                && head.boot != self.boot
            {
                self.discard_here(&head.id).await;
            }
        }
    }

    /// What the status says if the running build has failed. Blocks.
    pub(crate) fn proof_problem(&self) -> Option<String> {
        match self.proof.step() {
            Step::Wait(why) if !*lock(&self.proof.is_testing) => {
                Some(next_kernel::after_failure(&why))
            }
            _ => None,
        }
    }
}
