// SPDX-License-Identifier: MIT OR Apache-2.0

//! Prints as kubectl does.

use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use serde_json::Value;

use crate::state::now_ms;

/// Manifests and containers must not send commands to the terminal.
pub fn printable(text: &str) -> String {
    text.chars()
        .map(|c| {
            if c.is_control() {
                c.escape_debug().to_string()
            } else {
                c.into()
            }
        })
        .collect()
}

/// Exits if the reader has gone.
pub fn bytes(bytes: &[u8]) -> Result<()> {
    let mut to = io::stdout().lock();
    match to.write_all(bytes).and_then(|()| to.flush()) {
        Err(e) if e.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        done => Ok(done?),
    }
}

pub fn line(text: &str) -> Result<()> {
    bytes((printable(text) + "\n").as_bytes())
}

static HAS_JSON: AtomicBool = AtomicBool::new(false);

/// Prints a value indented, as kubectl does.
pub fn json(value: &Value) -> Result<()> {
    HAS_JSON.store(true, Ordering::Relaxed);
    bytes(format!("{value:#}\n").replace('\x7f', "\\u007f").as_bytes())
}

/// Prints an error in place of a result. After one, it would make the output unreadable for those who expect one value.
pub fn json_error(error: &Value) {
    if !HAS_JSON.load(Ordering::Relaxed) {
        // If printing fails, the exit status is sufficient.
        drop(line(&error.to_string().replace('\x7f', "\\u007f")));
    }
}

pub fn note(text: &str) {
    drop(io::stderr().write_all((printable(text) + "\n").as_bytes()));
}

pub fn head(names: &str) -> Vec<String> {
    names.split(' ').map(str::to_owned).collect()
}

pub fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let width = |at| {
        rows.iter()
            .filter_map(|row| row.get(at))
            .map(|cell: &String| cell.chars().count())
            .max()
            .unwrap_or(0)
            .min(200)
    };
    let widths = Vec::from_iter((0..rows.first().map_or(0, Vec::len)).map(width));
    rows.iter()
        .map(|row| {
            String::from_iter(
                row.iter()
                    .zip(&widths)
                    .map(|(cell, width)| format!("{cell:width$}   ")),
            )
            .trim_end()
            .into()
        })
        .collect()
}

pub fn table(rows: &[Vec<String>]) -> Result<()> {
    aligned(rows).iter().try_for_each(|row| line(row))
}

/// With commas, or `<none>`.
pub fn list<T: ToString>(all: impl IntoIterator<Item = T>) -> String {
    let text = Vec::from_iter(all.into_iter().map(|one| one.to_string())).join(",");
    if text.is_empty() {
        "<none>".into()
    } else {
        text
    }
}

pub fn age(since_ms: u64) -> String {
    let seconds = now_ms().saturating_sub(since_ms) / 1000;
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    let two = |first, unit, rest, small| {
        if rest == 0 {
            format!("{first}{unit}")
        } else {
            format!("{first}{unit}{rest}{small}")
        }
    };
    match (minutes, hours) {
        (..2, _) => format!("{seconds}s"),
        (..10, _) => two(minutes, 'm', seconds % 60, 's'),
        (_, ..3) => format!("{minutes}m"),
        (_, ..8) => two(hours, 'h', minutes % 60, 'm'),
        (_, ..48) => format!("{hours}h"),
        (_, ..192) => two(hours / 24, 'd', hours % 24, 'h'),
        _ => format!("{}d", hours / 24),
    }
}
