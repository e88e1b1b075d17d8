// SPDX-License-Identifier: MIT OR Apache-2.0

//! Migrations at their target node: prepares for processes, and forgets those that do not arrive.

mod admission;
mod companions;
mod limits;
mod others;
mod rehearsal;
mod request;
mod stubs;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{FileMark, ProcRecord, Reason, STATE_GUEST};

use unum_api::failure::Failure;
use unum_api::session::has_common_shm;

use self::request::{check, look};
use crate::base::accounts;
use crate::base::guest_policy::Policy;
use crate::migration::carry;
use crate::migration::expected::{Arrival, Expected};
use crate::migration::file_hashes::FileHashes;
use crate::migration::layout::Layout;
use crate::migration::network::{self, Begin};
use crate::migration::plan::capacity::{Claim, Reservations};
use crate::migration::plan::{paths, port_names};
use crate::migration::same_file::copied_bytes;
use crate::migration::sessions::{GuestMounts, Sessions};
use crate::migration::stub::{NewStub, Stubs};
use crate::migration::{bindings, cgroup_filters, directories, other_users, shared_mounts};
use crate::module::Kmod;
use crate::process::clocks::Clocks;
use crate::process::proc;
use crate::sys::FileUser;
use crate::transport::messages::plan::Fit;
use crate::transport::messages::{self, Prepare, Prepared};

/// A process that has not arrived by then does not arrive any more. Longer than the source waits for the end of a move.
const ARRIVE_IN: Duration = Duration::from_secs(180);

/// The migrations that are on their way here.
#[derive(Debug)]
pub struct IncomingMigrations {
    own: NodeId,
    module: Kmod,
    file_hashes: Arc<FileHashes>,
    stubs: Arc<Stubs>,
    sessions: Arc<Sessions>,
    expected: Mutex<Expected>,
    unplaced: limits::Unplaced,
    /// The mounts for restarts into units, by their tokens.
    lent: Mutex<std::collections::BTreeMap<u64, GuestMounts>>,
    pub(crate) reservations: Reservations,
    policy: RwLock<Policy>,
    cordoned: AtomicBool,
    fenced: AtomicBool,
}

impl IncomingMigrations {
    /// Creates an empty table.
    pub fn new(
        own: NodeId,
        module: Kmod,
        file_hashes: Arc<FileHashes>,
        stubs: Arc<Stubs>,
    ) -> Arc<Self> {
        Arc::new(Self {
            own,
            reservations: Reservations::new(own, module.clone()),
            module,
            file_hashes,
            stubs,
            sessions: Arc::default(),
            expected: Mutex::default(),
            unplaced: Mutex::default(),
            lent: Mutex::default(),
            policy: RwLock::default(),
            cordoned: AtomicBool::default(),
            fenced: AtomicBool::default(),
        })
    }

    fn expected(&self) -> MutexGuard<'_, Expected> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the restart with this token these mounts in place of those that it asks for, or ends that.
    pub(crate) fn lend(&self, token: u64, mounts: Option<GuestMounts>) {
        let mut lent = self.lent.lock().unwrap_or_else(PoisonError::into_inner);
        lent.remove(&token);
        lent.extend(mounts.map(|mounts| (token, mounts)));
    }

    /// Prepares for the process that `from` announces.
    ///
    /// # Errors
    /// Returns a refusal with the reason.
    pub async fn prepare(
        self: &Arc<Self>,
        from: NodeId,
        request: Prepare,
    ) -> Result<Prepared, Failure> {
        self.receive_with_limits(from, request, false).await
    }

