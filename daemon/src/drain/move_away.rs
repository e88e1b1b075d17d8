// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves one program or convoy of a drain to another node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::moves_of_drain::Moves;
use super::parking::BETTER_PARKED;
use super::{Drainer, convoys, losses};
use crate::base::turns::Turn;
use crate::migration::carry::outgoing;
use crate::migration::intent::Intent;
use crate::migration::other_users::SUDOERS;
use crate::migration::plan::capacity::NO_ROOM;
use crate::migration::plan::{Fate, add_note, listed};
use crate::migration::source::DryRun;
use crate::migration::split_files::{SPLIT_FILE, logs_on_nfs, must_reopen_temporary};
use crate::migration::state::ports::PORT_IN_USE;
use crate::migration::steps::Phase;
use crate::placement::About;
use crate::placement::one_node::{Mappers, OneNode};
use crate::placement::reports::{ToCaller, send_all, stays, stays_for, warns};
use crate::process::object::Object;
use crate::process::proc;
use crate::process::programs::Program;
use crate::process::stat::Stat;
use crate::this_node::blocking;
use crate::transport::messages::{Drained, Progress};

pub(super) fn no_other_node() -> Failure {
    Failure::Unavailable("no other node takes programs".to_owned())
}

/// The names of those processes that are alive. Blocks.
fn named(pids: Vec<u32>) -> BTreeMap<u32, String> {
    let name = |pid| Some((pid, Stat::of(pid).filter(|stat| stat.is_alive)?.comm));
    pids.into_iter().filter_map(name).collect()
}

/// Whether a move has failed because the target cannot bind a listening socket.
fn cannot_listen(failure: &Failure) -> bool {
    let errno = u64::from(libc::EADDRNOTAVAIL.unsigned_abs());
    matches!(failure, Failure::Refused(r) if r.reason == Reason::TargetRefused && r.detail == errno)
}

/// The code of a refusal that holds only as long as the program goes on without its move.
fn precaution(failure: &Failure) -> Option<&'static str> {
    [SPLIT_FILE, SUDOERS]
        .into_iter()
        .find(|code| failure.declined_as() == Some(code))
}

/// Refuses a move after which one of these logs on NFS would be open only on the drained node.
fn must_keep_logs(logs: &BTreeSet<String>, run: &DryRun) -> Result<(), Failure> {
    let mut lost = run.plan.losses();
    lost.retain(|object| matches!(object, Object::File(path) if logs.contains(path)));
    listed(&lost).map_or(Ok(()), |names| {
        let text = format!(
            "it would lose what it appends to {names}: a program that does not move with it writes there too, or {} cannot open that",
            run.target.node
        );
        Err(Failure::declined(SPLIT_FILE, text))
    })
}

/// The next attempt after a move for good has failed. It is better to lose listening unix sockets than the program. The last
/// attempt is an ordinary move.
pub(super) fn without_sockets(failed: About, failure: &Failure) -> Option<About> {
    let intent = match failed.intent.leaves_listeners {
        true => Intent::MIGRATE.asked_by(failed.user.is_admin),
        false => failed.intent,
    };
    (!failed.intent.forwards && cannot_listen(failure)).then_some(About {
        intent: Intent {
            leaves_listeners: true,
            is_last_chance: failed.intent.is_last_chance,
            ..intent
        },
        ..failed
    })
}

/// The other nodes, in the order in which a drain and its dry run try them for a program: the least loaded first, but those last
/// where it would lose more than it has to, or find other versions of what it has loaded.
struct Targets<'a> {
    drainer: &'a Drainer,
    moves: &'a Moves,
    program: &'a Program,
    untried: VecDeque<NodeId>,
    /// Those of other sites come only after all others.
    far: VecDeque<NodeId>,
    second_best: Vec<(About, DryRun)>,
    /// Why the nodes do not take it.
    refusals: BTreeSet<String>,
    /// Whether one of them lacks room for it.
    lacks_room: bool,
    /// Whether one of them has a port of it in use.
    lacks_port: bool,
    /// Why one of them would take it only as its last chance.
    precaution: Option<&'static str>,
}

