// SPDX-License-Identifier: MIT OR Apache-2.0

//! The accounts of the cluster: users and groups that have the same names and numbers on all nodes.
//!
//! A user has a group of the same name, as Debian's adduser(8) makes it, or names another first group. A user can also be a
//! member of groups that are no accounts of the cluster, such as `sudo`. Only their names count: such a group may have
//! other numbers on other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::Format;

#[cfg(test)]
mod tests;

/// The numbers for new accounts. Each machine gives its own users and groups numbers from 1000 upwards.
pub const NEW_NUMBERS: RangeInclusive<u32> = 20_000..=29_999;
/// Maximum number of users.
pub const MAX_USERS: usize = 1000;
/// Maximum number of groups, without those of the users.
pub const MAX_GROUPS: usize = 1000;
/// Maximum number of groups that a user can be a member of.
pub const MAX_GROUPS_OF_USER: usize = 64;
/// Maximum length of a name. Records of logins have no room for more.
pub const MAX_NAME_BYTES: usize = 31;
/// Maximum length of a path, and of the real name of a user.
pub const MAX_TEXT_BYTES: usize = 255;
/// Maximum length of the hash of a password, see crypt(3).
const MAX_HASH_BYTES: usize = 383;

/// The hash of a password, in the format of crypt(5). It is not printed in logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// User ID.
    pub uid: u32,
    /// ID of the first group.
    pub gid: u32,
    /// Name of the first group, unless the user has a group of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_group: Option<String>,
    /// Real name; may be empty.
    pub real_name: String,
    /// Path of the home directory.
    pub home: String,
    /// Path of the shell.
    pub shell: String,
    /// Without a hash, the user cannot log in with a password.
    pub password: Option<PasswordHash>,
    /// Names of the other groups of the user.
    pub groups: BTreeSet<String>,
}

/// A change of the accounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Add a user, and a group with the same name unless the user has another first group.
    AddUser {
        /// Name of the user.
        name: String,
        /// The user.
        user: User,
    },
    /// Remove a user, and the group with the same name.
    RemoveUser {
        /// Name of the user.
        name: String,
        /// ID of the user, because another one may have the name by now.
        uid: u32,
    },
    /// Set the password of a user.
    SetPassword {
        /// Name of the user.
        name: String,
        /// As for [`Command::RemoveUser`].
        uid: u32,
        /// The hash of the password. Without it, the user can no longer log in with a password.
        password: Option<PasswordHash>,
    },
    /// Add a group.
    AddGroup {
        /// Name of the group.
        name: String,
        /// ID of the group.
        gid: u32,
    },
    /// Remove a group, and all its members from it.
    RemoveGroup {
        /// Name of the group.
        name: String,
        /// ID of the group, because another one may have the name by now.
        gid: u32,
    },
    /// Make a user a member of a group, or end that.
    SetMember {
        /// Name of the user.
        user: String,
        /// Name of the group.
        group: String,
        /// Whether the user is a member from now on.
        is_member: bool,
    },
}

/// The reason why a change of the accounts is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Refusal {
    /// The name is invalid.
    #[error(
        "the name of a user or group has 1 to 31 letters, digits, `.`, `-` and `_`, and begins with a letter or `_`"
    )]
    NameInvalid,
    /// Another user or group has this name.
    #[error("the cluster has a user or group of that name already")]
    NameTaken,
    /// The number is invalid.
    #[error("a UID or GID is 1000 to 59999, or 65536 to 2147483647")]
    NumberInvalid,
    /// Another user or group has this number.
    #[error("the cluster has a user or group with that ID already")]
    NumberTaken,
    /// The path of the home directory or the shell is invalid.
    #[error(
        "a home or shell is an absolute path without `..`, `:`, double slashes and control characters, and has 255 bytes at most"
    )]
    PathInvalid,
    /// The real name is invalid.
    #[error("a real name has no `:` and no control characters, and 255 bytes at most")]
    RealNameInvalid,
    /// The hash is not one of a password.
    #[error("that is not the hash of a password as in crypt(5)")]
    HashInvalid,
    /// There is no such user.
    #[error("the cluster has no such user")]
    NoUser,
    /// There is no such group.
    #[error("the cluster has no such group")]
    NoGroup,
    /// The maximum number of users, groups or memberships is reached.
    #[error(
        "a cluster has at most 1000 users and 1000 other groups, and a user is in at most 64 of them"
    )]
    Full,
    /// The group is the first one of a user.
    #[error("that is the first group of another user, who must be removed first")]
    GroupInUse,
}

