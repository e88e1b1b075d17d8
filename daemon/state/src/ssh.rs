// SPDX-License-Identifier: MIT OR Apache-2.0

//! Logins by ssh from node to node without a password. The nodes tell each other their host keys, so the key of a node
//! that is no longer a member is worth nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;

use crate::{Member, Refusal, State};

/// Maximum number of host keys of a node. OpenSSH makes one for each of its algorithms.
const MAX_KEYS: usize = 8;
/// Maximum length of a key. RSA keys with 16384 bits have 2800 characters.
const MAX_KEY_BYTES: usize = 4096;

/// What a node says about ssh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    /// Its public host keys: the algorithm, a space, and the key as base64.
    pub keys: Vec<String>,
    /// Names of users of the cluster that belong to other people on this node.
    pub strangers: BTreeSet<String>,
    /// [`crate::accounts::Accounts::users_added`] when the node looked for such users.
    pub users_added: u64,
}

impl Host {
    /// Whether the node says nothing.
    pub(super) fn is_silent(&self) -> bool {
        *self == Self::default()
    }

    /// Checks the keys. They become lines of a file that sshd reads.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let is_algorithm = |text: &str| {
            let all = |b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'@');
            text.starts_with(|c: char| c.is_ascii_lowercase()) && text.bytes().all(all)
        };
        let is_base64 = |text: &str| {
            let all = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/' | b'=');
            !text.is_empty() && text.bytes().all(all)
        };
        let is_key = |key: &String| {
            let parts = key.split_once(' ');
            key.len() <= MAX_KEY_BYTES
                && parts.is_some_and(|(kind, key)| is_algorithm(kind) && is_base64(key))
        };
        let good = self.keys.len() <= MAX_KEYS
            && self.keys.iter().all(is_key)
            && self.strangers.len() <= crate::accounts::MAX_USERS
            && self
                .strangers
                .iter()
                .all(|name| name.len() <= crate::accounts::MAX_NAME_BYTES);
        good.then_some(()).ok_or(Refusal::HostKeyInvalid)
    }
}

impl Member {
    /// The names by which ssh knows this member, which is `node`. The last one is its address.
    pub fn ssh_names(&self, node: NodeId) -> Vec<String> {
        let address = self.addr.ip().to_canonical();
        let mut names = vec![node.to_string(), self.name.clone()];
        // With a name that is an address, the node could pass for the machine that has it.
        names.retain(|name| name.parse::<IpAddr>().is_err());
        names.push(address.to_string());
        names.dedup();
        names
    }
}

impl State {
    /// The host keys of the nodes that are gone. A key that a member has is not among them: the machine has joined again, or
    /// was a copy of that member.
    pub fn revoked_ssh_keys(&self) -> BTreeSet<&str> {
        let of_gone = self.gone.values().flat_map(|gone| &gone.ssh_keys);
        let mut keys: BTreeSet<&str> = of_gone.map(String::as_str).collect();
        for key in self.nodes.values().flat_map(|member| &member.ssh.keys) {
            keys.remove(key.as_str());
        }
        keys
    }

    /// The users of the cluster for whom a node does not vouch: those whose names belong to other people there, and those
    /// who were added since it looked for such people.
    pub fn ssh_strangers<'a>(&'a self, member: &'a Member) -> BTreeSet<&'a str> {
        let users = self.accounts.users();
        let known = member.ssh.strangers.iter().map(String::as_str);
        let known = known.filter(|name| users.contains_key(*name));
        let later = self.accounts.added_after(member.ssh.users_added);
        known.chain(later).collect()
    }

