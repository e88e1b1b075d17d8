// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves processes, and tells whether a process could move. Any node accepts the request; the node that runs the
//! process carries it out.

use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;
use unum_state::facts::Series;
use unum_state::health::INCOMPATIBLE;

use super::Placement;
use super::one_node::OneNode;
use crate::base::audit;
use crate::base::quota::Permit;
use crate::base::user::User;
use crate::membership::sites::loans;
use crate::migration::carry::counters::Counters;
use crate::migration::carry::{Scope, outgoing as carry};
use crate::migration::companions::Companions;
use crate::migration::harmless::Unasked;
use crate::migration::intent::Intent;
use crate::migration::members;
use crate::migration::plan::{Fate, Plan, add_note};
use crate::migration::route::{MAX_FORWARDS, Route, route};
use crate::migration::shared_mounts;
use crate::migration::source::{DryRun, OnProgress, Order};
use crate::migration::state::{Inventory, Selection, Stage};
use crate::module::failure;
use crate::process::object::Object;
use crate::process::proc::{self, Mark};
use crate::process::programs::is_person;
use crate::sites::{distance, edge};
use crate::this_node::{ASK_IN, blocking, outcome};
use crate::transport::liveness::State;
use crate::transport::messages::{self, Answer, Migrate, Migrated, Movable, Place, Request};
use crate::transport::peer::Peer;

/// How often a move is repeated that has met a loader between two of its calls.
const LOADER_RETRIES: u32 = 8;
/// Longest wait between two messages of the node that moves a process.
const MIGRATE_IN: Duration = Duration::from_secs(900);

/// Longest wait for the answer whether a process would move to a certain node. Both nodes may have to read its files.
pub(crate) const REHEARSE_IN: Duration = Duration::from_secs(50);

/// Pause before another try to ask the module for a user who has too many open questions.
const QUESTION_PAUSE: Duration = Duration::from_millis(50);

/// The process and the user of a request to move, or to tell whether a process could move.
#[derive(Clone, Copy, Debug)]
pub struct About {
    /// Number of the process.
    pub pid: u32,
    /// The programs that move with it. Only a drain and the way back name some, and other nodes are not told.
    pub companions: Companions,
    /// The user who asks.
    pub user: User,
    /// How often the request may still be forwarded.
    pub forwards_left: u32,
    /// Whether the process may leave its home node although it has children there.
    pub leave_children: bool,
    /// Other nodes are not told, and make an ordinary move.
    pub(crate) intent: Intent,
    /// The process that a capability names.
    pub birth: Option<messages::access::Birth>,
}

impl About {
    /// A request that was made on this node.
    pub fn new(pid: u32, user: User, leave_children: bool) -> Self {
        Self {
            pid,
            companions: Companions::NONE,
            user,
            forwards_left: MAX_FORWARDS,
            leave_children,
            intent: Intent::MIGRATE.asked_by(user.is_admin),
            birth: None,
        }
    }

    /// Converts the request for another node, which may forward it once less. `forwards_left` must not be 0; [`Placement::next`]
    /// checks that.
    pub(crate) fn pass_on(self, to: Option<NodeId>, wait: bool) -> Migrate {
        Migrate {
            pid: self.pid,
            to: to.map_or(0, |n| n.get().into()),
            uid: self.user.uid,
            is_admin: self.user.is_admin,
            forwards_left: self.forwards_left - 1,
            wait,
            leave_children: self.leave_children,
            birth: self.birth,
        }
    }

    /// Whether the process that has the PID on this node is the one that is asked for.
    pub(super) fn is_meant(self) -> bool {
        proc::exists(self.pid)
            && self
                .birth
                .is_none_or(|known| crate::process::birth::is_same(self.pid, known))
    }

    /// Checks that the user may move the process.
    pub(crate) fn must_be_permitted(self) -> Result<(), Failure> {
        if !self.is_meant() {
            return Err(Failure::NoProcess(self.pid));
        }
        if self.user.is_admin || proc::belongs_to(self.pid, self.user.uid) {
            Ok(())
        } else {
            Err(Failure::NotPermitted(self.pid))
        }
    }

