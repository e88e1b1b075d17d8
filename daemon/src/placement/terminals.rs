// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the terminals of sessions that have moved, and carries the text of `ssictl attach`. All state is in the module of the host.

use std::collections::BTreeMap;

use ssi::proto::attach::Exchange;
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_api::terminal::PRIVILEGED_LOGIN;
use zerocopy::{FromBytes, IntoBytes};

use super::Placement;
use crate::module::failure;
use crate::process::proc;
use crate::this_node::{ASK_IN, blocking};
use crate::transport::messages::terminals::{AskTerminals, HostedTerminal, Terminals};
use crate::transport::messages::{Answer, Migrate, Request};
use crate::transport::scatter_gather::ask_all;

/// Processes of one session that are named.
const MAX_NAMED: usize = 4;

impl Placement {
    /// The terminals of a user on each node that can have some. `None` if it does not answer.
    pub(crate) async fn terminals(
        &self,
        uid: u32,
    ) -> BTreeMap<NodeId, Option<Vec<HostedTerminal>>> {
        let ask = AskTerminals {
            uid,
            ..AskTerminals::default()
        };
        let request = Request::AskTerminals(ask.clone());
        let others = ask_all(self.node.peer_table(), &request, ASK_IN);
        let (own, others) = tokio::join!(terminals_here(&self.node.module, ask), others);
        let mut all = BTreeMap::from([(self.node.own(), own.ok().map(|told| told.all))]);
        for (node, asked) in others {
            if let Some(Answer::Terminals(told)) = asked.map(|asked| asked.answer) {
                all.insert(node, Some(told.all));
            } else if self.node.may_live(node) {
                all.insert(node, None);
            }
        }
        all
    }

    /// Asks one node.
    pub(crate) async fn terminals_on(
        &self,
        node: NodeId,
        ask: AskTerminals,
    ) -> Result<Terminals, Failure> {
        if node == self.node.own() {
            return terminals_here(&self.node.module, ask).await;
        }
        let peer = self
            .node
            .peer(node)
            .ok_or_else(|| Failure::NoNode(node.to_string()))?;
        match peer.ask_once(Request::AskTerminals(ask), ASK_IN).await? {
            Answer::Terminals(told) => Ok(told),
            _ => Err(Failure::unreachable(node)),
        }
    }

    /// Answers another node. Its user owns nothing here if the UID is that of somebody else.
    pub(crate) async fn terminals_for(
        &self,
        from: NodeId,
        ask: AskTerminals,
    ) -> Result<Terminals, Failure> {
        let asker = Migrate {
            uid: ask.uid,
            ..Migrate::default()
        };
        let is_same = ask.uid == 0 || self.accounts.user_from(from, &asker)?.uid == ask.uid;
        match ask.pid {
            _ if is_same => terminals_here(&self.node.module, ask).await,
            0 => Ok(Terminals::default()),
            pid => Err(Failure::NotPermitted(pid)),
        }
    }
}

pub(crate) async fn terminals_here(
    module: &crate::module::Kmod,
    ask: AskTerminals,
) -> Result<Terminals, Failure> {
    let (AskTerminals { uid, pid, exchange }, mut told) = (ask, Terminals::default());
    if pid == 0 {
        let all = module.terminals(uid).await.map_err(|e| failure(0, e))?;
        told.all = blocking(move || all.into_iter().map(describe).collect()).await?;
        return Ok(told);
    }
    let (head, input) = Exchange::read_from_prefix(&exchange)
        .map_err(|_| Failure::Unavailable("the request is cut short".to_owned()))?;
    if head.at.viewer == 0 && uid != 0 {
        let own = module.terminals(uid).await.map_err(|e| failure(0, e))?;
        if own.iter().any(|[leader, ..]| *leader == pid) {
            blocking(move || must_be_unprivileged(pid, uid)).await??;
        }
    }
    let request = [Exchange { uid, ..head }.as_bytes(), input].concat();
    let answer = module.exchange(pid, &request).await;
    told.exchange = answer.map_err(|e| match e.errno() {
        Some(libc::EPERM) => Failure::NotPermitted(pid),
        Some(libc::EBUSY) => Failure::Unavailable(format!("process {pid} is moving")),
        _ => failure(pid, e),
    })?;
    Ok(told)
}

/// Refuses a new viewer of a login in which sudo or su runs. Any process of its user can ask, and has given no password. Blocks.
fn must_be_unprivileged(leader: u32, uid: u32) -> Result<(), Failure> {
    let users = |pid| std::fs::read_link(proc::living(pid).join("ns/user")).ok();
    // The other IDs in a user namespace are the user's own subordinate ones.
    let is_privileged = |pid: &u32| {
        proc::uids(*pid).iter().any(|other| *other != uid)
            && proc::is_alive(*pid)
            && proc::terminal(*pid).is_some()
            && users(*pid) == users(std::process::id())
    };
    let found = proc::family(leader).into_iter().find(is_privileged);
    found.map_or(Ok(()), |pid| {
        let text = format!(
            "{pid} {} runs in that login with the rights of another user: end it, or use `sudo ssictl attach {leader}`",
            proc::comm(pid).escape_debug()
        );
        Err(Failure::declined(PRIVILEGED_LOGIN, text))
    })
}

/// Blocks.
fn describe([pid, uid, kept]: [u32; 3]) -> HostedTerminal {
    let is_kept = kept != 0;
    let family = is_kept.then(|| proc::family(pid)).into_iter().flatten();
    HostedTerminal {
        pid,
        uid,
        is_kept,
        programs: family.take(MAX_NAMED).map(proc::comm).collect(),
    }
}
