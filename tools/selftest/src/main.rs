// SPDX-License-Identifier: MIT OR Apache-2.0

//! The program that `ssictl selftest` suspends and moves. It builds up state of each kind, and checks that on request.
//!
//! `ssi-selftest BYTES DIRECTORY` fills so much memory, and makes its files there. The last one is `ready`. The first
//! client of the socket `verdict` gets a line for each check: its name, a tab, and what is wrong, if anything. Then the program
//! ends.
#![deny(unsafe_code)]

mod clocks;
mod files;
mod memory;
mod registers;
mod sockets;
#[allow(unsafe_code)]
mod sys;
mod threads;
mod waiting;

use std::io::Write;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, process, thread};

use anyhow::{Context, Result};

/// The program ends after this time if nobody asks.
const LIFETIME: Duration = Duration::from_secs(1800);

fn main() -> Result<()> {
    let argument = env::args().nth(1).context("run `ssictl selftest`")?;
    if argument == threads::CHILD {
        return threads::be_child();
    }
    let bytes = argument.parse().context("run `ssictl selftest`")?;
    let directory = PathBuf::from(env::args_os().nth(2).context("run `ssictl selftest`")?);
    env::set_current_dir(&directory)?;
    thread::spawn(|| {
        thread::sleep(LIFETIME);
        process::exit(1);
    });
    let checks = [
        ("threads".to_owned(), threads::prepare()?),
        ("memory".to_owned(), memory::prepare(bytes)?),
        ("files".to_owned(), files::prepare()?),
        ("sockets".to_owned(), sockets::prepare()?),
        ("clocks".to_owned(), clocks::prepare()?),
        (registers::name(), registers::prepare()?),
    ];
    // Other nodes do not have that directory.
    env::set_current_dir("/")?;
    let listener = UnixListener::bind(directory.join("verdict"))?;
    fs::write(directory.join("ready"), "")?;
    let (mut client, _) = listener.accept()?;
    waiting::end()?;
    let mut all_pass = true;
    for (name, check) in checks {
        let fault = check().err().map(|e| format!("{e:#}"));
        all_pass &= fault.is_none();
        writeln!(client, "{name}\t{}", fault.unwrap_or_default())?;
    }
    process::exit((!all_pass).into())
}
