// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads what a container has printed.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ask::PART_BYTES;

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Page {
    pub text: ByteString,
    /// Where the next one begins.
    pub cursor: Option<String>,
    pub has_more: bool,
}

pub fn page(container: &str, cursor: Option<String>, tail: Option<u64>) -> Result<Page> {
    let mut command = Command::new("journalctl");
    // Any user can write entries with that name.
    command.args([
        "--quiet",
        "--all",
        "--output=json",
        "--output-fields=MESSAGE,CONTAINER_PARTIAL_MESSAGE",
        "_UID=0",
        &format!("CONTAINER_NAME={container}"),
    ]);
    // Also a tail of no lines needs a cursor.
    command.args(
        cursor
            .as_ref()
            .map(|at| format!("--after-cursor={at}"))
            .or(tail.map(|lines| format!("--lines={}", lines.clamp(1, 1 << 30)))),
    );
    let (mut child, mut page) = (
        command.stdout(Stdio::piped()).spawn()?,
        Page {
            cursor,
            ..Page::default()
        },
    );
    for line in BufReader::new(child.stdout.take().context("journalctl has no output")?).lines() {
        let mut entry: Value = serde_json::from_str(&line?)?;
        let mut text: Vec<u8> = match entry["MESSAGE"].take() {
            Value::String(text) => text.into(),
            bytes => serde_json::from_value(bytes).unwrap_or_default(),
        };
        if entry["CONTAINER_PARTIAL_MESSAGE"].is_null() && !text.ends_with(b"\n") {
            text.push(b'\n');
        }
        page.text.0.extend(text.iter().filter(|_| tail != Some(0)));
        (page.cursor, page.has_more) = (
            entry["__CURSOR"].as_str().map(str::to_owned),
            page.text.0.len() >= PART_BYTES,
        );
        if page.has_more {
            child.kill()?;
            break;
        }
    }
    child.wait()?;
    Ok(page)
}
