// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drained service is a unit again on the node that runs it, if that has the same unit.
//!
//! Its home asks for that only when the deputies are gone, so that two managers never watch one process. It keeps its [`Hold`] as
//! long as that unit runs, also with new processes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, STATE_AWAY, STATE_GUEST};
use tokio::time::timeout;
use unum_api::failure::Failure;

use super::Drainer;
use crate::base::command;
use crate::migration::plan::add_note;
use crate::migration::units::{self, Claim, Entry};
use crate::migration::user_scope::{self, UserScope};
use crate::process::hold::Hold;
use crate::process::proc;
use crate::process::programs::Program;
use crate::process::service::Service;
use crate::process::unit_file::{Properties, UnitFile};
use crate::this_node::blocking;
use crate::transport::liveness::State;
use crate::transport::messages::units::{NOT_TAKEN, STOPPED, Step, Supervise};
use crate::transport::messages::{Answer, Done, Request};

/// Longest wait until a unit has taken a service, or those of one manager have in a drain.
pub(super) const TAKE_IN: Duration = Duration::from_secs(120);
/// Longest wait for other answers.
const ANSWER_IN: Duration = Duration::from_secs(20);

/// What has become of a service whose processes have ended.
pub(super) enum Fate {
    /// Another node has started it again, or does not say.
    MayRun,
    /// Its unit on another node has stopped.
    Stopped,
    /// No unit has had it, or its node is lost.
    Ended,
}

async fn with_unit<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    // A user can keep the output of his systemctl open.
    let done = timeout(TAKE_IN, blocking(work))
        .await
        .map_err(|_| late())??;
    done.map_err(|e| Failure::Unavailable(e.to_string()))
}

fn late() -> Failure {
    Failure::Unavailable("systemd does not answer".to_owned())
}

fn request(step: Step, service: &Service) -> Supervise {
    Supervise {
        step: step.into(),
        user: service.user,
        unit: service.unit().to_owned(),
        ..Supervise::default()
    }
}

fn hold_of(unit: &UnitFile) -> Option<Hold> {
    Hold::all(&unit.units)
        .into_iter()
        .find(|hold| hold.service == unit.service)
}

/// Checks whether a unit may take the processes in `scope`. Blocks.
fn admit(unit: &UnitFile, asked: &Supervise, scope: UserScope) -> io::Result<Properties> {
    let (shown, hash) = unit.examine()?;
    let runs_as = || match shown.get("User") {
        "" => Some(0),
        name => {
            let id = command::output(["10", "id", "-u", "--", name]).ok()?;
            String::from_utf8(id).ok()?.trim().parse().ok()
        }
    };
    let is_other = |hold: Hold| !hold.pids.is_empty() && hold.main != Some(asked.main);
    // A restart must not run more than the policy for guests has admitted.
    let is_same_user = match unit.service.user {
        Some(user) => user == scope.uid,
        None => scope.is_home || runs_as() == Some(scope.uid),
    };
    Err(io::Error::other(if !scope.is_home && hash != asked.hash {
        "the unit has other settings there"
    } else if shown.is_active() || hold_of(unit).is_some_and(is_other) {
        "the unit is in use there"
    } else if !is_same_user {
        "the unit starts as another user"
    } else {
        return Ok(shown);
    }))
}

impl Drainer {
    /// Gives units their own commands back, which the last run of the daemon had replaced when it ended.
    pub(super) fn settle_units(&self) {
        for entry in Entry::interrupted(&self.units) {
            tokio::spawn(async move {
                let service = entry.unit.service.clone();
                // Who keeps it for so long is changing the unit himself.
                let Ok(_claim) = Claim::new((vec![entry.main], Some(service.clone()))).await else {
                    return;
                };
                let settle = move || entry.settle(hold_of(&entry.unit).as_ref());
                if let Err(why) = with_unit(settle).await {
                    tracing::warn!("{service} may lack its own commands until a reboot: {why}");
                }
            });
        }
    }

    /// Answers the `home` of a service, which may be this node.
    pub(crate) async fn supervise(
        self: &Arc<Self>,
        home: NodeId,
        asked: Supervise,
    ) -> Result<Answer, Failure> {
        let unknown = || Failure::declined(NOT_TAKEN, "no such service".to_owned());
        let service = Service::new(asked.user, &asked.unit).ok_or_else(unknown)?;
        let unit = UnitFile::new(&self.units, &service);
        match asked.step() {
            Step::Check => {
                let scope = UserScope {
                    uid: asked.uid,
                    is_home: false,
                };
                with_unit(move || admit(&unit, &asked, scope)).await?;
            }
            Step::Take => self.take(home, unit, asked).await?,
            Step::Follow => {
                units::having_taken(&service, asked.main).ok_or_else(unknown)?;
                let runs = move || {
                    let runs =
                        unit.has_manager() && unit.show()?.is_active() || hold_of(&unit).is_some();
                    Ok((runs || !unit.is_shut_down()?).then_some(runs))
                };
                if !with_unit(runs).await?.ok_or_else(unknown)? {
                    return Err(Failure::declined(STOPPED, format!("{service} has stopped")));
                }
            }
        }
        Ok(Answer::Done(Done {}))
    }

