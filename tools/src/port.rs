// SPDX-License-Identifier: MIT OR Apache-2.0

//! The commands with which programs on different nodes talk by name.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use serde::Serialize;
use serde_json::json;
use unum_api::port::{CallPortParameters, CallPortReply, MAX_CALL_BYTES, PortsReply};
use unum_pod_commands::units::seconds;
use unum_ports::{Answer, Call, MAX_BYTES, Ports, Request, Service, users};

use crate::fail::Fail;
use crate::out::{Output, Show, print, table};
use crate::{ask, out, token};

/// Environment variable with the name of the user whose request a command carries out.
const USER: &str = "SSI_PORT_USER";
/// Environment variable with the number of that user.
const UID: &str = "SSI_PORT_UID";
/// Environment variable with the number of the request.
const NUMBER: &str = "SSI_PORT_REQUEST";
/// Longest wait for more output after a command has ended. A process that it has left in the background may have the same
/// output for ever.
const REST_IN: Duration = Duration::from_secs(1);
/// How often to look whether a command has ended that says nothing.
const LOOK_EVERY_MS: u16 = 500;
/// What can be written to a pipe that has room, without waiting.
const PART_BYTES: usize = 4096;

/// `ssictl port`.
#[derive(Debug, Subcommand)]
pub(crate) enum PortCommand {
    /// Run a command for each message to NAME. It reads the message from its input, and its output is the answer
    Serve(PortServe),
    /// Send a request to a server of NAME, and print its answer
    Call(PortCall),
    /// Send a message to a server of NAME. It arrives at most once
    Send(PortSend),
    /// List the names to which you can send messages
    Ls(Show),
}

impl PortCommand {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match self {
            PortCommand::Serve(_) => Output::Text,
            PortCommand::Call(a) => a.output,
            PortCommand::Send(a) => a.output,
            PortCommand::Ls(a) => a.output,
        }
    }
}

/// `ssictl port serve`.
#[derive(Args, Debug)]
pub(crate) struct PortServe {
    /// ~/NAME, or as an administrator also NAME
    pub(crate) name: String,
    /// Accept messages of all users. Otherwise a name that begins with ~/ accepts only your own
    #[arg(long)]
    pub(crate) all_users: bool,
    /// Most commands that run at the same time
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) jobs: u16,
    /// The command and its arguments. It finds the sender in SSI_PORT_USER and SSI_PORT_UID, and the number of the request in
    /// SSI_PORT_REQUEST
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) run: Vec<OsString>,
}

/// What is sent, and to whom.
#[derive(Args, Debug)]
pub(crate) struct Sent {
    /// NAME, ~/NAME or ~USER/NAME
    pub(crate) name: String,
    /// The message, or - to read it from stdin (default: an empty one)
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) data: OsString,
    /// Longest wait for the answer
    #[arg(long, value_name = "DURATION", default_value = "30", value_parser = seconds(1..=86_400_u64))]
    pub(crate) timeout: u64,
}

