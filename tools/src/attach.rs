// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl attach`, which connects this terminal to a login that has outlived its connection in a drain.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::{geteuid, getsid, read};
use ratatui::crossterm::terminal;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use ssi::proto::attach::MAX_TEXT_BYTES;
use unum_api::INTERFACE;
use unum_api::terminal::{
    AttachParameters, AttachReply, KeptTerminal, PRIVILEGED_LOGIN, TerminalsReply,
};
use unum_api::varlink::Client;

use crate::fail::{Fail, printable};
use crate::{ask, out};

/// Ctrl-].
const LEAVE: u8 = 0x1d;
/// The pause between two calls doubles up to this while nothing is typed or printed.
const MAX_PAUSE_MS: u8 = 200;
const ANSWER_IN: Duration = Duration::from_secs(30);
/// For so long a login may be out of reach, because it moves or a daemon restarts.
const BACK_IN: Duration = Duration::from_secs(120);

/// `ssictl attach`.
#[derive(Args, Debug)]
pub(crate) struct Attach {
    /// The shell of the login. It can be left out if you have only one
    pid: Option<u32>,
    /// List your logins that wait, and print nothing if there are none
    #[arg(long, conflicts_with = "pid")]
    list: bool,
}

pub(crate) fn attach(socket: &Path, a: &Attach) -> Result<(), Fail> {
    let TerminalsReply {
        mut terminals,
        missing,
    } = list(socket)?;
    for node in missing {
        out::note(&format!("warning: n{node} does not answer"));
    }
    terminals.retain(|t| {
        a.pid
            .map_or(t.uid == geteuid().as_raw(), |pid| t.pid == pid)
    });
    if a.list {
        return terminals.iter().try_for_each(|t| out::line(&describe(t)));
    }
    let hint = "`ssictl attach --list` shows your logins that a drain has kept";
    let (pid, node) = match &terminals[..] {
        [one] => (one.pid, one.node),
        [] => return Err(Fail::not_found("no such login waits for you", hint)),
        _ => return Err(Fail::said("several logins wait for you: name one", hint)),
    };
    if getsid(None).is_ok_and(|own| own.as_raw().cast_unsigned() == pid) {
        return Err(Fail::said("you are in that login already", ""));
    }
    if !io::stdin().is_terminal() {
        return Err(Fail::said(
            "the input is not a terminal",
            "ssh gives you one with -t",
        ));
    }
    let other = |e: io::Error| Fail::other(&e);
    let is_told = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_told)).map_err(other)?;
    }
    let next = AttachParameters {
        pid,
        node,
        ..AttachParameters::default()
    };
    terminal::enable_raw_mode().map_err(other)?;
    out::note(&format!(
        "[attached to {pid} on {}; Ctrl-] leaves it running]\r",
        place(node.into())
    ));
    let end = Viewer {
        socket,
        client: None,
        next,
    }
    .run(&is_told);
    let _ = terminal::disable_raw_mode();
    out::note(&format!("\n[login {pid} {}]", end?));
    Ok(())
}

fn list(socket: &Path) -> Result<TerminalsReply, Fail> {
    ask::once(socket, "Terminals", &json!({}))
}

fn place(node: u64) -> String {
    let is_alone = node == u64::from(ssi::proto::id::NodeId::ALONE.get());
    if is_alone {
        "its server".to_owned()
    } else {
        format!("n{node}")
    }
}

fn describe(t: &KeptTerminal) -> String {
    let programs = printable(&t.programs.join(", "));
    format!(
        "An earlier login of yours runs on {} ({programs}). Continue with: ssictl attach {}",
        place(t.node.into()),
        t.pid
    )
}

struct Viewer<'a> {
    socket: &'a Path,
    client: Option<Client>,
    next: AttachParameters,
}