impl Refusal {
    /// Stable code of the refusal for programs. It never changes.
    pub const fn code(self) -> &'static str {
        match self {
            Refusal::NameInvalid => "account-name-invalid",
            Refusal::NameTaken => "account-exists",
            Refusal::NumberInvalid => "account-number-invalid",
            Refusal::NumberTaken => "account-number-taken",
            Refusal::PathInvalid => "path-invalid",
            Refusal::RealNameInvalid => "real-name-invalid",
            Refusal::HashInvalid => "hash-invalid",
            Refusal::NoUser => "no-user",
            Refusal::NoGroup => "no-group",
            Refusal::Full => "accounts-full",
            Refusal::GroupInUse => "group-in-use",
        }
    }
}

/// The users and groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Accounts {
    users: BTreeMap<String, User>,
    /// The numbers of the groups that are not those of users.
    groups: BTreeMap<String, u32>,
    /// The numbers among [`NEW_NUMBERS`] that removed accounts had. Their files still have them, so no other account gets
    /// them by itself.
    former_numbers: BTreeSet<u32>,
    /// See [`Accounts::users_added`].
    users_added: u64,
    /// For each user, what [`Accounts::users_added`] was after the user was added.
    added: BTreeMap<String, u64>,
}

impl Accounts {
    /// Some of the users, with their groups.
    pub(crate) fn only(&self, is_named: impl Fn(&str, u32) -> bool) -> Self {
        let mut part = Self {
            users: self.users.clone(),
            groups: self.groups.clone(),
            ..Self::default()
        };
        part.users.retain(|name, user| is_named(name, user.uid));
        part.groups.retain(|name, _| {
            let mut users = part.users.values();
            users.any(|user| user.groups.contains(name) || user.first_group.as_ref() == Some(name))
        });
        part
    }

    /// Whether there never was an account.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Number of users that were ever added. It grows whenever a name gets another meaning.
    pub fn users_added(&self) -> u64 {
        self.users_added
    }

    /// The names of the users who were added after [`Accounts::users_added`] was `seen`.
    pub fn added_after(&self, seen: u64) -> impl Iterator<Item = &str> {
        let later = self.added.iter().filter(move |(_, added)| **added > seen);
        later.map(|(name, _)| name.as_str())
    }

    /// The users by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The numbers of the groups by name, without the groups of the users.
    pub fn groups(&self) -> &BTreeMap<String, u32> {
        &self.groups
    }

    /// The names and numbers of all groups, also of those that users have of their own.
    pub fn all_groups(&self) -> impl Iterator<Item = (&String, u32)> {
        let own = self.users.iter().filter(|(_, u)| u.first_group.is_none());
        let others = self.groups.iter().map(|(name, gid)| (name, *gid));
        others.chain(own.map(|(name, user)| (name, user.gid)))
    }

    /// A number for a new account that no user and no group has or had. `is_taken` says whether a number is used outside
    /// of the cluster's accounts.
    pub fn free_number(&self, is_taken: impl Fn(u32) -> bool) -> Option<u32> {
        let mut never_used = NEW_NUMBERS.filter(|n| !self.former_numbers.contains(n));
        never_used.find(|n| !self.has_number(*n) && !is_taken(*n))
    }

    /// Whether a user or a group has this number.
    fn has_number(&self, number: u32) -> bool {
        let mut of_users = self.users.values().flat_map(|u| [u.uid, u.gid]);
        of_users.any(|n| n == number) || self.groups.values().any(|gid| *gid == number)
    }

