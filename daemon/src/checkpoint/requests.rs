// SPDX-License-Identifier: MIT OR Apache-2.0

//! Who may ask for what, and which node does it.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::STATE_AWAY;
use unum_api::failure::Failure;

use super::admit::users_may_trace;
use super::error::{Result, declined, no_image};
use super::order::Order;
use super::restart::runs;
use super::store::Claim;
use super::units::Units;
use super::{Images, hooks, new_id, on_thread, wait};
use crate::base::features::{self, Feature};
use crate::base::user::User;
use crate::membership::sites::loans;
use crate::module::failure;
use crate::process::proc;
use crate::this_node::ASK_IN;
use crate::transport::messages::checkpoint::{Deed, Head, ImageAnswer, ImageRequest, Purpose};
use crate::transport::messages::{self, Answer, Place, Request};

/// The other node limits each of its waits, and the answer fails when it dies.
const DONE_IN: Duration = Duration::from_hours(24 * 365);
/// The newest images of a node that are listed.
const MAX_LISTED: usize = 1024;

type Outcome<T> = std::result::Result<T, Failure>;

fn may_see(user: User, head: &Head) -> bool {
    user.is_admin || user.uid == head.uid
}

fn answer(heads: impl IntoIterator<Item = Head>) -> ImageAnswer {
    let short = |head| Head {
        ids: Vec::new(),
        groups: Vec::new(),
        kept: Vec::new(),
        shared_logs: Vec::new(),
        ..head
    };
    ImageAnswer {
        heads: heads.into_iter().map(short).collect(),
        ..ImageAnswer::default()
    }
}

impl Images {
    pub(super) async fn ask_within(
        &self,
        to: NodeId,
        ask: ImageRequest,
        within: Duration,
    ) -> Outcome<ImageAnswer> {
        let peer = self
            .here
            .node
            .as_ref()
            .and_then(|node| node.peer(to))
            .ok_or_else(|| Failure::NoNode(to.to_string()))?;
        match peer.ask_once(Request::Image(Box::new(ask)), within).await? {
            Answer::Image(told) => Ok(*told),
            _ => Err(Failure::unreachable(to)),
        }
    }