    /// Converts a request that another node forwarded for `user`.
    pub(crate) fn passed_on(m: &Migrate, user: User) -> Self {
        Self {
            forwards_left: m.forwards_left.min(MAX_FORWARDS),
            birth: m.birth,
            ..Self::new(m.pid, user, m.leave_children)
        }
    }
}

impl Placement {
    pub(crate) async fn route(&self, pid: u32) -> Result<Route, Failure> {
        // It is from the time when this machine was alone.
        if NodeId::ALONE.allocates(pid)
            && self.node.own() != NodeId::ALONE
            && self.node.peer(NodeId::ALONE).is_none()
            && proc::exists(pid)
        {
            return Ok(Route::TooOld);
        }
        if !self.node.own().allocates(pid)
            && self
                .node
                .module
                .is_older(pid)
                .await
                .map_err(|e| failure(pid, e))?
        {
            return Ok(Route::TooOld);
        }
        let record = self.node.module.process(pid).await;
        let record = record.map_err(|e| failure(pid, e))?;
        let route = route(self.node.own(), pid, record.as_ref(), proc::exists);
        if !matches!(route, Route::Here)
            && let Ok(membership) = self.node.membership()
            && let Some(edge) = loans::holder(&membership.state(), pid)
        {
            return Ok(Route::Node(edge));
        }
        match route {
            // The process may do without its home.
            Route::Node(home) if !self.node.is_up(home) || self.node.is_edge(home) => {
                let all = self.node.list().await?.processes;
                let found = all
                    .iter()
                    .find(|p| p.pid == pid && p.place() == Place::Guest);
                let host = found.and_then(|p| messages::node(p.node));
                Ok(host.map_or(route, Route::Node))
            }
            route => Ok(route),
        }
    }

    /// The peer to which a request is forwarded.
    pub(crate) fn next(&self, about: About, node: NodeId) -> Result<Peer, Failure> {
        if about.forwards_left == 0 {
            return Err(Failure::Unavailable(format!(
                "process {} moves too often to be found",
                about.pid
            )));
        }
        // No such node exists, so no process can have this number.
        self.node.peer(node).ok_or(Failure::NoProcess(about.pid))
    }

    /// Moves a process, on whichever node it runs.
    ///
    /// # Errors
    /// Returns the reason if the process did not move, or says that the outcome is unknown.
    pub async fn migrate(
        &self,
        about: About,
        to: NodeId,
        wait: bool,
        progress: OnProgress<'_>,
    ) -> Result<Migrated, Failure> {
        match self.route(about.pid).await? {
            Route::Here => self.migrate_from_here(about, to, wait, progress).await,
            Route::Node(_) if !about.companions.is_empty() => {
                Err(Failure::refused(Reason::Moving, ""))
            }
            Route::Node(node) => {
                let peer = self.next(about, node)?;
                let request = about.pass_on(Some(to), wait);
                let mut answers = peer.ask(Request::Migrate(request)).await?;
                loop {
                    match tokio::time::timeout(MIGRATE_IN, answers.recv()).await {
                        Ok(Some(Answer::Progress(p))) => progress(p),
                        Ok(Some(Answer::Migrated(m))) => return Ok(m),
                        Ok(Some(Answer::Failed(f))) => return Err(f.into()),
                        _ => {
                            return Err(Failure::Unavailable(format!(
                                "lost contact with {node}; the move may still succeed"
                            )));
                        }
                    }
                }
            }
            Route::TooOld => Err(Failure::refused(Reason::TooOld, "")),
            Route::Nowhere => Err(Failure::NoProcess(about.pid)),
        }
    }

