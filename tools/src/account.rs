// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands for the users and groups of the cluster.

use std::io::{self, IsTerminal};
use std::path::Path;

use clap::{Args, Subcommand, ValueEnum};
use nix::unistd::getuid;
use unum_api::account::{
    AccountsReply, AddGroupParameters, AddUserParameters, AddedReply, RemoveAccountParameters,
    SetMemberParameters, SetPasswordParameters, SetSshLoginsParameters, SshAuthorityReply,
    UserChangedReply,
};
use unum_api::check::SetSshLoginsReply;

use crate::fail::Fail;
use crate::import::{self, UserImport};
use crate::out::{Output, Show, print, table};
use crate::{ask, out, password};

/// `ssictl user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user to all nodes. On a terminal, asks for the password
    Add(UserAdd),
    /// Make the users of this machine users of the cluster. They keep their UIDs and passwords. Those whose name or
    /// UID belongs to somebody else on a node are listed, and stay as they are
    Import(UserImport),
    /// List the users of the cluster
    Ls(Show),
    /// Remove a user from all nodes. Their files stay
    Rm(AccountRm),
    /// Set the password of a user. Reads it from the terminal, or else from the first line of stdin. To change your own, give
    /// the present one first, on a line of its own
    Passwd(UserPasswd),
}

/// `ssictl group`.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Add a group to all nodes
    Add(GroupAdd),
    /// List the groups of the cluster. The groups of single users are left out
    Ls(Show),
    /// Remove a group from all nodes
    Rm(AccountRm),
    /// Make users members of a group. The nodes can also have it of their own, as they have `sudo`
    Join(Members),
    /// End the membership of users in a group
    Leave(Members),
}

/// `ssictl user add`.
#[derive(Args, Debug)]
pub(crate) struct UserAdd {
    /// Name of the user, and of a group that is made for them
    pub(crate) name: String,
    /// UID of the user, and GID of that group (default: a free one from 20000 to 29999)
    #[arg(long)]
    pub(crate) uid: Option<u32>,
    /// Further groups, such as `sudo`; may be given several times
    #[arg(long = "group", value_name = "GROUP")]
    pub(crate) groups: Vec<String>,
    /// Real name
    #[arg(long, value_name = "TEXT")]
    pub(crate) real_name: Option<String>,
    /// Home directory (default: /home/NAME)
    #[arg(long, value_name = "DIR")]
    pub(crate) home: Option<String>,
    /// Shell (default: /bin/bash)
    #[arg(long, value_name = "PATH")]
    pub(crate) shell: Option<String>,
    /// Do not ask for a password
    #[arg(long)]
    pub(crate) no_password: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl user passwd`.
#[derive(Args, Debug)]
pub(crate) struct UserPasswd {
    /// Name of the user (default: who runs this command)
    pub(crate) name: Option<String>,
    /// Take the password away: the user cannot log in with a password any more
    #[arg(long)]
    pub(crate) lock: bool,
}

/// `ssictl group add`.
#[derive(Args, Debug)]
pub(crate) struct GroupAdd {
    /// Name of the group
    pub(crate) name: String,
    /// GID of the group (default: a free one from 20000 to 29999)
    #[arg(long)]
    pub(crate) gid: Option<u32>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl user rm` and `ssictl group rm`.
#[derive(Args, Debug)]
pub(crate) struct AccountRm {
    /// Name of the user or group
    pub(crate) name: String,
}

/// `ssictl group join` and `ssictl group leave`.
#[derive(Args, Debug)]
pub(crate) struct Members {
    /// Name of the group
    pub(crate) group: String,
    /// Names of the users
    #[arg(required = true, value_name = "USER")]
    pub(crate) users: Vec<String>,
}

/// `ssictl ssh`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ssh {
    /// Users of the cluster need no password between nodes
    On,
    /// They need one, as without a cluster
    Off,
    /// Print the lines for known_hosts with which another machine trusts all nodes
    Authority,
}

impl UserCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            UserCommand::Add(a) => a.output,
            UserCommand::Ls(a) => a.output,
            UserCommand::Import(_) | UserCommand::Rm(_) | UserCommand::Passwd(_) => Output::Text,
        }
    }
}

impl GroupCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            GroupCommand::Add(a) => a.output,
            GroupCommand::Ls(a) => a.output,
            GroupCommand::Rm(_) | GroupCommand::Join(_) | GroupCommand::Leave(_) => Output::Text,
        }
    }
}

/// Runs `ssictl user`.
pub(crate) fn user(socket: &Path, command: UserCommand) -> Result<(), Fail> {
    match command {
        UserCommand::Add(a) => add_user(socket, a),
        UserCommand::Import(a) => import::import(socket, &a),
        UserCommand::Ls(a) => list_users(socket, a.output),
        UserCommand::Rm(a) => {
            let name = a.name.clone();
            let parameters = RemoveAccountParameters { name };
            let reply: UserChangedReply = ask::once(socket, "RemoveUser", &parameters)?;
            for node in reply.own {
                eprintln!(
                    "warning: n{node} has a user {0} of its own, who can still log in there: `deluser {0}` there removes that user",
                    a.name
                );
            }
            Ok(())
        }
        UserCommand::Passwd(a) => set_password(socket, a),
    }
}

