// SPDX-License-Identifier: MIT OR Apache-2.0

//! Adds accounts to the cluster. Their names and numbers must not belong to other accounts on any node.

use std::collections::{BTreeMap, BTreeSet};

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::accounts::{Accounts as OfCluster, Command as Change, User};

use super::ClusterAccounts;
use crate::base::accounts::{Accounts, Kind, List};
use crate::base::name_service;
use crate::this_node::LOOK_IN;
use crate::transport::messages::{Answer, Look, Request};
use crate::transport::scatter_gather;

/// Attempts to find a number while others add accounts at the same time.
const TRIES: u32 = 5;

/// An account that was added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Added {
    /// Its number.
    pub id: u32,
    /// Nodes that did not answer. If they have another account with the name or number, they keep that.
    pub silent: Vec<NodeId>,
    /// Nodes whose programs do not know the accounts of the cluster.
    pub unread: Vec<NodeId>,
}

/// The accounts that the nodes have of their own.
#[derive(Debug, Default)]
struct OfNodes {
    all: BTreeMap<NodeId, Accounts>,
    silent: Vec<NodeId>,
    unread: Vec<NodeId>,
    /// Nodes that also take accounts from a directory service. Nobody can list those.
    with_directory: Vec<NodeId>,
}

impl OfNodes {
    /// Checks that a new account takes nothing from an account that a node has of its own. A node may have the same
    /// account: one with this name and the number `wanted`.
    ///
    /// # Errors
    /// Names the node and the account that has the name or the number, or a node with a directory service.
    fn check(&self, kind: Kind, name: &str, wanted: Option<u32>) -> Result<(), Failure> {
        if let Some(node) = self.with_directory.first() {
            let text = format!(
                "{node} takes accounts from a directory service, see /etc/nsswitch.conf there: add the {kind} to that"
            );
            return Err(Failure::declined("directory-service", text));
        }
        for (node, _, list) in self.lists(&[kind]) {
            let mut named = list.iter().filter(|(_, account)| account.name == name);
            if let Some((id, _)) = named.find(|(id, _)| Some(**id) != wanted) {
                let text = format!("{node} has a {kind} {name} of its own, with the ID {id}");
                return Err(Failure::declined("exists-on-node", text));
            }
            let taken = wanted.and_then(|id| Some((id, list.get(&id)?)));
            if let Some((id, account)) = taken.filter(|(_, account)| account.name != name) {
                let text = format!("{kind} {id} is {} on {node}", account.name);
                return Err(Failure::declined("number-taken-on-node", text));
            }
        }
        Ok(())
    }

    /// A number for a new account that no other one has.
    ///
    /// # Errors
    /// When there is none.
    fn free_number(&self, cluster: &OfCluster) -> Result<u32, Failure> {
        let lists = self.lists(&[Kind::User, Kind::Group]);
        let taken: BTreeSet<u32> = lists
            .flat_map(|(_, _, list)| list.keys().copied())
            .collect();
        let free = cluster.free_number(|id| taken.contains(&id));
        free.ok_or_else(|| {
            let text = "each ID from 20000 to 29999 belongs or belonged to an account";
            Failure::declined("no-number", text)
        })
    }

    fn lists<'a>(
        &'a self,
        kinds: &'a [Kind],
    ) -> impl Iterator<Item = (NodeId, Kind, &'a List)> + 'a {
        self.all.iter().flat_map(move |(node, all)| {
            kinds.iter().map(move |kind| {
                let list = match kind {
                    Kind::User => &all.users,
                    Kind::Group => &all.groups,
                };
                (*node, *kind, list)
            })
        })
    }

    /// The nodes that have a user with this name of their own.
    fn with_user(&self, name: &str) -> Vec<NodeId> {
        let lists = self.lists(&[Kind::User]);
        let with = lists.filter(|(_, _, list)| list.values().any(|user| user.name == name));
        with.map(|(node, _, _)| node).collect()
    }

    /// Whether a node has a group with this name.
    fn has_group(&self, name: &str) -> bool {
        let mut groups = self.lists(&[Kind::Group]);
        groups.any(|(_, _, list)| list.values().any(|group| group.name == name))
    }

    fn added(self, id: u32) -> Added {
        Added {
            id,
            silent: self.silent,
            unread: self.unread,
        }
    }
}

