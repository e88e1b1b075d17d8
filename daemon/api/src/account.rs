// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for the accounts of the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Whether a UID is that of a person: not of a daemon, of `nobody`, or of a service with `DynamicUser=`.
pub fn is_person(uid: u32) -> bool {
    uid >= 1000 && !matches!(uid, 61_184..=65_519 | 65_534)
}

/// The hash of a password, in the format of crypt(5). It is not printed in logs.
#[derive(Clone, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// A password as its user types it. It is not printed in logs.
#[derive(Clone, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// Parameters of `AddUser`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AddUserParameters {
    /// Name of the user.
    pub name: String,
    /// Number of the user; without it, the cluster chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// Number of the first group; without it, that of the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
    /// Name of the first group, which exists already; without it, the user gets a group of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_group: Option<String>,
    /// Real name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub real_name: Option<String>,
    /// Home directory; without it, the one of that name in `/home`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// Shell; without it, `/bin/bash`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shell: Option<String>,
    /// Names of further groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
    /// Hash of the password; without it, the user cannot log in with a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
}

/// Parameters of `AddGroup`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AddGroupParameters {
    /// Name of the group.
    pub name: String,
    /// Number of the group; without it, the cluster chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
}

/// Answer of `AddUser` and `AddGroup`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct AddedReply {
    /// Number of the account.
    pub number: u32,
    /// Nodes that did not answer. If they have another account with that name or number, they keep it.
    pub missing: Vec<u32>,
    /// Nodes whose programs do not know the accounts of the cluster, because nss-systemd is missing.
    pub unread: Vec<u32>,
}

/// Parameters of `RemoveUser` and `RemoveGroup`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveAccountParameters {
    /// Name of the user or group.
    pub name: String,
}

/// Answer of `RemoveUser` and `SetPassword`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct UserChangedReply {
    /// Nodes that have a user with that name of their own, whom the change does not reach.
    pub own: Vec<u32>,
}

/// Parameters of `SetPassword`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetPasswordParameters {
    /// Name of the user.
    pub name: String,
    /// Hash of the password; without it, the user can no longer log in with a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
    /// The present password. Users who are no administrators can change only their own password, and only with this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present: Option<Password>,
}

/// Parameters of `SetMember`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetMemberParameters {
    /// Name of the user.
    pub user: String,
    /// Name of the group.
    pub group: String,
    /// Whether the user is a member from now on.
    pub member: bool,
}

/// Parameters of `SetSshLogins`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetSshLoginsParameters {
    /// Whether users log in from node to node without a password.
    pub on: bool,
}

/// Answer of `SshAuthority`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct SshAuthorityReply {
    /// Lines for `known_hosts`: one with `@cert-authority`, then those with `@revoked`.
    pub known_hosts: Vec<String>,
}

/// Answer of `Accounts`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct AccountsReply {
    /// The users, ordered by name.
    pub users: Vec<User>,
    /// The groups, ordered by name, without those that have the name of their user.
    pub groups: Vec<Group>,
}

/// A user of the cluster.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct User {
    /// Name.
    pub name: String,
    /// Number of the user.
    pub uid: u32,
    /// Number of the first group.
    pub gid: u32,
    /// Its name, unless the user has a group of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_group: Option<String>,
    /// Real name; may be empty.
    pub real_name: String,
    /// Home directory.
    pub home: String,
    /// Shell.
    pub shell: String,
    /// Names of further groups.
    pub groups: Vec<String>,
    /// Whether the user has a password.
    pub has_password: bool,
}

/// A group of the cluster.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Group {
    /// Name.
    pub name: String,
    /// Number.
    pub gid: u32,
    /// Names of the members.
    pub members: Vec<String>,
}