/// Runs `ssictl user passwd`. Like passwd(1), it asks users for their present password, and root for none.
fn set_password(socket: &Path, a: UserPasswd) -> Result<(), Fail> {
    let uid = getuid();
    let own = match uid.is_root() {
        true => None,
        false => {
            let reply: AccountsReply = ask::once(socket, "Accounts", &serde_json::json!({}))?;
            let mut users = reply.users.into_iter();
            users.find(|user| user.uid == uid.as_raw())
        }
    };
    let own = own.map(|user| user.name);
    let Some(name) = a.name.or_else(|| own.clone()) else {
        return Err(Fail::said(
            format!("the user with the UID {uid} is none of the cluster"),
            "`ssictl user ls` lists those; passwd(1) changes the passwords of others",
        ));
    };
    let present = match own.as_ref() == Some(&name) && !a.lock {
        true => Some(password::read_present()?),
        false => None,
    };
    let password = match a.lock {
        true => None,
        false => Some(password::read(&name)?),
    };
    let parameters = SetPasswordParameters {
        name: name.clone(),
        password,
        present,
    };
    let reply: UserChangedReply = ask::once(socket, "SetPassword", &parameters)?;
    for node in reply.own {
        let option = if a.lock { "--lock " } else { "" };
        eprintln!(
            "warning: n{node} has a user {name} of its own, whose password stays: `passwd {option}{name}` there changes it"
        );
    }
    Ok(())
}

/// Runs `ssictl group`.
pub(crate) fn group(socket: &Path, command: GroupCommand) -> Result<(), Fail> {
    match command {
        GroupCommand::Add(a) => {
            let (name, gid) = (a.name.clone(), a.gid);
            let reply = ask::once(socket, "AddGroup", &AddGroupParameters { name, gid })?;
            added("group", &a.name, &reply, a.output)
        }
        GroupCommand::Ls(a) => list_groups(socket, a.output),
        GroupCommand::Rm(a) => {
            let name = a.name;
            ask::order(socket, "RemoveGroup", &RemoveAccountParameters { name })
        }
        GroupCommand::Join(a) => set_members(socket, &a, true),
        GroupCommand::Leave(a) => set_members(socket, &a, false),
    }
}

/// Lets users log in by ssh from node to node without a password, ends that, or prints how others know the nodes.
pub(crate) fn ssh(socket: &Path, ssh: Ssh) -> Result<(), Fail> {
    let set = |on| {
        let reply: SetSshLoginsReply =
            ask::once(socket, "SetSshLogins", &SetSshLoginsParameters { on })?;
        for line in reply.warnings {
            out::note(&format!(
                "warning: {}: {}",
                line.text,
                line.remedy.unwrap_or_default()
            ));
        }
        Ok(())
    };
    match ssh {
        Ssh::On => set(true),
        Ssh::Off => set(false),
        Ssh::Authority => {
            let reply: SshAuthorityReply =
                ask::once(socket, "SshAuthority", &serde_json::json!({}))?;
            reply
                .known_hosts
                .iter()
                .try_for_each(|line| out::line(line))
        }
    }
}

fn add_user(socket: &Path, a: UserAdd) -> Result<(), Fail> {
    let password = match !a.no_password && io::stdin().is_terminal() {
        true => Some(password::read(&a.name)?),
        false => None,
    };
    let has_password = password.is_some();
    let parameters = AddUserParameters {
        name: a.name.clone(),
        uid: a.uid,
        gid: None,
        first_group: None,
        real_name: a.real_name,
        home: a.home,
        shell: a.shell,
        groups: Some(a.groups).filter(|groups| !groups.is_empty()),
        password,
    };
    let reply = ask::once(socket, "AddUser", &parameters)?;
    added("user", &a.name, &reply, a.output)?;
    if !has_password {
        eprintln!(
            "hint: `ssictl user passwd {0}` gives {0} a password",
            a.name
        );
    }
    Ok(())
}

/// Prints the number of a new account, and warns of nodes on which it may be missing.
fn added(kind: &str, name: &str, reply: &AddedReply, output: Output) -> Result<(), Fail> {
    for node in &reply.missing {
        eprintln!(
            "warning: n{node} does not answer. If it has another {kind} {name} or {}, it keeps that",
            reply.number
        );
    }
    for node in &reply.unread {
        eprintln!(
            "warning: programs on n{node} do not know the accounts of the cluster: run `apt install libnss-systemd` there, and see that `systemd` is in the lines `passwd`, `group` and `shadow` of /etc/nsswitch.conf"
        );
    }
    match output {
        Output::Json => out::json(reply),
        Output::Text => out::line(&format!(
            "{kind} {name} has the ID {} on all nodes",
            reply.number
        )),
    }
}

fn set_members(socket: &Path, a: &Members, member: bool) -> Result<(), Fail> {
    a.users.iter().try_for_each(|user| {
        let parameters = SetMemberParameters {
            user: user.clone(),
            group: a.group.clone(),
            member,
        };
        ask::order(socket, "SetMember", &parameters)
    })
}

fn list_users(socket: &Path, output: Output) -> Result<(), Fail> {
    let reply: AccountsReply = ask::once(socket, "Accounts", &serde_json::json!({}))?;
    if output == Output::Json {
        return out::json(&reply.users);
    }
    let header = [
        "NAME",
        "NUMBER",
        "PASSWORD",
        "HOME",
        "SHELL",
        "GROUPS",
        "REAL NAME",
    ];
    let mut rows = table(header, &[1]);
    for user in reply.users {
        let password = if user.has_password { "yes" } else { "no" };
        rows.add_row([
            user.name,
            user.uid.to_string(),
            password.to_owned(),
            user.home,
            user.shell,
            user.groups.join(","),
            user.real_name,
        ]);
    }
    print(&rows)
}

fn list_groups(socket: &Path, output: Output) -> Result<(), Fail> {
    let reply: AccountsReply = ask::once(socket, "Accounts", &serde_json::json!({}))?;
    if output == Output::Json {
        return out::json(&reply.groups);
    }
    let mut rows = table(["NAME", "NUMBER", "MEMBERS"], &[1]);
    for group in reply.groups {
        let members = group.members.join(",");
        rows.add_row([group.name, group.gid.to_string(), members]);
    }
    print(&rows)
}
