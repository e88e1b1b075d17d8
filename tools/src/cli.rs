// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands of `ssictl`. The arguments of each stand beside its code. The help texts and manual pages are generated
//! from the comments of both.

pub(crate) mod help;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use unum_api::DEFAULT_SOCKET;
use unum_api::access::signal_number;
use unum_api::parts::Part;
use unum_pod_commands::habits;

use crate::account::{GroupCommand, Ssh, UserCommand};
use crate::acl::AclCommand;
use crate::attach::Attach;
use crate::audit::AuditCommand;
use crate::balance::{BalanceCommand, Pin};
use crate::bind::{Bind, Export, Import, Unbind};
use crate::cap::{CapCommand, Kill};
use crate::check::Check;
use crate::checkpoint::{Checkpoint, Protect, Restart, Resume, Suspend};
use crate::cluster::ClusterCommand;
use crate::complete::Completions;
use crate::cpu::Cpu;
use crate::drain::Drain;
use crate::events::Events;
use crate::kv::KvCommand;
use crate::lock::{Lock, LockCommand};
use crate::man::Man;
use crate::migrate::{Migrate, Why};
use crate::node::{NodeCommand, NodeName, NodeUncordon};
use crate::out::{Output, Show};
use crate::port::PortCommand;
use crate::ps::Ps;
use crate::run::Run;
use crate::selftest::Selftest;
use crate::shell::{Logins, Session};
use crate::shm::ShmCommand;
use crate::site::SiteCommand;
use crate::store::StoreCommand;
use crate::ties::Deps;
use crate::top::Top;
use crate::volume::VolumeCommand;

/// Reboots servers without stopping their programs, and moves running processes between them.
///
/// In a cluster, you can run each command on any node, for any process.
#[derive(Debug, Parser)]
#[command(name = "ssictl", version, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    /// Socket of the daemon
    #[arg(long, global = true, env = "SSI_SOCKET", value_name = "PATH", default_value = DEFAULT_SOCKET)]
    pub(crate) socket: PathBuf,
    /// Use the rights of the token in this file for processes, locks, values and ports. SSI_CAP can have the token itself
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cap: Option<PathBuf>,
    /// What to do
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The process that the command is about, if there is one
    #[arg(skip)]
    pub(crate) about: Option<u32>,
}

/// All commands, with their other spellings and their help.
pub(crate) fn grammar() -> clap::Command {
    help::add(habits::allow(Arguments::command()))
}

/// Parses a command line. Its first word is the name of this program.
pub(crate) fn parse(mut words: Vec<OsString>) -> Result<Arguments, clap::Error> {
    let mut matches = grammar().try_get_matches_from(&words);
    if matches.is_err() && spell_out_signal(&mut words).is_some() {
        matches = grammar().try_get_matches_from(&words);
    }
    let matches = matches.map_err(|e| help::with_tip(e, &grammar()))?;
    let pid = |(_, of): (_, &ArgMatches)| of.try_get_one("pid").ok()?.copied();
    Ok(Arguments {
        about: matches.subcommand().and_then(pid),
        ..Arguments::from_arg_matches(&matches)?
    })
}

