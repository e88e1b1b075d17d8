// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl cluster reboot`.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;
use unum_api::INTERFACE;
use unum_api::check::KernelsReply;
use unum_api::reboot::{
    DEFAULT_TIMEOUT_S, RebootNode, RebootParameters, RebootReply, RebootReport,
};
use unum_api::varlink::Client;
use unum_pod_commands::units::span;

use crate::fail::{Fail, printable};
use crate::machine::UNTESTED;
use crate::out::{Output, Show};
use crate::{ask, out};

const PAUSE: Duration = Duration::from_secs(2);

/// `ssictl cluster reboot`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Reboot {
    #[command(subcommand)]
    command: Option<RebootCommand>,
    /// Leave out the nodes that need no reboot
    #[arg(long)]
    if_needed: bool,
    /// Say which nodes would be rebooted, and what is in the way. Nothing moves
    #[arg(long, conflicts_with_all = ["window", "no_wait"])]
    dry_run: bool,
    /// Go on although programs lose files or connections (warnings), or even end (losses)
    #[arg(long, value_name = "HARM", value_parser = ["warnings", "losses"])]
    accept: Option<String>,
    /// Stop if a node is not back after this time: 90s, 15m or 2h (default: 30m)
    #[arg(long, value_name = "DURATION", value_parser = span)]
    timeout: Option<Duration>,
    /// Move this service of the machine too, from each node on which it runs. May be repeated
    #[arg(long = "service", value_name = "UNIT")]
    services: Vec<String>,
    /// Put the programs that no other node takes on the disk, and resume them after the boot
    #[arg(long)]
    park: bool,
    /// Reboot only in these hours of local time, whenever a node needs it: 'Sun 03:00-05:00', or `quietest` by the forecast. `off` ends that
    #[arg(long)]
    window: Option<String>,
    /// Return as soon as the reboot has begun
    #[arg(long)]
    no_wait: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

#[derive(Debug, Subcommand)]
enum RebootCommand {
    /// Show the present or last reboot, and the window
    Status(Show),
    /// Reboot no other node. The one whose turn it is gets its programs back
    Cancel(Show),
}

impl Reboot {
    /// The output format.
    pub(crate) fn output(&self) -> Output {
        match &self.command {
            Some(RebootCommand::Status(a) | RebootCommand::Cancel(a)) => a.output,
            None => self.output,
        }
    }
}

/// Starts, shows or cancels a reboot of all nodes.
pub(crate) fn reboot(socket: &Path, a: &Reboot) -> Result<(), Fail> {
    let report = match a.command {
        Some(RebootCommand::Status(_)) => call(socket, "RebootStatus")?,
        Some(RebootCommand::Cancel(_)) => call(socket, "CancelReboot")?,
        None if a.dry_run || a.no_wait || a.window.is_some() => request(socket, a)?,
        None => return follow(socket, a, request(socket, a)?),
    };
    match a.output() {
        Output::Json => out::json(&report)?,
        Output::Text => out::line(&describe(&report))?,
    }
    match report.nodes.iter().find(|node| !node.obstacles.is_empty()) {
        Some(node) if a.output == Output::Text => {
            out::line(&format!("the reboot would stop before {}", node.name))
        }
        _ => Ok(()),
    }
}

fn call(socket: &Path, method: &str) -> Result<RebootReport, Fail> {
    ask::once(socket, method, &json!({})).map(|reply: RebootReply| reply.reboot)
}

/// Names the nodes on which nothing has shown yet that programs survive.
fn warn_of_untested(socket: &Path) {
    let kernels = ask::once::<KernelsReply>(socket, "Kernels", &json!({}));
    let nodes = kernels.into_iter().flat_map(|reply| reply.nodes);
    let untested = nodes.filter(|node| node.kernel.iter().any(|k| k.untested == Some(true)));
    let names = Vec::from_iter(untested.map(|node| printable(&node.name)));
    if !names.is_empty() {
        out::note(&format!("note: on {}, {UNTESTED}", names.join(", ")));
    }
}

