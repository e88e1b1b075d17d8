// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes an image of a running family. Blocks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::tape::Afterwards;
use ssi::proto::uapi::Reason;
use unum_api::failure::{Cause, Failure};

use super::admit::{Account, Prospect};
use super::ahead::{Ahead, Basis, UNFIT};
use super::connections::open_gate;
use super::error::{Error, Result, declined};
use super::files::View;
use super::files::mount_points::own_fuse;
use super::files::note::{Noting, keep_mapped};
use super::format::{Detail, FORMAT};
use super::frozen::Frozen;
use super::order::Order;
use super::pages::new_tape;
use super::record::Recording;
use super::store::{Claim, PAGES};
use super::writer::Writer;
use super::{Images, new_id, random, wait};
use crate::base::clock::now_ms;
use crate::migration::companions::Companions;
use crate::migration::plan::Plan;
use crate::migration::plan::capacity::room_of;
use crate::migration::plan::memory::Scratch;
use crate::migration::same_file::Servers;
use crate::migration::sessions::GuestMounts;
use crate::migration::state::Selection;
use crate::migration::{shared_mounts, tree_user};
use crate::module::failure;
use crate::module::tape::{Storing, Tape};
use crate::process::{proc, wrappers};
use crate::transport::messages::Prepare;
use crate::transport::messages::checkpoint::{Bounds, Head};
use crate::worker::Worker;

/// A family goes on during its checkpoint if so much memory is free, or as much as it has.
const SPARE_BYTES: u64 = 2 << 30;
/// How often that is checked meanwhile.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const MAX_RETRIES: u32 = 240;
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// An image that was made, or foreseen by a dry run.
pub(super) struct Taken {
    pub head: Head,
    pub plan: Plan,
    /// Its program, if that has yet to end.
    pub frozen: Option<Frozen>,
}

impl Taken {
    /// See [`Frozen::confirm`].
    pub(super) fn confirm(&mut self, images: &Images) -> Result<()> {
        if let Some(frozen) = self.frozen.take() {
            self.frozen = frozen.confirm(images, &self.head)?;
        }
        Ok(())
    }

    /// Ends the program, if that is still to do. See [`Frozen::end`].
    pub(super) fn end(&mut self, images: &Images, is_confirmed: bool) -> Result<()> {
        let frozen = self.frozen.take();
        frozen.map_or(Ok(()), |frozen| {
            frozen.end(images, &mut self.head, is_confirmed)
        })
    }
}

/// Gives a checkpoint up before its copies of pages get the program killed.
async fn watch_memory(tape: Arc<Tape>, pid: u32, least: u64) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if crate::this_node::blocking(move || room_of(pid) < least)
            .await
            .unwrap_or(true)
        {
            return tape.cut();
        }
    }
}

impl Images {
    pub(super) fn view_of(&self, request: &Prepare) -> Result<View> {
        let user = tree_user::of_request(request);
        let mounts = wait(self.here.incoming.mounts_of(request.session.clone(), &user))?;
        Ok(View::new(
            Worker::new(user),
            GuestMounts::layout(mounts.as_ref()),
        ))
    }

    /// The head of an image that is made now.
    pub(super) fn stamped(&self, head: Head) -> Head {
        Head {
            node: self.own(),
            boot: self.boot.clone(),
            made_ms: now_ms(),
            format: FORMAT,
            ..head
        }
    }

    pub(super) fn take(&self, order: Order) -> Result<Head> {
        let mut taken = self.take_without_ending(order)?;
        taken.end(self, false).map(|()| taken.head)
    }

