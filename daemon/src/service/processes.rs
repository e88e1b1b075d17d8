// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that list processes, signal and move them, and tell whether one can move.

use ssi::proto::id::NodeId;
use tokio::sync::mpsc;
use unum_api::access::{LocateParameters, LocateReply, READ, SignalParameters};
use unum_api::failure::Failure;
use unum_api::{
    MigrateReply, Migration, TiesParameters, TiesReply, Times, WhyParameters, WhyReply,
};

use super::site::cross_edge;
use super::{Caller, Client, Last};
use crate::membership::sites::loans;
use crate::migration::tree_user;
use crate::placement::About;
use crate::process::hidepid;
use crate::this_node::blocking;
use crate::transport::messages::ties::{Tie, TieKind};
use crate::transport::messages::{self, Migrated, Movable, Place, Progress, Visibility};

/// Reports that can wait to be sent.
const MAX_REPORTS: usize = 16;

impl Caller {
    pub(crate) async fn migrate<C: Client<MigrateReply>>(
        &self,
        p: unum_api::MigrateParameters,
        client: &mut C,
    ) -> Last<MigrateReply, C> {
        let found = self
            .lifecycle
            .cluster()
            .and_then(|c| Ok((c.node.find(&p.to)?, c)));
        let (to, cluster) = match found {
            Ok(found) => found,
            Err(f) => return Ok(Err(f)),
        };
        let about = match self.about(&["move"], p.pid, p.leave_children).await {
            Ok(about) => about,
            Err(f) => return Ok(Err(f)),
        };
        let wait = p.wait.unwrap_or(false);
        let (sender, mut reports) = mpsc::channel::<Progress>(MAX_REPORTS);
        // A separate task, so that the migration continues if the client disconnects.
        let task = tokio::spawn(async move {
            if let Some(moved) = cross_edge(&cluster, about, Some(to), false).await? {
                return Ok(moved);
            }
            cluster
                .placement
                .migrate(about, to, wait, &|report| {
                    let _ = sender.try_send(report);
                })
                .await
        });
        while let Some(Progress {
            phase, transfer, ..
        }) = reports.recv().await
        {
            let is_wanted = transfer.is_none() || p.progress == Some(true) && client.keeps_up();
            if client.wants_more() && is_wanted {
                let reply = MigrateReply {
                    phase: transfer.is_none().then_some(phase),
                    transfer: transfer.map(Into::into),
                    migration: None,
                };
                client.send(reply).await?;
            }
        }
        Ok(match task.await {
            Ok(Ok(m)) => Ok(MigrateReply {
                phase: None,
                transfer: None,
                migration: Some(migration(m)),
            }),
            Ok(Err(f)) => Err(f),
            Err(e) => Err(Failure::Unavailable(e.to_string())),
        })
    }