/// Makes an option of the signal in `kill -9` or `kill -STOP`.
fn spell_out_signal(words: &mut [OsString]) -> Option<()> {
    let word = words.iter_mut().skip_while(|word| *word != "kill").nth(1)?;
    let signal = signal_number(word.to_str()?.strip_prefix('-')?).ok()?;
    *word = format!("--signal={signal}").into();
    Some(())
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show whether all is well, whether a reboot is due, and what it would cost. The exit status is 3 if something is wrong
    Status(Show),
    /// Move a running process to another node
    Migrate(Migrate),
    /// Tell whether a process could move, and if not, why
    Why(Why),
    /// List what a process and its descendants still need on other nodes
    Deps(Deps),
    /// List processes and stored programs, and where they are
    Ps(Ps),
    /// Watch all nodes and their busiest processes
    Top(Top),
    /// Run a command on another node. Its input, output, terminal and exit status stay here
    Run(Run),
    /// Run a command or a shell on another node, with your directories at the same paths
    Cpu(Cpu),
    /// Send a signal to a process, also to another user's if you have a token for it
    Kill(Kill),
    /// Store a process and its descendants on the disk, and end them
    Suspend(Suspend),
    /// Continue a suspended or parked program
    Resume(Resume),
    /// Store a process and its descendants while they go on
    Checkpoint(Checkpoint),
    /// Start a program from a checkpoint. It repeats all that it has done since
    Restart(Restart),
    /// Keep a checkpoint on another node, from which the program goes on when its own dies
    Protect(Protect),
    /// End the protection of a program, and delete its checkpoint
    Unprotect {
        /// Process ID
        pid: u32,
    },
    /// Let jobs move to free CPUs and memory by themselves
    #[command(subcommand)]
    Balance(BalanceCommand),
    /// Keep balancing from moving a process and its descendants. Drains and `migrate` still move them
    Pin(Pin),
    /// Remove the pin of a process
    Unpin(Pin),
    /// Print the number of CPUs that jobs of this node can use, for `make -j`
    Nproc(Show),
    /// Continue a login that a drain has moved away. Ctrl-] leaves it running
    Attach(Attach),
    /// Open a shell in which ps, top and all other tools show the processes of all nodes
    Shell(Session),
    /// Show a directory in the place of one of yours, in this cluster session
    Bind(Bind),
    /// Remove a binding or an import
    Unbind(Unbind),
    /// Show an exported directory of a node in the place of one of yours, in this cluster session
    Import(Import),
    /// Let users import a directory of a node
    Export(Export),
    /// Hand some of your rights on
    #[command(subcommand)]
    Cap(CapCommand),
    /// Manage the rules for who may use which nodes, locks and values
    #[command(subcommand)]
    Acl(AclCommand),
    /// Connect nodes that are far away, or come and go
    #[command(subcommand)]
    Site(SiteCommand),
    /// Set which processes are visible in logins to this machine
    Logins {
        /// on: the processes of all nodes; off: only those of this node
        #[arg(value_enum)]
        see: Logins,
        /// Also if homes that are mounted at login stay mounted after logout
        #[arg(long)]
        force: bool,
    },
    /// Reboot this machine, and keep its programs. It first shows what would be lost
    Reboot(crate::machine::Reboot),
    /// Move the programs of users away from a node, so that it can be rebooted. They live on without it
    Drain(Drain),
    /// Let no more processes move to a node. The same as `ssictl node cordon`
    Cordon(NodeName),
    /// Let processes move to a node again. The same as `ssictl node uncordon`
    Uncordon(NodeUncordon),
    /// Tell whether the cluster is ready for a reboot of its nodes, and what to do if not. The exit status is 1 if it is not
    Check(Check),
    /// Prove that a program survives being stored on this machine, and a move to each other node. The exit status is 1 if it does not
    Selftest(Selftest),
    /// Manage the nodes of the cluster
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage the cluster as a whole
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage the directories that all nodes have, such as /home
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Keep files that never change, under names made of their hashes
    #[command(subcommand)]
    Store(StoreCommand),
    #[command(flatten)]
    Pods(unum_pod_commands::PodCommand),
    /// Manage the users that exist on all nodes
    #[command(subcommand)]
    User(UserCommand),
    /// Manage the groups that exist on all nodes
    #[command(subcommand)]
    Group(GroupCommand),
    /// Let the users of the cluster log in by ssh from node to node without a password
    Ssh {
        /// on: on all nodes from now on; off: no longer; authority: print lines for known_hosts
        #[arg(value_enum)]
        action: Ssh,
    },
    /// Show the latest events of all nodes
    Events(Events),
    /// Run a command while holding a lock of the cluster
    Lock(Lock),
    /// Read and change values in the replicated state
    #[command(subcommand)]
    Kv(KvCommand),
    /// Let programs on different nodes talk by name
    #[command(subcommand)]
    Port(PortCommand),
    /// Show the memory that programs on different nodes share
    #[command(subcommand)]
    Shm(ShmCommand),
    /// Check the audit log of this node
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Show the options and examples of a command
    Help {
        /// Its words
        #[arg(value_name = "COMMAND")]
        words: Vec<String>,
    },
    /// Show the versions of this tool and of the daemon
    Version(Show),
    /// Write manual pages
    #[command(hide = true)]
    Man(Man),
    /// Print a completion script for a shell
    Completions(Completions),
}

impl Command {
    /// The part of Unum that it belongs to, unless that is the core.
    pub(crate) fn part(&self) -> Option<Part> {
        match self {
            Command::Cap(_) | Command::Acl(_) => Some(Part::Access),
            Command::Pods(_) | Command::Node(NodeCommand::Label(_)) => Some(Part::Pods),
            Command::Site(_) => Some(Part::Sites),
            Command::Volume(_) => Some(Part::Volumes),
            _ => None,
        }
    }

    /// Whether errors are printed as JSON.
    pub(crate) fn wants_json(&self) -> bool {
        let output = match self {
            Command::Migrate(a) => a.output,
            Command::Why(a) => a.output,
            Command::Deps(a) => a.output,
            Command::Ps(a) => a.output,
            Command::Status(a) | Command::Nproc(a) | Command::Version(a) => a.output,
            Command::Balance(command) => command.output(),
            Command::Suspend(Suspend { show, .. }) | Command::Protect(Protect { show, .. }) => {
                show.output
            }
            Command::Resume(Resume { start, .. }) | Command::Restart(Restart { start, .. }) => {
                start.show.output
            }
            Command::Checkpoint(a) => a.output(),
            Command::Reboot(a) => a.output(),
            Command::Drain(a) => a.output,
            Command::Check(a) => a.output,
            Command::Selftest(a) => a.output,
            Command::Top(a) => a.output,
            Command::Events(a) => a.output,
            Command::Node(command) => command.output(),
            Command::Cluster(command) => command.output(),
            Command::Lock(a) => match &a.command {
                Some(LockCommand::Ls(a)) => a.output,
                None => Output::Text,
            },
            Command::Cap(command) => command.output(),
            Command::Site(SiteCommand::Ls(show)) => show.output,
            Command::Site(_) => Output::Text,
            Command::Acl(command) => command.output(),
            Command::Bind(Bind { show, .. }) | Command::Export(Export { show, .. }) => show.output,
            Command::Kv(command) => command.output(),
            Command::Volume(command) => command.output(),
            Command::Store(command) => command.output(),
            Command::Port(command) => command.output(),
            Command::Shm(command) => command.output(),
            Command::User(command) => command.output(),
            Command::Group(command) => command.output(),
            Command::Audit(AuditCommand::Verify(a)) => a.output,
            Command::Run(_)
            | Command::Pods(_)
            | Command::Cpu(_)
            | Command::Kill(_)
            | Command::Unbind(_)
            | Command::Import(_)
            | Command::Pin(_)
            | Command::Unprotect { .. }
            | Command::Unpin(_)
            | Command::Attach(_)
            | Command::Shell(_)
            | Command::Logins { .. }
            | Command::Ssh { .. }
            | Command::Cordon(_)
            | Command::Uncordon(_)
            | Command::Help { .. }
            | Command::Man(_)
            | Command::Completions(_) => Output::Text,
        };
        output == Output::Json
    }
}

#[cfg(test)]
mod tests;
