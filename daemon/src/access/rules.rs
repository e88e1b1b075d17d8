// SPDX-License-Identifier: MIT OR Apache-2.0

//! The access list. It binds no administrator, because he could change it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use unum_api::access::engine::{Question, Wish};
use unum_api::access::{ACTIONS, ALL, DENIED, Rule, SetRulesParameters, check_pattern};
use unum_api::failure::Failure;
use unum_state::State;

use super::{Account, Turns, ask, bad, in_turn, stored};
use crate::base::accounts::{self, is_name};
use crate::base::standing;
use crate::base::user::User;
use crate::this_node::{ThisNode, blocking};

const NAME: &str = "unum/access/rules";
const MAX_RULES: usize = 512;
/// A change of somebody's groups counts for his moves after this time.
const FRESH_FOR: Duration = Duration::from_secs(3);

static TURNS: Turns = Turns::new();
/// The latest verdicts on nodes, by the revision of the list, user and wish. A build asks for each of its jobs.
static RECENT: Mutex<Recent> = Mutex::new(BTreeMap::new());

type Recent = BTreeMap<(u64, u32, Wish), (Instant, Option<Rule>)>;

pub(crate) fn all(state: &State) -> Result<Vec<Rule>, Failure> {
    stored::read(state, NAME)
}

/// A user before groups before everybody, then the longer name, and then the denial.
pub(super) fn sort(rules: &mut [Rule]) {
    rules.sort_by_key(|r| {
        (
            r.who == ALL,
            r.who.starts_with('@'),
            r.on.contains('*'),
            Reverse(r.on.len()),
            r.allow,
        )
    });
}

/// The object of an action, with its kind. A node gets its name.
pub(crate) fn object(node: &ThisNode, action: &str, text: &str) -> Result<String, Failure> {
    let kind = ACTIONS.iter().find(|one| one.0 == action);
    let kind = kind
        .ok_or_else(|| {
            bad(format!(
                "the actions are {}",
                ACTIONS.map(|one| one.0).join(", ")
            ))
        })?
        .1;
    let name = match text.split_once(':') {
        Some((named, name)) if named == kind => name,
        Some(("node" | "pid" | "lock" | "kv" | "port", _)) => {
            return Err(bad(format!("the object of {action} is {kind}:NAME")));
        }
        _ => text,
    };
    let known = node.peer_table().find(name).filter(|_| kind == "node");
    Ok(known.map_or_else(|| format!("{kind}:{name}"), |id| named(node, id)))
}

fn named(node: &ThisNode, id: NodeId) -> String {
    let entries = node.peer_table().entries();
    format!(
        "node:{}",
        entries
            .iter()
            .find(|e| e.node.id == id)
            .map_or("", |e| &e.node.name)
    )
}

/// A mistyped name would deny nothing. Blocks.
fn must_exist(who: &str) -> Result<(), Failure> {
    match who.strip_prefix('@') {
        Some(group) if is_name(group) && matches!(accounts::group_id(group), Ok(Some(_))) => Ok(()),
        Some(group) => Err(Failure::declined(
            "no-group",
            format!("there is no group {group}"),
        )),
        None if who == ALL => Ok(()),
        None => standing::user_id(who).map(drop),
    }
}

pub(crate) async fn set(node: &ThisNode, p: SetRulesParameters) -> Result<(), Failure> {
    if p.allow.is_some() {
        let who = p.who.clone();
        blocking(move || must_exist(&who)).await??;
    }
    stored::change(node.membership()?, NAME, |_, rules: &mut Vec<Rule>| {
        for action in &p.actions {
            let (on, before) = (object(node, action, &p.on)?, rules.len());
            check_pattern(&on).map_err(bad)?;
            rules.retain(|r| (&r.who, &r.action, &r.on) != (&p.who, action, &on));
            match p.allow {
                Some(_) if rules.len() >= MAX_RULES => {
                    return Err(bad(format!("there are {MAX_RULES} rules already")));
                }
                Some(allow) => {
                    on.strip_prefix("node:")
                        .filter(|name| !name.contains('*'))
                        .map(|name| node.find(name))
                        .transpose()?;
                    rules.push(Rule {
                        allow,
                        who: p.who.clone(),
                        action: action.clone(),
                        on,
                    });
                }
                None if rules.len() == before => {
                    return Err(Failure::declined(
                        "no-rule",
                        format!("there is no rule for {} {action} on {on}", p.who),
                    ));
                }
                None => {}
            }
        }
        sort(rules);
        Ok(())
    })
    .await
}

