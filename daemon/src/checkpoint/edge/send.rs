// SPDX-License-Identifier: MIT OR Apache-2.0

//! The source of a move to or from an edge node. Blocks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, Reason};
use unum_api::failure::Failure;

use super::{ASK_IN, DONE_IN, Start, Step};
use crate::access::rules;
use crate::base::audit;
use crate::base::user::User;
use crate::checkpoint::error::{Error, Result, declined, no_image, unavailable};
use crate::checkpoint::order::Order;
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::restart::mark_used;
use crate::checkpoint::store::Claim;
use crate::checkpoint::vet::{Identity, Vetted, must};
use crate::checkpoint::{Images, lock, wait};
use crate::membership::sites::loans::{self, Loan};
use crate::membership::sites::question::decoded;
use crate::migration::intent::Intent;
use crate::migration::plan::{Fate, Plan};
use crate::module::failure;
use crate::process::proc;
use crate::process::stat::Stat;
use crate::sites::distance;
use crate::sites::edge::refused;
use crate::transport::messages::checkpoint::{Bounds, Head, ImageRequest, Purpose};

/// How long the target is asked again whether it has started the program.
const INSIST_FOR: Duration = Duration::from_mins(2);
const AGAIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum How {
    Dry,
    Asked,
    /// The edge node sleeps or shuts down. The target has to have the image by then.
    Evicted(Instant),
}

/// Whether no process waits for the end of this one, unless it is a service.
pub(super) fn is_orphan(pid: u32) -> bool {
    proc::parent(pid)
        .is_some_and(|up| up == 1 || up == std::process::id() || proc::comm(up) == "systemd")
}

impl Images {
    /// Returns how many microseconds it stood still, the bytes of its image, and a note.
    pub(super) fn send(
        self: &Arc<Self>,
        user: User,
        pid: u32,
        to: NodeId,
        how: How,
    ) -> Result<(u64, u64, String)> {
        let result = self.may_send(user, pid, to).and_then(|()| {
            let (purpose, until) = match how {
                // The next boot resumes it, if that comes first.
                How::Evicted(until) => (Purpose::Parked, until),
                _ => (Purpose::Suspended, Instant::now() + DONE_IN),
            };
            let order = Order {
                copies_files: true,
                is_dry: how == How::Dry,
                is_crossing: true,
                ..Order::new(vec![pid], user, purpose)
            };
            let (begun, mut head) = (Instant::now(), self.take(order)?);
            if how == How::Dry {
                head.notes
                    .extend(wait(distance::time_for(self.node()?, to, head.bytes)));
            } else {
                let notes = self.hand_over(&head, to, until)?;
                head.notes.extend(notes);
            }
            Ok((
                distance::micros(begun.elapsed()),
                head.written_bytes,
                head.notes.join("; "),
            ))
        });
        if how != How::Dry {
            let outcome = result
                .as_ref()
                .map_or_else(|e| e.0.to_string(), |_| audit::MOVED.to_owned());
            tracing::info!(pid, %to, note = result.as_ref().ok().map(|moved| &moved.2), "{outcome}");
            self.here.audit.record(audit::Event::Migrate {
                pid,
                to: to.get(),
                uid: user.uid,
                outcome,
            });
            self.ids.changed.notify_one();
        }
        result
    }

    fn may_send(&self, user: User, pid: u32, to: NodeId) -> Result<()> {
        let (node, own) = (self.node()?, self.here.own);
        let uid = *proc::uids(pid).first().ok_or(Failure::NoProcess(pid))?;
        if !user.is_admin && !proc::belongs_to(pid, user.uid) {
            return Err(Failure::NotPermitted(pid).into());
        }
        if to == own {
            return Err(Failure::refused(Reason::AlreadyThere, "").into());
        }
        if self.is_edge(own) && node.peer(to).is_none() {
            return Err(refused("a program moves from an edge node only to a server").into());
        }
        if !node.is_up(to) {
            return Err(Failure::refused(Reason::NoLink, format!("{to} is out of reach")).into());
        }
        self.name_of(to, uid)?;
        if self.is_edge(to) && !to.allocates(pid) {
            wait(rules::on_node(
                node,
                User {
                    uid,
                    is_admin: false,
                },
                "run",
                to,
            ))?;
        }
        let record = wait(self.here.module.process(pid)).map_err(|e| failure(pid, e))?;
        must(
            record.is_none_or(|r| r.at_home.get() != HOME_DEPUTIES),
            "ties to its home, to which it has to move first,",
        )?;
        let cgroup = proc::cgroup(pid);
        let is_service = cgroup.rsplit('.').next() == Some("service")
            && cgroup != proc::cgroup(std::process::id());
        must(!is_service, "the cgroup of a service")?;
        must(
            is_orphan(pid),
            "a parent that waits for it, unlike a tmux server or one of `setsid -f`,",
        )?;
        // Their group or session would keep its number, so it could not come back.
        let family = BTreeSet::from_iter(proc::family(pid));
        let mut held = proc::all()
            .filter(|other| !family.contains(other))
            .filter_map(Stat::of)
            .flat_map(|stat| [stat.group, stat.session]);
        must(
            !held.any(|id| own.allocates(id) && family.contains(&id)),
            "orphans in one of its sessions",
        )?;
        must(
            self.protections_of(&[pid])?.is_empty(),
            "a protection, as by `protect` or `--safe`,",
        )?;
        wait(self.step(to, Step::Offer { pid, uid }, ASK_IN)).map(drop)
    }

