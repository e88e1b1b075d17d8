// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl cluster`: the cluster as a whole.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use ssi::proto::id::MAX_NODE;
use unum_api::StatusReply;
use unum_api::admin::{
    CreateTokenParameters, DropTokenParameters, InitParameters, InvitationReply, RecoverParameters,
    TokensReply,
};
use unum_pod_commands::units::span;

use crate::fail::{Fail, NOT_RUNNING};
use crate::node::set_aside;
use crate::out::{Output, Show, print, table, time};
use crate::reboot::Reboot;
use crate::{ask, out};

/// `ssictl cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster with this machine as its first node, and print how other machines join
    Init(ClusterInit),
    /// Ask every node for the state of the cluster. The exit status is 3 if something is wrong
    Status(Show),
    /// Reboot one node after the other. Their programs move away before, and come back afterwards
    Reboot(Reboot),
    /// Manage the tokens with which machines join
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage the certificate authority (CA) of the cluster
    #[command(subcommand)]
    Ca(CaCommand),
    /// Continue after a majority of the voters is lost for good, without the lost nodes
    Recover(ClusterRecover),
}

impl ClusterCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            ClusterCommand::Init(a) => a.output,
            ClusterCommand::Reboot(a) => a.output(),
            ClusterCommand::Status(a) | ClusterCommand::Token(TokenCommand::Ls(a)) => a.output,
            ClusterCommand::Token(TokenCommand::Create(a)) => a.output,
            ClusterCommand::Token(TokenCommand::Rm { .. })
            | ClusterCommand::Ca(_)
            | ClusterCommand::Recover(_) => Output::Text,
        }
    }
}

/// `ssictl cluster recover`.
#[derive(Args, Debug)]
pub(crate) struct ClusterRecover {
    /// Lost nodes. They must be off and must never start again as they were. Name every node that does not answer
    #[arg(long, value_name = "NODE", required = true, num_args = 1..)]
    pub(crate) without: Vec<String>,
}

/// `ssictl cluster init`.
#[derive(Args, Debug)]
pub(crate) struct ClusterInit {
    /// Name of the cluster (default: unum)
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Name of this node (default: n1)
    #[arg(long)]
    pub(crate) node_name: Option<String>,
    /// Address at which the other nodes reach this one: IP address, with or without a port. Required if the machine has
    /// several addresses
    #[arg(long, value_name = "IP[:PORT]")]
    pub(crate) addr: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl cluster token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print how a machine joins with it
    Create(TokenCreate),
    /// List the tokens that can still be used
    Ls(Show),
    /// Make a token invalid
    Rm {
        /// The part of the token before the dot
        id: String,
    },
}

/// `ssictl cluster token create`.
#[derive(Args, Debug)]
pub(crate) struct TokenCreate {
    /// Lifetime of the token: 90s, 15m, 24h or 7d
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = span)]
    pub(crate) ttl: Duration,
    /// Number of machines that can join with the token (default: as many as a cluster can have)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODE)))]
    pub(crate) uses: Option<u16>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
    /// The machine is at this other site, and joins through a gateway. Then the default is one use
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// The same for a machine that comes and goes, and whose root is not trusted
    #[arg(long, requires = "users")]
    edge: bool,
    /// The users of that edge node, with commas
    #[arg(long, value_delimiter = ',', requires = "edge")]
    users: Vec<String>,
}

/// `ssictl cluster ca`.
#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Replace the CA. The old one stays valid until every node has a certificate of the new one
    Rotate,
}

/// The command to run on a machine that is to join.
fn join_line(i: &InvitationReply) -> String {
    format!(
        "ssictl node join {} --token {} --ca-hash {}",
        i.addr, i.token, i.ca_hash
    )
}