impl<'a> Targets<'a> {
    fn new(drainer: &'a Drainer, moves: &'a Moves, program: &'a Program) -> Result<Self, Failure> {
        let ranked = drainer
            .placement
            .ranked_everywhere(None, Policy::default())?;
        let nodes = ranked.into_iter().map(|c| c.node);
        let (own, sites) = (drainer.node.own(), drainer.node.membership()?.sites());
        let (mut far, mut untried): (VecDeque<_>, VecDeque<_>) = nodes
            .filter(|node| *node != own)
            .partition(|node| sites.are_apart(own, *node));
        if drainer.is_only_gateway()? {
            far.clear();
        }
        let best = *untried.front().or(far.front()).ok_or_else(no_other_node)?;
        let best = moves.ledger().owners.host(program.uid, best);
        for nodes in [&mut untried, &mut far] {
            nodes.make_contiguous().sort_by_key(|node| *node != best);
        }
        if moves.user.is_admin {
            drainer.placement.chosen.note(best, moves.user.uid);
        }
        Ok(Self {
            drainer,
            moves,
            program,
            untried,
            far,
            second_best: Vec::new(),
            refusals: BTreeSet::new(),
            lacks_room: false,
            lacks_port: false,
            precaution: None,
        })
    }

    /// The next move to try, for which room is taken.
    async fn next(&mut self, about: About) -> Result<(About, DryRun), Failure> {
        // It may have made local files there.
        let host = self.moves.ledger().fetched_from.get(&about.pid).copied();
        self.untried
            .retain(|node| host.is_none_or(|host| host == *node));
        while let Some(node) = self.untried.pop_front() {
            match self.drainer.placement.dry_run(about, node).await {
                Ok(run) if run.plan.cost.may_be_improved || run.plan.cost.other_versions > 0 => {
                    self.second_best.push((about, run));
                }
                Ok(run) if self.take(&run) => return Ok((about, run)),
                Ok(_) => {}
                Err(f) => self.refused(f)?,
            }
        }
        self.second_best.sort_by_cached_key(|(about, run)| {
            (
                about.intent.leaves_listeners,
                run.plan.losses().len(),
                run.plan.cost.may_be_improved,
                run.plan.cost.other_versions,
            )
        });
        while !self.second_best.is_empty() {
            let (about, run) = self.second_best.remove(0);
            if self.take(&run) {
                return Ok((about, run));
            }
        }
        if !self.far.is_empty() {
            self.untried = std::mem::take(&mut self.far);
            return Box::pin(self.next(about)).await;
        }
        let text = Vec::from_iter(std::mem::take(&mut self.refusals)).join("; ");
        Err(match self.precaution {
            Some(code) => Failure::declined(code, text),
            None if self.lacks_room => Failure::declined(NO_ROOM, text),
            None if self.lacks_port => Failure::declined(PORT_IN_USE, text),
            None => Failure::Unavailable(text),
        })
    }

    fn take(&mut self, run: &DryRun) -> bool {
        let Moves {
            strict, dry_run, ..
        } = self.moves;
        let taken = match listed(&run.plan.losses()).filter(|_| *strict && !dry_run) {
            Some(names) => Err(Failure::Unavailable(format!("it would lose {names}"))),
            None => self.moves.take_room(self.program.uid, run),
        };
        taken.inspect_err(|f| self.note(f)).is_ok()
    }

    fn note(&mut self, refusal: &Failure) {
        self.lacks_room |= refusal.declined_as() == Some(NO_ROOM);
        self.lacks_port |= refusal.declined_as() == Some(PORT_IN_USE);
        self.precaution = self.precaution.or(precaution(refusal));
        self.refusals.insert(refusal.to_string());
    }

    /// Notes a refusal. Returns it if no other node need be asked.
    fn refused(&mut self, failure: Failure) -> Result<(), Failure> {
        self.note(&failure);
        match failure {
            Failure::NoProcess(_) => Err(failure),
            _ => Ok(()),
        }
    }

    /// A move has failed in spite of its dry run.
    fn failed(&mut self, about: About, run: DryRun, failure: Failure) -> Result<(), Failure> {
        self.moves
            .room
            .give_back(run.target.node, self.program.uid, run.target.fit.bytes);
        let again = without_sockets(about, &failure).filter(|_| !self.moves.strict);
        self.second_best.extend(again.map(|about| (about, run)));
        self.refused(failure)
    }
}

impl Drainer {
    /// Moves a program away, or says where it would go. Returns nothing for one that has ended before.
    pub(super) async fn drain_one(
        &self,
        moves: &Moves,
        program: Program,
        to: &ToCaller,
    ) -> Option<Drained> {
        self.drain_convoy(moves, vec![program], to).await.pop()
    }

