// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl version`.

use std::path::Path;

use serde_json::json;
use unum_api::VersionReply;

use crate::fail::Fail;
use crate::out::Output;
use crate::{ask, out};

/// Shows versions.
pub(crate) fn version(socket: &Path, output: Output) -> Result<(), Fail> {
    let client = env!("CARGO_PKG_VERSION");
    let daemon: Result<VersionReply, Fail> = ask::once(socket, "Version", &json!({}));
    if output == Output::Json {
        return out::json(&json!({ "client": client, "daemon": daemon? }));
    }
    out::line(&format!("ssictl {client}"))?;
    let d = daemon?;
    out::line(&format!(
        "ssid {} on n{}, netlink protocol {}, daemon protocol {}",
        d.daemon, d.node, d.netlink, d.protocol
    ))
}