    /// A program that is to end stands still afterwards.
    pub(super) fn take_without_ending(&self, mut order: Order) -> Result<Taken> {
        let (pid, _permit) = (order.roots[0], self.enter(order.user)?);
        let uid = wrappers::owner_of(pid).ok_or(Failure::NoProcess(pid))?;
        if !order.user.is_admin && !proc::belongs_to(pid, order.user.uid) {
            return Err(Failure::NotPermitted(pid).into());
        }
        // A parked program returns into its service.
        if !order.user.is_admin && !order.intent().returns {
            super::admit::must_be_free_of_service(pid, uid)?;
        }
        if order.head.id.is_empty() {
            order.head.id = new_id(pid)?;
        }
        (order.head.pid, order.head.uid, order.head.comm) = (pid, uid, proc::comm(pid));
        let claim = self
            .store
            .claim(&order.head.id, uid, !order.user.is_admin)?
            .within(order.share, order.is_dry)
            .ending(order.ends().then_some(pid));
        if order.ends() && !order.is_dry {
            order.head.protections = self.protections_of(&order.roots)?;
        }
        let (mut may_fork, mut retries) = (!order.ends(), 0..MAX_RETRIES);
        let mut connected_attempts = if order.intent().returns { 2 } else { 0 };
        let is_park = order.intent().returns && !order.is_dry;
        let ahead = is_park.then(|| self.ahead.best_for(uid, &order.roots));
        let mut ahead = ahead.flatten();
        let result = loop {
            let may = (may_fork, connected_attempts > 0);
            match self.attempt(&order, &claim, may, ahead.as_deref()) {
                Err(e)
                    if matches!(e.0.declined_as(), Some(UNFIT | "image-damaged"))
                        && ahead.is_some() =>
                {
                    tracing::warn!(pid, "all its pages are written again: {}", e.0);
                    ahead = None;
                }
                Err(e) if may_fork && e.0.declined_as() == Some("no-room") => may_fork = false,
                // It may stand still for a checkpoint of its protection.
                Err(Error(Failure::Refused(r)))
                    if r.reason == Reason::Moving && retries.next().is_some() =>
                {
                    std::thread::sleep(RETRY_AFTER)
                }
                // A connection must not cost a program: it may have too much data, or be in a state that no image can have.
                Err(Error(Failure::Refused(r)))
                    if connected_attempts > 0
                        && matches!(r.reason, Reason::FileKind | Reason::TooLarge)
                        && r.cause != Cause::Device =>
                {
                    connected_attempts -= 1;
                }
                result => break result,
            }
        };
        self.ids.changed.notify_one();
        let (head, plan, tape, pids) = result?;
        let mut frozen = None;
        if order.ends() && !order.is_dry {
            claim.complete();
            frozen = Some(Frozen {
                tape,
                claim,
                pids,
                is_decided: false,
            });
        } else if !order.is_dry {
            self.drop_superseded(&head, &pids);
        }
        Ok(Taken { head, plan, frozen })
    }

    /// Asks the module whether it would store a tree if these members had ended.
    pub(crate) async fn can_store(
        &self,
        root: u32,
        omitted: &[u32],
    ) -> std::result::Result<(), Failure> {
        let what = Storing {
            roots: &[root],
            omitted,
            own: self.here.own,
            token: 0,
            afterwards: Afterwards::Waits,
            files: &[],
            devices: &shared_mounts::devices(),
            has_names: false,
            is_same_machine: false,
            in_unit: false,
        };
        self.here
            .module
            .store(what, None)
            .await
            .map_err(|e| failure(root, e))
    }

