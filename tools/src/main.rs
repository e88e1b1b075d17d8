// SPDX-License-Identifier: MIT OR Apache-2.0

//! ssictl, the command line tool of a Unum cluster.
#![deny(unsafe_code)]

mod account;
mod acl;
mod ask;
mod attach;
mod audit;
mod balance;
mod bind;
mod cap;
mod check;
mod checkpoint;
mod cli;
mod cluster;
mod complete;
mod cpu;
mod drain;
mod events;
mod fail;
mod import;
mod kv;
mod lock;
mod machine;
mod man;
mod migrate;
mod names;
mod node;
mod out;
mod outside;
mod password;
mod pods;
mod port;
mod proc;
mod progress;
mod ps;
mod question;
mod reboot;
mod run;
mod selftest;
mod shell;
mod shm;
mod site;
mod status;
mod store;
mod stream;
mod sys;
mod ties;
mod token;
mod top;
mod version;
mod volume;

use std::process::ExitCode;

use audit::AuditCommand;
use cli::{Arguments, Command};
use cluster::ClusterCommand;
use fail::Fail;
use lock::LockCommand;
use node::NodeCommand;
use unum_api::parts::{NOT_INSTALLED, Part};

fn main() -> ExitCode {
    let arguments = cli::parse(std::env::args_os().collect()).unwrap_or_else(|e| e.exit());
    let moves_itself = |a: &migrate::Migrate| !a.leave_children && outside::is_ancestor(a.pid);
    let helped = match &arguments.command {
        Command::Migrate(a) if moves_itself(a) => Some(outside::run()),
        _ => outside::help(),
    };
    match helped {
        Some(Ok(code)) => return code,
        Some(Err(e)) => {
            eprintln!("error: cannot run outside of the process that moves: {e}");
            return ExitCode::FAILURE;
        }
        None => {}
    }
    let json = arguments.command.wants_json();
    let (socket, about) = (arguments.socket.clone(), arguments.about);
    run(arguments).unwrap_or_else(|fail| {
        let hint = || checkpoint::hint_if_stored(&socket, about?);
        fail.if_not_found(hint).report(json)
    })
}

