// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl acl`.

use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::access::{
    ALL, CheckAccessParameters, CheckAccessReply, READ, RulesReply, SetRulesParameters,
};
use unum_ports::users;

use crate::fail::{Fail, printable};
use crate::out::{Output, Show, print, table};
use crate::{ask, out};

/// `ssictl acl`.
#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// Allow something. A rule for a user wins over one for a group, then that with the longer name, and then a denial
    Allow(Rules),
    /// Deny something
    Deny(Rules),
    /// Remove rules
    Rm(Rules),
    /// List the rules. The first one that fits decides
    Ls(Show),
    /// Tell whether a user may do something, and which rule decides. The exit status is 1 if he may not
    Check {
        /// Name or UID
        user: String,
        /// run, move, lock, read or write
        action: String,
        /// The name of a node, lock or value
        object: String,
        #[command(flatten)]
        show: Show,
    },
}

/// A rule for each action.
#[derive(Args, Debug)]
pub(crate) struct Rules {
    /// USER, @GROUP, or * for everybody
    who: String,
    /// With commas: run and move for nodes, lock for locks, read and write for values
    actions: String,
    /// Their names. It may have one *
    #[arg(long, value_name = "PATTERN", default_value = ALL)]
    on: String,
}

impl AclCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            Self::Check { show, .. } | Self::Ls(show) => show.output,
            _ => Output::Text,
        }
    }
}

pub(crate) fn run(socket: &Path, command: AclCommand) -> Result<ExitCode, Fail> {
    match command {
        AclCommand::Allow(a) => set(socket, Some(true), a),
        AclCommand::Deny(a) => set(socket, Some(false), a),
        AclCommand::Rm(a) => set(socket, None, a),
        AclCommand::Ls(show) => {
            let RulesReply { rules } = ask::once(socket, "Rules", &json!({}))?;
            let mut rows = table(["RULE", "WHO", "ACTION", "ON"], &[]);
            for r in &rules {
                rows.add_row(
                    [
                        if r.allow { "allow" } else { "deny" },
                        &r.who,
                        &r.action,
                        &r.on,
                    ]
                    .map(printable),
                );
            }
            if show.output == Output::Json {
                out::json(&rules)
            } else {
                print(&rows)
            }
        }
        AclCommand::Check {
            user,
            action,
            object,
            show,
        } => {
            let uid = user.parse().ok().or_else(|| users::number(&user));
            let uid =
                Some(uid.ok_or_else(|| Fail::not_found(&format!("there is no user {user}"), ""))?);
            let reply: CheckAccessReply = ask::once(
                socket,
                "CheckAccess",
                &CheckAccessParameters {
                    uid,
                    action,
                    object,
                },
            )?;
            match show.output {
                Output::Json => out::json(&reply),
                Output::Text => out::line(&format!(
                    "{}: {}",
                    if reply.allowed { "allowed" } else { "denied" },
                    printable(&reply.because)
                )),
            }?;
            return Ok(u8::from(!reply.allowed).into());
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

fn set(socket: &Path, allow: Option<bool>, a: Rules) -> Result<(), Fail> {
    let p = SetRulesParameters {
        allow,
        who: a.who,
        actions: a.actions.split(',').map(str::to_owned).collect(),
        on: a.on,
    };
    let RulesReply { rules } = ask::once(socket, "SetRules", &p)?;
    let is_open = |action: &&str| {
        p.actions.iter().any(|one| one == action)
            && rules.iter().all(|r| r.allow || r.action != *action)
    };
    let open = Vec::from_iter(["run", "move", READ].into_iter().filter(is_open)).join(",");
    if allow == Some(true) && !open.is_empty() {
        out::note(&format!(
            "note: no rule denies that to anybody. To allow nothing else, add: ssictl acl deny '{}' {open}",
            printable(&p.who)
        ));
    }
    Ok(())
}
