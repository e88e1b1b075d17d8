// SPDX-License-Identifier: MIT OR Apache-2.0

//! Migrations at their source node. Carries out the decisions of [`crate::migration::steps`].

mod files;
mod limits;
mod luggage;
mod memory;
mod pause;
mod rehearsal;
mod report;
mod stored;
mod under_way;

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{Attr, Device, FileId, Reason, Report, STATE_AWAY, STATE_GUEST};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use unum_api::failure::{Failure, Refusal};

use self::files::mapped_files;
use self::pause::Paused;
use self::rehearsal::must_be_same;
use self::report::{Took, micros, migrated};
use self::under_way::UnderWay;
use crate::migration::bindings;
use crate::migration::carry::Scope;
use crate::migration::carry::outgoing::Luggage;
use crate::migration::cgroup_filters;
use crate::migration::companions::Companions;
use crate::migration::directories;
use crate::migration::file_hashes::FileHashes;
use crate::migration::harmless::Unasked;
use crate::migration::plan::add_note;
use crate::migration::plan::capacity::no_room;
use crate::migration::plan::ports::Ports;
use crate::migration::plan::survey::Survey;
use crate::migration::progress::Sizes;
use crate::migration::shared_mounts;
use crate::migration::steps::{Input, Migration, Output, Phase, Place};
use crate::migration::{members, network, other_users, sessions};
use crate::migration::{tree_user, units};
use crate::module::{self, Kmod, failure};
use crate::process::clocks;
use crate::process::proc::{self, Mark};
use crate::this_node::blocking;
use crate::transport::liveness::State;
use crate::transport::messages::plan::Fit;
use crate::transport::messages::{
    self, Answer, Cancel, Migrated, Prepare, Prepared, Progress, Request,
};
use crate::transport::peer::Peer;

/// Longest wait for the target to prepare. It may have to read large files first.
const PREPARE_IN: Duration = Duration::from_secs(90);
/// Longest wait for the end of a small move. It takes longer only if a message was lost.
const MOVE_IN: Duration = Duration::from_secs(120);
/// Pause between questions to the module after a timeout.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Longest wait for a link to a target that is up. The link may be about to be replaced for new keys.
const LINK_IN: Duration = Duration::from_secs(5);
/// Pause before the module is asked again whether it has the link.
const LINK_PAUSE: Duration = Duration::from_millis(50);
/// Time for which the source tries to tell the target that a migration is cancelled. After that, the target gives up by
/// itself.
const CANCEL_IN: Duration = Duration::from_secs(180);
/// Longest wait for the target to confirm the cancellation.
const CANCEL_AGAIN: Duration = Duration::from_secs(10);
/// Pause before the target is told again.
const CANCEL_PAUSE: Duration = Duration::from_secs(1);

/// Called with each phase of a migration, and again and again while it waits for memory.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Send + Sync);

/// A request to move a process.
#[derive(Clone, Copy, Debug)]
pub struct Order {
    /// Number of the process.
    pub pid: u32,
    /// The programs that move with it.
    pub companions: Companions,
    /// The home node of the process.
    pub home: NodeId,
    /// This node, which is the source.
    pub from: NodeId,
    /// The target node.
    pub to: NodeId,
    /// The kernel series on which the program was started, as in [`ssi::proto::uapi::ProcRecord::series`].
    pub series: u32,
    /// Whether the process may leave its home node although it has children there.
    pub leave_children: bool,
    /// Whether the process leaves this node for good, and takes its listening unix sockets along.
    pub for_good: bool,
    /// Which local files of its user go along.
    pub files: Option<Scope>,
    /// Whether the target could not bind these sockets in an earlier attempt.
    pub could_not_listen: bool,
    /// The user who requested the migration, if the limit per user applies.
    pub limited: Option<u32>,
    /// Whether the request ends only when all memory has reached the target.
    pub wait: bool,
    /// What kind of job it is, if nobody has asked for its move.
    pub unasked: Option<Unasked>,
    /// Whether the target is at another site.
    pub is_far: bool,
}