    /// Has a node, which may be this one, do something for a user.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        to: NodeId,
        user: User,
        mut ask: ImageRequest,
    ) -> Outcome<ImageAnswer> {
        (ask.about.uid, ask.about.is_admin) = (user.uid, user.is_admin);
        let within = if ask.deed() == Deed::List {
            ASK_IN
        } else {
            DONE_IN
        };
        match to == self.here.own {
            true => self.serve(to, user, ask, None).await,
            false => self.ask_within(to, ask, within).await,
        }
    }

    pub(super) async fn runs_here(&self, pid: u32) -> Outcome<bool> {
        let record = self
            .here
            .module
            .process(pid)
            .await
            .map_err(|e| failure(pid, e))?;
        Ok(record.map_or(
            NodeId::of_pid(pid).is_none_or(|home| [self.here.own, NodeId::ALONE].contains(&home))
                || self.here.node.is_none()
                || self.is_older(pid).await,
            |r| r.state.get() != STATE_AWAY,
        ) && runs(pid))
    }

    /// The node that runs a process.
    pub(crate) async fn host_of(&self, pid: u32) -> Outcome<NodeId> {
        if self.runs_here(pid).await? {
            return Ok(self.here.own);
        }
        let all = self
            .here
            .node
            .as_ref()
            .ok_or(Failure::NoProcess(pid))?
            .list()
            .await?;
        if let Some(edge) = self
            .here
            .node
            .as_ref()
            .and_then(|node| loans::holder(&node.membership().ok()?.state(), pid))
        {
            return Err(crate::sites::edge::refused(format!(
                "process {pid} is on the edge node {edge}: do that there"
            )));
        }
        let found = all
            .processes
            .iter()
            .find(|p| p.pid == pid && p.place() != Place::Away);
        found
            .and_then(|p| messages::node(p.node))
            .ok_or(Failure::NoProcess(pid))
    }

    /// The images that a user may see, the oldest first, each with the node that has it. Also the nodes that do not answer.
    pub(crate) async fn list(self: &Arc<Self>, user: User) -> (Vec<(NodeId, Head)>, Vec<NodeId>) {
        let peers = self
            .here
            .node
            .iter()
            .flat_map(|node| node.peers())
            .map(|peer| peer.node);
        let mut asked = tokio::task::JoinSet::new();
        for node in peers.chain([self.here.own]) {
            let this = Arc::clone(self);
            asked.spawn(async move { (node, this.ask(node, user, ImageRequest::default()).await) });
        }
        let (mut all, mut missing) = (Vec::new(), Vec::new());
        for (node, told) in asked.join_all().await {
            match told {
                Ok(told) => all.extend(told.heads.into_iter().map(|head| (node, head))),
                Err(Failure::Declined { .. }) => {}
                Err(_) => missing.push(node),
            }
        }
        all.sort_by_key(|(node, head)| (head.made_ms, *node == self.here.own));
        (all, missing)
    }

    /// Those among them with this ID or PID.
    pub(crate) async fn find(
        self: &Arc<Self>,
        user: User,
        name: &str,
    ) -> Outcome<Vec<(NodeId, Head)>> {
        let (mut all, missing) = self.list(user).await;
        all.retain(|(_, head)| head.id == name || head.pid.to_string() == name);
        match missing.first() {
            _ if !all.is_empty() => Ok(all),
            Some(node) => Err(Failure::unreachable(*node)),
            None => Err(no_image(name).0),
        }
    }

    /// `file` leads to the user's own file, which takes the place of the store in a checkpoint or a restart.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        from: NodeId,
        user: User,
        ask: ImageRequest,
        file: Option<UnixStream>,
    ) -> Outcome<ImageAnswer> {
        let (this, waits) = (Arc::clone(self), ask.about.wait);
        let (mut told, end) = on_thread(move || {
            let mut end = None;
            let told = this.carry_out(from, user, &ask, file, &mut end);
            let action = match ask.deed() {
                _ if ask.is_dry => None,
                Deed::Suspend => Some("Suspend"),
                Deed::Checkpoint => Some("Checkpoint"),
                Deed::Protect => Some("Protect"),
                Deed::Restart => Some("Restart"),
                Deed::Remove => Some("RemoveImage"),
                _ => None,
            };
            if let Some(action) = action {
                let pid = told
                    .as_ref()
                    .ok()
                    .and_then(|told| told.heads.first())
                    .map_or(ask.about.pid, |head| head.pid);
                this.record(user.uid, action, &pid.to_string(), &told);
                this.ids.changed.notify_one();
            }
            Ok((told?, end))
        })
        .await?;
        if let Some(end) = end.filter(|_| waits) {
            told.status = end.await.ok().flatten();
        }
        Ok(told)
    }

    fn carry_out(
        self: &Arc<Self>,
        from: NodeId,
        user: User,
        ask: &ImageRequest,
        file: Option<UnixStream>,
        end: &mut Option<tokio::task::JoinHandle<Option<i32>>>,
    ) -> Result<ImageAnswer> {
        let order = |purpose| Order {
            copies_files: ask.how.copies_files,
            is_dry: ask.is_dry,
            ..Order::new(vec![ask.about.pid], user, purpose)
        };
        if matches!(ask.deed(), Deed::Suspend | Deed::Checkpoint | Deed::Protect)
            && !self.proof.is_about_subject(user, ask)
        {
            features::require(Feature::Checkpoints)?;
        }
        Ok(match ask.deed() {
            Deed::List => {
                let mut all = self.store.heads();
                all.sort_by_key(|head| std::cmp::Reverse(head.made_ms));
                answer(
                    all.iter()
                        .filter(|head| may_see(user, head))
                        .take(MAX_LISTED)
                        .map(|head| Head {
                            notes: Vec::new(),
                            expires_ms: self.expiry_of(head),
                            ..Head::clone(head)
                        }),
                )
            }
            Deed::Suspend => answer([self.suspend(order(Purpose::Suspended))?]),
            Deed::Checkpoint if let Some(file) = file => {
                answer([self.checkpoint_to(file, user, ask)?])
            }
            Deed::Checkpoint => answer([self.take(order(Purpose::Checkpoint))?]),
            Deed::Protect => answer(self.protect(user, ask)?),
            Deed::Restart => {
                let _permit = self.enter(user)?;
                self.must_be_proven(ask)?;
                let (claim, head) = self.get(user, ask, file)?;
                if head.purpose() == Purpose::Files {
                    return Ok(answer([self.put_files(&claim, head, &ask.files)?]));
                }
                self.must_not_be_protected(head.pid)?;
                let (head, first) = self.restart(&claim, &head, ask, false)?;
                *end = Some(tokio::spawn(
                    Arc::clone(self).await_end(head.clone(), first),
                ));
                answer([head])
            }
            Deed::Remove => {
                let (claim, head) = self.get(user, ask, None)?;
                self.await_fill(&claim.id);
                super::connections::open_gate(&self.store, &claim.id);
                let units = Units::read(&self.store, &claim.id).unwrap_or_default();
                claim.remove()?;
                if head.purpose() == Purpose::Parked {
                    self.reload(units.release(&self.units, &self.store));
                }
                self.drop_files(&head.files);
                answer([head])
            }
            Deed::Fetch => answer([self.fetch_protected(from, ask.about.pid)?]),
            Deed::Read => ImageAnswer {
                data: self.read_for(
                    from,
                    &ask.id,
                    ask.files.first().map_or("", |name| name),
                    &ask.numbers,
                )?,
                ..answer([])
            },
            Deed::Reserve => self.reserve_for(from, &ask.numbers).map(|()| answer([]))?,
        })
    }

    /// Stores a program and ends it, between its [`hooks`].
    pub(super) fn suspend(&self, order: Order) -> Result<Head> {
        let (user, mut roots) = (order.user, order.roots.clone());
        roots.retain(|pid| !order.is_dry && (user.is_admin || proc::belongs_to(*pid, user.uid)));
        let failures = {
            let _permit = self.enter(user)?;
            hooks::freeze(&roots)
        };
        let taken = self.take(order);
        for (uid, failure) in hooks::resume(&roots) {
            tracing::warn!(uid, "{failure}");
        }
        let mut head = taken?;
        head.notes
            .extend(failures.into_iter().map(|failure| failure.1));
        Ok(head)
    }

    /// The image of a request: that of this node, or a temporary copy of another node's or of a file.
    fn get(
        self: &Arc<Self>,
        user: User,
        ask: &ImageRequest,
        file: Option<UnixStream>,
    ) -> Result<(Claim, Head)> {
        self.store.must_be_there()?;
        let holder = messages::node(ask.about.to).filter(|node| *node != self.here.own);
        let own = || {
            self.store
                .head(&ask.id)
                .filter(|head| may_see(user, head))
                .ok_or_else(|| no_image(&ask.id))
        };
        if holder.is_none() && file.is_none() {
            let claim = self.claim_for(ask.deed(), &*own()?)?;
            return Ok((claim, Head::clone(&*own()?)));
        }
        let claim = self.store.claim(&new_id(0)?, user.uid, !user.is_admin)?;
        let head = match (file, holder) {
            (Some(file), _) => self.import(&claim, file)?,
            (None, holder) => self.fetch(holder.unwrap_or(self.here.own), &ask.id, &claim)?,
        };
        match may_see(user, &head) {
            true => Ok((
                claim,
                Head {
                    purpose: Purpose::Checkpoint.into(),
                    ..head
                },
            )),
            false => Err(Failure::NotPermitted(head.pid).into()),
        }
    }

    fn checkpoint_to(
        self: &Arc<Self>,
        file: UnixStream,
        user: User,
        ask: &ImageRequest,
    ) -> Result<Head> {
        let (_permit, host) = (self.enter(user)?, wait(self.host_of(ask.about.pid))?);
        let made = wait(self.ask(host, user, ask.clone()))?
            .heads
            .pop()
            .unwrap_or_default();
        let mut ask = ImageRequest {
            id: made.id.clone(),
            deed: Deed::Remove.into(),
            ..ask.clone()
        };
        ask.about.to = host.get().into();
        let written = self.get(user, &ask, None).and_then(|(claim, head)| {
            if user.uid != 0 && (user.uid != head.uid || !head.is_plain || !users_may_trace()) {
                return Err(declined(
                    "image-private",
                    "you may not read the memory of all its processes: leave out -o FILE",
                ));
            }
            self.export(&claim, &head, file)
        });
        wait(self.ask(host, user, ask))?;
        written.map(|()| made)
    }
}
