// SPDX-License-Identifier: MIT OR Apache-2.0

//! Each capability has a key of its own, which signs its first token and is then forgotten. So the cluster stores no secret, and
//! the removal of the public key revokes all tokens that were derived.

use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use unum_api::access::engine::{Limits, Question, Wish};
use unum_api::access::{Capability, CreateCapabilityParameters, CreateCapabilityReply, INVALID};
use unum_api::failure::Failure;
use unum_state::State;

use super::{Account, Turns, ask, bad, in_turn, stored};
use crate::base::clock::now_ms;
use crate::base::user::User;
use crate::base::{random, standing};
use crate::this_node::ThisNode;
use crate::transport::messages::access::Birth;

/// Each issuer has one value, whose name ends with his UID.
pub(crate) const PREFIX: &str = "unum/capabilities/";
const MAX_OF_USER: usize = 64;
/// Users cannot take more of the room for values.
const MAX_BYTES: usize = 384 << 10;
const MAX_TTL_S: u64 = 366 * 86_400;

static TURNS: Turns = Turns::new();
/// Whether the capabilities come from a backup, and have yet to be deleted.
pub(super) static ARE_RESTORED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Issued {
    pub capability: Capability,
    pub birth: Option<Birth>,
    key: String,
    /// The account of the issuer at that time.
    name: String,
    was_admin: bool,
    closed: Vec<String>,
}

impl Issued {
    fn is_current(&self) -> bool {
        self.capability.expires_ms > now_ms()
    }

    /// With the rights that he has now. Blocks.
    fn issuer(&self) -> Result<User, Failure> {
        let uid = self.capability.uid;
        let account = Account::of(uid)?.filter(|account| account.name == self.name);
        let account = account.ok_or_else(|| invalid("its issuer has no account on this node"))?;
        if let Some(how) = standing::closures(uid)
            .iter()
            .find(|how| !self.closed.contains(how))
        {
            return Err(invalid(&format!("the account of its issuer {how}")));
        }
        Ok(User {
            uid,
            is_admin: uid == 0 || self.was_admin && account.is_admin(),
        })
    }
}

pub(crate) fn invalid(why: &str) -> Failure {
    Failure::declined(INVALID, format!("the token is not valid: {why}"))
}

/// Refuses until the tokens of a restored state have ended.
fn must_be_settled() -> Result<(), Failure> {
    match ARE_RESTORED.load(Ordering::SeqCst) {
        true => Err(Failure::Unavailable(
            "this node was restored from a backup, and waits for a quorum to end its tokens".into(),
        )),
        false => Ok(()),
    }
}

pub(crate) fn all(state: &State) -> Vec<Issued> {
    let lists = state
        .kv
        .list(PREFIX)
        .filter_map(|(_, value)| stored::decode(&value.bytes));
    lists.flatten().filter(Issued::is_current).collect()
}

pub(crate) async fn issue(
    node: &ThisNode,
    user: User,
    p: CreateCapabilityParameters,
    birth: Option<Birth>,
) -> Result<CreateCapabilityReply, Failure> {
    must_be_settled()?;
    if !(1..=MAX_TTL_S).contains(&p.ttl_s) || p.rights.is_empty() {
        return Err(bad(
            "a capability has at least one right, and lasts from a second to a year",
        ));
    }
    let id = random::number().and_then(|n| u32::try_from(n >> 32).ok());
    let id = id.ok_or_else(|| Failure::Unavailable("no random numbers".into()))?;
    let expires_ms = now_ms() + p.ttl_s * 1000;
    let limits = Limits {
        object: Some(p.object.clone()),
        rights: p.rights.clone(),
        expires_ms: Some(expires_ms),
    };
    let capability = Capability {
        id,
        uid: user.uid,
        object: p.object,
        rights: p.rights,
        expires_ms,
    };
    let (token, new) = in_turn(&TURNS, user.uid, move || {
        let name = Account::of(user.uid)?
            .ok_or_else(|| bad("you have no account on this node"))?
            .name;
        let made = ask(&Question::Issue(id, limits))?.map_err(bad)?;
        Ok((
            made.text,
            Issued {
                capability,
                birth,
                key: made.key,
                name,
                was_admin: user.is_admin,
                closed: standing::closures(user.uid),
            },
        ))
    })
    .await?;
    forget_expired(node).await?;
    stored::change(node.membership()?, &format!("{PREFIX}{}", user.uid), |state, own| {
        let bytes: usize = state.kv.list(PREFIX).map(|one| one.1.bytes.len()).sum();
        if own.len() >= MAX_OF_USER || bytes >= MAX_BYTES && !user.is_admin {
            let text = format!("you have {MAX_OF_USER} capabilities, or all users together too many: revoke one");
            return Err(Failure::declined("capabilities-full", text));
        }
        if all(state).iter().any(|other| other.capability.id == id) {
            return Err(Failure::Unavailable("its random ID is taken: try again".into()));
        }
        own.push(new.clone());
        Ok(())
    })
    .await?;
    Ok(CreateCapabilityReply {
        token,
        capability: new.capability,
    })
}

async fn retain(
    node: &ThisNode,
    name: &str,
    stays: impl Fn(&Issued) -> bool,
) -> Result<(), Failure> {
    stored::change(node.membership()?, name, |_, list| {
        list.retain(&stays);
        Ok(())
    })
    .await
}

async fn forget_expired(node: &ThisNode) -> Result<(), Failure> {
    let state = node.membership()?.state();
    let has_expired = |bytes: &[u8]| {
        stored::decode(bytes).is_some_and(|list| !list.iter().all(Issued::is_current))
    };
    let names = Vec::from_iter(
        state
            .kv
            .list(PREFIX)
            .filter(|one| has_expired(&one.1.bytes))
            .map(|one| one.0),
    );
    for name in names {
        retain(node, name, Issued::is_current).await?;
    }
    Ok(())
}

pub(crate) async fn revoke(node: &ThisNode, user: User, id: u32) -> Result<(), Failure> {
    let mut all = all(&*node.membership()?.read().await?)
        .into_iter()
        .map(|one| one.capability);
    let found = all.find(|one| one.id == id && (user.is_admin || one.uid == user.uid));
    let uid = found
        .ok_or_else(|| {
            Failure::declined(
                "no-capability",
                format!("you have issued no capability {id}"),
            )
        })?
        .uid;
    retain(node, &format!("{PREFIX}{uid}"), |one| {
        one.capability.id != id
    })
    .await
}

/// Returns the capability of a token, its issuer, and whether it grants each wish. That needs a quorum, which knows of each
/// revocation.
pub(crate) async fn verify(
    node: &ThisNode,
    holder: u32,
    token: String,
    wishes: Vec<Wish>,
) -> Result<(Issued, User, Vec<bool>), Failure> {
    must_be_settled()?;
    let state = node.membership()?.read().await?;
    in_turn(&TURNS, holder, move || {
        let all = all(&state);
        let keys = all
            .iter()
            .map(|one| (one.capability.id, one.key.clone()))
            .collect();
        let answer = ask(&Question::Token(token, keys, wishes))?.map_err(|why| invalid(&why))?;
        let issued = all
            .into_iter()
            .find(|one| one.capability.id == answer.id)
            .ok_or_else(|| invalid("it is unknown"))?;
        let issuer = issued.issuer()?;
        Ok((
            issued,
            issuer,
            answer.verdicts.iter().map(Option::is_some).collect(),
        ))
    })
    .await
}
