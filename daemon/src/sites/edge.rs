// SPDX-License-Identifier: MIT OR Apache-2.0

//! All that a server does for an edge node. Root there can send anything, so each check is made here.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use ssi::proto::id::NodeId;
use tokio::sync::oneshot;
use unum_api::INTERFACE;
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_api::site::EDGE_NODE;
use unum_state::reach::Reach;
use unum_state::{Command, Outcome, State, lock};

use crate::base::accounts::ADMINISTRATORS;
use crate::base::standing;
use crate::membership::Membership;
use crate::membership::sites::question::{Excerpt, decoded, encoded};
use crate::membership::sites::{Sites, Users, loans};
use crate::sys::FileUser;
use crate::transport::messages::MAX_MESSAGE_BYTES;
use crate::worker::Worker;

/// The methods that the users of an edge node can have a server carry out.
pub(crate) const FORWARDED: [&str; 16] = [
    "GetValue",
    "SetValue",
    "DeleteValue",
    "ListValues",
    "Locks",
    "CheckAccess",
    "Ps",
    "Locate",
    "Why",
    "Ties",
    "Migrate",
    "Signal",
    "CallPort",
    "Loads",
    "Usage",
    "Sites",
];
/// Longest time for one of them.
pub(crate) const CALL_IN: Duration = Duration::from_mins(15);
const MAX_REPLY_BYTES: u64 = MAX_MESSAGE_BYTES as u64 - 4096;
/// The groups whose members administer the cluster, or have a way to become root.
const PRIVILEGED_GROUPS: [&str; 10] = [
    ADMINISTRATORS,
    "root",
    "sudo",
    "wheel",
    "disk",
    "shadow",
    "docker",
    "lxd",
    "incus-admin",
    "libvirt",
];

pub(crate) fn refused(text: impl Into<String>) -> Failure {
    Failure::declined(EDGE_NODE, text)
}

/// The name of a user for whom an edge node may speak. Blocks.
pub(crate) fn named_user(state: &State, edge: NodeId, uid: u32) -> Result<String, Failure> {
    let mut all = Sites::of(state)
        .0
        .remove(&edge)
        .into_iter()
        .flat_map(|record| record.users);
    let named =
        all.find(|one| one.1 == uid && uid != 0 && standing::user_id(&one.0).ok() == Some(uid));
    named.map(|one| one.0).ok_or_else(|| {
        refused(format!(
            "user {uid} was not named when {edge} joined, or has no account any more"
        ))
    })
}

/// Refuses the account of an administrator, because root on an edge node can run programs as its users. Blocks.
pub(crate) fn must_be_unprivileged(name: &str, uid: u32) -> Result<(), Failure> {
    let groups = standing::groups(uid);
    if groups.is_empty() {
        return Err(Failure::Unavailable(format!(
            "the groups of {name} cannot be looked up"
        )));
    }
    match groups
        .iter()
        .find(|group| PRIVILEGED_GROUPS.contains(&group.as_str()))
    {
        Some(group) => Err(refused(format!(
            "{name} is in the group {group}, and an administrator is no user of an edge node: use another account"
        ))),
        None => Ok(()),
    }
}

pub(super) struct Edge<'a> {
    membership: &'a Membership,
    socket: &'a Path,
    node: NodeId,
    state: Arc<State>,
    users: Users,
}

/// Refuses a command that no edge node may propose. Returns the user and the lock, if it asks for one.
pub(super) fn judge<'a>(
    state: &State,
    edge: NodeId,
    command: &'a Command,
) -> Result<Option<(u32, &'a str)>, Failure> {
    let not = || refused("an edge node may not change that");
    state.may_propose(edge, false, command).map_err(|_| not())?;
    match command {
        Command::Lock(lock::Command::Acquire {
            session,
            opening,
            name,
            ..
        }) => {
            // The session may end before this is applied, and would begin anew with the one that was sent.
            let known = state.locks.session(*session).map(|known| known.opening);
            let opening = opening
                .or(known)
                .filter(|one| known.is_none_or(|known| known.owner == one.owner))
                .ok_or_else(not)?;
            Ok(Some((opening.owner.uid, name)))
        }
        Command::Lock(_)
        | Command::Describe { .. }
        | Command::Adopted { .. }
        | Command::ComeBack { .. } => Ok(None),
        _ => Err(not()),
    }
}