impl Order {
    /// How the module is to move the process.
    fn manner(self) -> Vec<Attr> {
        let children = self.leave_children.then_some(Attr::LeaveChildren);
        let for_good = self.for_good.then_some(Attr::ForGood);
        let files = self.files.map(|_| Attr::TakesFiles);
        let start = (self.unasked == Some(Unasked::Start)).then_some(Attr::Unstarted);
        [children, for_good, files, start]
            .into_iter()
            .flatten()
            .collect()
    }

    /// The processes that move: the process itself, its companions, and their descendants unless they stay. Blocks.
    fn find_processes(self) -> Vec<u32> {
        self.companions.moving(self.pid, self.leave_children)
    }

    async fn processes(self) -> Vec<u32> {
        let found = spawn_blocking(move || self.find_processes()).await;
        found.unwrap_or_else(|_| vec![self.pid])
    }
}

/// What source and target have in common.
#[derive(Debug, Default)]
struct AtTarget {
    /// Mapped files with the same contents.
    files: Vec<FileId>,
    /// File systems that are mounted in the same places.
    devices: Vec<Device>,
    /// Whether the target has the memory that nodes share.
    common_shm: bool,
    /// Open files that it cannot open or bind.
    forwarded: Vec<FileId>,
    /// Whether more is prepared there while the processes stand still.
    pauses: bool,
    /// What is different there, for people.
    notes: Vec<String>,
}

/// What a family has around it on this node.
#[derive(Debug, Default)]
struct Surroundings {
    /// The shared file systems that it uses.
    mounts: Vec<(Device, messages::Mount)>,
    session: Option<messages::Session>,
    /// Its own address.
    address: Option<Ipv4Addr>,
    survey: Survey,
    ports: Ports,
    /// The local files that go along.
    luggage: Option<Arc<Luggage>>,
}

impl Surroundings {
    /// Blocks, for long if a file server does not answer.
    fn of(pids: &[u32], for_good: bool) -> Self {
        let mounts = shared_mounts::used_by(pids);
        Self {
            survey: Survey::of(pids, &mounts, for_good),
            mounts,
            ports: Ports::of(if for_good { pids } else { &[] }),
            session: sessions::of(pids),
            luggage: None,
            address: pids.first().and_then(|pid| network::address_of(*pid)),
        }
    }

    fn bindings(&self) -> &[u8] {
        self.session
            .as_ref()
            .map_or(&[], |session| &session.bindings)
    }

    /// Checks the answer of the target.
    fn judge(&self, target: &Peer, answer: &Prepared) -> Result<Fit, Failure> {
        let needs = &self.survey.needs;
        let fit = answer
            .fit
            .as_deref()
            .cloned()
            .ok_or_else(|| Failure::unreachable(target.node))?;
        limits::must_be_known(&needs.cgroups, &fit)?;
        if fit.bytes > fit.machine_room {
            return Err(no_room(target.node, fit.bytes, fit.machine_room, None));
        }
        self.survey
            .must_find(target.node, &self.mounts, &answer.mounted, &fit)?;
        Ok(fit)
    }
}

/// The migrations that leave this node.
#[derive(Debug)]
pub struct OutgoingMigrations {
    module: Kmod,
    file_hashes: Arc<FileHashes>,
    pub(crate) under_way: UnderWay,
    pub(crate) sizes: Sizes,
}

impl OutgoingMigrations {
    /// Creates an empty table.
    pub fn new(module: Kmod, file_hashes: Arc<FileHashes>) -> Self {
        Self {
            module,
            file_hashes,
            under_way: UnderWay::default(),
            sizes: Sizes::default(),
        }
    }

    /// Handles the module's report that a move has succeeded or failed.
    pub fn moved(&self, token: u64, outcome: Result<Report, Refusal>) {
        self.under_way.tell(token, Input::Moved(outcome));
    }

    /// Handles the module's report that the processes of a move stand still.
    pub fn paused(&self, token: u64) {
        self.under_way.tell(token, Input::Paused);
    }

    /// Handles the module's report that all memory has reached the target.
    pub fn filled(&self, token: u64, report: Report) {
        self.under_way.tell(token, Input::Filled(report));
    }

    /// Handles the loss of events of the module: each migration has to check its state.
    pub fn doubt(&self) {
        self.under_way.tell_all(&Input::Doubt(false));
    }

