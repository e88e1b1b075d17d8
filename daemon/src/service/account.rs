// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for the accounts of the cluster. Every user may see them, as in passwd(5). Only administrators may change
//! them, but for users who change their own password. Each change is written to the audit log.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use unum_api::account::{
    self, AccountsReply, AddGroupParameters, AddUserParameters, AddedReply,
    RemoveAccountParameters, SetMemberParameters, SetPasswordParameters, SetSshLoginsParameters,
    SshAuthorityReply, UserChangedReply,
};
use unum_api::check::SetSshLoginsReply;
use unum_api::failure::Failure;
use unum_state::accounts::{Command, PasswordHash, Refusal, User};

use super::{Caller, password};
use crate::accounts::new_accounts::Added;

/// The shell of users for whom no other one is named.
const SHELL: &str = "/bin/bash";
/// Longest wait for the file server on which a shell is.
const LOOK_IN: Duration = Duration::from_secs(5);

impl Caller {
    pub(crate) async fn accounts(&self) -> Result<AccountsReply, Failure> {
        let state = self.read_state().await?;
        let users = state.accounts.users();
        let groups = state.accounts.groups().iter().map(|(name, gid)| {
            let members = users.iter().filter(|(_, u)| u.groups.contains(name));
            account::Group {
                name: name.clone(),
                gid: *gid,
                members: members.map(|(user, _)| user.clone()).collect(),
            }
        });
        let users = users.iter().map(|(name, u)| account::User {
            name: name.clone(),
            uid: u.uid,
            gid: u.gid,
            first_group: u.first_group.clone(),
            real_name: u.real_name.clone(),
            home: u.home.clone(),
            shell: u.shell.clone(),
            groups: u.groups.iter().cloned().collect(),
            has_password: u.password.is_some(),
        });
        Ok(AccountsReply {
            users: users.collect(),
            groups: groups.collect(),
        })
    }

    pub(crate) async fn add_user(&self, p: AddUserParameters) -> Result<AddedReply, Failure> {
        let name = p.name.clone();
        let work = async {
            let shell = p.shell.unwrap_or_else(|| SHELL.to_owned());
            if !is_program(&shell).await {
                let text = format!("{shell:?} is no program on this node");
                return Err(Failure::declined("no-shell", text));
            }
            let uid = number(p.uid)?;
            if p.first_group.is_some() && p.gid.is_none() {
                let text = "a user with another first group needs a UID and a GID";
                return Err(Failure::declined("account-number-invalid", text));
            }
            let user = User {
                uid,
                first_group: p.first_group,
                gid: match number(p.gid)? {
                    0 => uid,
                    gid if uid == 0 => return Err(refused_gid(gid)),
                    gid => gid,
                },
                real_name: p.real_name.unwrap_or_default(),
                home: p.home.unwrap_or_else(|| format!("/home/{name}")),
                shell,
                password: p.password.map(|hash| PasswordHash(hash.0)),
                groups: p.groups.unwrap_or_default().into_iter().collect(),
            };
            let cluster = self.lifecycle.cluster()?;
            Ok(reply(cluster.accounts.add_user(&name, user).await?))
        };
        self.govern("AddUser", &p.name, work).await
    }

    pub(crate) async fn remove_user(
        &self,
        p: RemoveAccountParameters,
    ) -> Result<UserChangedReply, Failure> {
        let work = async {
            let uid = self.uid_of(&p.name).await?;
            let name = p.name.clone();
            self.change_user(&p.name, Command::RemoveUser { name, uid })
                .await
        };
        self.govern("RemoveUser", &p.name, work).await
    }

    pub(crate) async fn set_password(
        &self,
        p: SetPasswordParameters,
    ) -> Result<UserChangedReply, Failure> {
        let result = async {
            if let Err(refused) = self.administrator() {
                self.may_set_own_password(&p, refused).await?;
            }
            let change = Command::SetPassword {
                uid: self.uid_of(&p.name).await?,
                name: p.name.clone(),
                password: p.password.as_ref().map(|hash| PasswordHash(hash.0.clone())),
            };
            self.change_user(&p.name, change).await
        };
        self.done("SetPassword", &p.name, result.await)
    }

    /// Whether this user, who is no administrator, may set this password: it is the user's own, and is replaced by another one.
    async fn may_set_own_password(
        &self,
        p: &SetPasswordParameters,
        refused: Failure,
    ) -> Result<(), Failure> {
        let state = self.read_state().await?;
        let user = state.accounts.users().get(&p.name);
        let own = user.filter(|user| user.uid == self.user.uid);
        let (Some(user), Some(present), Some(new)) = (own, &p.present, &p.password) else {
            return Err(refused);
        };
        if !password::is_cheap(&new.0) {
            return Err(self::refused(Refusal::HashInvalid));
        }
        let hash = user.password.clone().ok_or(refused)?;
        password::check(present.clone(), hash).await
    }

