// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells what a process and its descendants need on other nodes than the one that runs it.

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, ProcRecord, STATE_AWAY, STATE_GUEST};
use unum_api::failure::Failure;

use super::{About, Placement};
use crate::base::user::User;
use crate::migration::route::Route;
use crate::module::failure;
use crate::process::{proc, programs, ties};
use crate::this_node::{ASK_IN, blocking};
use crate::transport::messages::ties::{AskTies, MAX_TIES, Tie, TieKind, Ties};
use crate::transport::messages::{Answer, Request};

impl Placement {
    /// What the process and its descendants need on other nodes than the one that runs it.
    ///
    /// # Errors
    /// When there is no such process, when the user may not ask about it, or when the node that runs it does not answer.
    pub async fn ties(&self, about: About) -> Result<Ties, Failure> {
        match self.route(about.pid).await? {
            Route::Here => {
                about.must_be_permitted()?;
                let question = self.question(about).await?;
                let ties = self.ties_of_own(about).await;
                drop(question);
                ties
            }
            Route::Node(node) => {
                let peer = self.next(about, node)?;
                let ask = AskTies {
                    about: Some(about.pass_on(None, false)),
                    ..AskTies::default()
                };
                match peer.ask_once(Request::AskTies(ask), ASK_IN).await? {
                    Answer::Ties(ties) => Ok(ties),
                    _ => Err(Failure::unreachable(node)),
                }
            }
            // It never leaves this node.
            Route::TooOld => {
                about.must_be_permitted()?;
                Ok(self.told(Vec::new()))
            }
            Route::Nowhere => Err(Failure::NoProcess(about.pid)),
        }
    }

    async fn ties_of_own(&self, about: About) -> Result<Ties, Failure> {
        let pid = about.pid;
        let members = blocking(move || proc::family(pid)).await?;
        let records = self.node.module.processes().await;
        let mut records = records.map_err(|e| failure(pid, e))?;
        let is_member: BTreeSet<u32> = members.iter().copied().collect();
        records.retain(|r| is_member.contains(&r.pid.get()));
        let root = records.iter().find(|r| r.pid.get() == pid);
        let home = root.filter(|r| is_tied_to_home(r)).map(|r| r.home.get());
        let mut all: Vec<Tie> = records.iter().flat_map(ties_in).collect();
        all.extend(
            blocking(move || members.into_iter().flat_map(files_of).collect::<Vec<_>>()).await?,
        );
        if let Some(home) = home.and_then(NodeId::new) {
            let known: BTreeSet<(u32, String)> =
                all.iter().map(|t| (t.node, t.name.clone())).collect();
            let at_home = self.known_at(home, about).await?.into_iter();
            // The terminal may be one of the files.
            all.extend(at_home.filter(|t| !known.contains(&(t.node, t.name.clone()))));
        }
        let uid = proc::uids(pid).first().copied();
        Ok(Ties {
            uid,
            ..self.told(all)
        })
    }

    /// What only `home` knows: who waits there for the end of the process, and its terminal.
    async fn known_at(&self, home: NodeId, about: About) -> Result<Vec<Tie>, Failure> {
        let ask = AskTies {
            about: Some(About::new(about.pid, about.user, false).pass_on(None, false)),
            only_of_home: true,
            of_all: false,
        };
        let peer = self.node.peer(home);
        let peer = peer.ok_or_else(|| Failure::NoNode(home.to_string()))?;
        match peer.ask_once(Request::AskTies(ask), ASK_IN).await? {
            Answer::Ties(told) => Ok(told.ties),
            _ => Err(Failure::unreachable(home)),
        }
    }

    /// What this node, its home, knows of a process that is away: who waits for its end, and its terminal. The name of another
    /// user's program is left out.
    pub(super) async fn ties_at_home(&self, pid: u32, user: User) -> Result<Ties, Failure> {
        let node = self.node.own().get().into();
        let find = move || {
            let tie = |kind: TieKind, name: String| Tie {
                node,
                pid,
                comm: proc::comm(pid),
                kind: kind.into(),
                name,
                ..Tie::default()
            };
            let parent = proc::parent(pid).filter(|parent| !programs::adopts(*parent));
            let parent = parent.map(|parent| {
                let is_shown = user.is_admin || proc::belongs_to(parent, user.uid);
                let name = if is_shown {
                    proc::comm(parent)
                } else {
                    String::new()
                };
                Tie {
                    waiting: parent,
                    ..tie(TieKind::Parent, name)
                }
            });
            let terminal = proc::terminal(pid).map(|name| tie(TieKind::File, name));
            parent.into_iter().chain(terminal).collect()
        };
        Ok(self.told(blocking(find).await?))
    }

    pub(crate) fn told(&self, mut ties: Vec<Tie>) -> Ties {
        ties.sort_unstable();
        let left_out = ties.len().saturating_sub(MAX_TIES);
        ties.truncate(MAX_TIES);
        Ties {
            node: self.node.own().get().into(),
            ties,
            uid: None,
            dependents: None,
            left_out: u32::try_from(left_out).unwrap_or(u32::MAX),
        }
    }
}

/// Whether the process, which runs here, ends with its home.
fn is_tied_to_home(record: &ProcRecord) -> bool {
    record.state.get() == STATE_GUEST && record.at_home.get() == HOME_DEPUTIES
}

/// What the module knows that a process of this node needs on others.
fn ties_in(record: &ProcRecord) -> Vec<Tie> {
    let tie = |node: u32, kind: TieKind| Tie {
        node,
        pid: record.pid.get(),
        comm: proc::comm(record.pid.get()),
        kind: kind.into(),
        ..Tie::default()
    };
    let home = is_tied_to_home(record).then(|| tie(record.home.get().into(), TieKind::Home));
    let memory = record.memory_at.get();
    let has_memory = memory != 0 && record.state.get() != STATE_AWAY;
    let memory = has_memory.then(|| tie(memory, TieKind::Memory));
    home.into_iter().chain(memory).collect()
}

/// The files of a process of this node that are open on others.
fn files_of(pid: u32) -> Vec<Tie> {
    let files = ties::far_files(pid, None).into_iter();
    let tie = |file: ties::FarFile| Tie {
        node: file.node,
        pid,
        comm: proc::comm(pid),
        kind: TieKind::File.into(),
        name: file.name,
        descriptors: file.descriptors,
        ..Tie::default()
    };
    files.map(tie).collect()
}