/// Calls this daemon from the worker of a user.
fn call_daemon((socket, call): (PathBuf, Vec<u8>)) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(CALL_IN))?;
    stream.set_write_timeout(Some(CALL_IN))?;
    stream.write_all(&[call, vec![0]].concat())?;
    let mut reply = Vec::new();
    BufReader::new(stream.take(MAX_REPLY_BYTES)).read_until(0, &mut reply)?;
    match reply.pop() {
        Some(0) => Ok(reply),
        _ => Err(io::Error::other(
            "there is no answer, or one of more than 1 MiB",
        )),
    }
}

impl<'a> Edge<'a> {
    /// This needs a quorum, which knows of each revocation.
    pub(super) async fn of(
        membership: &'a Membership,
        socket: &'a Path,
        node: NodeId,
    ) -> Result<Self, Failure> {
        let state = membership.read().await?;
        let record = Sites::of(&state)
            .0
            .remove(&node)
            .filter(|_| state.reach(node) == Some(Reach::Edge));
        let users = record
            .ok_or_else(|| refused(format!("{node} is no edge node")))?
            .users;
        Ok(Self {
            membership,
            socket,
            node,
            state,
            users,
        })
    }

    pub(super) fn excerpt(self, known: Option<Hash>) -> Result<Vec<u8>, Failure> {
        let status = self.membership.status();
        let json = encoded(&Excerpt {
            state: Arc::new(
                self.state
                    .excerpt(self.node, |name, uid| self.users.get(name) == Some(&uid)),
            ),
            loans: loans::of(&self.state, self.node),
            users: self.users,
            leader: status.leader.map(NodeId::get),
            term: status.term,
            voters: status.voters.into_iter().map(NodeId::get).collect(),
        })?;
        Ok(if known == Some(Hash::of(&json)) {
            Vec::new()
        } else {
            json
        })
    }

    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, Failure> {
        if let Some((uid, name)) = judge(&self.state, self.node, &command)? {
            let check = (
                "CheckAccess".to_owned(),
                json!({ "action": "lock", "object": format!("lock:{name}") }),
            );
            if decoded::<Value>(&self.call(uid, check).await?)?["parameters"]["allowed"] != true {
                return Err(refused("that user may not take this lock"));
            }
        }
        self.membership.propose_as_leader(command).await
    }

    /// Returns the reply as Varlink has it, without its last byte.
    pub(super) async fn call(
        &self,
        uid: u32,
        (method, parameters): (String, Value),
    ) -> Result<Vec<u8>, Failure> {
        let (state, edge) = (Arc::clone(&self.state), self.node);
        if !FORWARDED.contains(&method.as_str()) {
            return Err(refused("an edge node may not call that"));
        }
        let call = encoded(
            &json!({ "method": format!("{INTERFACE}.{method}"), "parameters": parameters }),
        )?;
        let (socket, (sender, reply)) = (self.socket.to_owned(), oneshot::channel());
        let failed = |e: io::Error| Failure::Unavailable(e.to_string());
        let work = move || {
            named_user(&state, edge, uid)?;
            // Without groups, he is no administrator.
            let worker = Worker::with_patience(FileUser::without_groups(uid), CALL_IN);
            worker.call((socket, call), call_daemon)?.map_err(failed)
        };
        std::thread::Builder::new()
            .spawn(move || drop(sender.send(work())))
            .map_err(failed)?;
        reply
            .await
            .map_err(|e| Failure::Unavailable(e.to_string()))?
    }
}