fn request(socket: &Path, a: &Reboot) -> Result<RebootReport, Fail> {
    warn_of_untested(socket);
    let parameters = RebootParameters {
        if_needed: Some(a.if_needed),
        dry_run: Some(a.dry_run),
        accept: a.accept.clone(),
        timeout_s: a.timeout.map(|time| time.as_secs()),
        services: Some(a.services.clone()),
        park: a.park.then_some(true),
        window: a.window.clone(),
    };
    // A dry run takes as long as those of all drains together.
    let ask = || Client::connect(socket, None)?.ask(&format!("{INTERFACE}.Reboot"), &parameters);
    ask()
        .map(|reply: RebootReply| reply.reboot)
        .map_err(|e| Fail::call(socket, e))
}

/// Prints each step until the reboot is over. No connection stays open, so that this process can move with its tmux.
fn follow(socket: &Path, a: &Reboot, mut report: RebootReport) -> Result<(), Fail> {
    const STATUS: &str = "`ssictl cluster reboot status` on any node shows how far it is";
    let is_text = a.output == Output::Text;
    if is_text {
        out::note(&format!(
            "This node is the last one. The reboot goes on without this command:\n{STATUS}."
        ));
    }
    let patience = a.timeout.unwrap_or(Duration::from_secs(DEFAULT_TIMEOUT_S));
    let mut heard = Instant::now();
    while report.active && matches!(report.state.as_str(), "running" | "stopped") {
        sleep(PAUSE);
        let now = match call(socket, "RebootStatus") {
            Ok(now) if now.confirmed => now,
            _ if heard.elapsed() < patience => continue,
            Ok(_) => return Err(Fail::said("this node has no quorum", STATUS)),
            Err(f) => return Err(f),
        };
        if now.started_ms != report.started_ms {
            return Err(Fail::said(
                "another request has replaced this reboot",
                STATUS,
            ));
        }
        for node in now
            .nodes
            .iter()
            .filter(|node| is_text && !report.nodes.contains(node))
        {
            out::line(&line(node, &now))?;
        }
        (report, heard) = (now, Instant::now());
    }
    let hint = match report.state.as_str() {
        "done" if is_text => return out::line(&headline(&report)),
        "done" => return out::json(&report),
        "stopped" => "`ssictl cluster reboot --dry-run` says what is in the way",
        _ => "",
    };
    Err(Fail::said(headline(&report), hint))
}

fn headline(report: &RebootReport) -> String {
    let why = printable(report.why.as_deref().unwrap_or_default());
    let noted = report
        .nodes
        .iter()
        .filter(|node| node.step == "done" && node.note.is_some());
    let noted = Vec::from_iter(noted.map(|node| node.name.as_str())).join(", ");
    match report.state.as_str() {
        "none" => "no reboot is under way".to_owned(),
        "planned" => "the nodes would take their turns in this order:".to_owned(),
        "done" if !noted.is_empty() => format!("the reboot is done, but read the note on {noted}"),
        "cancelled" => format!("the reboot is cancelled: {why}"),
        state if why.is_empty() => format!("the reboot is {state}"),
        state => format!("the reboot has {state}: {why}"),
    }
}

fn line(node: &RebootNode, report: &RebootReport) -> String {
    let step = match (node.step.as_str(), report.state.as_str()) {
        ("waiting", "planned") if node.obstacles.is_empty() => "ready",
        ("waiting", "planned") => "not ready",
        ("waiting", state) if state != "running" => "not rebooted",
        (step, _) => step,
    };
    let note = node.note.as_ref().map(|note| format!(" ({note})"));
    printable(&format!(
        "{}: {step}{}",
        node.name,
        note.unwrap_or_default()
    ))
}

fn describe(report: &RebootReport) -> String {
    let mut lines = vec![headline(report)];
    for node in &report.nodes {
        lines.push(format!("  {}", line(node, report)));
        lines.extend(
            node.obstacles
                .iter()
                .map(|text| format!("    {}", printable(text))),
        );
    }
    lines.extend(
        report
            .started_ms
            .map(|ms| format!("started: {}", out::time(ms))),
    );
    lines.extend(
        report
            .window
            .as_ref()
            .map(|window| match report.state.as_str() {
                "failed" => {
                    format!("window: {window}, suspended until `ssictl cluster reboot cancel`")
                }
                _ => format!("window: {window}"),
            }),
    );
    if !report.confirmed {
        lines.push("this node has no quorum, so this may be out of date".to_owned());
    }
    lines.join("\n")
}
