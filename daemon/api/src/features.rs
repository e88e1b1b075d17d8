// SPDX-License-Identifier: MIT OR Apache-2.0

//! The features that the table `[features]` of `ssid.toml` can switch off.

use serde::{Deserialize, Serialize};

/// The features that are off on this machine, as a JSON array. `ssid` writes it for `ssi-session`.
pub const SWITCHED_OFF: &str = "/run/ssid/switched-off";

/// A key of `[features]`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Feature {
    /// Parking of process trees with several user IDs or with capabilities.
    ParkPrivileged,
    /// `suspend`, `checkpoint` and `protect`.
    Checkpoints,
    /// `checkpoint -o FILE` and `restart FILE`.
    ImageFiles,
    /// All that `ssi-session` does for users other than root.
    Sessions,
    /// `bind`, `import`, and the directories that `cpu` takes along.
    Bindings,
    /// `store put`.
    Store,
    /// Moves to and from edge nodes.
    EdgeMoves,
    /// The measurement of load with eBPF.
    Ebpf,
}

impl Feature {
    /// The text of a refusal, which names the key and the machine.
    pub fn refusal(self) -> String {
        let key = serde_json::json!(self);
        format!(
            "this is switched off on {}: its ssid.toml has `{} = false` under [features]",
            crate::host::name(),
            key.as_str().unwrap_or_default()
        )
    }
}