    async fn receive(
        self: &Arc<Self>,
        from: NodeId,
        request: Prepare,
        is_rehearsal: bool,
    ) -> Result<Prepared, Failure> {
        let Prepare {
            token,
            pid,
            home,
            comm,
            files,
            dirs,
            monotonic_ns,
            boottime_ns,
            mut uids,
            fsuid,
            fsgid,
            groups,
            series: _,
            owner,
            mounts,
            session,
            address,
            needs,
            companions,
        } = self.lowered(request).await?;
        // Computed first: the clocks of the process lag by any time that passes before this line.
        let clocks = Clocks {
            monotonic_ns,
            boottime_ns,
        };
        let now = Clocks::now();
        let home = check(pid, (home, from == self.own), &files, &dirs)?;
        // A restart has been admitted already, and a parked guest returns to a cordoned node, too.
        let owner_node = if from == self.own { from } else { home };
        self.may_come(owner_node, &uids)?;
        let gids = owner.as_ref().map_or(vec![fsgid], |o| o.gids.clone());
        let counting = self.groups_that_count(home, owner).await?;
        let user = FileUser {
            uid: fsuid,
            gid: fsgid,
            groups: accounts::among(groups, counting.as_deref()),
        };
        let records = self.module.processes().await.map_err(|e| {
            Failure::refused(
                Reason::TargetRefused,
                format!("{:#}", anyhow::Error::from(e)),
            )
        })?;
        if !is_rehearsal {
            self.tidy(pid, &records).await;
        }
        let record = records.iter().find(|r| r.pid.get() == pid);
        let stub = self.admit(pid, (from, home), record)?;
        let mut companions = self
            .admit_companions(
                &companions,
                (from, home, stub),
                (clocks, now),
                &records,
                &user,
            )
            .await?;
        // Deputies that wait here have their mounts.
        let own_root = (!stub && is_apart(pid)).then(|| proc::living(pid).join("root"));
        let mut guest_mounts = self.mounts_for(pid, stub, session, &user).await?;
        let lent = self
            .lent
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&token)
            .cloned();
        if lent.is_some() && from == self.own {
            for one in &mut companions {
                one.mounts.clone_from(&lent);
            }
            guest_mounts = lent;
        }
        let network = match address.filter(|_| stub) {
            Some(address) => self.network_with(address.into(), is_rehearsal).await?,
            None => None,
        };

        let memory_first = needs.as_ref().is_some_and(|needs| needs.memory_first);
        let within = ARRIVE_IN + needs.as_ref().map_or(Duration::ZERO, |n| n.extra_time());
        let others = needs.as_ref().and_then(|needs| needs.others.clone());
        if let Some(others) = &others {
            if from != self.own {
                self.admit_others(home, &uids, others).await?;
            }
            uids.dedup();
            uids.extend(&others.uids);
            self.reach_as_others(others, &user, &dirs, counting.clone(), guest_mounts.clone())
                .await?;
        }
        let (own, seen) = (self.own, guest_mounts.clone());
        let uid = uids.first().copied().unwrap_or(0);
        let common_groups = counting.clone();
        // The files are read with the rights of the process. Otherwise it could learn about files on this node, and
        // reach them, that its user may not read.
        let (marks, found, claim, mounted) = self
            .file_hashes
            .mounting_job(move |reading| {
                // The user may have no right to follow the link of a deputy.
                let layout = match own_root {
                    Some(root) => Layout::below(
                        carry::handle(&root.join(".")).map_err(|_| Failure::NoProcess(pid))?,
                    ),
                    None => GuestMounts::layout(seen.as_ref()),
                };
                let needs = needs.unwrap_or_default();
                cgroup_filters::must_have(own, uid, &needs.filters)?;
                let worker = reading.worker(user);
                let mut found = paths::answer(&worker, &layout, &needs, &mounts)?;
                directories::must_exist(&worker, &layout, &dirs)?;
                let marks = look(reading, &worker, &layout, &files)?;
                (found.port_names, found.taken_ports) = port_names::choose(&needs.ports);
                if let Some(others) = &needs.others {
                    let groups = common_groups.as_deref();
                    other_users::try_files(
                        others,
                        &worker,
                        &needs.open,
                        &mut found.unopened,
                        groups,
                        &layout,
                    )?;
                }
                if !is_rehearsal {
                    port_names::remember(&needs.ports, &found.port_names);
                }
                let copied = copied_bytes(&files, &marks)?;
                let claim = Claim::new(pid, stub.then_some(uid), &needs, copied);
                Ok::<_, Failure>((marks, found, claim, shared_mounts::are_here(&mounts)))
            })
            .await
            .ok_or_else(|| Failure::refused(Reason::TargetRefused, "cannot read files"))??;

