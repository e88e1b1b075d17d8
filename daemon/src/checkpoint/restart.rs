// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the processes of an image. Blocks.

pub(super) mod outdated;
mod start;
pub(super) mod unused;

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use nix::time::ClockId;
use ssi::proto::id::NodeId;
use unum_api::failure::{Cause, Failure};

use super::admit::Prospect;
use super::error::{Result, damaged, declined, shown};
use super::files::aside::Aside;
use super::files::cgroup;
use super::files::mount_points::{must_be_mounted, own_fuse};
use super::files::plan::Occasion;
use super::files::rights::{self, Rights};
use super::files::rotation::outlast;
use super::files::rules::settle;
use super::reader::Reader;
use super::records::Summary;
use super::resumable::Candidate;
use super::rewrite::Changes;
use super::store::{Claim, sha256};
use super::units::{Unit, Units};
use super::{Images, hooks, lock, wait};
use crate::base::clock::now_ms;
use crate::membership::sites::loans;
use crate::migration::logins;
use crate::migration::sessions::GuestMounts;
use crate::migration::state::ports::in_use;
use crate::module::failure;
use crate::process::fate::Fate;
use crate::process::proc;
use crate::process::stat::Stat;
use crate::transport::messages::checkpoint::{Head, ImageRequest, Purpose};
use crate::transport::messages::{Place, Prepare, Prepared};

/// How long a process that was just killed may keep its PID.
const FREE_IN: Duration = Duration::from_secs(3);

/// How long a reload of units waits for other restarts.
const OTHERS_IN: Duration = Duration::from_secs(45);

/// A keeper makes room for its process.
pub(super) fn is_keeper(pid: u32) -> bool {
    proc::comm(pid) == "ssi-keeper" && proc::belongs_to(pid, 0)
}

/// Whether a process lives, and is no keeper.
pub(super) fn runs(pid: u32) -> bool {
    proc::is_alive(pid) && !is_keeper(pid)
}

/// The trouble of an image whose program was about to run, until it is known that it does.
pub(super) const MAY_HAVE_RUN: &str = "it may have run since: `ssictl restart` goes back to it";

pub(super) fn mark_used(head: &mut Head) {
    head.set_purpose(Purpose::Checkpoint);
    MAY_HAVE_RUN.clone_into(&mut head.trouble);
}

fn mark_outdated(head: &mut Head) {
    head.set_purpose(Purpose::Checkpoint);
    "its program has run on since: `ssictl restart` goes back to it".clone_into(&mut head.trouble);
}

/// Marks a restart that is under way.
struct Starting<'a>(&'a Images, u32);

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        lock(&self.0.ids.starting).remove(&self.1);
    }
}

