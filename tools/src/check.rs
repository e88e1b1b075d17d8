// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl check`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use unum_api::INTERFACE;
use unum_api::check::{CheckParameters, CheckReply};
use unum_api::varlink::Client;

use crate::fail::{Fail, printable};
use crate::out::{self, Output};

/// The daemon gives up the dry runs before this.
const ANSWER_IN: Duration = Duration::from_secs(1200);

/// `ssictl check`.
#[derive(Args, Debug)]
pub(crate) struct Check {
    /// Assume that this service of the machines moves, too. May be repeated
    #[arg(long = "service", value_name = "UNIT")]
    services: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

/// Prints all checks. The exit status tells whether the cluster is ready.
pub(crate) fn check(socket: &Path, a: &Check) -> Result<ExitCode, Fail> {
    let parameters = CheckParameters {
        services: Some(a.services.clone()),
    };
    let call = || {
        Client::connect(socket, Some(ANSWER_IN))?.ask(&format!("{INTERFACE}.Check"), &parameters)
    };
    let reply: CheckReply = call().map_err(|e| Fail::call(socket, e))?;
    match a.output {
        Output::Json => out::json(&reply)?,
        Output::Text => print(&reply)?,
    }
    Ok(ExitCode::from(u8::from(!reply.ready)))
}

fn print(reply: &CheckReply) -> Result<(), Fail> {
    for line in &reply.checks {
        out::line(&format!(
            "{:9}{:13}{}",
            line.result,
            line.check,
            printable(&line.text)
        ))?;
        if let Some(remedy) = &line.remedy {
            out::line(&format!("{:22}remedy: {}", "", printable(remedy)))?;
        }
    }
    out::line(
        match (
            reply.ready,
            reply.checks.iter().any(|line| line.remedy.is_some()),
        ) {
            (true, false) => "the cluster is ready for a reboot",
            (true, true) => "the cluster is ready for a reboot, if you accept the warnings",
            (false, _) => "the cluster is not ready for a reboot",
        },
    )
}