    pub(crate) async fn add_group(&self, p: AddGroupParameters) -> Result<AddedReply, Failure> {
        let work = async {
            let wanted = Some(number(p.gid)?).filter(|gid| *gid != 0);
            let cluster = self.lifecycle.cluster()?;
            Ok(reply(cluster.accounts.add_group(&p.name, wanted).await?))
        };
        self.govern("AddGroup", &p.name, work).await
    }

    pub(crate) async fn remove_group(&self, p: RemoveAccountParameters) -> Result<(), Failure> {
        let work = async {
            let state = self.read_state().await?;
            let gid = state.accounts.groups().get(&p.name);
            let gid = *gid.ok_or_else(|| refused(Refusal::NoGroup))?;
            let name = p.name.clone();
            self.change_accounts(Command::RemoveGroup { name, gid })
                .await
        };
        self.govern("RemoveGroup", &p.name, work).await
    }

    pub(crate) async fn set_member(&self, p: SetMemberParameters) -> Result<(), Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            cluster
                .accounts
                .set_member(&p.user, &p.group, p.member)
                .await
        };
        let sign = if p.member { '+' } else { '-' };
        let subject = format!("{} {sign}{}", p.user, p.group);
        self.govern("SetMember", &subject, work).await
    }

    pub(crate) async fn set_ssh_logins(
        &self,
        p: SetSshLoginsParameters,
    ) -> Result<SetSshLoginsReply, Failure> {
        let work = async {
            let cluster = self.lifecycle.cluster()?;
            cluster.node.membership()?.set_ssh_logins(p.on).await?;
            let warnings = match p.on {
                true => crate::check::cloned_host_keys(&cluster.node, &cluster.ports).await?,
                false => Vec::new(),
            };
            Ok(SetSshLoginsReply { warnings })
        };
        let subject = p.on.to_string();
        self.govern("SetSshLogins", &subject, work).await
    }

    pub(crate) async fn ssh_authority(&self) -> Result<SshAuthorityReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let known_hosts = cluster.node.membership()?.known_hosts().await?;
        Ok(SshAuthorityReply { known_hosts })
    }

    async fn uid_of(&self, name: &str) -> Result<u32, Failure> {
        let state = self.read_state().await?;
        let user = state.accounts.users().get(name);
        user.map(|u| u.uid).ok_or_else(|| refused(Refusal::NoUser))
    }

    /// Changes a user, and finds the nodes that have such a user of their own.
    async fn change_user(&self, name: &str, change: Command) -> Result<UserChangedReply, Failure> {
        self.change_accounts(change).await?;
        let cluster = self.lifecycle.cluster()?;
        let own = cluster.accounts.nodes_with_own_user(name).await?;
        Ok(UserChangedReply { own: numbers(&own) })
    }

    async fn change_accounts(&self, change: Command) -> Result<(), Failure> {
        let cluster = self.lifecycle.cluster()?;
        cluster.node.membership()?.change_accounts(change).await
    }
}

fn refused(refusal: Refusal) -> Failure {
    unum_state::Refusal::from(refusal).into()
}

/// The failure for a user who is to get a certain group, but any number.
fn refused_gid(gid: u32) -> Failure {
    let text = format!("a user whose group has the GID {gid} needs a UID too");
    Failure::declined("account-number-invalid", text)
}

/// The number that is wanted for an account; 0 if any will do.
fn number(wanted: Option<u32>) -> Result<u32, Failure> {
    match wanted {
        Some(0) => Err(refused(Refusal::NumberInvalid)),
        wanted => Ok(wanted.unwrap_or(0)),
    }
}

async fn is_program(path: &str) -> bool {
    const EXECUTE: u32 = 0o111;
    let path = path.to_owned();
    let look = move || {
        fs::metadata(path)
            .is_ok_and(|file| file.is_file() && file.permissions().mode() & EXECUTE != 0)
    };
    // It may be on a file server that does not answer.
    let found = timeout(LOOK_IN, spawn_blocking(look)).await;
    matches!(found, Ok(Ok(true)))
}

fn numbers(nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| node.get().into()).collect()
}

fn reply(added: Added) -> AddedReply {
    AddedReply {
        number: added.id,
        missing: numbers(&added.silent),
        unread: numbers(&added.unread),
    }
}