        let answer = |room: Fit, marks: &[Option<FileMark>]| Prepared {
            equal: marks.iter().map(Option::is_some).collect(),
            mounted,
            common_shm: has_common_shm(),
            fit: Some(Box::new(Fit {
                bytes: room.bytes,
                machine_room: room.machine_room,
                cgroup_room: room.cgroup_room,
                cpus: room.cpus,
                numa_nodes: room.numa_nodes,
                ..found
            })),
        };
        let arriving = || self.arriving();
        if is_rehearsal {
            return Ok(answer(
                self.reservations.check(&claim, &arriving).await?,
                &marks,
            ));
        }
        let arrival = Arrival {
            pid,
            uid,
            from,
            stub,
            started: false,
            is_stored: from == self.own,
        };
        self.add_arrival(token, arrival, owner_node, &uids)?;
        let room = self.reservations.reserve(&claim, &arriving).await;
        let prepared = answer(
            room.inspect_err(|_| {
                self.expected().remove(token);
            })?,
            &marks,
        );
        let marks: Vec<FileMark> = marks.into_iter().flatten().collect();
        if let Err(f) = self
            .let_in(
                token,
                (pid, &companions, from),
                (&uids, &gids, counting.as_deref()),
                &marks,
                memory_first,
                stub.then_some(NewStub {
                    pid,
                    uid,
                    is_home: home == self.own,
                    is_stored: from == self.own,
                    token,
                    threads: Vec::new(),
                    clocks: clocks.offsets_from(&now),
                    mounts: guest_mounts,
                    network,
                }),
            )
            .await
        {
            self.expected().remove(token);
            let _ = self.module.cancel(token).await;
            return Err(f);
        }
        self.expected().set_started(token);
        self.tell_shells(pid, others);
        tracing::info!(%from, pid, comm, token, "ready for a process");
        // A restart takes as long as its disk needs, and settles its arrival itself.
        if from != self.own {
            let incoming = Arc::clone(self);
            tokio::spawn(async move {
                tokio::time::sleep(within).await;
                incoming.settle(token).await;
            });
        }
        Ok(prepared)
    }

    /// An arriving process has all its memory, so it needs no reservation while it waits for its commit.
    pub(crate) async fn note_built(&self, pid: u32) {
        self.reservations.release(pid).await;
    }

    /// Notes that a process is on its way here, if it may still come.
    fn add_arrival(
        &self,
        token: u64,
        arrival: Arrival,
        home: NodeId,
        uids: &[u32],
    ) -> Result<(), Failure> {
        // Checked under the lock: a drain that has cordoned this node either sees the arrival, or has it refused.
        let mut expected = self.expected();
        self.may_come(home, uids)?;
        let added = expected.add(token, arrival);
        added.map_err(|e| Failure::refused(Reason::TargetRefused, e.to_string()))
    }

    /// Checks the accounts and the directories of a process that only asks whether it could come.
    ///
    /// # Errors
    /// Returns a refusal with the reason.
    pub async fn would_fit(&self, home: NodeId, request: messages::Host) -> Result<(), Failure> {
        let counting = self.groups_that_count(home, request.owner).await?;
        // Deputies that wait here have mounts of their own.
        let Some(mut needed) = request.directories.filter(|_| home != self.own) else {
            return Ok(());
        };
        needed.groups = accounts::among(needed.groups, counting.as_deref());
        let user = FileUser {
            uid: needed.fsuid,
            gid: needed.fsgid,
            groups: needed.groups.clone(),
        };
        let mounts = self.mounts_of(needed.session.take(), &user).await?;
        directories::look_for(*needed, mounts).await
    }

    /// The mounts for the stub of a process. Deputies keep theirs, so these must have the same bindings.
    async fn mounts_for(
        &self,
        pid: u32,
        has_stub: bool,
        session: Option<Box<messages::Session>>,
        user: &FileUser,
    ) -> Result<Option<GuestMounts>, Failure> {
        if has_stub {
            return self.mounts_of(session, user).await;
        }
        match session.map(|session| session.bindings).unwrap_or_default() == bindings::encoded(pid)
        {
            true => Ok(None),
            false => Err(bindings::refused(format!(
                "it has other bindings by now than its session on {}",
                self.own
            ))),
        }
    }

    /// The mounts for a guest from `session`.
    pub(crate) async fn mounts_of(
        &self,
        session: Option<Box<messages::Session>>,
        user: &FileUser,
    ) -> Result<Option<GuestMounts>, Failure> {
        let Some(session) = session else {
            return Ok(None);
        };
        let (sessions, user) = (Arc::clone(&self.sessions), user.clone());
        let found = tokio::task::spawn_blocking(move || sessions.mounts(&session, &user)).await;
        let found = found.unwrap_or_else(|e| Err(e.to_string()));
        found
            .map(Some)
            .map_err(|why| Failure::refused(Reason::TargetRefused, format!("{}: {why}", self.own)))
    }

    /// The network for a guest that brings this address along.
    async fn network_with(
        &self,
        address: Ipv4Addr,
        is_rehearsal: bool,
    ) -> Result<Option<Arc<OwnedFd>>, Failure> {
        let refused = |why| Failure::refused(Reason::TargetRefused, format!("{}: {why}", self.own));
        self.allows_address(address).map_err(refused)?;
        if is_rehearsal {
            return Ok(None);
        }
        let made = tokio::task::spawn_blocking(move || network::create(address, Begin::Silent));
        let made = made.await.unwrap_or_else(|e| Err(e.into()));
        made.map(|network| Some(Arc::new(network)))
            .map_err(|e| refused(format!("cannot take {address}: {e}")))
    }

    /// Sets whether processes of other nodes are refused, whatever the policy says. Returns whether they were before.
    pub fn set_cordoned(&self, cordoned: bool) -> bool {
        self.cordoned.swap(cordoned, Ordering::Relaxed)
    }

    /// Sets whether this node is fenced off. If so, no process may arrive, not even one whose home is this node.
    pub fn set_fenced(&self, fenced: bool) {
        self.fenced.store(fenced, Ordering::Relaxed);
    }

    /// Sets the policy for later requests. Present guests stay.
    pub fn set_policy(&self, policy: Policy) {
        *self.policy.write().unwrap_or_else(PoisonError::into_inner) = policy;
    }

    /// The module does not wait any more for the process of this migration. Returns whether it is one of this node that did
    /// without it.
    pub fn arrived(&self, token: u64) -> bool {
        self.place_arrived(token);
        let arrival = self.expected().settle(token);
        arrival.is_some_and(|a| self.returns(a))
    }

    fn returns(&self, arrival: Arrival) -> bool {
        arrival.stub && self.own.allocates(arrival.pid)
    }

    /// Whether the process `pid` is on its way here.
    pub fn expects(&self, pid: u32) -> bool {
        !self.expected().tokens(|a| a.pid == pid).is_empty()
    }

    /// The processes that are on their way here.
    pub fn arriving(&self) -> BTreeSet<u32> {
        self.expected().pids().collect()
    }

    /// Whether a process of this node is on its way here that did without it. Its descendants come with it.
    pub fn expects_family(&self) -> bool {
        !self.expected().tokens(|a| self.returns(a)).is_empty()
    }

    /// Removes the entries of processes that have arrived, and gives up an earlier migration of `pid`. A process is
    /// never moved twice at the same time, so the end of that migration was not reported.
    async fn tidy(&self, pid: u32, records: &[ProcRecord]) {
        self.expected().retain(|a| !self.has_come(a, records));
        let earlier = self.expected().tokens(|a| a.pid == pid);
        for token in earlier {
            self.settle(token).await;
        }
    }

    fn has_come(&self, arrival: Arrival, records: &[ProcRecord]) -> bool {
        let state = records
            .iter()
            .find(|r| r.pid.get() == arrival.pid)
            .map(|r| r.state.get());
        if !arrival.started {
            false
        } else if arrival.stub && !self.own.allocates(arrival.pid) {
            // If the stub is gone, the process has arrived and then ended or moved on.
            state == Some(STATE_GUEST) || !self.stubs.has(arrival.pid)
        } else {
            // A process that has returned home has no record any more.
            state.is_none()
        }
    }

    /// Handles the message of the source that the process does not arrive.
    pub async fn cancel(&self, from: NodeId, token: u64) {
        let expected = self.expected().call_off(from, token);
        if expected {
            self.settle(token).await;
        }
    }

    /// Handles the death of a node. Processes that it announced and did not send do not arrive.
    pub async fn died(&self, node: NodeId) {
        let tokens = self.expected().tokens(|a| a.from == node);
        for token in tokens {
            self.settle(token).await;
        }
    }

    /// Removes an expected migration. If the process has not arrived, its stub ends.
    ///
    /// Only the module knows whether the stub has become the process, or is what remains of it. So only the module ends
    /// stubs.
    pub(crate) async fn settle(&self, token: u64) {
        self.place_arrived(token);
        let Some(arrival) = self.expected().remove(token) else {
            return;
        };
        let pid = arrival.pid;
        match self.module.cancel(token).await {
            Ok(()) => tracing::info!(pid, token, "arrival cancelled"),
            // The process has arrived, or has arrived and left.
            Err(e) if e.errno() == Some(libc::ENOENT) => {}
            Err(e) => {
                let text = format!("{:#}", anyhow::Error::from(e));
                tracing::warn!(pid, token, "cannot cancel an arrival: {text}");
            }
        }
    }
}

/// Whether a process has other mounts than this machine.
fn is_apart(pid: u32) -> bool {
    proc::mount_namespace(pid) != proc::mount_namespace(1)
}

#[cfg(test)]
mod tests;