/// `ssictl port call`.
#[derive(Args, Debug)]
pub(crate) struct PortCall {
    #[command(flatten)]
    pub(crate) sent: Sent,
    /// Keep the answer for a week. If there is no server, print the last answer to the same request
    #[arg(long)]
    pub(crate) stale: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// `ssictl port send`.
#[derive(Args, Debug)]
pub(crate) struct PortSend {
    #[command(flatten)]
    pub(crate) sent: Sent,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Runs the command.
pub(crate) fn run(socket: &Path, command: &PortCommand) -> Result<(), Fail> {
    let failed = |e| Fail::port(socket, e);
    match command {
        PortCommand::Ls(a) => list(socket, a.output),
        PortCommand::Serve(a) => serve(socket, a),
        PortCommand::Send(a) => {
            match token::presented() {
                Some(_) => drop(a.sent.with_token(socket, true)?),
                None => {
                    let data = a.sent.data()?;
                    let ports = Ports::connect_through(socket).map_err(failed)?;
                    let sent = ports.send(&typed(&a.sent.name), &data, a.sent.timeout());
                    sent.map_err(failed)?;
                }
            }
            match a.output {
                Output::Json => out::json(&json!({})),
                Output::Text => Ok(()),
            }
        }
        PortCommand::Call(a) if token::presented().is_some() => {
            show(&a.sent.with_token(socket, false)?, a.output)
        }
        PortCommand::Call(a) => {
            let data = a.sent.data()?;
            let ports = Ports::connect_through(socket).map_err(failed)?;
            let how = Call {
                timeout: a.sent.timeout(),
                stale: a.stale,
            };
            let answer = ports.call(&typed(&a.sent.name), &data, &how);
            show(&answer.map_err(failed)?, a.output)
        }
    }
}

/// A name as it was typed. The shell makes a path of `~anna/x`.
fn typed(name: &str) -> String {
    let path = name.starts_with('/').then(|| users::unexpanded(name));
    path.flatten().unwrap_or_else(|| name.to_owned())
}

impl Sent {
    fn with_token(&self, socket: &Path, one_way: bool) -> Result<Answer, Fail> {
        let mut data = self.data()?;
        // The daemon refuses that, and would hang up on much more.
        data.truncate(MAX_CALL_BYTES + 1);
        let parameters = CallPortParameters {
            name: typed(&self.name),
            data,
            one_way,
            timeout_s: self.timeout,
        };
        let reply: CallPortReply = ask::patiently(socket, "CallPort", &parameters)?;
        Ok(Answer {
            data: reply.answer,
            stale: None,
        })
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    fn data(&self) -> Result<Vec<u8>, Fail> {
        if self.data != "-" {
            return Ok(self.data.as_bytes().to_vec());
        }
        let mut data = Vec::new();
        // What is too long is refused later.
        let read = limited(io::stdin().lock()).read_to_end(&mut data);
        read.map_err(|e| Fail::other(&e))?;
        Ok(data)
    }
}

/// Reads one byte more than a message can have.
fn limited<R: Read>(from: R) -> io::Take<R> {
    let most = u64::try_from(MAX_BYTES).unwrap_or(u64::MAX);
    from.take(most.saturating_add(1))
}

/// An answer in JSON.
#[derive(Serialize)]
struct Shown<'a> {
    #[serde(serialize_with = "unum_api::json::base64::serialize")]
    answer: &'a [u8],
    stale: bool,
    age_s: Option<u64>,
}

fn show(answer: &Answer, output: Output) -> Result<(), Fail> {
    let age_s = answer.stale.map(|age| age.as_secs());
    if let Some(age_s) = age_s {
        eprintln!("warning: stale: nobody serves this now, and the answer is {age_s} s old");
    }
    match output {
        Output::Text => out::bytes(&answer.data),
        Output::Json => out::json(&Shown {
            answer: &answer.data,
            stale: age_s.is_some(),
            age_s,
        }),
    }
}

fn serve(socket: &Path, a: &PortServe) -> Result<(), Fail> {
    let name = typed(&a.name);
    let ports = Ports::connect_through(socket).map_err(|e| Fail::port(socket, e))?;
    let how = Service {
        all_users: a.all_users,
        workers: a.jobs.into(),
    };
    let ended = ports.serve(&name, &how, |request| carry_out(&a.run, request));
    ended.map(drop).map_err(|e| Fail::port(socket, e))
}

/// Runs the command for a request. Returns its output, or says why the request has failed.
fn carry_out(command: &[OsString], request: &Request) -> Result<Vec<u8>, String> {
    let (program, arguments) = command.split_first().ok_or("no command")?;
    let program_name = program.to_string_lossy();
    let failed = |e: io::Error| format!("cannot run {program_name}: {e}");
    let mut child = start(program, arguments, request).map_err(failed)?;
    let answer = converse(&mut child, &request.data);
    if answer.as_ref().is_ok_and(|answer| answer.len() > MAX_BYTES) {
        // Nobody reads what else it writes.
        let _ = child.kill();
    }
    let status = child.wait().map_err(failed)?;
    let answer = answer.map_err(failed)?;
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(answer),
        _ if answer.len() > MAX_BYTES => Ok(answer),
        (Some(code), _) => Err(format!("{program_name} exited with status {code}")),
        (None, signal) => {
            let signal = signal.unwrap_or_default();
            Err(format!("{program_name} was ended by signal {signal}"))
        }
    }
}

/// Writes a message to a command, and returns its output, which is longer than a message can be if there is more.
fn converse(command: &mut Child, mut message: &[u8]) -> io::Result<Vec<u8>> {
    let (mut input, mut output) = (command.stdin.take(), command.stdout.take());
    let (mut answer, mut part) = (Vec::new(), [0; 16 * PART_BYTES]);
    let mut until = None;
    while (input.is_some() || output.is_some()) && answer.len() <= MAX_BYTES {
        if until.is_none() && command.try_wait()?.is_some() {
            until = Some(Instant::now() + REST_IN);
        }
        if until.is_some_and(|until| Instant::now() > until) {
            break;
        }
        let takes = input.as_ref().map(|i| (i.as_fd(), PollFlags::POLLOUT));
        let gives = output.as_ref().map(|o| (o.as_fd(), PollFlags::POLLIN));
        let pipes = [takes, gives].into_iter().flatten();
        let mut pipes: Vec<_> = pipes
            .map(|(fd, for_what)| PollFd::new(fd, for_what))
            .collect();
        match poll(&mut pipes, LOOK_EVERY_MS) {
            Err(Errno::EINTR) => continue,
            told => told?,
        };
        let mut ready = pipes.iter().map(|pipe| pipe.any() == Some(true));
        let can_write = input.is_some() && ready.next() == Some(true);
        let can_read = output.is_some() && ready.next() == Some(true);
        if can_write && let Some(to) = &mut input {
            // A command need not read its input.
            let written = to.write(&message[..message.len().min(PART_BYTES)]);
            message = &message[written.unwrap_or(message.len())..];
            if message.is_empty() {
                input = None;
            }
        }
        if can_read && let Some(from) = &mut output {
            match from.read(&mut part)? {
                0 => output = None,
                length => answer.extend_from_slice(&part[..length]),
            }
        }
    }
    Ok(answer)
}

fn start(program: &OsStr, arguments: &[OsString], request: &Request) -> io::Result<Child> {
    Command::new(program)
        .args(arguments)
        .env(USER, users::name(request.uid))
        .env(UID, request.uid.to_string())
        .env(NUMBER, request.number.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
}

fn list(socket: &Path, output: Output) -> Result<(), Fail> {
    let reply: PortsReply = ask::once(socket, "Ports", &json!({}))?;
    for node in &reply.missing {
        eprintln!("warning: the NATS broker of n{node} does not answer; its names may be missing");
    }
    for node in &reply.older {
        eprintln!("warning: n{node} runs an older release, which has no ports");
    }
    if output == Output::Json {
        return out::json(&reply);
    }
    let mut rows = table(["NAME", "NODE", "SERVERS", "FOR"], &[1, 2]);
    for port in reply.ports {
        let name = match port.uid {
            None => port.name,
            Some(uid) => format!("~{}/{}", users::name(uid), port.name),
        };
        let callers = if port.all_users { "all users" } else { "you" };
        let (node, servers) = (port.node.to_string(), port.servers.to_string());
        rows.add_row([name, node, servers, callers.to_owned()]);
    }
    print(&rows)
}