    async fn take(
        self: &Arc<Self>,
        home: NodeId,
        unit: UnitFile,
        asked: Supervise,
    ) -> Result<(), Failure> {
        let (main, is_home) = (asked.main, home == self.node.own());
        let claim = Claim::new((asked.pids.clone(), Some(unit.service.clone()))).await?;
        let records = self.node.records().await?;
        let is_here = |pid: &u32| match records.iter().find(|r| r.pid.get() == *pid) {
            Some(r) => r.state.get() == STATE_GUEST && r.at_home.get() != HOME_DEPUTIES,
            None => is_home,
        };
        let mut pids = asked.pids.clone();
        pids.retain(|pid| home.allocates(*pid) && is_here(pid));
        let drainer = Arc::clone(self);
        with_unit(move || {
            let (_claim, cgroup) = (claim, proc::cgroup(main));
            if Service::of_cgroup(&cgroup).as_ref() == Some(&unit.service) {
                return Ok(());
            }
            let scope = proc::uids(main)
                .first()
                .map(|&uid| UserScope { uid, is_home });
            let scope = scope.filter(|scope| pids.contains(&main) && scope.includes(&cgroup));
            let scope = scope.ok_or_else(|| io::Error::other("its main process is not there"))?;
            let (shown, hold) = (admit(&unit, &asked, scope)?, hold_of(&unit));
            // A drain that has listed them as plain programs would not hold the unit.
            let is_wanted = || drainer.must_be_cordoned().is_err();
            Entry {
                unit,
                main,
                pids,
                scope,
            }
            .make(&shown, hold.as_ref(), is_wanted)
        })
        .await
    }

    /// The node that runs all processes of a held service, if they have no deputies, and it is not cordoned.
    pub(super) async fn place_of(&self, hold: &Hold) -> Option<NodeId> {
        let main = hold.main.filter(|main| hold.pids.contains(main))?;
        let mut nodes = BTreeSet::new();
        for &pid in &hold.pids {
            match self.node.module.process(pid).await.ok()? {
                Some(r) if r.state.get() != STATE_AWAY || r.at_home.get() == HOME_DEPUTIES => {
                    return None;
                }
                Some(r) => nodes.insert(NodeId::new(r.node.get())?),
                None if user_scope::is_for_returned(&proc::cgroup(pid)) => {
                    nodes.insert(self.node.own())
                }
                None if pid == main => return None,
                None => continue,
            };
        }
        let state = self.node.membership().ok()?.state();
        let is_open = |node: &NodeId| state.nodes.get(node).is_some_and(|n| !n.cordoned);
        nodes
            .pop_first()
            .filter(|node| nodes.is_empty() && is_open(node))
    }

    /// Sends a request with the hash of the unit on this node.
    async fn ask_about(
        &self,
        service: &Service,
        node: NodeId,
        asked: Supervise,
    ) -> Result<Answer, Failure> {
        let unit = UnitFile::new(&self.units, service);
        let (shown, hash) = with_unit(move || unit.examine()).await?;
        if asked.step() == Step::Check && shown.get("MainPID") == "0" {
            return Err(Failure::Unavailable(
                "the unit has no main process".to_owned(),
            ));
        }
        let peer = self
            .node
            .peer(node)
            .ok_or_else(|| Failure::unreachable(node))?;
        peer.ask_once(Request::Supervise(Supervise { hash, ..asked }), TAKE_IN)
            .await
    }

    /// Has the unit on `node` take the processes of a held service.
    pub(super) async fn offer(
        self: &Arc<Self>,
        hold: &Hold,
        node: NodeId,
    ) -> Result<Answer, Failure> {
        let asked = Supervise {
            main: hold.main.unwrap_or(0),
            pids: hold.pids.clone(),
            ..request(Step::Take, &hold.service)
        };
        match node == self.node.own() {
            true => self.supervise(node, asked).await,
            false => self.ask_about(&hold.service, node, asked).await,
        }
    }

    /// Adds to the `note` of a program why it will run outside its unit on `node`.
    pub(super) async fn note_unit(&self, program: &Program, node: NodeId, note: &mut String) {
        let Some(service) = program
            .service
            .as_ref()
            .filter(|_| self.node.own().allocates(program.pid))
        else {
            return;
        };
        let asked = Supervise {
            uid: program.uid,
            ..request(Step::Check, service)
        };
        let answer = timeout(ANSWER_IN, self.ask_about(service, node, asked)).await;
        if let Err(why) = answer.map_err(|_| late()).flatten() {
            let unit = service.unit();
            add_note(note, &format!("it may go on outside {unit}: {why}"));
        }
    }

    /// Whether a quorum confirms that a node is dead. Otherwise this node may be the one that is cut off.
    async fn is_declared_dead(&self, node: NodeId) -> bool {
        let Ok(membership) = self.node.membership() else {
            return false;
        };
        membership.read().await.is_ok_and(|state| {
            let member = state.nodes.get(&node);
            member.is_none_or(|m| m.liveness_epoch.current().is_none())
        })
    }

    /// Asks the other nodes about a held service whose processes have ended.
    pub(super) async fn fate_of(&self, hold: &Hold) -> Fate {
        let mut fate = Fate::Ended;
        let Some(main) = hold.main else { return fate };
        for peer in self.node.peers() {
            if peer.state() == State::Dead && self.is_declared_dead(peer.node).await {
                continue;
            }
            let asked = Supervise {
                main,
                ..request(Step::Follow, &hold.service)
            };
            let answer = peer.ask_once(Request::Supervise(asked), ANSWER_IN).await;
            match answer.as_ref().err().and_then(Failure::declined_as) {
                Some(NOT_TAKEN) => {}
                Some(STOPPED) => fate = Fate::Stopped,
                _ => return Fate::MayRun,
            }
        }
        fate
    }
}