fn is_number_taken(failure: &Failure) -> bool {
    let taken = unum_state::accounts::Refusal::NumberTaken.code();
    matches!(failure, Failure::Declined { code, .. } if code == taken)
}

impl ClusterAccounts {
    /// Asks all nodes for the accounts that they have of their own.
    async fn accounts_of_nodes(&self) -> Result<OfNodes, Failure> {
        let request = Request::Look(Look {
            accounts: true,
            without_cluster: true,
        });
        let mut found = OfNodes::default();
        for (node, asked) in
            scatter_gather::ask_all(self.node.peer_table(), &request, LOOK_IN).await
        {
            let accounts = asked.and_then(|asked| match asked.answer {
                Answer::Seen(seen) => seen.accounts,
                _ => None,
            });
            let Some(accounts) = accounts else {
                found.silent.push(node);
                continue;
            };
            if accounts.lacks_records {
                found.unread.push(node);
            }
            if accounts.has_directory {
                found.with_directory.push(node);
            }
            found.all.insert(node, accounts.into());
        }
        let own = self.node.own();
        if !name_service::reads_records() {
            found.unread.push(own);
        }
        if name_service::has_directory() {
            found.with_directory.push(own);
        }
        found.all.insert(own, self.own_accounts().await?);
        Ok(found)
    }

    /// The accounts that this node has of its own.
    pub(crate) async fn own_accounts(&self) -> Result<Accounts, Failure> {
        self.node.membership()?.own_accounts().await
    }

    /// The nodes that have a user with this name of their own, as far as they answer. Changes of the cluster's user do not
    /// reach that one.
    ///
    /// # Errors
    /// While this node is stopping.
    pub async fn nodes_with_own_user(&self, name: &str) -> Result<Vec<NodeId>, Failure> {
        Ok(self.accounts_of_nodes().await?.with_user(name))
    }

    /// Adds a user, and a group with the same name unless there is another first one. `user` has the numbers 0 if any number will do.
    ///
    /// # Errors
    /// Returns the reason if the user was not added.
    pub async fn add_user(&self, name: &str, user: User) -> Result<Added, Failure> {
        let wanted = Some(user.uid).filter(|uid| *uid != 0);
        self.add(wanted, |cluster, nodes, uid| {
            for group in &user.groups {
                Self::check_group(cluster, nodes, group)?;
            }
            nodes.check(Kind::User, name, wanted)?;
            let group = user.first_group.as_deref().unwrap_or(name);
            nodes.check(Kind::Group, group, wanted.map(|_| user.gid))?;
            let user = User {
                uid,
                gid: wanted.map_or(uid, |_| user.gid),
                ..user.clone()
            };
            let name = name.to_owned();
            Ok(Change::AddUser { name, user })
        })
        .await
    }

    /// Adds a group. Its number is `wanted`, or any that is free.
    ///
    /// # Errors
    /// Returns the reason if the group was not added.
    pub async fn add_group(&self, name: &str, wanted: Option<u32>) -> Result<Added, Failure> {
        self.add(wanted, |_, nodes, gid| {
            nodes.check(Kind::Group, name, wanted)?;
            let name = name.to_owned();
            Ok(Change::AddGroup { name, gid })
        })
        .await
    }

    /// Proposes the `change` for the number `wanted`, or for a free one. Tries another if somebody takes that first.
    async fn add(
        &self,
        wanted: Option<u32>,
        change: impl Fn(&OfCluster, &OfNodes, u32) -> Result<Change, Failure>,
    ) -> Result<Added, Failure> {
        let membership = self.node.membership()?;
        let mut tries = 1..TRIES;
        loop {
            let state = membership.read().await?;
            let nodes = self.accounts_of_nodes().await?;
            let id = wanted.map_or_else(|| nodes.free_number(&state.accounts), Ok)?;
            let change = change(&state.accounts, &nodes, id)?;
            match membership.change_accounts(change).await {
                Ok(()) => return Ok(nodes.added(id)),
                Err(f) if wanted.is_none() && is_number_taken(&f) && tries.next().is_some() => {}
                Err(f) => return Err(f),
            }
        }
    }