    async fn migrate_from_here(
        &self,
        about: About,
        to: NodeId,
        wait: bool,
        progress: OnProgress<'_>,
    ) -> Result<Migrated, Failure> {
        let result = self.move_from_here(about, to, wait, progress).await;
        for pid in about.companions.roots(about.pid) {
            self.node.audit.record(audit::Event::Migrate {
                pid,
                to: to.get(),
                uid: about.user.uid,
                outcome: outcome(&result, audit::MOVED),
            });
        }
        result
    }

    /// Selects the processes, and asks the module whether they have something that cannot move.
    async fn select(
        &self,
        about: About,
        to: Option<NodeId>,
        is_unstarted: bool,
    ) -> Result<Selection, Failure> {
        let About {
            pid,
            companions,
            intent,
            leave_children,
            ..
        } = about;
        let mut selection = Selection {
            leave_children,
            goes_home: to.is_some_and(|to| to.allocates(pid)),
            is_unstarted,
            ..Selection::new(pid, companions, intent, self.node.own())
        };
        let mut scope = intent.takes_files.then_some(Scope::All);
        if blocking(move || selection.must_follow_listener()).await? {
            (selection.intent, scope) = (intent.with_listener(), Some(Scope::Loaders));
        }
        selection.files = scope.filter(|_| carry::is_possible(pid));
        // A new job stands still anyway, so it loses nothing by a late refusal.
        if is_unstarted {
            return Ok(selection);
        }
        let devices = &shared_mounts::devices_of(pid);
        let who = (pid, &*companions, companions.omitted());
        let ask = |manner: Vec<_>| async move {
            self.node
                .module
                .why(who, to, &manner, devices)
                .await
                .map_err(|e| failure(pid, e))
        };
        let mut answer = ask(selection.manner()).await;
        if matches!(&answer, Err(Failure::Refused(r)) if r.reason == Reason::SharedMapping)
            && !intent.is_automatic()
            && selection.manner().is_empty()
            && carry::is_possible(pid)
            && !blocking(move || Counters::of(&proc::family(pid)))
                .await??
                .is_empty()
        {
            selection.files = Some(Scope::Counters);
            answer = ask(selection.manner()).await;
        }
        answer.map(|()| selection)
    }

    /// Checks what this node alone can tell about the move of a process that runs here.
    async fn order(
        &self,
        about: About,
        to: NodeId,
        wait: bool,
        unasked: Option<Unasked>,
    ) -> Result<(Order, Peer), Failure> {
        let pid = about.pid;
        let seen = Mark::now(pid).ok_or(Failure::NoProcess(pid))?;
        let target = self.may_go(about, to)?;
        // `ssictl run` moves itself, which needs only the right to run there. Drains need none.
        let is_exempt = || !about.intent.forwards || about.leave_children && proc::is_ssictl(pid);
        if unasked.is_none() && !to.allocates(pid) && !is_exempt() {
            crate::access::rules::on_node(&self.node, about.user, "move", to).await?;
        }
        let order = Order {
            selection: self
                .select(about, Some(to), unasked == Some(Unasked::Start))
                .await?,
            seen,
            home: NodeId::of_pid(pid).ok_or(Failure::NoProcess(pid))?,
            to,
            series: self.series(pid).await?,
            limited: (!about.user.is_admin).then_some(about.user.uid),
            wait,
            unasked,
            is_far: self
                .node
                .membership()?
                .sites()
                .are_apart(self.node.own(), to),
        };
        Ok((order, target))
    }

    /// Plans the move of a process that runs here.
    pub(crate) async fn dry_run(&self, about: About, to: NodeId) -> Result<DryRun, Failure> {
        let question = self.question(about).await?;
        let (order, target) = self.order(about, to, false, None).await?;
        drop(question);
        Box::pin(self.outgoing.dry_run(order, &target)).await
    }

    /// Moves a job that runs here and was found harmless. Waits for the memory of a running one.
    pub(crate) async fn move_unasked(
        &self,
        mut about: About,
        to: NodeId,
        how: Unasked,
        progress: OnProgress<'_>,
    ) -> Result<Migrated, Failure> {
        about.intent = Intent::BALANCE;
        let (order, target) = self
            .order(about, to, how != Unasked::Start, Some(how))
            .await?;
        Box::pin(self.outgoing.migrate(&order, &target, progress)).await
    }

