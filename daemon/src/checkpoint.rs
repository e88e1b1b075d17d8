// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves whose target is a disk: programs that are suspended, parked, checkpointed and protected. All of it also works on a machine
//! that is in no cluster.

mod admit;
mod ahead;
mod archive;
mod connections;
mod dead;
mod edge;
mod error;
mod expiry;
mod fetch;
mod files;
mod format;
mod frames;
mod frozen;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod hangup;
pub(crate) mod hooks;
mod ids;
mod openers;
mod order;
mod page_file;
mod pages;
mod park;
mod play;
mod probation;
mod proof;
mod protect;
mod reader;
mod record;
mod records;
mod requests;
mod restart;
mod resumable;
mod rewrite;
mod store;
mod take;
#[cfg(test)]
mod tests;
mod units;
mod vet;
mod watches;
mod write_back;
mod writer;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ssi::proto::id::NodeId;

pub(crate) use self::admit::bounds_of;
pub use self::connections::shut_gate_at_boot;
use self::error::{Result, declined, unavailable};
pub(crate) use self::ids::reserve_at_start;
pub(crate) use self::park::ahead::WrittenAhead;
pub(crate) use self::park::roster::Roster;
pub use self::restart::outdated::outdate_after_end;
use self::store::Store;
pub(crate) use self::units::ordering::arm_parker;
use crate::base::audit::{Audit, DONE, Event};
use crate::base::config::Config;
use crate::base::machine;
use crate::base::priority::inherited;
use crate::base::quota::{Permit, Quota};
use crate::base::user::User;
use crate::migration::source::OutgoingMigrations;
use crate::migration::target::IncomingMigrations;
use crate::module::Kmod;
use crate::process::proc;
use crate::this_node::ThisNode;
use crate::transport::messages::checkpoint::Head;

/// How many images one user, and all users, can have in work at a time.
const MAX_AT_ONCE: (usize, usize) = (16, 128);
/// How long the start of the daemon waits for the disk of the store.
const STORE_IN: Duration = Duration::from_secs(20);

/// What images need of their machine.
#[derive(Debug)]
pub(crate) struct Machine {
    pub own: NodeId,
    pub module: Kmod,
    pub audit: Arc<Audit>,
    pub outgoing: Arc<OutgoingMigrations>,
    pub incoming: Arc<IncomingMigrations>,
    /// If it is in a cluster.
    pub node: Option<Arc<ThisNode>>,
}

/// The images of this machine.
#[derive(Debug)]
pub(crate) struct Images {
    pub(crate) here: Machine,
    store: Arc<Store>,
    /// The directory with the units of systemd.
    units: std::path::PathBuf,
    boot: String,
    at_once: Quota<u32>,
    ids: ids::Ids,
    guard: protect::Guard,
    moves: edge::Moves,
    appenders: Arc<files::appenders::Appenders>,
    started_ms: u64,
    discards: expiry::Discards,
    probation: probation::Probation,
    proof: proof::Proof,
    write_back: write_back::WriteBack,
    restores: park::temporary::Restores,
    parks: park::Parks,
    barrier: park::barrier::Barrier,
    ahead: ahead::Registry,
    fills: play::lazy::Queue,
    held: hangup::Held,
    reloads: units::reloads::Reloads,
    is_shutting_down: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The work on an image is mostly that on files, so it has a thread of its own. That is none of the runtime's pool, for which the
/// work waits: hundreds of images would leave no thread there to go on.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (runtime, work) = (tokio::runtime::Handle::current(), inherited(work));
    let (sender, done) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || {
        let _entered = runtime.enter();
        drop(sender.send(work()));
    });
    thread.map_err(|e| unavailable(format!("no thread can be started: {e}")))?;
    done.await.map_err(|e| unavailable(e.to_string()))?
}

/// Waits on such a thread.
fn wait<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Handle::current().block_on(work)
}