    /// Makes a user of the cluster a member of a group, or ends that.
    ///
    /// # Errors
    /// Returns the reason if nothing was changed.
    pub async fn set_member(
        &self,
        user: &str,
        group: &str,
        is_member: bool,
    ) -> Result<(), Failure> {
        let membership = self.node.membership()?;
        if is_member {
            let accounts = membership.read().await?;
            let nodes = self.accounts_of_nodes().await?;
            Self::check_group(&accounts.accounts, &nodes, group)?;
        }
        let (user, group) = (user.to_owned(), group.to_owned());
        let change = Change::SetMember {
            user,
            group,
            is_member,
        };
        membership.change_accounts(change).await
    }

    /// Checks that there is a group of the cluster with this name, or one that a node has of its own, such as `sudo`.
    fn check_group(cluster: &OfCluster, nodes: &OfNodes, group: &str) -> Result<(), Failure> {
        if cluster.groups().contains_key(group) || nodes.has_group(group) {
            return Ok(());
        }
        let text = format!("neither the cluster nor a node has a group {group:?}");
        Err(Failure::declined("no-group", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::accounts::Account;

    fn nodes() -> OfNodes {
        let account = |name: &str| Account {
            name: name.to_owned(),
            is_for_people: true,
        };
        let accounts = |uid, user: &str, gid, group: &str| Accounts {
            users: List::from([(uid, account(user))]),
            groups: List::from([(gid, account(group))]),
        };
        let id = |n| NodeId::new(n).unwrap();
        OfNodes {
            all: BTreeMap::from([
                (id(1), accounts(1000, "ben", 27, "sudo")),
                (id(2), accounts(20_000, "carl", 20_001, "lab")),
            ]),
            ..OfNodes::default()
        }
    }

    #[test]
    fn a_new_account_takes_nothing_from_any_node() {
        let nodes = nodes();
        assert_eq!(nodes.free_number(&OfCluster::default()), Ok(20_002));
        let check = |kind, name: &str, wanted| {
            let checked = nodes.check(kind, name, wanted);
            checked.map_err(|failure| failure.to_string())
        };
        for (kind, name, wanted, why) in [
            (
                Kind::User,
                "ben",
                None,
                "n1 has a user ben of its own, with the ID 1000",
            ),
            (
                Kind::User,
                "ben",
                Some(1001),
                "n1 has a user ben of its own, with the ID 1000",
            ),
            (
                Kind::Group,
                "lab",
                None,
                "n2 has a group lab of its own, with the ID 20001",
            ),
            (Kind::User, "anna", Some(1000), "user 1000 is ben on n1"),
            (
                Kind::Group,
                "anna",
                Some(20_001),
                "group 20001 is lab on n2",
            ),
        ] {
            assert_eq!(check(kind, name, wanted), Err(why.to_owned()));
        }
        assert_eq!(check(Kind::User, "anna", None), Ok(()));
        assert_eq!(check(Kind::User, "anna", Some(1001)), Ok(()));
        assert_eq!(check(Kind::User, "ben", Some(1000)), Ok(()), "the same");
        assert!(nodes.has_group("sudo") && !nodes.has_group("ben"));
        assert_eq!(nodes.with_user("ben"), [NodeId::new(1).unwrap()]);
        assert!(nodes.with_user("anna").is_empty());
    }

    #[test]
    fn accounts_of_a_directory_service_are_not_taken() {
        let nodes = OfNodes {
            with_directory: vec![NodeId::new(2).unwrap()],
            ..nodes()
        };
        let refused = nodes.check(Kind::User, "anna", None).unwrap_err();
        assert!(refused.to_string().starts_with("n2 takes"), "{refused}");
    }
}