    /// Adds to the note of a move what others cannot share with the program from now on. A lock on a forwarded file is where it was.
    pub(crate) async fn note_sharing(
        &self,
        found: &OneNode,
        about: About,
        to: NodeId,
        note: &mut String,
    ) {
        if !found.is_empty()
            && let Ok(ties) = Box::pin(self.ties(about)).await
        {
            let forwarded = ties
                .ties
                .iter()
                .map(|tie| Object::decode(&tie.name))
                .collect();
            found
                .notes(to, &forwarded)
                .iter()
                .for_each(|more| add_note(note, more));
        }
    }

    async fn move_from_here(
        &self,
        about: About,
        to: NodeId,
        wait: bool,
        progress: OnProgress<'_>,
    ) -> Result<Migrated, Failure> {
        let pid = about.pid;
        let (mut order, target) = self.order(about, to, wait, None).await?;
        let selection = order.selection;
        let user = proc::file_user(pid).filter(|user| about.intent.forwards && is_person(user.uid));
        // A drain looks at each program of a convoy by itself.
        let one_node = match about.intent.forwards {
            true => blocking(move || OneNode::of(&selection.processes())).await?,
            false => OneNode::default(),
        };
        let mut result = Box::pin(self.outgoing.migrate(&order, &target, progress)).await;
        for _ in 0..LOADER_RETRIES {
            let was_moving =
                matches!(&result, Err(Failure::Refused(r)) if r.reason == Reason::Moving);
            let has_loader =
                move || selection.intent.follows_listener || selection.must_follow_listener();
            if !was_moving || !blocking(has_loader).await? {
                break;
            }
            order = self.order(about, to, wait, None).await?.0;
            result = Box::pin(self.outgoing.migrate(&order, &target, progress)).await;
        }
        if let Ok(moved) = &mut result {
            if let Some(user) = user {
                moved.files_left = blocking(move || carry::staying(&user))
                    .await
                    .unwrap_or_default();
            }
            self.note_sharing(
                &one_node,
                About::new(pid, about.user, false),
                to,
                &mut moved.note,
            )
            .await;
        }
        match &result {
            Ok(m) => tracing::info!(pid, %to, downtime_us = m.committed_us, "process moved"),
            Err(f) => tracing::info!(pid, %to, "process not moved: {f}"),
        }
        result
    }

    /// Checks whether a process that runs here may move to `to`, as far as the daemon can tell without the module.
    fn may_go(&self, about: About, to: NodeId) -> Result<Peer, Failure> {
        about.must_be_permitted()?;
        if self.node.is_fenced() {
            return Err(Failure::refused(
                Reason::NoMajority,
                format!("{} is fenced off", self.node.own()),
            ));
        }
        if to == self.node.own() {
            return Err(Failure::refused(Reason::AlreadyThere, ""));
        }
        let target = self.node.peer(to);
        let target = target.ok_or_else(|| Failure::NoNode(to.to_string()))?;
        if target.is_edge {
            return Err(edge::refused(format!(
                "{to} is an edge node, which takes programs only by `ssictl migrate`"
            )));
        }
        if target.state() != State::Up {
            return Err(Failure::refused(
                Reason::NoLink,
                format!("{to} is {}", target.state_name()),
            ));
        }
        is_compatible(&target)?;
        Ok(target)
    }

    /// The kernel series on which a process of this node was started, as a number.
    async fn series(&self, pid: u32) -> Result<u32, Failure> {
        let record = self.node.module.process(pid).await;
        let record = record.map_err(|e| failure(pid, e))?;
        let here = || self.own_series().map_or(0, Series::number);
        Ok(record.map_or_else(here, |r| r.series.get()))
    }

    pub(super) fn own_series(&self) -> Option<Series> {
        Series::of(&self.node.net.facts().kernel)
    }