    /// The same for programs that belong together.
    pub(super) async fn drain_convoy(
        &self,
        moves: &Moves,
        convoy: Vec<Program>,
        to: &ToCaller,
    ) -> Vec<Drained> {
        let was_tried = AtomicBool::new(false);
        let may_part = |f: &Failure| {
            // No dry run has named the losses of a convoy that fails only in its move. But a shutdown would end it.
            let is_foreseen = !was_tried.load(Ordering::Relaxed);
            // A client that went alone would find a stranger at the port of its server.
            (is_foreseen || moves.until.is_some())
                && !matches!(f.declined_as(), Some(PORT_IN_USE | BETTER_PARKED))
                && precaution(f).is_none()
        };
        let move_all = |all| self.move_unless_kept(moves, all, &was_tried, to);
        let reports = convoys::or_one_by_one(convoy, may_part, move_all).await;
        for report in &reports {
            moves.ledger().watch(report);
        }
        reports
    }

    /// Finds a node that would take a program, and keeps room there until its move.
    pub(super) async fn promise_target(
        &self,
        moves: &Moves,
        program: &Program,
        about: About,
    ) -> Result<NodeId, Failure> {
        let (_, run) = Targets::new(self, moves, program)?.next(about).await?;
        moves
            .promised()
            .insert(program.pid, (run.target.node, run.target.fit.bytes));
        Ok(run.target.node)
    }

    /// Checks whether another move may begin.
    pub(super) fn may_begin(&self, moves: &Moves) -> Result<(), Failure> {
        if moves
            .until
            .as_ref()
            .is_some_and(|until| until.left().is_zero())
        {
            return Err(Failure::Unavailable("no time was left for it".to_owned()));
        }
        self.must_be_cordoned()
    }

    /// Like [`Self::move_away`]. A [`precaution`] is dropped for programs that would otherwise end with this node.
    async fn move_unless_kept(
        &self,
        moves: &Moves,
        convoy: Vec<Program>,
        was_tried: &AtomicBool,
        to: &ToCaller,
    ) -> Result<Vec<Drained>, Failure> {
        let attempt = |is_last_chance| {
            Box::pin(self.move_away(moves, &convoy, is_last_chance, was_tried, to))
        };
        let moved = attempt(false).await;
        let is_at_stake = moves.goes_down && moved.as_ref().err().and_then(precaution).is_some();
        match is_at_stake && !self.would_be_parked(moves, &convoy).await {
            true => attempt(true).await,
            false => moved,
        }
    }