impl Images {
    fn must_run_nowhere(&self, head: &Head, is_single: bool, force: bool) -> Result<()> {
        let taken = |pid: u32, by: &str, place: &str| {
            declined(
                "pid-in-use",
                format!(
                    "PID {pid} is in use by {}{place}: end that process, and try again",
                    by.escape_debug()
                ),
            )
        };
        let until = Instant::now() + FREE_IN;
        while let Some(&id) = head
            .ids
            .iter()
            .find(|id| proc::exists(**id) && !is_keeper(**id))
        {
            if Instant::now() > until {
                return Err(taken(
                    id,
                    &proc::comm(id),
                    if proc::is_alive(id) {
                        ""
                    } else {
                        ", whose parent has not waited for it"
                    },
                ));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        // Elsewhere the module takes the number from such a group.
        let holds = |pid: &u32| {
            Stat::of(*pid).is_some_and(|s| [s.group, s.session].contains(&head.pid))
                && !is_keeper(*pid)
        };
        let is_own = self.here.own.allocates(head.pid)
            || is_single && head.boot == self.boot && self.here.node.is_none();
        while let Some(pid) = is_own.then(|| proc::all().find(holds)).flatten() {
            if Instant::now() > until {
                return Err(taken(
                    head.pid,
                    &format!("the group or session of process {pid}"),
                    "",
                ));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        let Some(node) = self
            .here
            .node
            .as_ref()
            .filter(|_| !is_single && !NodeId::ALONE.allocates(head.pid))
        else {
            return Ok(());
        };
        let all = wait(node.list())?;
        if let Some(p) = all
            .processes
            .iter()
            .find(|p| p.place() != Place::Away && head.ids.binary_search(&p.pid).is_ok())
        {
            return Err(taken(p.pid, &p.comm, &format!(" on n{}", p.node)));
        }
        let state = node.membership()?.state();
        let has_left = self.is_edge(self.here.own)
            && (!self.here.own.allocates(head.pid)
                || self.reserved_for(self.here.own).contains(&head.pid));
        let is_beyond = has_left
            || loans::holder(&state, head.pid).is_some()
            || NodeId::of_pid(head.pid)
                .is_some_and(|home| home != self.here.own && self.is_edge(home));
        if is_beyond && head.purpose() == Purpose::Checkpoint && !force {
            return Err(declined(
                "pid-in-use",
                "it has moved to or from an edge node, and may still run on the other side: make sure that it does not, and use --force",
            ));
        }
        let is_alive = |node: &&NodeId| {
            state
                .nodes
                .get(node)
                .is_some_and(|member| member.liveness_epoch.ended.is_none())
        };
        match all
            .missing
            .iter()
            .find(is_alive)
            .filter(|_| head.purpose() == Purpose::Checkpoint && !force)
        {
            Some(node) => Err(declined(
                "pid-in-use",
                format!("{node} does not answer, and may still run it: wait, or use --force"),
            )),
            None => Ok(()),
        }
    }

    /// Returns the head with notes about this restart, and its first process. `has_rival`: see [`Occasion`].
    pub(super) fn restart(
        self: &Arc<Self>,
        claim: &Claim,
        head: &Head,
        ask: &ImageRequest,
        has_rival: bool,
    ) -> Result<(Head, Option<Fate>)> {
        if head.serial == 0 {
            return Err(declined("image-damaged", &head.trouble));
        }
        let mut image = Reader::open(claim, head)?;
        rights::lower(
            &mut image.detail,
            &Summary::of_user(&image.records, head.uid)?.first.creds,
        );
        self.admit_restart(head, &image.detail.request)?;
        let started = self.restart_opened(&image, head, ask, has_rival)?;
        let membership = self
            .here
            .node
            .as_ref()
            .and_then(|node| node.membership().ok());
        if let Some(edge) =
            membership.and_then(|membership| loans::holder(&membership.state(), head.pid))
        {
            self.end_loans(edge, &head.ids);
        }
        Ok(started)
    }

    pub(super) fn restart_opened(
        self: &Arc<Self>,
        image: &Reader<'_>,
        head: &Head,
        ask: &ImageRequest,
        has_rival: bool,
    ) -> Result<(Head, Option<Fate>)> {
        outlast(|| self.restart_once(image, head, ask, has_rival))
    }

    fn restart_once(
        self: &Arc<Self>,
        image: &Reader<'_>,
        head: &Head,
        ask: &ImageRequest,
        has_rival: bool,
    ) -> Result<(Head, Option<Fate>)> {
        if !lock(&self.ids.starting).insert(head.pid) {
            return Err(declined(
                "image-busy",
                format!("process {} is being restarted already", head.pid),
            ));
        }
        let starting = Starting(self, head.pid);
        if self.is_shutting_down.load(SeqCst) {
            return Err(declined("image-busy", "this machine shuts down"));
        }

        let units = Units::read(&self.store, &image.claim.id)?;
        if units.are_roots() && !head.is_once() && !ask.about.is_admin {
            let text = "it would start a service of the machine again: ask an administrator";
            return Err(declined("image-private", text));
        }
        let started = self.restart_into(&units, image, head, ask, has_rival);
        self.here.incoming.lend(image.detail.request.token, None);
        let changed = units.settle(&self.units, &self.store);
        drop(starting);
        if !changed.is_empty() {
            // The other restarts may be waiting for this one.
            self.barrier.end(&head.id, false);
        }
        self.reload(changed);
        started
    }

    /// Has the managers of these units read them again, when the other restarts are done or have had [`OTHERS_IN`].
    pub(super) fn reload(&self, changed: Vec<Unit>) {
        if changed.is_empty() {
            return;
        }
        self.reloads.add(changed);
        let until = Instant::now() + OTHERS_IN;
        while !lock(&self.ids.starting).is_empty() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(100));
        }
        self.reloads.finish(&self.units);
    }

    fn restart_into(
        self: &Arc<Self>,
        units: &Units,
        image: &Reader<'_>,
        head: &Head,
        ask: &ImageRequest,
        has_rival: bool,
    ) -> Result<(Head, Option<Fate>)> {
        let summary = Summary::of_user(&image.records, head.uid)?;
        let mut request = image.detail.request.clone();
        let may_resume = ask.about.is_admin || units.is_users && head.is_once();
        if !may_resume && summary.uids.iter().any(|uid| *uid != head.uid) {
            return Err(declined(
                "image-private",
                "it has processes with other rights than yours: ask an administrator",
            ));
        }
        let is_single = self.is_of_single_server(&request);
        self.must_run_nowhere(head, is_single, ask.force)?;
        // The rights of an administrator say nothing about those of the user.
        let bounds = ask
            .bounds
            .clone()
            .filter(|_| ask.about.uid == head.uid || !ask.about.is_admin);
        let prospect = Prospect {
            bounds,
            is_forced_by_admin: ask.force && ask.about.is_admin,
            has_units: units.are_roots(),
            is_crossing: head.is_once() && self.store.head(&image.claim.id).is_none(),
            ..Prospect::now(head, &image.detail)?
        };
        let candidate = Candidate {
            head,
            detail: &image.detail,
            summary: &summary,
        };
        let lost_groups = candidate.admit(&prospect)?;
        request.groups.retain(|id| !lost_groups.contains(id));
        let is_other_node = self.is_of_other_node(head);
        // It may have files in `/run/user/UID`.
        let _kept = wait(logins::keep_all());
        wait(logins::keep(head.uid));
        let mut notes: Vec<_> = lost_groups
            .iter()
            .map(|id| format!("it has lost group {id}"))
            .collect();
        notes.extend(self.restore_files(head, (&image.detail, &summary), ask)?);
        let prepare = || units.prepare(&self.units, &mut request, ask.force && ask.about.is_admin);
        let mounts = self.barrier.with_systemd(units.are_roots(), prepare)?;
        let mut changes = Changes {
            lost_groups,
            bounds: prospect.bounds,
            ignores_machine: ask.force,
            ..Changes::default()
        };
        let goes_back = matches!(head.purpose(), Purpose::Checkpoint | Purpose::Protected);
        let mut occasion = Occasion {
            goes_back,
            is_other_node,
            is_crossing: prospect.is_crossing,
            is_other_boot: head.boot != self.boot,
            has_rival,
            accepted: ask.files.clone(),
            is_forced: ask.force,
            wants_all_files: ask.all_files,
            is_protected: head.purpose() == Purpose::Protected,
            is_parked: head.purpose() == Purpose::Parked,
            takes_growing_logs: self.here.module.knows_openers(),
            made_ms: head.made_ms,
            boot_ns: self.boot_ns(head),
            ..Occasion::default()
        };
        let mut view = self.view_of(&request)?;
        if mounts.is_some() {
            view.layout = GuestMounts::layout(mounts.as_ref());
            self.here.incoming.lend(request.token, mounts);
        }
        // After an outage, the client may take a name for that of a file which was set aside meanwhile.
        wait(self.here.module.expire_caches(view.worker.user.uid))
            .map_err(|e| failure(head.pid, e))?;
        view.trust(must_be_mounted(
            &view,
            &image.detail.mount_points,
            &occasion,
        ))?;
        view.fuse = own_fuse(&request)?;
        let rights = Rights {
            view: &view,
            summary: &summary,
            knows_openers: self.here.module.knows_openers(),
        };
        notes.extend(view.trust(rights.settle(image, ask, &occasion, &mut changes))?);
        let turn = goes_back
            .then(|| self.appenders.take_turn(head.pid, &image.detail))
            .transpose()?;
        if goes_back {
            occasion.shared_logs =
                self.appenders
                    .shared_logs(&view, &self.store, head, &image.detail, &occasion);
        }
        let reaching = view.reaching(&image.detail.paths_in_use());
        let mut aside = Aside::new(&reaching);
        notes.extend(view.trust(settle(
            &view,
            &mut aside,
            image,
            &summary,
            &occasion,
            &mut changes,
        ))?);
        if goes_back {
            self.appenders
                .restarted(&view, head.pid, &summary, &occasion.shared_logs);
        }
        if has_rival {
            aside.keep();
        }
        candidate.must_find_directories(&view, |path| changes.dead.contains(path))?;
        // The admission would not look into FUSE.
        request.dirs.retain(|path| {
            !changes.dead.contains(path) && !view.is_on_fuse(path) && !candidate.makes(path)
        });
        let state = &summary.first.state;
        (request.monotonic_ns, request.boottime_ns) = (
            state.monotonic_ns.cast_signed(),
            state.boottime_ns.cast_signed(),
        );
        let (own, token) = (self.here.own, request.token);
        let has_connections = self.await_network(image.claim, head, &mut notes);
        let prepared = self.prepare_restart(&mut request, ask, &mut notes)?;
        notes.extend(prepared.fit.iter().flat_map(|fit| fit.cgroup_notes.clone()));
        let started = self
            .judge(image, &request, &prepared, &mut changes)
            .and_then(|()| view.trust(cgroup::reopen(&view, own, &request, &summary, &mut changes)))
            .map(|said| notes.extend(said))
            .and_then(|()| Self::records_for(image, head, &summary, &view, &changes))
            .and_then(|records| {
                self.start(
                    image,
                    head,
                    (&records, &summary, &changes),
                    units,
                    has_connections,
                )
            });
        wait(self.here.incoming.settle(token));
        if image.may_run.get() {
            aside.keep();
        }
        for session in units.sessions().iter().filter(|_| started.is_ok()) {
            let failure = session
                .create()
                .err()
                .filter(|_| proc::is_alive(session.leader));
            notes.extend(failure.map(|e| format!("its login has no session: {e}")));
        }
        if started.is_ok() && head.is_once() && !occasion.is_crossing {
            // A login may have ended at once, and left its programs behind.
            let is_root =
                |pid: &u32| proc::parent(*pid).is_some_and(|up| !summary.pids.contains(&up));
            let roots = Vec::from_iter(summary.pids.iter().copied().filter(is_root));
            notes.extend(hooks::resume(&roots).into_iter().map(|failure| failure.1));
        }
        let (first, said) = started?;
        notes.extend(said);
        drop(turn);
        self.outdate(|other| other.id != head.id && summary.pids.contains(&other.pid));
        if !is_single {
            self.note_restarted(&summary.pids);
        }
        wait(self.reserve_ids());
        if !goes_back {
            // A move to or from an edge node has no image in this store.
            if self.protect_again(head) || occasion.is_crossing {
                self.await_fill(&image.claim.id);
                image.claim.remove()?;
                self.drop_files(&head.files);
            } else if let Err(e) = self.keep_resumed(image.claim) {
                tracing::warn!(head.id, "the image gets no time of expiry: {}", e.0);
            }
        }
        Ok((
            Head {
                notes,
                trouble: String::new(),
                node: self.own(),
                ..head.clone()
            },
            first,
        ))
    }

    /// Prepares the arrival. `--force` takes the risk that memory runs out. With it, an administrator does without limits that cannot be set.
    fn prepare_restart(
        &self,
        request: &mut Prepare,
        ask: &ImageRequest,
        notes: &mut Vec<String>,
    ) -> Result<Prepared> {
        if let Some(needs) = &mut request.needs {
            // A stored program has no node on which it could stay, so swap counts as room.
            needs.for_good = false;
            if ask.force {
                (needs.private_bytes, needs.shared_bytes) = (0, 0);
            }
            for group in &mut needs.cgroups {
                group.needs_force &= !(ask.force && ask.about.is_admin);
            }
        }
        let prepare =
            |request: &Prepare| wait(self.here.incoming.prepare(self.here.own, request.clone()));
        match prepare(request) {
            Err(Failure::Refused(r))
                if ask.force && ask.about.is_admin && r.cause == Cause::Limits =>
            {
                if let Some(needs) = &mut request.needs {
                    needs.cgroups.clear();
                }
                notes.push("it runs without the limits of its cgroups".into());
                Ok(prepare(request)?)
            }
            prepared => Ok(prepared?),
        }
    }

    /// When this boot has begun. A protected program restarts so soon that the start of this daemon will do, which holds even if the
    /// clock was set during the boot.
    fn boot_ns(&self, head: &Head) -> i64 {
        let uptime = ClockId::CLOCK_BOOTTIME
            .now()
            .map_or(Duration::MAX, Duration::from);
        let boot = match head.purpose() {
            Purpose::Protected => Duration::from_millis(self.started_ms),
            _ => Duration::from_millis(now_ms()).saturating_sub(uptime),
        };
        boot.as_nanos().try_into().unwrap_or(0)
    }

    /// Checks what this node has found, and puts kept files in the place of mapped ones that have changed.
    fn judge(
        &self,
        image: &Reader<'_>,
        request: &Prepare,
        prepared: &Prepared,
        changes: &mut Changes,
    ) -> Result<()> {
        let ports = request.needs.iter().flat_map(|needs| &needs.ports);
        if let Some((port, _)) = ports
            .zip(prepared.fit.iter().flat_map(|fit| &fit.taken_ports))
            .find(|port| *port.1)
        {
            return Err(in_use(self.here.own, &port.address).into());
        }
        for (file, _) in request
            .files
            .iter()
            .zip(&prepared.equal)
            .filter(|file| !file.1)
        {
            match image.detail.kept.iter().find(|kept| kept.path == file.path) {
                Some(kept) if changes.kept.contains(kept) => {}
                Some(kept) => changes.kept.push(kept.clone()),
                None => {
                    return Err(declined(
                        "file-changed",
                        format!(
                            "{} has changed, and was too large to be kept: restore it",
                            shown(&file.path)
                        ),
                    ));
                }
            }
        }
        for kept in &changes.kept {
            if sha256(File::open(image.claim.path(&kept.name))?, |_| Ok(()))? != kept.name {
                return Err(damaged(&format!(
                    "its copy of {} has a wrong checksum",
                    shown(&kept.path)
                )));
            }
        }
        Ok(())
    }

    /// Waits until a restarted program has ended, and logs its wait status: it has no parent that would. After
    /// status 0, an image goes that was kept only for another attempt.
    pub(super) async fn await_end(self: Arc<Self>, head: Head, first: Option<Fate>) -> Option<i32> {
        if let Ok(fd) = crate::sys::pidfd(head.pid) {
            drop(fd.readable().await);
        }
        for _ in 0..100 {
            if let Some(status) = first.as_ref()?.status() {
                // What a guest leaves behind when it moves on ends like this.
                if status == 0
                    && self
                        .host_of(head.pid)
                        .await
                        .is_ok_and(|host| host != self.here.own)
                {
                    return None;
                }
                let how = match status & 0x7f {
                    0 => format!("status {}", status >> 8),
                    signal => format!("signal {signal}"),
                };
                self.record(
                    head.uid,
                    "Ended",
                    &format!("{} with {how}", head.pid),
                    &Ok(()),
                );
                // The image may have further programs, whose statuses nobody learns.
                if status == 0 && !head.ids.iter().any(|id| runs(*id)) {
                    if head.is_once() {
                        self.discard_here(&head.id).await;
                    } else if head.expires_ms != 0 {
                        self.discard_here(&head.id).await;
                        self.discard_later(head.uid, &head.id);
                    }
                }
                return Some(status);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        None
    }
}
