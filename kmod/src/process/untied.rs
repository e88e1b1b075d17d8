// SPDX-License-Identifier: GPL-2.0-only

//! Detaches a whole family at once, and only if it does not need its home. Its processes notice nothing.
//!
//! ```text
//! home                                   host
//!   nobody has a pidfd of a member
//!                  -- DetachUntied -->     no member has had its home create a socket, uses a file of another
//!                                          node, or is moving: all do without their home
//!                  <-- DetachedUntied --
//!   signals bypass the deputies
//!   a moment later, the deputies end
//! ```
//!
//! ssid has looked at the parent, the terminal and the open files before. The only tie that a family can make by itself after that
//! is a new socket. So [`note_socket`] and the agreement of the host exclude each other, by the lock of the root.

use super::ancestor::{lineage, with_deputy};
use super::role::Role;
use super::{processes, Process};
use crate::image::family::MAX_MEMBERS;
use crate::link;
use crate::proto::id::NodeId;
use crate::proto::process::Untied;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::probe::remote::{leader_of, parent_of};
use crate::sys::sync::work::{self, Queue};
use crate::sys::task::family;
use crate::sys::task::{self, TaskRef};
use kernel::sync::Arc;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

/// How long the deputies still forward the signals that were sent before their processes were detached, ms.
const LINGER_MS: u32 = 250;

/// At the home of a process: the request to its host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    /// There is none.
    None,
    /// This node has not answered yet.
    Open(NodeId),
    /// The host has refused, and ssid does not know that yet.
    Refused,
}

/// On the host of a process: whether it and its descendants use the network of their home.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Network {
    /// They have created no socket since they came here.
    Unused,
    /// They have, and may do it again: they would miss the addresses and the services of their home.
    Used,
    /// They have come for good, with their ports. New sockets belong to this node.
    Host,
    /// The process is the root of a family that was detached. New sockets belong to this node.
    Left(Relations),
}

/// What the root of a family had at its home, and is still told when it asks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Relations {
    /// The PID of its parent.
    pub parent: u32,
    /// Its session.
    pub session: u32,
}

/// Asks the host of a family of this node to run it without this node, if it is untied. Must be repeated while that is in progress.
/// `members` begins with the root. `is_watched` tells whether another node waits for the end of a process.
///
/// # Errors
/// `EINPROGRESS` until the host has answered; `EBUSY` when the family needs this node; `ESRCH` when a member is not away;
/// `EINVAL`; the errors of [`link::say`].
pub fn detach(members: &[U32], is_watched: impl Fn(u32) -> bool) -> Result {
    let root = find(members.first().ok_or(EINVAL)?).ok_or(ESRCH)?;
    let (role, request) = {
        let mut s = root.state.lock();
        let request = s.request;
        if request == Request::Refused {
            s.request = Request::None;
        }
        (s.role, request)
    };
    let Role::Away(host) = role else {
        return Err(ESRCH);
    };
    match request {
        _ if root.is_detached() => return Ok(()),
        Request::Open(asked) if asked == host => return Err(EINPROGRESS),
        Request::Refused => return Err(EBUSY),
        _ => {}
    }
    let family = find_all(members)?;
    let is_needed = |p: &Arc<Process>| !p.is_only_away_on(host) || is_watched(p.pid);
    if family.iter().any(is_needed) {
        return Err(EBUSY);
    }
    let head = Untied {
        errno: U32::new(0),
        parent: U32::new(parent_of(root.pid).unwrap_or(0)),
        session: U32::new(leader_of(root.pid as i32, true).unwrap_or(0)),
    };
    let request = payload_of(&head, members)?;
    for p in &family {
        p.set_request(Request::Open(host));
    }
    if let Err(e) = link::say(host, Class::Control, Kind::DetachUntied, &request) {
        for p in &family {
            p.set_request(Request::None);
        }
        return Err(e);
    }
    Err(EINPROGRESS)
}

/// Handles the request of a home, or the answer of a host.
pub(super) fn frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    let (head, members) = wire::split::<Untied>(payload).map_err(|_| EINVAL)?;
    let members = <[U32]>::ref_from_bytes(members).map_err(|_| EINVAL)?;
    if kind == Kind::DetachedUntied {
        answered(peer, head.errno.get() == 0, members);
        return Ok(());
    }
    let relations = Relations {
        parent: head.parent.get(),
        session: head.session.get(),
    };
    let mut answer = *head;
    answer.errno = U32::new(match agree(peer, members, relations) {
        Ok(()) => 0,
        Err(e) => e.to_errno().unsigned_abs(),
    });
    let answer = payload_of(&answer, members)?;
    match link::say(peer, Class::Control, Kind::DetachedUntied, &answer) {
        // The home does not ask again, and this thread must not wait.
        Err(e) if e == ENOMEM || e == ENOBUFS => work::spawn_in(Queue::Reports, move || {
            let _ = link::report(peer, Kind::DetachedUntied, &answer);
        }),
        r => r,
    }
}

/// The guest `owner`, or a process below it, is about to have its home create a socket. Returns false if it is too late for that,
/// because the family was just detached, or has come for good.
pub fn note_socket(owner: u32) -> bool {
    for p in lineage(owner).filter_map(|pid| processes::get(pid.into())) {
        let mut s = p.state.lock();
        if matches!(s.network, Network::Left(_) | Network::Host) {
            return false;
        }
        s.network = Network::Used;
    }
    true
}

