// SPDX-License-Identifier: MIT OR Apache-2.0

//! PersistentVolumeClaims.

use serde_json::Value;

use super::{Checked, demand, quantity};

const MODES: [&str; 3] = ["ReadWriteOnce", "ReadWriteMany", "ReadOnlyMany"];

pub fn modes(body: &Value) -> Vec<&str> {
    let all = body["spec"]["accessModes"].as_array().into_iter().flatten();
    all.filter_map(Value::as_str).collect()
}

/// Whether only one node at a time may use it.
pub fn is_exclusive(body: &Value) -> bool {
    modes(body).contains(&MODES[0]) && !modes(body).contains(&MODES[1])
}

pub fn size(body: &Value) -> String {
    let said = &body["spec"]["resources"]["requests"]["storage"];
    said.as_str()
        .map_or_else(|| said.to_string(), str::to_owned)
}

pub(super) fn check(body: &Value) -> Checked {
    demand(
        !modes(body).is_empty() && modes(body).iter().all(|mode| MODES.contains(mode)),
        "spec.accessModes",
        format!("must be some of {}", MODES.join(", ")),
    )?;
    demand(
        quantity::parse(&size(body), 1).is_some(),
        "spec.resources.requests.storage",
        "must be an amount such as 10Gi",
    )
}