    /// Moves a process that runs here. It is not moved if it is no longer the process that was `seen` when the
    /// migration was requested.
    ///
    /// # Errors
    /// Returns the reason if the process did not move, or says that the outcome is unknown.
    pub async fn migrate(
        &self,
        order: Order,
        seen: Mark,
        target: &Peer,
        progress: OnProgress<'_>,
    ) -> Result<Migrated, Failure> {
        let start = Instant::now();
        let mut migration = Migration::new(order.wait);
        let mut departure = self.under_way.begin(order.limited)?;
        progress(migration.phase().into());
        self.wait_whole(order, progress).await;
        let pids = order.processes().await;
        self.under_way.note_target(departure.token, &pids, order.to);
        let cgroups = order.movable_cgroups().await?;
        let _claim = units::leave(pids, order.limited.is_none()).await?;
        let mut turn = self.under_way.turn(order.limited).await;
        let (ids, files, mut around) = self.survey(order).await?;
        around.survey.needs.cgroups = cgroups;
        around.survey.needs.memory_first = order.is_far;
        let needs = &around.survey.needs;
        let bytes = needs.private_bytes.saturating_add(needs.shared_bytes);
        let _size = self.sizes.expect(order.pid, bytes);
        around.pack(order, departure.token, target, false).await?;
        let mut took = Took {
            digest_us: micros(start),
            ..Took::default()
        };
        let mut moving = start;
        let mut known = AtTarget::default();
        let mut files = Some(files);
        let (mut deadline, mut has_moved) = (None, false);

        let mut todo = VecDeque::from(migration.step(Input::Read));
        loop {
            let input = match todo.pop_front() {
                None if has_moved => {
                    let input = self
                        .wait_filled(order, &mut departure, bytes, progress)
                        .await;
                    took.filled_us = micros(moving);
                    input
                }
                None => {
                    let at = *deadline.get_or_insert_with(|| Instant::now() + MOVE_IN);
                    match tokio::time::timeout_at(at, departure.inputs.recv()).await {
                        Ok(Some(input)) => {
                            if matches!(input, Input::Filled(_)) {
                                took.filled_us = micros(moving);
                            }
                            input
                        }
                        Ok(None) | Err(_) => {
                            deadline = Some(Instant::now() + LOOK_EVERY);
                            Input::Doubt(true)
                        }
                    }
                }
                Some(Output::Prepare) => {
                    let input = self
                        .prepare(
                            order,
                            departure.token,
                            files.take().unwrap_or_default(),
                            target,
                            (&ids, &mut around, &seen),
                        )
                        .await;
                    took.prepare_us = micros(start).saturating_sub(took.digest_us);
                    match input {
                        Ok(same) => {
                            let (files, token) = (ids.len(), departure.token);
                            tracing::debug!(
                                pid = order.pid,
                                token,
                                files,
                                equal = same.files.len()
                            );
                            known = same;
                            Input::Prepared(Ok(()))
                        }
                        Err(input) => input,
                    }
                }
                // Reading files and waiting for memory took some time, so the process may be another one by now.
                Some(Output::Move) => match seen.check(order.pid) {
                    Err(failure) => Input::Begun(Err(failure)),
                    Ok(()) if bindings::encoded(order.pid) != around.bindings() => Input::Begun(
                        Err(bindings::refused("its bindings have changed meanwhile")),
                    ),
                    Ok(()) => {
                        moving = Instant::now();
                        deadline = Some(moving + MOVE_IN + around.survey.needs.extra_time());
                        self.begin_move(order, departure.token, &known, target)
                            .await
                    }
                },
                Some(Output::Work) => {
                    let paused = Paused {
                        order,
                        token: departure.token,
                        around: &around,
                    };
                    Input::Worked(paused.finish(&self.module).await)
                }
                Some(Output::Look) => Input::Found(self.look(order).await),
                Some(Output::Cancel) => {
                    cancel(target, departure.token).await;
                    continue;
                }
                Some(Output::Progress(phase)) => {
                    if phase == Phase::Filling {
                        // The process runs again, so another migration may start.
                        turn.take();
                        has_moved = true;
                        around.commit().await;
                    }
                    progress(phase.into());
                    continue;
                }
                Some(Output::Done(report)) => {
                    if !has_moved {
                        around.commit().await;
                    }
                    let files_left = around.carried().losses;
                    let mut moved = migrated(order, took, &report, around.ports).await;
                    moved.files_left.extend(files_left);
                    for note in known
                        .notes
                        .into_iter()
                        .chain(order.files.and_then(Scope::note))
                    {
                        add_note(&mut moved.note, &note);
                    }
                    return Ok(moved);
                }
                Some(Output::Fail(failure)) => {
                    if !has_moved {
                        self.unpack(order, &around).await;
                    }
                    return Err(failure);
                }
            };
            todo.extend(migration.step(input));
        }
    }

