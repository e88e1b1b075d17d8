// SPDX-License-Identifier: MIT OR Apache-2.0

//! Questions to this program on any node. `ssid` runs it there for each, so no agent is needed.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::thread;

use anyhow::{Result, anyhow, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use unum_api::hash::Hash;

use crate::state::daemon::Daemon;

/// The first byte of an answer.
pub const DONE: u8 = b'+';
pub const FAILED: u8 = b'-';
/// It leaves room for heartbeats on the connection.
pub const PART_BYTES: usize = 128 << 10;

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    Nothing,
    /// The newest format of values that the node reads.
    Format,
    FindImage(String),
    PullImage(String),
    /// So that its parts can be read.
    ExportImage(Hash),
    ImagePart(Hash, u64),
    Log {
        container: String,
        cursor: Option<String>,
        tail: Option<u64>,
    },
    Traffic(String),
    TakenAddresses(BTreeSet<Ipv4Addr>),
}

impl Question {
    pub fn bytes(&self, daemon: &Daemon, node: u32) -> Result<Vec<u8>> {
        let seconds = match self {
            Self::PullImage(_) | Self::ExportImage(_) => 3600,
            Self::Traffic(_) => 10,
            _ => 120,
        };
        match daemon
            .ask(node, json!(self).to_string(), seconds)?
            .split_first()
        {
            Some((&DONE, answer)) => Ok(answer.into()),
            Some((_, why)) => bail!("n{node}: {}", String::from_utf8_lossy(why)),
            None => bail!("n{node}: ssi-pods is not installed, or took too long"),
        }
    }

    pub fn ask<T: DeserializeOwned>(&self, daemon: &Daemon, node: u32) -> Result<T> {
        Ok(serde_json::from_slice(&self.bytes(daemon, node)?)?)
    }

    pub fn ask_all<T: DeserializeOwned + Send>(
        &self,
        daemon: &Daemon,
        nodes: Vec<u32>,
    ) -> Vec<(u32, Result<T>)> {
        thread::scope(|scope| {
            let asked = Vec::from_iter(
                nodes
                    .into_iter()
                    .map(|node| (node, scope.spawn(move || self.ask(daemon, node)))),
            );
            asked
                .into_iter()
                .map(|(node, one)| {
                    (
                        node,
                        one.join()
                            .unwrap_or_else(|_| Err(anyhow!("a thread has panicked"))),
                    )
                })
                .collect()
        })
    }
}