    pub(crate) async fn why(&self, p: WhyParameters) -> Result<WhyReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let to = p.to.as_deref().map(|t| cluster.node.find(t)).transpose()?;
        let about = self.about(&["move", READ], p.pid, p.leave_children).await?;
        let Movable {
            node, note, plan, ..
        } = match cross_edge(&cluster, about, to, true).await? {
            Some(moved) => Movable {
                node: moved.from,
                note: moved.note,
                ..Movable::default()
            },
            None => cluster.placement.explain(about, to).await?,
        };
        Ok(WhyReply {
            pid: p.pid,
            node,
            movable: true,
            plan: messages::plan::for_client(plan),
            note: (!note.is_empty()).then_some(note),
        })
    }

    pub(crate) async fn ties(&self, p: TiesParameters) -> Result<TiesReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let about = About::new(p.pid, self.user, false);
        let told = cluster.placement.ties(about).await?;
        Ok(TiesReply {
            pid: p.pid,
            node: told.node,
            ties: told.ties.into_iter().filter_map(tie).collect(),
            left_out: told.left_out,
        })
    }

    pub(crate) async fn signal(&self, p: SignalParameters) -> Result<(), Failure> {
        let work = async {
            if p.signal > libc::SIGRTMAX().cast_unsigned() {
                return Err(crate::access::bad("there is no such signal"));
            }
            let about = self.about(&["signal"], p.pid, None).await?;
            self.lifecycle
                .cluster()?
                .placement
                .reach(about, Some(p.signal))
                .await
                .map(drop)
        };
        self.done("Signal", &format!("{} to {}", p.signal, p.pid), work.await)
    }

    pub(crate) async fn locate(&self, p: LocateParameters) -> Result<LocateReply, Failure> {
        let about = match self.is_remote() {
            true => self.about(&["signal", "move", READ], p.pid, None).await?,
            false => About::new(p.pid, self.user, false),
        };
        let reached = self
            .lifecycle
            .cluster()?
            .placement
            .reach(about, None)
            .await?;
        Ok(LocateReply {
            node: reached.node,
            moving: reached.is_moving,
        })
    }

    /// Leaves out the processes that `hidepid` hides from the caller, or from the issuer of a remote caller's token.
    pub(super) async fn unhidden<T: Send + 'static>(
        &self,
        mut all: Vec<T>,
        visibility: fn(&T) -> Option<Visibility>,
    ) -> Result<Vec<T>, Failure> {
        let user = match self.is_remote() {
            true => self.permit(&[READ], "cluster").await?.user,
            false => self.user,
        };
        if user.is_admin {
            return Ok(all);
        }
        blocking(move || {
            let here = hidepid::of_machine();
            let account = std::cell::LazyCell::new(|| tree_user::account(user.uid));
            let is_member = |gid| account.groups.contains(&gid);
            all.retain(|one| hidepid::shows(visibility(one), here, user.uid, is_member));
            all
        })
        .await
    }

    pub(crate) async fn ps(&self) -> Result<unum_api::PsReply, Failure> {
        self.may_look().await?;
        let node = &self.lifecycle.cluster()?.node;
        let mut all = node.list().await?;
        for (edge, loan) in
            loans::all(&node.membership()?.state()).filter(|one| one.1.ids.contains(&one.1.pid))
        {
            if let Err(at) = all.processes.binary_search_by_key(&loan.pid, |p| p.pid) {
                let home = NodeId::of_pid(loan.pid).map_or(0, |home| home.get().into());
                all.processes.insert(
                    at,
                    messages::Process {
                        pid: loan.pid,
                        node: edge.get().into(),
                        home,
                        place: Place::Guest.into(),
                        comm: loan.comm,
                        lives_without_home: true,
                        visibility: Some(Visibility {
                            uid: Some(loan.uid),
                            hiding: None,
                        }),
                        ..messages::Process::default()
                    },
                );
            }
        }
        all.processes = self.unhidden(all.processes, |p| p.visibility).await?;
        let reply = move || {
            let numbers = |nodes: Vec<NodeId>| nodes.into_iter().map(|n| n.get().into()).collect();
            unum_api::PsReply {
                processes: all.processes.into_iter().map(process).collect(),
                missing: numbers(all.missing),
                incomplete: numbers(all.incomplete),
            }
        };
        blocking(reply).await
    }
}

fn migration(m: Migrated) -> Migration {
    Migration {
        pid: m.pid,
        from: m.from,
        to: m.to,
        times: Times {
            digest_us: m.digest_us,
            prepare_us: m.prepare_us,
            frozen_us: m.frozen_us,
            sent_us: m.sent_us,
            ready_us: m.ready_us,
            committed_us: m.committed_us,
            filled_us: m.filled_us,
        },
        image_bytes: m.image_bytes,
        fetched_bytes: m.fetched_bytes,
        pushed_bytes: m.pushed_bytes,
        files_left: Some(m.files_left).filter(|files| !files.is_empty()),
        note: Some(m.note).filter(|note| !note.is_empty()),
    }
}

/// None for a kind that only later releases know.
fn tie(t: Tie) -> Option<unum_api::Tie> {
    let kind = match t.kind() {
        TieKind::Home => "home",
        TieKind::Parent => "parent",
        TieKind::File => "file",
        TieKind::Memory => "memory",
        TieKind::Unknown => return None,
    };
    Some(unum_api::Tie {
        node: t.node,
        pid: t.pid,
        comm: t.comm,
        kind: kind.to_owned(),
        name: (!t.name.is_empty()).then_some(t.name),
        descriptors: t.descriptors,
        waiting: (t.waiting != 0).then_some(t.waiting),
    })
}

fn process(p: messages::Process) -> unum_api::Process {
    let state = match p.place() {
        Place::Home => "home",
        Place::Away | Place::Guest => "away",
        Place::Moving => "moving",
        Place::Unknown => "unknown",
    };
    unum_api::Process {
        pid: p.pid,
        node: p.node,
        home: p.home,
        state: state.to_owned(),
        forwarded: p.forwarded,
        threads: p.threads,
        comm: p.comm,
        missing_pages: p.missing_pages,
        lives_without_home: p.lives_without_home,
    }
}