    /// The mapped files of the processes that move, and what else they use.
    async fn survey(
        &self,
        order: Order,
    ) -> Result<(Vec<FileId>, Vec<messages::File>, Surroundings), Failure> {
        let pids = order.processes().await;
        let filters = cgroup_filters::needed_by(pids.clone()).await?;
        let files = mapped_files(&self.file_hashes, pids.clone(), order.for_good);
        let (ids, files) = files.await.ok_or_else(busy)?;
        let around = self
            .file_hashes
            .job(move |_| Surroundings::of(&pids, order.for_good));
        // Without them, it would see other directories at the target than its session has.
        let mut around = around.await.ok_or_else(busy)?;
        if order.unasked.is_some() && !around.bindings().is_empty() {
            return Err(bindings::refused("it has bindings"));
        }
        if order.to != order.home {
            around.survey.needs.filters = filters;
        }
        Ok((ids, files, around))
    }

    /// What the target is asked, in a move and in its rehearsal.
    async fn request(
        order: Order,
        token: u64,
        files: Vec<messages::File>,
        around: &Surroundings,
        seen: &Mark,
        is_parked: bool,
    ) -> Result<Prepare, Failure> {
        let user = blocking(move || tree_user::of(order.pid)).await?;
        let user = user.ok_or(Failure::NoProcess(order.pid))?;
        let pids = order.processes().await;
        let (owner, others) =
            members::owner(pids.clone(), order.limited.is_none(), is_parked).await?;
        let mut needs = Box::new(around.survey.needs.clone());
        needs.others = match order.for_good {
            true => other_users::with_logins(others, pids.clone(), is_parked).await?,
            false => others,
        };
        needs.ports = around.ports.wanted(order.to == order.home);
        let dirs = spawn_blocking(move || directories::working(&other_users::without(&pids))).await;
        let mut dirs = dirs.unwrap_or_default();
        around.omit_carried(&mut dirs);
        let (mut session, mut companions) = (around.session.clone(), Vec::new());
        if !order.companions.is_empty() {
            // Each program keeps its own session.
            let look = move || {
                (
                    sessions::of(&proc::family(order.pid)),
                    order.companions.describe(order.pid),
                )
            };
            (session, companions) = spawn_blocking(look).await.map_err(|_| busy())?;
        }
        // The clocks are read last: the clocks that the process sees at the target lag by the time that the request
        // takes.
        let clocks = clocks::of(order.pid);
        Ok(Prepare {
            token,
            pid: order.pid,
            home: order.home.get().into(),
            comm: proc::comm(order.pid),
            files,
            dirs,
            monotonic_ns: clocks.monotonic_ns,
            boottime_ns: clocks.boottime_ns,
            uids: seen.acts_as.clone(),
            fsuid: user.uid,
            fsgid: user.gid,
            groups: user.groups,
            series: order.series,
            owner: Some(Box::new(owner.into())),
            mounts: around.mounts.iter().map(|m| m.1.clone()).collect(),
            session: session.map(Box::new),
            companions,
            address: around.address.map(Into::into),
            needs: Some(needs),
        })
    }