    fn attempt(
        &self,
        order: &Order,
        claim: &Claim,
        (may_fork, may_connect): (bool, bool),
        ahead: Option<&Ahead>,
    ) -> Result<(Head, Plan, Arc<Tape>, BTreeSet<u32>)> {
        let (pid, own, devices) = (order.roots[0], self.here.own, shared_mounts::devices());
        let mut what = Storing {
            roots: &order.roots,
            omitted: &[],
            own,
            token: random()?,
            afterwards: Afterwards::Waits,
            files: &[],
            devices: &devices,
            has_names: false,
            is_same_machine: false,
            in_unit: order.intent().in_unit,
        };
        wait(self.here.module.store(what, None)).map_err(|e| failure(pid, e))?;
        let companions = Companions::new(&order.roots[1..]).ok_or_else(|| {
            Failure::refused(Reason::TooLarge, "too many programs belong together")
        })?;
        let selection = Selection::new(pid, companions, order.intent(), own);
        let (mut request, mut plan) = wait(
            self.here
                .outgoing
                .plan_image(selection, order.user.is_admin),
        )?;
        request.token = what.token;
        what.is_same_machine = may_connect;
        what.has_names = !plan.directions.new_names.is_empty();
        let mut view = self.view_of(&request)?;
        if what.in_unit {
            view.layout = GuestMounts::layout(Some(&GuestMounts::of_unit(pid)?));
        }
        // Files on FUSE can be compared, but not saved and put back.
        if order.ends() && !order.copies_files && !order.is_crossing {
            view.fuse = own_fuse(&request)?;
        }
        let needs = request.needs.clone().unwrap_or_default();
        // What no restart could do must fail while the program lives.
        crate::migration::cgroup_filters::must_have(own, order.head.uid, &needs.filters)?;
        if !order.is_last_chance {
            view.must_have(&request.dirs)?;
        }
        let account = Account::of_new(order.head.uid, &request);
        let mut bytes = needs.private_bytes.saturating_add(needs.shared_bytes);
        // An attempt to store does not give up for the size of deleted files: they may be left out, or compress well.
        if order.is_dry || order.is_crossing {
            let pids = Vec::from_iter(order.roots.iter().flat_map(|root| proc::family(*root)));
            bytes = bytes.saturating_add(Scratch::of(&pids).disk_bytes);
        }
        super::vet::must(!order.is_crossing || bytes <= 10 << 30, "more than 10 GiB")?;
        let mut written = None;
        if self.store.head(&claim.id).is_none() {
            // The last attempt may have borrowed that file.
            crate::base::files::remove(&claim.path(PAGES))?;
            written = ahead.and_then(|ahead| ahead.lend(claim));
            let there = claim.path(PAGES).metadata().map_or(0, |file| file.len());
            claim.must_fit(bytes.saturating_sub(there))?;
        }
        let mut writer = Writer::new(claim)?;
        if let Some(written) = &written {
            writer.build_on(Basis::new(written));
        }
        let mut detail = Detail {
            request,
            closed: account.closures.clone(),
            account_groups: account.groups.clone(),
            ..Detail::default()
        };
        let files = if order.is_dry {
            plan.directions.equal.clone()
        } else {
            view.trust(keep_mapped(
                &view,
                claim,
                &plan.directions.equal,
                &mut detail,
            ))?
        };
        let spare = needs.private_bytes.min(SPARE_BYTES);
        what.afterwards = match order.ends() {
            true => Afterwards::Ends,
            false if may_fork && room_of(pid) > spare => Afterwards::Forks,
            false => Afterwards::Waits,
        };
        let (tape, theirs, buffers) = new_tape()?;
        let tape = Arc::new(tape);
        let recording = Recording {
            images: self,
            order,
            claim,
            tape: &tape,
            lent: buffers.into(),
            plan: &mut plan,
            noting: Noting {
                view: &view,
                servers: Servers::now(),
                purpose: order.head.purpose(),
                copies_files: order.copies_files,
                is_crossing: order.is_crossing,
            },
            writer,
            detail,
            prospect: Prospect {
                // A user must be able to resume it from his next login.
                bounds: (!order.user.is_admin && !account.groups.is_empty()).then(Bounds::default),
                account,
                has_units: true,
                next_series: order.next_series,
                ..Prospect::default()
            },
            head: self.stamped(Head {
                bytes,
                has_limits: !needs.cgroups.is_empty(),
                ..order.head.clone()
            }),
        };
        wait(self.here.module.store(
            Storing {
                files: &files,

                ..what
            },
            Some(theirs),
        ))
        .map_err(|e| failure(pid, e))?;
        let watch = (what.afterwards == Afterwards::Forks)
            .then(|| tokio::spawn(watch_memory(Arc::clone(&tape), pid, spare / 2)));
        let result = view.trust(recording.run());
        if result.is_err() || !order.ends() || order.is_dry {
            tape.cut();
            open_gate(&self.store, &claim.id);
        }
        let was_tight = watch
            .as_ref()
            .is_some_and(tokio::task::JoinHandle::is_finished);
        watch.inspect(tokio::task::JoinHandle::abort);
        result
            .map(|(head, pids)| (head, plan, tape, pids))
            .map_err(|e| {
                if was_tight {
                    declined("no-room", "memory ran short")
                } else {
                    e
                }
            })
    }
}