impl Viewer<'_> {
    /// Copies in both directions. Returns what has become of the login.
    fn run(&mut self, is_told: &AtomicBool) -> Result<&'static str, Fail> {
        let (mut pause_ms, mut reached, mut misses) = (0, Instant::now(), 0);
        loop {
            let goes_on = self.read_keys(pause_ms) && !is_told.load(Ordering::Relaxed);
            match self.call() {
                // The output is left for the next viewer.
                _ if !goes_on => return Ok("goes on running"),
                Ok(reply) if ![0, reply.viewer].contains(&self.next.viewer) => {
                    return Ok("was attached elsewhere");
                }
                Ok(reply) => {
                    let is_quiet = reply.output.is_empty() && reply.typed == self.next.typed;
                    pause_ms = if is_quiet {
                        pause_ms.clamp(1, MAX_PAUSE_MS / 2) * 2
                    } else {
                        0
                    };
                    (reached, misses) = (Instant::now(), 0);
                    self.show(&reply)?;
                }
                Err(fail)
                    if reached.elapsed() > BACK_IN || fail.reason() == Some(PRIVILEGED_LOGIN) =>
                {
                    return Err(fail);
                }
                Err(_) => {
                    // One list may miss a login that moves.
                    misses = if self.may_live() { 0 } else { misses + 1 };
                    if misses == 2 {
                        return Ok("has ended");
                    }
                    pause_ms = MAX_PAUSE_MS;
                }
            }
        }
    }

    /// Waits for input. Returns false if the user leaves, or the terminal is hung up.
    fn read_keys(&mut self, within_ms: u8) -> bool {
        let (stdin, mut keys) = (io::stdin(), [0; 4096]);
        let mut wanted = PollFlags::empty();
        wanted.set(
            PollFlags::POLLIN,
            self.next.input.len() + keys.len() <= MAX_TEXT_BYTES,
        );
        if poll(&mut [PollFd::new(stdin.as_fd(), wanted)], within_ms) != Ok(1) {
            return true;
        }
        let count = read(&stdin, &mut keys).unwrap_or(0);
        let keys = &keys[..count];
        self.next
            .input
            .extend(keys.iter().take_while(|key| **key != LEAVE));
        count > 0 && !keys.contains(&LEAVE)
    }

    fn call(&mut self) -> Result<AttachReply, Fail> {
        let failed = |e| Fail::call(self.socket, e);
        let connect = || Client::connect(self.socket, Some(ANSWER_IN));
        let mut client = self
            .client
            .take()
            .map_or_else(connect, Ok)
            .map_err(failed)?;
        if let Ok(size) = terminal::window_size() {
            (self.next.rows, self.next.columns) = (size.rows, size.columns);
        }
        client.set_timeout(ANSWER_IN).map_err(failed)?;
        let reply = client
            .ask(&format!("{INTERFACE}.Attach"), &self.next)
            .map_err(failed)?;
        self.client = Some(client);
        Ok(reply)
    }

    fn show(&mut self, reply: &AttachReply) -> Result<(), Fail> {
        let next = &mut self.next;
        if next.viewer != 0 {
            let taken = usize::try_from(reply.typed.saturating_sub(next.typed)).unwrap_or(0);
            next.input.drain(..taken.min(next.input.len()));
            if let lost @ 1.. = reply.shown.saturating_sub(next.shown) {
                out::note(&format!("\r\n[{lost} bytes of output were dropped]\r"));
            }
        }
        (next.viewer, next.typed) = (reply.viewer, reply.typed);
        next.shown = reply.shown.saturating_add(reply.output.len() as u64);
        out::bytes(&reply.output)
    }

    /// Looks where the login is now.
    fn may_live(&mut self) -> bool {
        let Ok(all) = list(self.socket) else {
            return true;
        };
        let found = all.terminals.iter().find(|t| t.pid == self.next.pid);
        self.next.node = found.map_or(self.next.node, |t| t.node);
        found.is_some() || !all.missing.is_empty()
    }
}
