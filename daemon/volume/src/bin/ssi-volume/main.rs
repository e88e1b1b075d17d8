// SPDX-License-Identifier: MIT OR Apache-2.0

//! The agent of one volume on one node. It follows the record that `ssid` gives it, and goes on while that does not run.
#![forbid(unsafe_code)]

mod agent;
mod answer;
mod cluster;
mod decide;
mod drbd;
mod files;
mod health;
mod job;
mod machine;
mod mount;
mod pair;
mod quota;
mod records;
mod room;
mod survey;
mod upkeep;

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use unum_volume::View;

/// Tells DRBD that the other copy will not serve.
const PEER_IS_OUTDATED: u8 = 4;

fn run(words: &[String]) -> Result<u8> {
    let [verb, name] = words else {
        bail!(
            "usage: ssi-volume run|fence|leave|users NAME, or prepare-records DIRECTORY; systemd, DRBD and ssid run this"
        );
    };
    if verb == "prepare-records" {
        return records::prepare(name.as_ref()).map(|()| 0);
    }
    match (verb.as_str(), View::read(name)) {
        ("run", Some(view)) => agent::run(view).map(|()| 0),
        ("leave", Some(view)) => pair::leave(&view).map(|()| 0),
        ("users", Some(view)) => {
            mount::must_be_unused(&view.record.mount).unwrap_or_else(|e| print!("{e}"));
            Ok(0)
        }
        ("run" | "leave", None) => Ok(0),
        ("fence", view) => pair::fence(&view.context("no such volume")?).map(|()| PEER_IS_OUTDATED),
        _ => bail!("{verb} is no verb"),
    }
}

fn main() -> ExitCode {
    run(&Vec::from_iter(std::env::args().skip(1))).map_or_else(
        |e| {
            eprintln!("error: {e:#}");
            ExitCode::FAILURE
        },
        ExitCode::from,
    )
}
