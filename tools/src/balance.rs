// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl balance`, `pin`, `nproc` and `why --placed`.

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::balance::{
    BalanceReply, CpusReply, PinParameters, PlacedParameters, PlacedReply, SetBalanceParameters,
};
use unum_api::choice::Policy;

use crate::fail::Fail;
use crate::out::{Output, Show};
use crate::{ask, out, shell};

/// What cannot be seen in a job before it moves.
const RISKS: &str = "\
note: a job that has moved ends if its home or its host fails
note: jobs that have or name local files stay. One that only later opens a file in /tmp or on another local disk gets that of its host. \
`ssictl pin PID` keeps it at home";

/// `ssictl balance`.
#[derive(Debug, Subcommand)]
pub(crate) enum BalanceCommand {
    /// Let the jobs of all logins move to free CPUs and memory
    On {
        /// How the target is chosen among the nodes that are worth a move
        #[arg(long, value_name = "POLICY", value_parser = Policy::ALL.map(|(name, _)| name))]
        policy: Option<String>,
        #[command(flatten)]
        show: Show,
    },
    /// Leave all jobs where they are now
    Off(Show),
    /// Show how many jobs have left each node, and what hinders them
    Status(Show),
}

/// `ssictl pin` and `ssictl unpin`.
#[derive(Args, Debug)]
pub(crate) struct Pin {
    /// Process ID
    pid: u32,
}

impl BalanceCommand {
    pub(crate) fn output(&self) -> Output {
        let (Self::On { show, .. } | Self::Off(show) | Self::Status(show)) = self;
        show.output
    }
}

/// A text of another node, which cannot send commands to the terminal.
fn plain(text: &str) -> String {
    text.replace(char::is_control, "?")
}

pub(crate) fn balance(socket: &Path, command: BalanceCommand) -> Result<(), Fail> {
    let output = command.output();
    let set = |on, policy| ask::order(socket, "SetBalance", &SetBalanceParameters { on, policy });
    match command {
        BalanceCommand::On { policy, .. } => set(true, policy).map(|()| out::note(RISKS))?,
        BalanceCommand::Off(_) => set(false, None)?,
        BalanceCommand::Status(_) => {}
    }
    let reply: BalanceReply = ask::once(socket, "Balance", &json!({}))?;
    if output == Output::Json {
        return out::json(&reply);
    }
    out::line(&reply.policy.map_or("balancing is off".to_owned(), |name| {
        format!("balancing is on ({name})")
    }))?;
    let mut table = out::table(
        ["NODE", "CPUS", "TASKS", "AVAILABLE", "MOVED", "PLACED"],
        &[1, 2, 3, 4, 5],
    );
    for n in &reply.nodes {
        table.add_row([
            format!("n{}", n.node),
            n.cpus.to_string(),
            format!("{:.1}", n.tasks),
            format!("{} MiB", n.available_bytes >> 20),
            n.moved.to_string(),
            n.placed.to_string(),
        ]);
    }
    out::print(&table)?;
    let mut notes = reply.nodes.iter().flat_map(|node| &node.notes);
    notes.try_for_each(|note| out::line(&format!("note: {}", plain(note))))
}

pub(crate) fn pin(socket: &Path, a: &Pin, pinned: bool) -> Result<(), Fail> {
    ask::order(socket, "Pin", &PinParameters { pid: a.pid, pinned })
}

pub(crate) fn nproc(socket: &Path, output: Output) -> Result<(), Fail> {
    ask::tell(socket, "Cpus", &json!({}), output, |reply: &CpusReply| {
        if !reply.on {
            out::note(
                "note: jobs stay on this node until an administrator runs `ssictl balance on`",
            );
        } else if !shell::is_session() {
            out::note(
                "note: new jobs start on other nodes only in a cluster session: `ssictl shell`",
            );
        }
        reply.cpus.to_string()
    })
}

pub(crate) fn why_placed(socket: &Path, pid: u32, output: Output) -> Result<(), Fail> {
    ask::tell(
        socket,
        "Placed",
        &PlacedParameters { pid },
        output,
        |reply: &PlacedReply| {
            let reasons = Vec::from_iter(reply.reasons.iter().map(|text| plain(text)));
            format!("{pid} runs on n{}\n  {}", reply.node, reasons.join("\n  "))
        },
    )
}