    /// Asks the target to prepare for the process. Returns what it has, too.
    async fn prepare(
        &self,
        order: Order,
        token: u64,
        files: Vec<messages::File>,
        target: &Peer,
        (ids, around, seen): (&[FileId], &mut Surroundings, &Mark),
    ) -> Result<AtTarget, Input> {
        let refused = |f| Input::Prepared(Err(f));
        let compared = order.unasked.map(|_| files.clone());
        let mut request = Self::request(order, token, files, around, seen, false)
            .await
            .map_err(refused)?;
        if !target.knows_openers() {
            tree_user::guard_older_module(&mut request);
        }
        match target.ask_once(Request::Prepare(request), PREPARE_IN).await {
            Ok(Answer::Prepared(p)) if p.equal.len() == ids.len() => {
                let same = compared.map_or(Ok(()), |files| must_be_same(order.to, ids, &files, &p));
                let fit = same.and_then(|()| around.judge(target, &p));
                if fit.is_err() {
                    cancel(target, token).await;
                }
                let fit = fit.map_err(refused)?;
                around.ports.place(&fit);
                let mut forwarded = around.survey.forwarded(&fit, order.could_not_listen);
                // Other jobs may append to them, and their user may follow them.
                if order.unasked.is_some() && order.from == order.home {
                    forwarded.extend(&around.survey.outputs);
                }
                let files = ids.iter().zip(p.equal);
                Ok(AtTarget {
                    files: files.filter(|f| f.1).map(|f| *f.0).collect(),
                    // An earlier release does not answer this.
                    devices: shared_mounts::with_imports(
                        shared_mounts::common(&around.mounts, &p.mounted),
                        order.pid,
                    ),
                    pauses: pause::is_needed(order, around),
                    common_shm: p.common_shm && order.unasked.is_none(),
                    forwarded,
                    notes: around.survey.notes(order.to, &fit),
                })
            }
            Err(f @ (Failure::Refused(_) | Failure::Declined { .. })) => Err(refused(f)),
            _ => Err(Input::NotPrepared),
        }
    }

    async fn begin_move(&self, order: Order, token: u64, known: &AtTarget, target: &Peer) -> Input {
        let until = Instant::now() + LINK_IN;
        loop {
            let (files, devices) = ((&known.files[..], &known.forwarded[..]), &known.devices);
            let (pid, to, mut manner) = (order.pid, order.to, order.manner());
            manner.extend(known.common_shm.then_some(Attr::CommonShm));
            manner.extend(known.pauses.then_some(Attr::Pause));
            let begun =
                self.module
                    .migrate((pid, &order.companions), to, token, files, devices, &manner);
            match begun.await {
                Ok(()) => return Input::Begun(Ok(())),
                Err(module::Error::Timeout(_)) => return Input::Doubt(false),
                Err(module::Error::Refused(r))
                    if r.reason == Reason::NoLink
                        && target.state() == State::Up
                        && Instant::now() < until =>
                {
                    tokio::time::sleep(LINK_PAUSE).await;
                }
                Err(e) => return Input::Begun(Err(failure(order.pid, e))),
            }
        }
    }

    async fn look(&self, order: Order) -> Place {
        let Ok(record) = self.module.process(order.pid).await else {
            return Place::Unknown;
        };
        match record.map(|r| (r.state.get(), r.node.get())) {
            Some((STATE_AWAY, node)) if node == order.to.get() => Place::There,
            Some((STATE_AWAY | STATE_GUEST, _)) => Place::Here,
            Some(_) => Place::Moving,
            None if proc::exists(order.pid) => Place::Here,
            // No record of a guest remains on the node that it left.
            None => Place::There,
        }
    }
}

/// Tells the target that a migration is cancelled, and repeats that until the target confirms it.
async fn cancel(target: &Peer, token: u64) {
    let cancel = move || Request::Cancel(Cancel { token });
    // The first message is sent before this function returns. So it precedes later requests, such as a second attempt
    // of the same migration.
    let first = target.ask(cancel()).await;
    let target = target.clone();
    tokio::spawn(async move {
        let until = Instant::now() + CANCEL_IN;
        let mut taken = match first {
            Ok(mut answers) => matches!(
                tokio::time::timeout(CANCEL_AGAIN, answers.recv()).await,
                Ok(Some(_))
            ),
            Err(_) => false,
        };
        while !taken && Instant::now() < until {
            tokio::time::sleep(CANCEL_PAUSE).await;
            taken = target.ask_once(cancel(), CANCEL_AGAIN).await.is_ok();
        }
    });
}

fn busy() -> Failure {
    Failure::Unavailable("the files of other processes are still being read".to_owned())
}
