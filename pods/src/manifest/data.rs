// SPDX-License-Identifier: MIT OR Apache-2.0

//! ConfigMaps and Secrets.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::{Value, json};

use super::{Checked, Kind, demand, typed};

pub type Data = BTreeMap<String, ByteString>;

pub fn of(kind: Kind, body: &Value) -> Checked<Data> {
    let (bytes, texts) = match kind {
        Kind::Secret => typed(body).map(|all: Secret| (all.data, all.string_data))?,
        _ => typed(body).map(|all: ConfigMap| (all.binary_data, all.data))?,
    };
    let mut all = bytes.unwrap_or_default();
    all.extend(
        texts
            .into_iter()
            .flatten()
            .map(|(key, text)| (key, ByteString(text.into()))),
    );
    Ok(all)
}

/// `base64` breaks its output into lines.
pub(super) fn unwrap_lines(kind: Kind, body: &mut Value) {
    let encoded = body.get_mut(if kind == Kind::Secret {
        "data"
    } else {
        "binaryData"
    });
    for (_, value) in encoded.and_then(Value::as_object_mut).into_iter().flatten() {
        if let Value::String(text) = value {
            text.retain(|c| c != '\r' && c != '\n');
        }
    }
}

pub(super) fn settle(kind: Kind, body: &mut Value) -> Checked {
    for field in ["data", "binaryData", "stringData"] {
        for (key, _) in body[field].as_object().into_iter().flatten() {
            let is_plain = key
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            let is_right =
                is_plain && (1..=253).contains(&key.len()) && key != "." && !key.starts_with("..");
            demand(
                is_right,
                format!("{field}.{key}"),
                "a key is the name of a file, of letters, digits and \"-_.\"",
            )?;
        }
    }
    let all = of(kind, body)?;
    if body
        .as_object_mut()
        .and_then(|fields| fields.remove("stringData"))
        .is_some()
    {
        body["data"] = json!(all);
    }
    Ok(())
}