    /// The host keys of members that another machine has too, because the machines are copies. Such a key does not say which
    /// machine has signed with it, also when the other one is no longer a member.
    pub fn shared_ssh_keys(&self) -> BTreeSet<&str> {
        let of_gone = self.gone.values().flat_map(|gone| &gone.shared_ssh_keys);
        let mut seen: BTreeSet<&String> = of_gone.collect();
        let nodes = self.nodes.values();
        // A node may have the same key in two files.
        let all = nodes.flat_map(|member| member.ssh.keys.iter().collect::<BTreeSet<_>>());
        all.filter(|key| !seen.insert(*key))
            .map(String::as_str)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::Command as Change;
    use crate::testing::{NOW_MS, id, of_nodes, user};
    use crate::{Command, Outcome, Why};

    const KEY: &str = "ssh-ed25519 AAAAC3Nza+/=";

    fn say(state: &mut State, node: u16, host: Host) -> Outcome {
        let node = id(node);
        let since = state.nodes[&node].epoch;
        state.apply(&Command::SetSshHost { node, since, host })
    }

    fn remove(state: &mut State, node: u16, why: Why) {
        let remove = Command::Remove {
            node: id(node),
            since: state.nodes[&id(node)].epoch,
            why,
            now_ms: NOW_MS,
        };
        assert!(matches!(state.apply(&remove), Outcome::Gone { .. }));
    }

    /// A cluster in which n2 and n3 have the same key.
    fn with_copies() -> State {
        let mut state = of_nodes(3);
        for node in [2, 3] {
            assert_eq!(say(&mut state, node, host(&[], 0)), Outcome::Done);
        }
        state
    }

    fn host(strangers: &[&str], users_added: u64) -> Host {
        Host {
            keys: vec![KEY.to_owned()],
            strangers: strangers.iter().map(|&s| s.to_owned()).collect(),
            users_added,
        }
    }

    #[test]
    fn a_key_is_one_key_and_nothing_else() {
        let check = |key: &str| {
            let keys = vec![key.to_owned()];
            let host = Host {
                keys,
                ..Host::default()
            };
            host.check()
        };
        assert_eq!(check(KEY), Ok(()));
        for wrong in [
            "",
            "ssh-rsa",
            "ssh-rsa ",
            "ssh-rsa A B",
            "ssh-rsa A\nx",
            "@cert-authority * A",
            "#a A",
        ] {
            assert_eq!(check(wrong), Err(Refusal::HostKeyInvalid), "{wrong:?}");
        }
    }

    #[test]
    fn a_node_vouches_for_the_users_whom_it_knows() {
        let mut state = of_nodes(2);
        let add = |state: &mut State, name: &str, uid| {
            let user = user(uid);
            let name = name.to_owned();
            let added = state.apply(&Command::Account(Change::AddUser { name, user }));
            assert_eq!(added, Outcome::Done);
        };
        let strangers = |state: &State, node| {
            let all = state.ssh_strangers(&state.nodes[&id(node)]);
            all.into_iter().map(str::to_owned).collect::<Vec<_>>()
        };
        add(&mut state, "anna", 20_000);
        assert_eq!(strangers(&state, 1), ["anna"], "it has said nothing");
        assert_eq!(say(&mut state, 1, host(&[], 1)), Outcome::Done);
        assert_eq!(say(&mut state, 2, host(&["anna", "x"], 1)), Outcome::Done);
        add(&mut state, "ben", 20_001);
        assert_eq!(strangers(&state, 1), ["ben"]);
        assert_eq!(strangers(&state, 2), ["anna", "ben"]);
    }

    #[test]
    fn the_key_of_a_node_that_is_gone_is_revoked_unless_a_member_has_it() {
        let mut state = of_nodes(2);
        assert_eq!(say(&mut state, 2, host(&[], 0)), Outcome::Done);
        assert!(state.revoked_ssh_keys().is_empty());
        remove(&mut state, 2, Why::Removed);
        assert_eq!(state.revoked_ssh_keys(), BTreeSet::from([KEY]));
        assert_eq!(say(&mut state, 1, host(&[], 0)), Outcome::Done);
        assert!(state.revoked_ssh_keys().is_empty());
    }

    #[test]
    fn a_key_of_two_nodes_is_found() {
        let mut state = of_nodes(2);
        let twice = Host {
            keys: vec![KEY.to_owned(), KEY.to_owned()],
            ..Host::default()
        };
        assert_eq!(say(&mut state, 1, twice), Outcome::Done);
        assert!(state.shared_ssh_keys().is_empty());
        assert_eq!(say(&mut state, 2, host(&[], 0)), Outcome::Done);
        assert_eq!(state.shared_ssh_keys(), BTreeSet::from([KEY]));
    }

    #[test]
    fn a_key_stays_shared_when_the_copy_is_gone() {
        for why in [Why::Removed, Why::Dead, Why::Left] {
            let mut state = with_copies();
            remove(&mut state, 3, why);
            assert_eq!(state.shared_ssh_keys(), BTreeSet::from([KEY]));
            assert_eq!(say(&mut state, 2, Host::default()), Outcome::Done);
            assert!(state.shared_ssh_keys().is_empty(), "no member has it");
        }
    }

    #[test]
    fn a_machine_that_came_back_and_has_left_is_not_revoked() {
        let mut state = of_nodes(3);
        for (node, why) in [(2, Why::Removed), (3, Why::Left)] {
            assert_eq!(say(&mut state, node, host(&[], 0)), Outcome::Done);
            assert!(state.shared_ssh_keys().is_empty());
            remove(&mut state, node, why);
        }
        assert!(state.revoked_ssh_keys().is_empty());
    }

    #[test]
    fn a_machine_stays_revoked_when_its_copy_leaves() {
        let mut state = with_copies();
        remove(&mut state, 3, Why::Removed);
        remove(&mut state, 2, Why::Left);
        assert_eq!(state.revoked_ssh_keys(), BTreeSet::from([KEY]));
    }

    #[test]
    fn a_name_that_is_an_address_is_left_out() {
        let mut member = of_nodes(2).nodes.remove(&id(2)).unwrap();
        assert_eq!(member.ssh_names(id(2)), ["n2", "host-2", "10.0.0.2"]);
        member.name = "10.0.0.1".to_owned();
        assert_eq!(member.ssh_names(id(2)), ["n2", "10.0.0.2"]);
    }
}