/// Runs the command. A successful command has exit status 0, with two exceptions: checks with a negative result, and
/// commands that run under a lock.
fn run(arguments: Arguments) -> Result<ExitCode, Fail> {
    let socket = &arguments.socket;
    if let Some(Err(missing)) = arguments.command.part().map(Part::require) {
        return Err(Fail::refused(NOT_INSTALLED, missing.to_string()));
    }
    token::load(arguments.cap.as_deref())?;
    match arguments.command {
        Command::Cluster(ClusterCommand::Status(a)) => return cluster::status(socket, a.output),
        Command::Lock(a) => match a.command {
            Some(LockCommand::Ls(a)) => lock::list(socket, a.output),
            None if a.run.end => lock::end(socket, a.run.name),
            None => return lock::run(socket, &a.run),
        },
        Command::Cap(command) => cap::run(socket, command),
        Command::Acl(command) => return acl::run(socket, command),
        Command::Site(command) => site::run(socket, command),
        Command::Kill(a) => cap::kill(socket, &a),
        Command::Bind(a) => bind::bind(a),
        Command::Unbind(a) => bind::unbind(a),
        Command::Import(a) => bind::import(socket, a),
        Command::Export(a) => bind::export(socket, a),
        Command::Cpu(a) => cpu::cpu(socket, &a).map(drop),
        Command::Kv(command) => kv::run(socket, &command),
        Command::Volume(command) => volume::run(socket, command),
        Command::Pods(_) => Err(pods::run()),
        Command::Store(command) => store::run(socket, command),
        Command::Port(command) => port::run(socket, &command),
        Command::Shm(command) => shm::run(&command),
        Command::Migrate(a) => migrate::migrate(socket, &a),
        Command::Why(a) if a.reboot => return drain::why_reboot(socket, a.pid, a.output),
        Command::Why(a) => match migrate::why(socket, &a) {
            // A single server has only that question.
            Err(fail) if fail.reason() == Some("no-cluster") && a.is_plain() => {
                return drain::why_reboot(socket, a.pid, a.output);
            }
            answer => answer,
        },
        Command::Balance(command) => balance::balance(socket, command),
        Command::Suspend(a) => checkpoint::suspend(socket, &a),
        Command::Resume(a) => return checkpoint::resume(socket, &a),
        Command::Checkpoint(a) => checkpoint::checkpoint(socket, &a),
        Command::Restart(a) => return checkpoint::restart(socket, &a),
        Command::Protect(a) => checkpoint::protect(socket, &a),
        Command::Unprotect { pid } => checkpoint::unprotect(socket, pid, false),
        Command::Pin(a) => balance::pin(socket, &a, true),
        Command::Unpin(a) => balance::pin(socket, &a, false),
        Command::Nproc(a) => balance::nproc(socket, a.output),
        Command::Deps(a) => ties::show(socket, a.pid, a.output),
        Command::Ps(a) => ps::ps(socket, &a),
        Command::Status(a) => return status::status(socket, a.output),
        Command::Run(a) => return run::run(socket, &a),
        Command::Attach(a) => attach::attach(socket, &a),
        Command::Top(a) => return top::top(socket, &a),
        Command::Shell(a) => return shell::shell(&a),
        Command::Logins { see, force } => shell::logins(see, force),
        Command::Node(command) => match command {
            NodeCommand::Ls(a) => node::list(socket, a.output),
            NodeCommand::Show(a) => node::show(socket, &a),
            NodeCommand::Join(a) => node::join(socket, &a),
            NodeCommand::Leave(a) => node::leave(socket, &a),
            NodeCommand::Remove(a) => node::remove(socket, &a),
            NodeCommand::Revoke(a) => node::revoke(socket, &a.node, true),
            NodeCommand::Drain(a) => drain::drain(socket, &a),
            NodeCommand::Cordon(a) => node::cordon(socket, a.node, true),
            NodeCommand::Uncordon(a) => node::uncordon(socket, a),
            NodeCommand::Address(a) => node::address(socket, a),
            NodeCommand::Label(_) => Err(pods::run()),
            NodeCommand::Pardon(a) => node::pardon(socket, &a),
        },
        Command::Cluster(ClusterCommand::Init(a)) => cluster::init(socket, &a),
        Command::Cluster(ClusterCommand::Token(a)) => cluster::token(socket, &a),
        Command::Cluster(ClusterCommand::Ca(a)) => cluster::authority(socket, &a),
        Command::Cluster(ClusterCommand::Reboot(a)) => reboot::reboot(socket, &a),
        Command::Cluster(ClusterCommand::Recover(a)) => cluster::recover(socket, &a),
        Command::Check(a) => return check::check(socket, &a),
        Command::Selftest(a) => return selftest::selftest(socket, &a),
        Command::Reboot(a) => machine::reboot(socket, &a),
        Command::Drain(a) => drain::drain(socket, &a),
        Command::Cordon(a) => node::cordon(socket, a.node, true),
        Command::Uncordon(a) => node::uncordon(socket, a),
        Command::User(command) => account::user(socket, command),
        Command::Group(command) => account::group(socket, command),
        Command::Ssh { action } => account::ssh(socket, action),
        Command::Events(a) => events::events(socket, &a),
        Command::Audit(AuditCommand::Verify(a)) => audit::verify(&a),
        Command::Version(a) => version::version(socket, a.output),
        Command::Man(a) => man::man(&a, cli::grammar()),
        Command::Help { words } => {
            let text = cli::help::text(cli::grammar(), &words).unwrap_or_else(|e| e.exit());
            out::bytes(text.as_bytes())
        }
        Command::Completions(a) => complete::completions(socket, &a, cli::grammar()),
    }?;
    Ok(ExitCode::SUCCESS)
}