    /// Applies a change by the rules of a format.
    ///
    /// # Errors
    /// The reason why the change is refused. Nothing has changed then.
    pub fn apply(&mut self, format: Format, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::AddUser { name, user } => self.add_user(format, name, user),
            Command::RemoveUser { name, uid } => match self.users.get(name) {
                Some(user) if user.uid != *uid => Err(Refusal::NoUser),
                Some(user) if user.first_group.is_none() && self.is_first_group(name) => {
                    Err(Refusal::GroupInUse)
                }
                _ => {
                    if let Some(user) = self.users.remove(name) {
                        self.added.remove(name);
                        self.note_former([user.uid, user.gid]);
                    }
                    Ok(())
                }
            },
            Command::SetPassword {
                name,
                uid,
                password,
            } => {
                check_password(password.as_ref())?;
                let user = self.users.get_mut(name).filter(|user| user.uid == *uid);
                user.ok_or(Refusal::NoUser)?.password.clone_from(password);
                Ok(())
            }
            Command::AddGroup { name, gid } => self.add_group(format, name, *gid),
            Command::RemoveGroup { name, gid } => match self.groups.get(name) {
                Some(group) if group != gid => Err(Refusal::NoGroup),
                None => Ok(()),
                Some(_) if self.is_first_group(name) => Err(Refusal::GroupInUse),
                Some(_) => {
                    self.groups.remove(name);
                    self.note_former([*gid]);
                    for user in self.users.values_mut() {
                        user.groups.remove(name);
                    }
                    Ok(())
                }
            },
            Command::SetMember {
                user,
                group,
                is_member,
            } => self.set_member(format, user, group, *is_member),
        }
    }

    fn add_user(&mut self, format: Format, name: &str, user: &User) -> Result<(), Refusal> {
        if self.users.get(name) == Some(user) {
            return Ok(());
        }
        check_name(format, name)?;
        if self.users.contains_key(name) || user.first_group.is_none() && self.has_group(name) {
            return Err(Refusal::NameTaken);
        }
        let has_uid = self.users.values().any(|other| other.uid == user.uid);
        self.number_is_free(format, user.uid, has_uid)?;
        match &user.first_group {
            None => self.gid_is_free(format, user.gid)?,
            Some(group) => self.check_first_group(format, group, user.gid)?,
        }
        check_path(&user.home)?;
        check_path(&user.shell)?;
        check_real_name(&user.real_name)?;
        check_password(user.password.as_ref())?;
        for group in &user.groups {
            self.check_membership(format, group)?;
            if group == name && user.first_group.is_none() {
                return Err(Refusal::NoGroup);
            }
        }
        if self.users.len() >= MAX_USERS || user.groups.len() > MAX_GROUPS_OF_USER {
            return Err(Refusal::Full);
        }
        self.users.insert(name.to_owned(), user.clone());
        self.users_added = self.users_added.saturating_add(1);
        self.added.insert(name.to_owned(), self.users_added);
        Ok(())
    }

    fn add_group(&mut self, format: Format, name: &str, gid: u32) -> Result<(), Refusal> {
        if self.groups.get(name) == Some(&gid) {
            return Ok(());
        }
        check_name(format, name)?;
        if self.has_group(name) {
            return Err(Refusal::NameTaken);
        }
        self.gid_is_free(format, gid)?;
        if self.groups.len() >= MAX_GROUPS {
            return Err(Refusal::Full);
        }
        self.groups.insert(name.to_owned(), gid);
        Ok(())
    }

    fn set_member(
        &mut self,
        format: Format,
        name: &str,
        group: &str,
        is_member: bool,
    ) -> Result<(), Refusal> {
        if is_member {
            self.check_membership(format, group)?;
            if group == name && !self.users.contains_key(name) {
                return Err(Refusal::NoGroup);
            }
        }
        let user = self.users.get_mut(name).ok_or(Refusal::NoUser)?;
        if !is_member {
            user.groups.remove(group);
        } else if !user.groups.contains(group) {
            if user.groups.len() >= MAX_GROUPS_OF_USER {
                return Err(Refusal::Full);
            }
            user.groups.insert(group.to_owned());
        }
        Ok(())
    }

    /// Nobody can be a member of the group of a user, who would be surprised.
    fn check_membership(&self, format: Format, group: &str) -> Result<(), Refusal> {
        check_name(format, group)?;
        match self.users.get(group) {
            Some(user) if user.first_group.is_none() => Err(Refusal::NoGroup),
            _ => Ok(()),
        }
    }

    /// A first group is one of the cluster, or one of the system such as `users`, but not that of root.
    fn check_first_group(&self, format: Format, name: &str, gid: u32) -> Result<(), Refusal> {
        check_name(format, name)?;
        let is_known = match self.all_groups().find(|group| group.0 == name) {
            Some(group) => group.1 == gid,
            None => gid != 0 && !is_number(gid) && gid < u32::from(u16::MAX),
        };
        (is_known && format >= Format::FOURTH)
            .then_some(())
            .ok_or(Refusal::NoGroup)
    }

    fn has_group(&self, name: &str) -> bool {
        self.all_groups().any(|group| group.0 == name)
    }

    fn is_first_group(&self, name: &str) -> bool {
        let mut users = self.users.values();
        users.any(|user| user.first_group.as_deref() == Some(name))
    }

    fn gid_is_free(&self, format: Format, gid: u32) -> Result<(), Refusal> {
        self.number_is_free(format, gid, self.all_groups().any(|group| group.1 == gid))
    }

    /// `is_taken` says whether an account of the same kind has the number. In older formats, users and groups share the numbers
    /// below 60000.
    fn number_is_free(&self, format: Format, number: u32, is_taken: bool) -> Result<(), Refusal> {
        let is_older = format < Format::FOURTH;
        if !is_number(number) || is_older && number >= 60_000 {
            Err(Refusal::NumberInvalid)
        } else if is_taken || is_older && self.has_number(number) {
            Err(Refusal::NumberTaken)
        } else {
            Ok(())
        }
    }

    fn note_former(&mut self, numbers: impl IntoIterator<Item = u32>) {
        let given = numbers.into_iter().filter(|n| NEW_NUMBERS.contains(n));
        self.former_numbers.extend(given);
    }
}