impl Images {
    pub(crate) fn new(here: Machine, config: &Config) -> Arc<Self> {
        let this = Arc::new(Self {
            here,
            store: Store::of_machine(config),
            units: config.units.clone(),
            boot: machine::boot_id().unwrap_or_default(),
            at_once: Quota::new(MAX_AT_ONCE.0, MAX_AT_ONCE.1),
            ids: ids::Ids::default(),
            guard: protect::Guard::default(),
            moves: edge::Moves::default(),
            appenders: files::appenders::Appenders::new(),
            started_ms: crate::base::clock::now_ms(),
            discards: expiry::Discards::default(),
            probation: probation::Probation::default(),
            proof: proof::Proof::new(config.socket.clone()),
            write_back: write_back::WriteBack::default(),
            restores: park::temporary::Restores::default(),
            parks: park::Parks::default(),
            barrier: park::barrier::Barrier::default(),
            ahead: ahead::Registry::default(),
            fills: play::lazy::Queue::default(),
            held: hangup::Held::default(),
            reloads: units::reloads::Reloads::default(),
            is_shutting_down: AtomicBool::new(false),
        });
        // At once, because even a look at the command line of such a program may wait for a page.
        this.continue_fills();
        this
    }

    /// Why no image can be written or read, if the store is not at its path.
    pub(crate) async fn missing_store(&self) -> Option<String> {
        let store = Arc::clone(&self.store);
        let found = on_thread(move || Ok(store.must_be_there()?)).await;
        found.err().map(|e| e.0.to_string())
    }

    /// Waits for a short time if the disk of the store is being mounted. Returns whether the store is there.
    async fn await_store(&self) -> bool {
        let store = Arc::clone(&self.store);
        let found = on_thread(move || Ok(store.await_mount(STORE_IN, true))).await;
        found.unwrap_or(false)
    }

    /// Takes the store over from the last daemon.
    async fn take_over(self: &Arc<Self>) {
        let this = Arc::clone(self);
        let _ = crate::this_node::blocking(move || {
            restart::unused::take_back(&this.store);
            connections::set_gate(&this.store);
            this.store.sweep();
            // The last daemon may have ended before the program, which has run on then.
            let frozen = frozen::take_marks();
            let has_run_on = |head: &Head| {
                head.boot == this.boot
                    && (frozen.contains(&head.id)
                        || proc::has_memory(head.pid) && proc::comm(head.pid) == head.comm)
            };
            expiry::keep_overtaken(&this.store, has_run_on);
            this.probation.take_over(&this.store);
            this.outdate(has_run_on);
            units::leave::unmute(&this.units, &this.store);
        })
        .await;
    }

    /// Resumes what is parked, and looks after protected programs for as long as the machine runs.
    pub(crate) async fn tend(self: Arc<Self>) {
        let is_late = !self.store.is_there();
        if !is_late {
            self.take_over().await;
        }
        let resume = async {
            if is_late {
                self.await_late_store().await;
                self.parks.is_recovered.store(false, SeqCst);
                self.take_over().await;
                self.parks.is_recovered.store(true, SeqCst);
                self.ids.changed.notify_one();
            }
            self.resume_after_boot().await;
        };
        self.parks.is_recovered.store(true, SeqCst);
        tokio::task::spawn_blocking(hooks::resume_interrupted);
        if self.store.settings.park_at_shutdown {
            units::ordering::start(self.units.clone());
        }
        tokio::join!(
            resume,
            self.tend_ids(),
            self.appenders.tend(&self.store),
            self.tend_expiry(),
            self.tend_protected(),
            self.tend_edge_guests()
        );
    }

    fn enter(&self, user: User) -> Result<Option<Permit<u32>>> {
        if !user.is_admin && self.is_shutting_down.load(SeqCst) {
            return Err(declined("image-busy", "this machine shuts down"));
        }
        let busy = || {
            declined(
                "image-busy",
                "too many images are being written or read: try again",
            )
        };
        (!user.is_admin)
            .then(|| self.at_once.enter(user.uid, false).ok_or_else(busy))
            .transpose()
    }

    fn record<T>(&self, uid: u32, action: &'static str, subject: &str, result: &Result<T>) {
        let outcome = result
            .as_ref()
            .map_or_else(|e| e.0.to_string(), |_| DONE.to_owned());
        tracing::info!(uid, subject, "{action}: {outcome}");
        self.here.audit.record(Event::Governed {
            uid,
            action,
            subject: subject.to_owned(),
            outcome,
        });
    }

    fn own(&self) -> u32 {
        self.here.own.get().into()
    }
}

fn random() -> Result<u64> {
    crate::base::random::number().ok_or_else(|| unavailable("no random numbers"))
}

fn new_id(pid: u32) -> Result<String> {
    Ok(format!("{pid}-{:08x}", random()? >> 32))
}