/// Creates a cluster.
pub(crate) fn init(socket: &Path, a: &ClusterInit) -> Result<(), Fail> {
    let parameters = InitParameters {
        name: a.name.clone(),
        node_name: a.node_name.clone(),
        addr: a.addr.clone(),
    };
    ask::tell(
        socket,
        "Init",
        &parameters,
        a.output,
        |i: &InvitationReply| {
            format!(
                "The cluster is created, and this is its first node. To add another machine, install Unum there, and run this as root before {}:\n\n  {}\n\n`ssictl cluster token create` makes another such line.{}",
                time(i.expires_ms),
                join_line(i),
                set_aside(i.set_aside.as_ref())
            )
        },
    )
}

/// Creates, lists or deletes tokens.
pub(crate) fn token(socket: &Path, command: &TokenCommand) -> Result<(), Fail> {
    match command {
        TokenCommand::Create(a) => create_token(socket, a),
        TokenCommand::Ls(a) => {
            let reply: TokensReply = ask::once(socket, "Tokens", &json!({}))?;
            if a.output == Output::Json {
                return out::json(&reply.tokens);
            }
            let mut rows = table(["ID", "EXPIRES", "USES LEFT", "MADE BY UID"], &[2, 3]);
            for t in reply.tokens {
                rows.add_row([
                    t.id,
                    time(t.expires_ms),
                    t.uses_left.to_string(),
                    t.made_by_uid.to_string(),
                ]);
            }
            print(&rows)
        }
        TokenCommand::Rm { id } => {
            let id = id.clone();
            ask::order(socket, "DropToken", &DropTokenParameters { id })
        }
    }
}

fn create_token(socket: &Path, a: &TokenCreate) -> Result<(), Fail> {
    let parameters = CreateTokenParameters {
        ttl_s: a.ttl.as_secs(),
        uses: a.uses,
        site: a.site.clone(),
        edge_users: a.edge.then(|| a.users.clone()),
    };
    ask::tell(
        socket,
        "CreateToken",
        &parameters,
        a.output,
        |i: &InvitationReply| {
            let option = |name, value: &Option<String>| {
                value
                    .as_ref()
                    .map(|value| format!(" --{name} {value}"))
                    .unwrap_or_default()
            };
            join_line(i)
                + &option("tunnel", &i.tunnel)
                + &option("site", &a.site)
                + if a.edge { " --edge" } else { "" }
        },
    )
}

/// Replaces the CA.
pub(crate) fn authority(socket: &Path, command: &CaCommand) -> Result<(), Fail> {
    match command {
        CaCommand::Rotate => ask::order(socket, "RotateAuthority", &json!({})),
    }
}

/// Continues after the majority was lost.
pub(crate) fn recover(socket: &Path, a: &ClusterRecover) -> Result<(), Fail> {
    let without = a.without.clone();
    ask::order(socket, "Recover", &RecoverParameters { without })
}

/// Shows the state of the cluster. The exit status tells whether there are problems.
pub(crate) fn status(socket: &Path, output: Output) -> Result<ExitCode, Fail> {
    let reply: StatusReply = ask::once(socket, "Status", &json!({}))?;
    let code = if reply.health == unum_api::WHOLE {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(NOT_RUNNING)
    };
    if output == Output::Json {
        out::json(&reply)?;
        return Ok(code);
    }
    out::line(&reply.health)?;
    for problem in &reply.problems {
        out::line(&format!("  {}", problem.text))?;
    }
    for note in &reply.notes {
        out::line(&format!("  note: {}", note.text))?;
    }
    let mut rows = table(["ID", "NAME", "STATE", "ROUND TRIP", "CLOCK"], &[0, 3, 4]);
    let ms = |us: i64| format!("{}.{:01} ms", us / 1000, us.abs() % 1000 / 100);
    let signed = |us: i64| {
        format!(
            "{}{}",
            if us < 0 { '-' } else { '+' },
            ms(us.saturating_abs())
        )
    };
    for n in reply.nodes {
        rows.add_row([
            n.id.to_string(),
            n.name,
            n.state,
            n.round_trip_us.map(ms).unwrap_or_default(),
            n.clock_offset_us.map(signed).unwrap_or_default(),
        ]);
    }
    print(&rows)?;
    Ok(code)
}
