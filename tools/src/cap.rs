// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl cap` and `ssictl kill`.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::access::engine::{self, Answer, Limits, Question};
use unum_api::access::{
    ALL, CapabilitiesReply, CreateCapabilityParameters, CreateCapabilityReply, INVALID,
    RevokeCapabilityParameters, SignalParameters, check_rights, signal_number,
};
use unum_pod_commands::units::span;

use crate::fail::{Fail, printable};
use crate::out::{Output, Show, print, table};
use crate::{ask, out, token};

/// `ssictl cap`.
#[derive(Debug, Subcommand)]
pub(crate) enum CapCommand {
    /// Print a token that gives some of your rights to whoever has it
    Create {
        /// pid:PID, lock:NAME, kv:NAME, port:NAME, or * for all. A NAME may have one *
        object: String,
        /// read, and by the kind of the object: signal, move, lock, write, call
        #[arg(long, required = true, value_delimiter = ',')]
        rights: Vec<String>,
        /// Its lifetime, at most a year
        #[arg(long, value_name = "DURATION", value_parser = span, default_value = "24h")]
        ttl: Duration,
        #[command(flatten)]
        show: Show,
    },
    /// Print a token that gives less than yours. The cluster is not asked
    #[command(group = clap::ArgGroup::new("less").args(["rights", "object", "ttl"]).multiple(true).required(true))]
    Narrow {
        /// The file with the token (default: --cap or SSI_CAP)
        file: Option<PathBuf>,
        /// Keep at most these rights
        #[arg(long, value_delimiter = ',')]
        rights: Vec<String>,
        /// Keep at most these objects
        #[arg(long)]
        object: Option<String>,
        /// Let it end after this time at the latest
        #[arg(long, value_name = "DURATION", value_parser = span)]
        ttl: Option<Duration>,
    },
    /// Print the ID of a token and its conditions, all of which must hold. The cluster is not asked
    Show {
        /// The file with the token (default: --cap or SSI_CAP)
        file: Option<PathBuf>,
    },
    /// End a capability that you have issued, with all tokens that were made of it
    Revoke {
        /// Its ID, or a file with one of its tokens (default: --cap or SSI_CAP)
        #[arg(value_name = "ID|FILE")]
        which: Option<PathBuf>,
    },
    /// List the capabilities that you have issued; for an administrator, all
    Ls(Show),
}

impl CapCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            Self::Create { show, .. } | Self::Ls(show) => show.output,
            _ => Output::Text,
        }
    }
}

/// `ssictl kill`.
#[derive(Args, Debug)]
pub(crate) struct Kill {
    /// Its name or number
    #[arg(short, long, value_parser = signal_number, default_value = "TERM")]
    signal: u32,
    /// Process ID
    pid: u32,
}

pub(crate) fn kill(socket: &Path, a: &Kill) -> Result<(), Fail> {
    ask::order(
        socket,
        "Signal",
        &SignalParameters {
            pid: a.pid,
            signal: a.signal,
        },
    )
}

fn about(file: Option<PathBuf>, question: impl FnOnce(String) -> Question) -> Result<Answer, Fail> {
    let text = file
        .as_deref()
        .map(token::read)
        .transpose()?
        .or_else(token::presented);
    let text = text
        .ok_or_else(|| Fail::said("there is no token", "name its file, or put it into SSI_CAP"))?;
    let answer = engine::ask(&question(text)).map_err(|e| Fail::unrunnable("ssi-access", &e))?;
    answer.map_err(|why| Fail::refused(INVALID, format!("the token is not valid: {why}")))
}

pub(crate) fn run(socket: &Path, command: CapCommand) -> Result<(), Fail> {
    match command {
        CapCommand::Create {
            object,
            rights,
            ttl,
            show,
        } => {
            let parameters = CreateCapabilityParameters {
                object,
                rights,
                ttl_s: ttl.as_secs(),
            };
            ask::tell(
                socket,
                "CreateCapability",
                &parameters,
                show.output,
                |made: &CreateCapabilityReply| made.token.clone(),
            )
        }
        CapCommand::Narrow {
            file,
            rights,
            object,
            ttl,
        } => {
            check_rights(object.as_deref().unwrap_or(ALL), &rights)
                .map_err(|why| Fail::refused("bad-request", why))?;
            if object
                .as_ref()
                .is_some_and(|object| object.starts_with("pid:"))
            {
                return Err(Fail::refused(
                    "bad-request",
                    "only `ssictl cap create` can name a process, because a later one may get its PID",
                ));
            }
            let end = ttl.map(|ttl| UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(ttl));
            let limits = Limits {
                object,
                rights,
                expires_ms: end.and_then(|end| end.as_millis().try_into().ok()),
            };
            out::line(&about(file, |text| Question::Narrow(text, limits))?.text)
        }
        CapCommand::Show { file } => {
            let Answer { id, text, .. } = about(file, Question::Show)?;
            format!("capability {id}\n{text}")
                .lines()
                .try_for_each(|line| out::line(&printable(line)))
        }
        CapCommand::Revoke { which } => {
            let id = match which.as_ref().and_then(|word| word.to_str()?.parse().ok()) {
                Some(id) => id,
                None => about(which, Question::Show)?.id,
            };
            ask::order(
                socket,
                "RevokeCapability",
                &RevokeCapabilityParameters { id },
            )
        }
        CapCommand::Ls(show) => {
            let CapabilitiesReply { capabilities } = ask::once(socket, "Capabilities", &json!({}))?;
            let mut rows = table(["ID", "UID", "OBJECT", "RIGHTS", "EXPIRES"], &[0, 1]);
            for c in &capabilities {
                rows.add_row([
                    c.id.to_string(),
                    c.uid.to_string(),
                    printable(&c.object),
                    printable(&c.rights.join(",")),
                    out::time(c.expires_ms),
                ]);
            }
            if show.output == Output::Json {
                out::json(&capabilities)
            } else {
                print(&rows)
            }
        }
    }
}