    /// Checks whether this node can run a process with this home node, whose program was started on this kernel series.
    pub(super) fn can_run(&self, home: Option<NodeId>, series: u32) -> Result<(), Failure> {
        if let (Some(had), Some(has)) = (Series::from_number(series), self.own_series())
            && has < had
        {
            let own = self.node.own();
            let text = format!("{own} runs Linux {has}, the program was started on {had}");
            return Err(Failure::refused(Reason::OlderKernel, text));
        }
        match home.and_then(|home| self.node.peer(home)) {
            Some(home) => is_compatible(&home),
            None => Ok(()),
        }
    }

    /// Waits until fewer questions of this user are open. The module may take a second to answer one, and has to answer
    /// others too.
    pub(super) async fn question(&self, about: About) -> Result<Permit<u32>, Failure> {
        let until = Instant::now() + ASK_IN;
        loop {
            if let Some(permit) = self.questions.enter(about.user.uid, false) {
                return Ok(permit);
            }
            if Instant::now() >= until {
                let text = "too many questions of this user are open".to_owned();
                return Err(Failure::Unavailable(text));
            }
            tokio::time::sleep(QUESTION_PAUSE).await;
        }
    }

    /// Checks whether a process would move. Returns the node that runs it.
    ///
    /// # Errors
    /// Returns the reason if it would not.
    pub async fn why(&self, about: About, to: Option<NodeId>) -> Result<NodeId, Failure> {
        let node = self.explain(about, to).await?.node;
        messages::node(node).ok_or_else(|| Failure::NoNode(node.to_string()))
    }

    /// The plan for a process that runs here. Without a target, it has only the kinds of state that are quick to survey.
    async fn plan(&self, about: About, to: Option<NodeId>) -> Result<Plan, Failure> {
        if let Some(to) = to {
            let DryRun {
                mut plan, target, ..
            } = self.dry_run(about, to).await?;
            let far = distance::note(&self.node, about.pid, to, target.fit.bytes).await;
            plan.about("site").tell(Fate::Changed, "its distance", far);
            // A capability does not show what a process has open.
            if about.birth.is_some() {
                plan.items
                    .retain(|item| item.note.is_some() || item.fate == Fate::Lost);
            }
            return Ok(plan);
        }
        about.must_be_permitted()?;
        let _question = self.question(about).await?;
        let selection = Selection {
            is_dry: true,
            ..self.select(about, None, false).await?
        };
        let inventory = Inventory::default().check(selection, Stage::Quick).await?;
        members::owner(
            blocking(move || selection.processes()).await?,
            about.user.is_admin,
            false,
        )
        .await?;
        inventory.plan(selection.intent, None)
    }

    /// Like [`Self::why`], and also returns the plan.
    pub(crate) async fn explain(
        &self,
        about: About,
        to: Option<NodeId>,
    ) -> Result<Movable, Failure> {
        match self.route(about.pid).await? {
            Route::Here => self.plan(about, to).await.map(|plan| Movable {
                node: self.node.own().get().into(),
                memory_bytes: 0,
                note: plan.note(),
                plan: plan.encode(),
            }),
            Route::Node(node) => {
                let peer = self.next(about, node)?;
                let request = about.pass_on(to, false);
                let within = to.map_or(ASK_IN, |_| REHEARSE_IN);
                match peer.ask_once(Request::Why(request), within).await? {
                    Answer::Movable(movable) => Ok(movable),
                    _ => Err(Failure::unreachable(node)),
                }
            }
            Route::TooOld => Err(Failure::refused(Reason::TooOld, "")),
            Route::Nowhere => Err(Failure::NoProcess(about.pid)),
        }
    }
}

/// Checks whether a node and this one can have links.
fn is_compatible(node: &Peer) -> Result<(), Failure> {
    let difference = node.difference();
    if difference.is_empty() {
        return Ok(());
    }
    let text = format!("{} is {INCOMPATIBLE}: {difference}", node.node);
    Err(Failure::refused(Reason::NoLink, text))
}