    /// Moves programs to the best other node, in one image. After an error, none has moved.
    async fn move_away(
        &self,
        moves: &Moves,
        convoy: &[Program],
        is_last_chance: bool,
        was_tried: &AtomicBool,
        to: &ToCaller,
    ) -> Result<Vec<Drained>, Failure> {
        // A user who only asks must not delay a drain.
        let turn = match moves.user.is_admin {
            true => Some(self.turns.take().await),
            false => None,
        };
        let end_turn = || turn.iter().for_each(Turn::end);
        // The next program can move while the memory of this one follows.
        let on_phase = |progress: Progress| {
            if progress.phase == Phase::Filling.name() {
                end_turn();
            }
        };
        let mut wanted = convoys::about(moves.user, convoy)?;
        wanted.intent.is_last_chance = is_last_chance;
        if !moves.dry_run {
            self.may_begin(moves)?;
        }
        let mappers = moves
            .mappers
            .get_or_try_init(|| blocking(Mappers::find))
            .await?;
        let look = |pid| {
            let family = proc::family(pid);
            (OneNode::of(&family), named(family))
        };
        let roots = wanted.companions.roots(wanted.pid);
        let seen = blocking(move || Vec::from_iter(roots.into_iter().map(look))).await?;
        let members = BTreeSet::from_iter(seen.iter().flat_map(|one| one.1.keys().copied()));
        let is_outsider = |pid: u32| {
            !members.contains(&pid) && (proc::is_alive(pid) || moves.ledger().has_moved(pid))
        };
        let look = move || {
            let pids = wanted.companions.moving(wanted.pid, false);
            if outgoing::is_possible(wanted.pid) {
                must_reopen_temporary(&pids)?;
            }
            Ok::<_, Failure>(logs_on_nfs(&pids))
        };
        let logs = match is_last_chance {
            true => BTreeSet::new(),
            false => blocking(look).await??,
        };
        let mut targets = Targets::new(self, moves, &convoy[0])?;
        let (run, mut moved) = loop {
            let (about, run) = targets.next(wanted).await?;
            if self.is_better_parked(moves, convoy, &run.plan).await {
                let (node, bytes) = (run.target.node, run.target.fit.bytes);
                moves.room.give_back(node, convoy[0].uid, bytes);
                let names = listed(&run.plan.losses()).unwrap_or_default();
                return Err(Failure::declined(
                    BETTER_PARKED,
                    format!("a move would lose {names}"),
                ));
            }
            let (node, staying) = (run.target.node, run.plan.losses());
            let stale = convoy
                .iter()
                .zip(&seen)
                .find_map(|(program, (one_node, _))| {
                    one_node.warning(
                        program.pid,
                        node,
                        &staying,
                        mappers,
                        moves.user,
                        is_outsider,
                    )
                });
            let stale = stale.filter(|_| !is_last_chance);
            let stale = stale.map_or(Ok(()), |text| Err(Failure::declined(SPLIT_FILE, text)));
            if let Err(f) = must_keep_logs(&logs, &run).and(stale) {
                targets.failed(about, run, f)?;
                continue;
            }
            if moves.dry_run {
                break (run, None);
            }
            was_tried.store(true, Ordering::Relaxed);
            let moved = self
                .placement
                .migrate(about, run.target.node, true, &on_phase);
            match moved.await {
                Ok(moved) => break (run, Some(moved)),
                Err(f) => targets.failed(about, run, f)?,
            }
        };
        end_turn();
        let mut reports = Vec::new();
        let node = run.target.node;
        let staying = run.plan.losses();
        for (program, (one_node, family)) in convoy.iter().zip(seen) {
            let pid = program.pid;
            let mut report = Drained {
                to: node.get().into(),
                ..stays(program.clone(), "")
            };
            let mut plan = run.plan.of_program(pid, pid == wanted.pid);
            let mut lost = plan.losses();
            moves
                .ledger()
                .owners
                .moves(program.uid, node, run.target.carried.as_ref());
            send_all(
                to,
                one_node
                    .warning(pid, node, &staying, mappers, moves.user, is_outsider)
                    .map(warns),
            )
            .await;
            let sharing = one_node.notes(node, &staying);
            if let Some(moved) = &mut moved {
                // The move and its target tell all other losses as they have happened.
                lost.retain(|object| {
                    matches!(
                        object,
                        Object::WorkingDirectory(_) | Object::OpenDirectory(_)
                    )
                });
                lost.extend(moved.files_left.drain(..).map(Object::Other));
                report.stopped_us = moved.committed_us;
                report.note = std::mem::take(&mut moved.note);
                sharing
                    .iter()
                    .for_each(|more| add_note(&mut report.note, more));
                if moves.until.is_none() {
                    self.note_unit(program, node, &mut report.note).await;
                }
                let done = self
                    .after_move(moves, program, report, (lost, family), to)
                    .await;
                reports.push(done.unwrap_or_else(|f| stays_for(program.clone(), &f)));
                continue;
            }
            // A listening socket that the target cannot bind has the same name as its connections.
            if !run.plan.cost.may_be_improved {
                moves.ledger().attached.discount(&program.comm, &mut lost);
            }
            lost.retain(|object| Some(object) != moves.ledger().asking.as_ref());
            let warning = moves.ledger().loss(pid, &program.comm, "may lose", &lost);
            send_all(to, warning).await;
            plan.items
                .retain(|item| item.fate != Fate::Lost || lost.contains(&item.object));
            plan.about("locks")
                .tell(Fate::Changed, "its locks and shared mappings", sharing);
            if pid == wanted.pid {
                report.memory_bytes = run.target.fit.bytes;
            }
            report.note = plan.note();
            report.plan = plan.encode();
            self.note_unit(program, node, &mut report.note).await;
            reports.push(report);
        }
        Ok(reports)
    }

    /// Warns of what a program loses, and detaches it unless it is a service.
    async fn after_move(
        &self,
        moves: &Moves,
        program: &Program,
        report: Drained,
        (lost, mut family): (BTreeSet<Object>, BTreeMap<u32, String>),
        to: &ToCaller,
    ) -> Result<Drained, Failure> {
        let pid = program.pid;
        // It may have started others until it was stopped.
        for (member, comm) in blocking(move || named(proc::family(pid))).await? {
            family.entry(member).or_insert(comm);
        }
        moves.ledger().watch_members(pid, family.clone());
        // Before the detach, at which a shell may lose its terminal and exit.
        let Ok(warning) = losses::of_moved(self, moves, (pid, &program.comm), lost).await else {
            // The last steps of the drain detach its children, and find out how it has ended.
            return Ok(report);
        };
        send_all(to, warning).await;
        moves.ledger().watch(&report);
        // A service may have several programs, and is detached as a whole.
        if program.service.is_none() {
            let _turn = self.turns.take().await;
            let own = family
                .into_keys()
                .filter(|pid| self.node.own().allocates(*pid));
            self.detach(&own.collect::<Vec<_>>()).await?;
        }
        Ok(report)
    }
}