/// Whether an account of the cluster can have this UID or GID. Debian and systemd reserve the others.
pub fn is_number(number: u32) -> bool {
    matches!(number, 1000..60_000 | 65_536..0x8000_0000)
}

/// Checks the name of a user or group. It becomes the name of a file.
fn check_name(format: Format, name: &str) -> Result<(), Refusal> {
    let is_wide = format >= Format::FOURTH;
    let is_first = |b: &u8| matches!(b, b'a'..=b'z' | b'_') || is_wide && b.is_ascii_uppercase();
    let is_other = |b: &u8| is_first(b) || matches!(b, b'0'..=b'9' | b'-') || is_wide && *b == b'.';
    let bytes = name.as_bytes();
    let good = bytes.len() <= MAX_NAME_BYTES
        && bytes.first().is_some_and(is_first)
        && bytes.iter().all(is_other);
    good.then_some(()).ok_or(Refusal::NameInvalid)
}

/// Whether `text` fits into a line of passwd(5).
fn is_field(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && !text.contains(|c: char| c == ':' || c.is_control())
}

fn check_path(path: &str) -> Result<(), Refusal> {
    let parts = path.strip_prefix('/').map(|rest| rest.split('/'));
    let good = is_field(path)
        && parts.is_some_and(|mut parts| parts.all(|part| !matches!(part, "" | "." | "..")));
    good.then_some(()).ok_or(Refusal::PathInvalid)
}

fn check_real_name(name: &str) -> Result<(), Refusal> {
    is_field(name).then_some(()).ok_or(Refusal::RealNameInvalid)
}

fn check_password(password: Option<&PasswordHash>) -> Result<(), Refusal> {
    let is_hash = |PasswordHash(hash): &PasswordHash| {
        hash.len() <= MAX_HASH_BYTES
            && hash.starts_with('$')
            && hash.bytes().all(|b| b.is_ascii_graphic())
            && !hash.contains([':', ';', '*', '!', '\\'])
    };
    match password.is_none_or(is_hash) {
        true => Ok(()),
        false => Err(Refusal::HashInvalid),
    }
}