/// A process that does not run yet has brought its ports along.
pub fn use_host_network(pid: u32) {
    if let Some(p) = processes::get(pid.into()) {
        p.state.lock().network = Network::Host;
    }
}

/// Whether another node creates the sockets of a process that runs here.
pub fn uses_home_network(pid: u32) -> bool {
    let guest = with_deputy(pid).and_then(|(owner, _)| processes::get(owner.into()));
    guest.is_some_and(|p| p.state.lock().network != Network::Host)
}

/// What a guest had at its home, if it is the root of a family that was detached in this way. Does not sleep.
pub fn relations(pid: u32) -> Option<Relations> {
    match processes::peek(pid.into(), |p| p.state.lock().network)? {
        Network::Left(relations) => Some(relations),
        Network::Unused | Network::Used | Network::Host => None,
    }
}

/// Whether this is a detached process of this node whose deputies have not ended yet. Does not sleep.
pub fn has_last_deputies(pid: u32) -> bool {
    processes::peek(pid.into(), |p| p.has_last_deputies()).unwrap_or(false)
}

fn find(pid: &U32) -> Option<Arc<Process>> {
    processes::get(pid.get().into())
}

fn find_all(members: &[U32]) -> Result<KVec<Arc<Process>>> {
    if members.len() > MAX_MEMBERS {
        return Err(EINVAL);
    }
    let mut all = KVec::with_capacity(members.len(), GFP_KERNEL)?;
    for pid in members {
        all.push(find(pid).ok_or(ESRCH)?, GFP_KERNEL)?;
    }
    Ok(all)
}

fn payload_of(head: &Untied, members: &[U32]) -> Result<KVVec<u8>> {
    let mut payload = KVVec::new();
    payload.extend_from_slice(wire::bytes(head), GFP_KERNEL)?;
    payload.extend_from_slice(members.as_bytes(), GFP_KERNEL)?;
    Ok(payload)
}

/// Lets all of these guests do without their home, or none.
fn agree(home: NodeId, members: &[U32], relations: Relations) -> Result {
    let family = find_all(members)?;
    let root = family.first().ok_or(EINVAL)?;
    let is_ready = |p: &Arc<Process>| {
        p.home == home && p.is_whole_guest() && lineage(p.pid).any(|pid| pid == root.pid)
    };
    // With those that were born here.
    let all = family::family(root.pid)?;
    let uses_far_file =
        |pid| TaskRef::find(pid).is_some_and(|t| t.has_far_file() || t.may_map_far_file());
    if !family.iter().all(is_ready) || all.iter().any(|m| m.is_alive() && uses_far_file(m.pid)) {
        return Err(EBUSY);
    }
    // A family that begins to leave takes this lock first, and then tells its target whether it needs its home.
    let mut s = root.state.lock();
    if s.role != Role::Guest || !matches!(s.network, Network::Unused | Network::Host) {
        return Err(EBUSY);
    }
    s.network = Network::Left(relations);
    for p in &family {
        p.set_free_of_home();
    }
    Ok(())
}

/// Handles the answer of `host` for those members that still wait for it.
fn answered(host: NodeId, has_agreed: bool, members: &[U32]) {
    let mut last = LastDeputies(KVec::new());
    for p in members.iter().filter_map(find) {
        if !p.is_asked_of(host) {
            continue;
        }
        if !has_agreed {
            p.set_request(Request::Refused);
            continue;
        }
        if p.become_record() && last.0.push(p.clone(), GFP_KERNEL).is_err() {
            p.mute_deputies();
            task::kill(p.pid);
        }
        p.set_request(Request::None);
    }
    if !last.0.is_empty() {
        // If this fails, they end at once.
        let _ = work::spawn(move || {
            work::sleep(LINGER_MS);
            drop(last);
        });
    }
}

/// Processes that were just detached. Their deputies end when this is dropped.
struct LastDeputies(KVec<Arc<Process>>);

impl Drop for LastDeputies {
    fn drop(&mut self) {
        // All first: the end of one deputy may cause signals for others.
        for p in &self.0 {
            p.mute_deputies();
        }
        for p in &self.0 {
            task::kill(p.pid);
        }
    }
}

impl Process {
    /// Whether `host` was asked to detach its family, and has not answered yet.
    pub fn is_asked_of(&self, host: NodeId) -> bool {
        let is_open = self.state.lock().request == Request::Open(host);
        // It is also detached when the session with its host ends before the answer.
        is_open && !self.is_detached()
    }

    fn set_request(&self, request: Request) {
        self.state.lock().request = request;
    }

    /// Whether it runs on `host` with all its memory, and has deputies here of which nobody has a pidfd.
    fn is_only_away_on(&self, host: NodeId) -> bool {
        self.role() == Role::Away(host)
            && self.source().is_none()
            && self.leader().is_some()
            && TaskRef::find(self.pid).is_some_and(|t| !t.has_pidfd())
    }

    /// Whether it is a guest that has all its memory, and still needs its home.
    fn is_whole_guest(&self) -> bool {
        self.role() == Role::Guest && self.memory_at().is_none() && self.needs_home()
    }
}
