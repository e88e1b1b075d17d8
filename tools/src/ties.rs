// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl deps`, which is the same as `ssictl why --left`.

use std::path::Path;

use clap::Args;
use unum_api::{Tie, TiesParameters, TiesReply};

use crate::fail::Fail;
use crate::out::Output;
use crate::{ask, out};

/// `ssictl deps`.
#[derive(Args, Debug)]
pub(crate) struct Deps {
    /// Process ID
    pub(crate) pid: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Tells what a process and its descendants need on other nodes.
pub(crate) fn show(socket: &Path, pid: u32, output: Output) -> Result<(), Fail> {
    let reply: TiesReply = ask::once(socket, "Ties", &TiesParameters { pid })?;
    if output == Output::Json {
        return out::json(&reply);
    }
    for tie in &reply.ties {
        out::line(&describe(tie))?;
    }
    match (reply.ties.len(), reply.left_out) {
        (0, _) => out::line(&format!(
            "{pid} runs on n{} and needs no other node",
            reply.node
        )),
        (_, 0) => Ok(()),
        (_, more) => out::line(&format!("... and {more} more")),
    }
}

fn describe(tie: &Tie) -> String {
    let who = format!("{} {}", tie.pid, tie.comm.escape_debug());
    let name = tie.name.as_deref().unwrap_or("?").escape_debug();
    let what = match tie.kind.as_str() {
        "home" => format!("home of {who}, which ends with it"),
        "parent" => {
            let waiting = tie.waiting.unwrap_or_default();
            format!("{waiting} {name} waits there for the end of {who}")
        }
        "file" => {
            let numbers = tie.descriptors.iter().map(u32::to_string);
            let numbers: Vec<String> = numbers.collect();
            let numbers = match numbers.is_empty() {
                true => String::new(),
                false => format!(" (descriptor {})", numbers.join(", ")),
            };
            format!("{who} has {name} open there{numbers}")
        }
        "memory" => format!("memory of {who} that has not arrived yet"),
        other => format!("{who}: {}", other.escape_debug()),
    };
    format!("n{}: {what}", tie.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tie_is_a_line() {
        let mut tie = Tie {
            node: 1,
            pid: 163_841,
            comm: "bash".to_owned(),
            kind: "file".to_owned(),
            name: Some("/dev/pts/\u{1b}0".to_owned()),
            descriptors: vec![0, 2],
            waiting: None,
        };
        assert_eq!(
            describe(&tie),
            "n1: 163841 bash has /dev/pts/\\u{1b}0 open there (descriptor 0, 2)"
        );
        tie.kind = "parent".to_owned();
        tie.waiting = Some(9);
        tie.name = Some("make".to_owned());
        assert_eq!(
            describe(&tie),
            "n1: 9 make waits there for the end of 163841 bash"
        );
    }
}
