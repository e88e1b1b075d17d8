// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl run`, which starts a program on another node.
//!
//! This process moves to the other node while it is still very small, and executes the program there. So the program
//! has the same process ID, terminal, input, output, signals and parent as if it had been started here. Its parent
//! receives its exit status.
//!
//! With an address of its own, the process enters the network of that address first, and takes it along.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::{env, io};

use std::os::unix::process::CommandExt;

use clap::Args;
use serde_json::{Value, json};
use unum_api::address::TakeAddressParameters;
use unum_api::checkpoint::ProtectParameters;
use unum_api::session::SESSION;
use unum_api::{ChooseParameters, MigrateParameters, Node, NodesReply};

use crate::ask;
use crate::checkpoint::Protection;
use crate::fail::Fail;
use crate::migrate::{BEST, Choice, best};
use crate::shell;
use crate::sys::as_started;

/// `ssictl run`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("how").args(["every", "copy_files"]).multiple(true).requires("protect"))]
pub(crate) struct Run {
    /// Node: `2`, `n2` or its name, or `best` for the most suitable one
    #[arg(long, value_name = "NODE", default_value = BEST)]
    pub(crate) on: String,
    /// Run it on the node whose disk has this path, or this file of the store (sha256:…)
    #[arg(long, value_name = "PATH", conflicts_with = "on")]
    near: Option<std::path::PathBuf>,
    /// Give the program this IPv4 address, which moves with it and its connections. The administrator names the addresses
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) address: Option<Ipv4Addr>,
    /// Protect the program, as `ssictl protect` does. It starts on this node, unless `--on` names another
    #[arg(long)]
    pub(crate) protect: bool,
    #[command(flatten)]
    pub(crate) protection: Protection,
    /// This process has got its address already
    #[arg(long, hide = true, conflicts_with = "address")]
    pub(crate) has_address: bool,
    #[command(flatten)]
    pub(crate) choice: Choice,
    /// The command and its arguments. It is searched for on that node
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub(crate) run: Vec<OsString>,
}

/// Executes the program on another node. Returns only if that fails.
pub(crate) fn run(socket: &Path, a: &Run) -> Result<ExitCode, Fail> {
    let Some((program, arguments)) = a.run.split_first() else {
        return Err(Fail::said("no command", ""));
    };
    if shell::has_other_tmp() {
        return Err(shell::again_in_session());
    }
    let node = if a.protect && a.on == BEST && a.near.is_none() {
        None
    } else {
        target(socket, a)?
    };
    if a.protect {
        ask::order(
            socket,
            "Protect",
            &ProtectParameters {
                later: Some(true),
                ..a.protection.of(std::process::id())
            },
        )?;
    }
    match (a.address, node) {
        (Some(address), node) => return Err(with_address(socket, address, node, &a.run)),
        (None, Some(node)) if a.has_address => move_alone(socket, node)?,
        (None, Some(node)) => move_to(socket, &node)?,
        (None, None) => {}
    }
    let error = as_started(Command::new(program).args(arguments)).exec();
    Err(Fail::unrunnable(&program.to_string_lossy(), &error))
}

/// Gets an address, and executes the command with it, on `node` if that is given. Returns only if that fails.
fn with_address(socket: &Path, address: Ipv4Addr, node: Option<String>, run: &[OsString]) -> Fail {
    let mut command = shell::in_session(["--address"].into_iter());
    if let Some(node) = node {
        match env::current_exe() {
            Ok(own) => command.arg(own).arg("--socket").arg(socket),
            Err(e) => return Fail::other(&e),
        };
        command.args(["run", "--has-address", "--on", &node, "--"]);
    }
    let parameters = TakeAddressParameters {
        address: address.to_string(),
        pid: std::process::id(),
    };
    match ask::order(socket, "TakeAddress", &parameters) {
        Ok(()) => Fail::unrunnable(SESSION, &as_started(command.args(run)).exec()),
        Err(fail) => fail,
    }
}

/// Moves this process without the help of another one, which would have the same address and could not stay.
fn move_alone(socket: &Path, node: String) -> Result<(), Fail> {
    let parameters = MigrateParameters {
        pid: std::process::id(),
        to: node,
        wait: None,
        progress: None,
        leave_children: None,
    };
    ask::order(socket, "Migrate", &parameters)
}

/// The node on which the program has to run, unless it is this one.
fn target(socket: &Path, a: &Run) -> Result<Option<String>, Fail> {
    let reply: NodesReply = ask::once(socket, "Nodes", &json!({}))?;
    let name = match (a.on.as_str(), &a.near) {
        (_, Some(data)) => crate::site::near(socket, &reply.nodes, data)?.to_string(),
        (BEST, _) => best(socket, ChooseParameters::default(), &a.choice)?
            .node
            .to_string(),
        (name, _) => name.to_owned(),
    };

    let here = reply.nodes.iter().find(|n| n.state == "self");
    Ok((!here.is_some_and(|n| n.is_named(&name))).then_some(name))
}

/// The node with this name or number.
pub(crate) fn named(socket: &Path, name: &str) -> Result<Node, Fail> {
    let reply: NodesReply = ask::once(socket, "Nodes", &json!({}))?;
    let found = reply.nodes.into_iter().find(|node| node.is_named(name));
    found.ok_or_else(|| {
        Fail::not_found(
            &format!("no node {name} in the cluster"),
            "`ssictl node ls` lists the nodes",
        )
    })
}

/// Starts another process that moves this one, and waits for its output. The output arrives when this process is on the
/// other node.
pub(crate) fn move_to(socket: &Path, node: &str) -> Result<(), Fail> {
    let other = |e: io::Error| Fail::other(&e);
    let mut mover = Command::new(env::current_exe().map_err(other)?)
        .arg("--socket")
        .arg(socket)
        .args(["migrate", &std::process::id().to_string(), "--to", node])
        .args(["--leave-children", "-o", "json"])
        .env_remove("SSI_CAP")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(other)?;
    let said = mover
        .stdout
        .take()
        .map(io::read_to_string)
        .transpose()
        .map_err(other)?;
    // The program must not inherit this child. The wait fails if SIGCHLD is ignored, and then leaves none either.
    let _ = mover.wait();
    let reply: Value = serde_json::from_str(&said.unwrap_or_default()).unwrap_or_default();
    if reply.is_object() && reply.get("error").is_none() {
        return Ok(());
    }
    Err(Fail::told(&reply, &format!("cannot run on {node}")))
}
