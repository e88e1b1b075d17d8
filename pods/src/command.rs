// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands: those of people, which come through `ssictl`, and those of `ssid` and systemd.

mod answer;
mod apply;
mod delete;
mod describe;
mod drain;
mod files;
mod get;
mod logs;
mod metrics;
mod nodes;
mod out;
mod progress;
mod revise;
mod rollout;
mod select;
mod shown;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::json;
use unum_api::ErrorParameters;
use unum_api::pods::{AGENT, PROGRAM};
use unum_pod_commands::{Format, Label, PodCommand, Rollout, habits};

use crate::agent;
use crate::machine::Unit;
use crate::pod::{self, Place};
use crate::state::World;
use crate::state::daemon::{Daemon, Exit, Fail, is_conflict};

#[derive(Parser)]
#[command(
    name = "ssi-pods",
    version,
    about = "Runs manifests for ssictl and ssid"
)]
struct Arguments {
    #[arg(long, global = true, env = "SSI_SOCKET", default_value = unum_api::DEFAULT_SOCKET)]
    socket: PathBuf,
    /// All commands of ssictl accept a token. These ignore it
    #[arg(long = "cap", global = true, hide = true)]
    _cap: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Public(PodCommand),
    #[command(subcommand)]
    Node(Node),
    /// Start the unit of the agent
    Start,
    Agent,
    RunPod {
        name: String,
    },
    RemovePod {
        name: String,
    },
    Answer {
        question: String,
    },
    Drain {
        #[arg(action = ArgAction::Set)]
        dry_run: bool,
        seconds: u64,
    },
    Metrics,
    /// End all pods and Services of this node
    Clear,
}

#[derive(Subcommand)]
enum Node {
    Label(Label),
}

/// Makes a change on the newest state, and again if somebody else was faster.
fn amend<T>(daemon: &Daemon, change: impl Fn(&World) -> Result<T>) -> Result<T> {
    let mut attempts = 0..8;
    loop {
        match change(&daemon.read()?) {
            Err(e) if is_conflict(&e) && attempts.next().is_some() => {}
            done => return done,
        }
    }
}

fn public(daemon: &Daemon, command: PodCommand) -> Result<()> {
    match command {
        PodCommand::Apply {
            filename,
            dry_run,
            namespace,
        } => apply::apply(daemon, &filename, dry_run, namespace.as_deref()),
        PodCommand::Get {
            which,
            output,
            show_labels,
            no_headers,
            watch,
        } => get::Listing {
            daemon,
            output,
            show_labels,
            no_headers,
            all_namespaces: which.all_namespaces,
        }
        .run(&which, watch),
        PodCommand::Describe(which) => describe::describe(daemon, &which),
        PodCommand::Logs(which) => logs::logs(daemon, which),
        PodCommand::Scale { which, replicas } => rollout::scale(daemon, &which, replicas),
        PodCommand::Rollout(Rollout::Status { which, timeout }) => {
            rollout::status(daemon, &which, timeout)
        }
        PodCommand::Rollout(Rollout::Undo { which, to_revision }) => {
            rollout::undo(daemon, &which, to_revision)
        }
        PodCommand::Rollout(Rollout::History(which)) => rollout::history(daemon, &which),
        PodCommand::Rollout(Rollout::Restart(which)) => rollout::restart(daemon, &which),
        PodCommand::Delete {
            which,
            all,
            ignore_not_found,
            wait,
        } => delete::Deletion {
            all,
            ignore_not_found,
            wait,
        }
        .run(daemon, &which),
        PodCommand::Pool(command) => nodes::pool(daemon, command),
    }
}

fn run(daemon: Daemon, command: Command) -> Result<()> {
    match command {
        Command::Public(command) => public(&daemon, command),
        Command::Node(Node::Label(label)) => nodes::label(&daemon, &label),
        Command::Start => Unit(AGENT.into()).start(
            &["Nice=-10", "OOMScoreAdjust=-900"],
            &[
                PROGRAM,
                "--socket",
                &daemon.socket.to_string_lossy(),
                "agent",
            ],
        ),
        Command::Agent => agent::run(&daemon),
        Command::RunPod { name } => pod::run::run(daemon, Place(&name)),
        Command::RemovePod { name } => Place(&name).remove(),
        Command::Answer { question } => answer::answer(&question),
        Command::Drain { dry_run, seconds } => drain::drain(&daemon, dry_run, seconds),
        Command::Metrics => metrics::print(&daemon),
        Command::Clear => agent::clear(),
    }
}

/// Runs the command of the arguments.
pub fn main() -> ExitCode {
    let matches = habits::allow(Arguments::command()).get_matches();
    let Arguments {
        socket, command, ..
    } = Arguments::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    let wants_json = matches!(
        command,
        Command::Public(PodCommand::Get {
            output: Some(Format::Json),
            ..
        })
    );
    let Err(e) = run(Daemon { socket }, command) else {
        return ExitCode::SUCCESS;
    };
    let fail = e.downcast_ref::<Fail>();
    for line in fail
        .filter(|fail| fail.lines.len() > 1)
        .map_or_else(|| vec![format!("{e:#}")], |fail| fail.lines.clone())
    {
        out::note(&format!("error: {line}"));
    }
    let status = fail.map_or(Exit::Failed, |fail| fail.exit) as u8;
    if wants_json {
        let error = ErrorParameters {
            message: format!("{e:#}"),
            reason: fail.and_then(|fail| fail.reason.clone()),
            ..ErrorParameters::default()
        };
        out::json_error(&json!({ "error": error, "status": status }));
    }
    ExitCode::from(status)
}
