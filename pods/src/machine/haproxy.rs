// SPDX-License-Identifier: MIT OR Apache-2.0

//! Talks to the haproxy of a Service on this node.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::RUN;

const ANSWER_IN: Duration = Duration::from_secs(5);
/// In place of a server's name: the clients' side of a port, and all its servers.
pub const FRONTEND: &str = "FRONTEND";
pub const BACKEND: &str = "BACKEND";

/// Has a directory for each Service.
pub fn directory() -> PathBuf {
    Path::new(RUN).join("proxy")
}

pub fn socket(service: &str) -> PathBuf {
    directory().join(service).join("s")
}

pub fn tell(service: &str, line: &str) -> Result<String> {
    let mut stream = UnixStream::connect(socket(service))?;
    stream.set_read_timeout(Some(ANSWER_IN))?;
    stream.write_all(format!("{line}\n").as_bytes())?;
    Ok(io::read_to_string(stream)?)
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Row {
    pub port: u16,
    pub server: String,
    pub is_disabled: bool,
    pub weight: u64,
    /// Connections. On the servers' side of HTTP, requests.
    pub open: u64,
    pub total: u64,
    pub errors: u64,
    /// The mean of the last 1,024: with HTTP until the head of the answer, or else until the connection's end.
    pub response_ms: u64,
}

impl Row {
    /// Servers are named `POD:PORT`.
    pub fn pod(&self) -> Option<&str> {
        Some(self.server.split_once(':')?.0)
    }
}

pub fn rows(service: &str) -> Result<Vec<Row>> {
    let text = tell(service, "show stat")?;
    let mut lines = text.trim_start_matches("# ").lines();
    let head = Vec::from_iter(lines.next().unwrap_or_default().split(','));
    ensure!(
        text.ends_with("\n\n") && head.contains(&"scur"),
        "haproxy has not answered"
    );
    let row = |line: &str| {
        let fields = BTreeMap::from_iter(head.iter().copied().zip(line.split(',')));
        let number = |name| {
            fields
                .get(name)
                .and_then(|text| text.parse::<u64>().ok())
                .unwrap_or(0)
        };
        Some(Row {
            port: fields.get("pxname")?.parse().ok()?,
            server: (*fields.get("svname")?).into(),
            is_disabled: fields.get("status")?.starts_with("MAINT"),
            weight: number("weight"),
            open: number("scur"),
            total: number("stot"),
            errors: number("econ") + number("eresp"),
            response_ms: number(if fields.get("mode") == Some(&"http") {
                "rtime"
            } else {
                "ttime"
            }),
        })
    };
    Ok(lines.filter_map(row).collect())
}