/// The user with this UID, by the groups of his account.
pub(crate) async fn user(uid: u32) -> Result<User, Failure> {
    let account = in_turn(&TURNS, uid, move || Account::of(uid)).await?;
    Ok(User {
        uid,
        is_admin: uid == 0 || account.is_some_and(|account| account.is_admin()),
    })
}

/// The rule that decides each wish. Without rules for them, it starts no process.
pub(crate) async fn deciding(
    state: &State,
    user: User,
    wishes: &[Wish],
) -> Result<Vec<Option<Rule>>, Failure> {
    let (none, uid) = (vec![None; wishes.len()], user.uid);
    let mut rules = if user.is_admin {
        Vec::new()
    } else {
        all(state)?
    };
    rules.retain(|rule| wishes.iter().any(|wish| wish.0 == rule.action));
    if rules.is_empty() {
        return Ok(none);
    }
    let wishes = wishes.to_vec();
    in_turn(&TURNS, uid, move || {
        let who = match Account::of(uid)?.filter(|account| !account.groups.is_empty()) {
            Some(account) if account.is_admin() => return Ok(none),
            Some(Account { name, groups }) => groups
                .iter()
                .map(|group| format!("@{group}"))
                .chain([name, ALL.into()])
                .collect(),
            None if rules.iter().all(|rule| rule.allow || rule.who == ALL) => vec![ALL.into()],
            // His directory service may be down.
            None => {
                return Err(Failure::declined(
                    DENIED,
                    format!(
                        "the access list needs the account of user {uid}, which cannot be looked up"
                    ),
                ));
            }
        };
        let answer = ask(&Question::Rules(rules.clone(), who, wishes))?;
        let answer = answer
            .map_err(|why| Failure::Unavailable(format!("cannot apply the access list: {why}")))?;
        Ok(answer
            .verdicts
            .into_iter()
            .map(|index| rules.get(index?).cloned())
            .collect())
    })
    .await
}

pub(crate) fn denied(rule: &Rule) -> Failure {
    Failure::declined(DENIED, format!("the access list says: {rule}"))
}

/// Refuses an action on the node `on` that a rule denies.
pub(crate) async fn on_node(
    node: &ThisNode,
    user: User,
    action: &str,
    on: NodeId,
) -> Result<(), Failure> {
    let state = node.membership()?.state();
    let Some(list) = state.kv.get(NAME).filter(|_| !user.is_admin) else {
        return Ok(());
    };
    let key = (
        list.revision,
        user.uid,
        (action.to_owned(), named(node, on)),
    );
    let recent = || RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent().retain(|_, verdict| verdict.0.elapsed() < FRESH_FOR);
    let known = recent().get(&key).cloned();
    let rule = match known {
        Some(verdict) => verdict.1,
        None => {
            let rule = deciding(&state, user, std::slice::from_ref(&key.2))
                .await?
                .pop()
                .flatten();
            recent().insert(key, (Instant::now(), rule.clone()));
            rule
        }
    };
    rule.filter(|rule| !rule.allow)
        .map_or(Ok(()), |rule| Err(denied(&rule)))
}

/// Whether a process with these UIDs may run on this node. It may always come home.
pub(crate) async fn may_run(
    node: &ThisNode,
    home: Option<NodeId>,
    uids: &[u32],
) -> Result<(), Failure> {
    if home == Some(node.own()) {
        return Ok(());
    }
    for &uid in uids {
        let judged = on_node(
            node,
            User {
                uid,
                is_admin: uid == 0,
            },
            "run",
            node.own(),
        )
        .await;
        // With this reason, a drain tries the next node.
        judged.map_err(|f| {
            Failure::refused(
                ssi::proto::uapi::Reason::NotHosted,
                format!("{}: {f}", node.own()),
            )
        })?;
    }
    Ok(())
}
