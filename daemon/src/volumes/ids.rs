// SPDX-License-Identifier: MIT OR Apache-2.0

//! NFS knows people by their IDs. A node on which an ID has another name would give its files to somebody else.

use std::collections::{BTreeMap, BTreeSet};

use unum_api::account::is_person;
use unum_volume::Owners;

use super::{Known, Result, number, unfit};
use crate::base::accounts::{Accounts, Kind, List};
use crate::this_node::{LOOK_IN, ThisNode, blocking};
use crate::transport::messages::{Answer, Look, Request};
use crate::transport::scatter_gather::ask_all;

/// Clashes that a refusal names. It counts the others.
const NAMED: usize = 4;

/// The accounts in the files of each node that answers, with those of the cluster.
async fn of_nodes(node: &ThisNode) -> Result<BTreeMap<u32, Accounts>> {
    let request = Request::Look(Look {
        accounts: true,
        without_cluster: false,
    });
    let answers = ask_all(node.peer_table(), &request, LOOK_IN).await;
    let others = answers
        .into_iter()
        .filter_map(|(node, asked)| match asked?.answer {
            Answer::Seen(seen) => Some((number(node), seen.accounts?.into())),
            _ => None,
        });
    let mut all = BTreeMap::from_iter(others);
    all.insert(number(node.own()), blocking(Accounts::here).await?);
    Ok(all)
}

/// The IDs of people, and those of `owners`, that mean different accounts on two nodes. The owners have their meaning on the first.
fn clashes(
    kind: Kind,
    (a, here): (u32, &List),
    (b, there): (u32, &List),
    owners: &BTreeSet<u32>,
) -> Vec<String> {
    let ids = BTreeMap::from_iter(here.iter().map(|(id, account)| (&account.name, *id)));
    let matters = |id: u32| id != 0 && (is_person(id) || owners.contains(&id));
    let clash = |(&id, other): (&u32, &crate::base::accounts::Account)| {
        let other = &other.name;
        match (here.get(&id).map(|account| &account.name), ids.get(other)) {
            (Some(name), _) if name == other => None,
            (Some(name), _) if matters(id) => {
                Some(format!("{kind} {id} is {name} on n{a} and {other} on n{b}"))
            }
            (_, Some(&own)) if matters(own) => {
                Some(format!("{kind} {other} is {own} on n{a} and {id} on n{b}"))
            }
            (None, _) if owners.contains(&id) => Some(format!(
                "{kind} {id} has files, but no name on n{a}, and is {other} on n{b}"
            )),
            _ => None,
        }
    };
    there.iter().filter_map(clash).collect()
}

fn judge(
    all: &BTreeMap<u32, Accounts>,
    pairs: impl Iterator<Item = (u32, u32)>,
    first: u32,
    owners: &Owners,
) -> Result<()> {
    let (none, mut found) = (Owners::default(), Vec::new());
    for (a, b) in pairs {
        let of = |node| {
            all.get(&node)
                .ok_or_else(|| unfit(format!("n{node} does not tell its accounts")))
        };
        let (here, there, owners) = (of(a)?, of(b)?, if a == first { owners } else { &none });
        found.extend(clashes(
            Kind::User,
            (a, &here.users),
            (b, &there.users),
            &owners.users,
        ));
        found.extend(clashes(
            Kind::Group,
            (a, &here.groups),
            (b, &there.groups),
            &owners.groups,
        ));
    }
    if found.len() > NAMED {
        let more = found.split_off(NAMED).len();
        found.push(format!("and {more} more"));
    }
    match found.join("; ") {
        text if text.is_empty() => Ok(()),
        text => Err(unfit(format!(
            "{text}: one would get the files of the other, so give each the same ID on all nodes (`usermod -u`, `groupmod -g`)"
        ))),
    }
}

/// Compares all living nodes of a new volume.
pub(super) async fn must_agree(node: &ThisNode, known: &Known, owners: &Owners) -> Result<()> {
    let (all, first) = (of_nodes(node).await?, known.record.server);
    let others = || known.reports.keys().copied().filter(|node| *node != first);
    let pairs = [first].into_iter().chain(others()).flat_map(|a| {
        others()
            .filter(move |b| a == first || a < *b)
            .map(move |b| (a, b))
    });
    judge(&all, pairs, first, owners)
}

/// Compares this node with those that have a volume, before it mounts that for the first time.
pub(super) async fn may_mount(node: &ThisNode, known: &Known) -> Result<()> {
    let (all, own, first) = (
        of_nodes(node).await?,
        number(node.own()),
        known.record.server,
    );
    let has_it =
        |node: &u32| *node == first || known.report(*node).is_some_and(|said| said.is_mounted);
    let others = known.reports.keys().copied().filter(has_it);
    // A server that is down is waited for.
    let others = BTreeSet::from_iter(others.chain([first]).filter(|node| *node != own));
    judge(
        &all,
        others.into_iter().map(|other| (other, own)),
        first,
        &known.record.owners,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::accounts::Account;

    #[test]
    fn ids_clash_if_they_are_of_people_or_have_files() {
        let list = |all: &[(u32, &str)]| {
            List::from_iter(all.iter().map(|(id, name)| {
                let (name, is_for_people) = ((*name).to_owned(), true);
                (
                    *id,
                    Account {
                        name,
                        is_for_people,
                    },
                )
            }))
        };
        let here = list(&[(990, "ssi"), (991, "git"), (1001, "alice"), (1002, "carl")]);
        let found = |there| {
            clashes(
                Kind::User,
                (1, &here),
                (2, &list(there)),
                &[991, 1001, 1005].into(),
            )
        };
        assert!(
            found(&[
                (990, "docker"),
                (989, "ssi"),
                (1001, "alice"),
                (1003, "dora")
            ])
            .is_empty()
        );
        assert_eq!(
            found(&[(1001, "bob")]),
            ["user 1001 is alice on n1 and bob on n2"]
        );
        assert_eq!(
            found(&[(1003, "carl")]),
            ["user carl is 1002 on n1 and 1003 on n2"]
        );
        assert_eq!(
            found(&[(991, "www")]),
            ["user 991 is git on n1 and www on n2"]
        );
        assert!(found(&[(1005, "eve")])[0].contains("has files, but no name on n1"));
    }
}