    /// Has the program of an image run at the target, or else here. Returns the notes of the target.
    fn hand_over(self: &Arc<Self>, head: &Head, to: NodeId, until: Instant) -> Result<Vec<String>> {
        let (id, claim) = (&head.id, self.store.claim(&head.id, head.uid, false)?);
        // Its user may just have resumed it.
        self.store
            .head(id)
            .filter(|now| now.is_once())
            .ok_or_else(|| no_image(id))?;
        lock(&self.moves.offered).insert(id.clone(), to);
        let fetched = wait(self.step(
            to,
            Step::Fetch(id.clone(), head.uid),
            until.saturating_duration_since(Instant::now()),
        ));
        lock(&self.moves.offered).remove(id);
        let why = match fetched
            .and_then(|_| self.lend(&claim, head, to))
            .and_then(|()| claim.amend(mark_used))
        {
            Ok(_) => match self.insist(to, id)? {
                Start::Runs(notes) => return claim.remove().map(|()| notes),
                Start::Refused(why) => why,
            },
            Err(e) => e.0.to_string(),
        };
        let resumed = self.take_back(&claim, head);
        if self.is_edge(to) {
            // Otherwise that node has it forgotten.
            drop(self.forget_loan(to, id));
        }
        let why = why.replace(char::is_control, "?");
        Err(match resumed {
            Ok(notes) => Failure::refused(
                Reason::TargetRefused,
                [vec![why], notes].concat().join("; "),
            )
            .into(),
            Err(e) => declined(
                "edge-node",
                format!(
                    "{why}; it is suspended until `ssictl resume {}`, because {}",
                    head.pid, e.0
                ),
            ),
        })
    }

    /// It goes on with the rights that it had, and with its files as they are now. Returns what it has lost.
    fn take_back(self: &Arc<Self>, claim: &Claim, head: &Head) -> Result<Vec<String>> {
        claim.publish(head.clone())?;
        let image = Reader::open(claim, head)?;
        let groups = [&image.detail.groups[..], &image.detail.real_gids].concat();
        let mut ask = ImageRequest {
            files: Vec::from_iter(
                image
                    .detail
                    .open
                    .iter()
                    .filter(|file| file.goes_back)
                    .map(|file| String::from_utf8_lossy(&file.path).into_owned()),
            ),
            bounds: Some(Bounds {
                limits: Vec::new(),
                nice: i32::MIN,
                oom: i32::MIN,
                groups,
            }),
            ..ImageRequest::default()
        };
        ask.about.uid = head.uid;
        let mut plan = Plan::new(Intent::SUSPEND);
        Summary::of(&image.records)?.plan(&mut plan);
        let notes = self.restart_opened(&image, head, &ask, false)?.0.notes;
        // A move that was refused leaves nothing behind.
        claim.remove()?;
        Ok([plan.sentences(Fate::Lost), notes].concat())
    }

    /// Keeps the PIDs of an image reserved when that is gone.
    fn lend(&self, claim: &Claim, head: &Head, to: NodeId) -> Result<()> {
        let records = Reader::open(claim, head)?.records;
        let user = Identity::of(&Summary::of(&records)?);
        let mut ids = Vetted::of(&records, &user)?.ids;
        if !self.is_edge(to) {
            return self.reserve_sent(&ids);
        }
        ids.retain(|id| !to.allocates(*id));
        let membership = self.node()?.membership()?;
        let nonce = membership
            .state()
            .nodes
            .get(&to)
            .ok_or(Failure::unreachable(to))?
            .nonce;
        let loan = Loan {
            nonce,
            image: head.id.clone(),
            pid: head.pid,
            comm: head.comm.clone(),
            uid: user.uid,
            groups: user.groups,
            ids,
        };
        if !loan.ids.is_empty() {
            wait(loans::change(membership, to, |all| all.push(loan.clone())))?;
        }
        Ok(())
    }

    fn insist(&self, to: NodeId, id: &str) -> Result<Start> {
        let mut failed = None;
        loop {
            match wait(self.step(to, Step::Start(id.to_owned()), DONE_IN))
                .and_then(|json| Ok(decoded(&json)?))
            {
                Ok(start) => return Ok(start),
                Err(Error(Failure::Unavailable(_)))
                    if failed.get_or_insert_with(Instant::now).elapsed() < INSIST_FOR =>
                {
                    std::thread::sleep(AGAIN)
                }
                Err(_) => {
                    return Err(unavailable(format!(
                        "{to} has not said whether it runs the program: if it does not, run `ssictl restart --force {id}` on {}",
                        self.here.own
                    )));
                }
            }
        }
    }
}
