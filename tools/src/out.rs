// SPDX-License-Identifier: MIT OR Apache-2.0

//! Prints results to stdout, for people or for programs. It is not an error if the reader closes its end early.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::fail::Fail;

/// The format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people
    Text,
    /// For programs: stable keys, times in microseconds, sizes in bytes
    Json,
}

/// Commands that only show something.
#[derive(Args, Debug)]
pub(crate) struct Show {
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    pub(crate) output: Output,
}

fn write(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    stdout.flush()
}

/// Prints one of many lines. If the reader has closed its end, this process exits without an error, and the daemon
/// notices the closed connection.
pub(crate) fn line_of_many(text: &str) {
    if let Err(e) = write(format!("{text}\n").as_bytes()) {
        let is_error = e.kind() != io::ErrorKind::BrokenPipe;
        if is_error {
            eprintln!("error: {e}");
        }
        std::process::exit(is_error.into());
    }
}

/// Prints a line to stderr with one write. `eprintln!` makes several, between which ssh may put lines of stdout.
pub(crate) fn note(text: &str) {
    let _ = io::stderr().write_all(format!("{text}\n").as_bytes());
}

/// Prints bytes.
pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Fail> {
    match write(bytes) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => Err(Fail::other(&e)),
        _ => Ok(()),
    }
}

/// Prints a line.
pub(crate) fn line(text: &str) -> Result<(), Fail> {
    bytes(format!("{text}\n").as_bytes())
}

/// Prints a JSON value on one line.
pub(crate) fn json(value: &impl Serialize) -> Result<(), Fail> {
    line(&serde_json::to_string(value).map_err(|e| Fail::other(&e))?)
}

/// A table without borders. The columns `numbers` are aligned to the right.
pub(crate) fn table<const N: usize>(header: [&str; N], numbers: &[usize]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    for n in numbers {
        if let Some(column) = table.column_mut(*n) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Prints a table.
pub(crate) fn print(table: &Table) -> Result<(), Fail> {
    table
        .to_string()
        .lines()
        .try_for_each(|row| line(row.trim_end()))
}

/// Formats a time for users.
pub(crate) fn time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .ok()
        .and_then(|t| t.format(&Rfc3339).ok())
        .unwrap_or_default()
}
