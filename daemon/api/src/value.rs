// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for values in the replicated state.

use serde::{Deserialize, Serialize};

use crate::json::{base64, optional_base64};

/// Maximum size of a value.
pub const MAX_VALUE_BYTES: usize = 64 << 10;
/// How the names of Unum's own records begin. A list or a watch has them only if its prefix begins so, too.
pub const INTERNAL: &str = "unum/";

/// Parameters of `GetValue`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct GetValueParameters {
    /// Name of the value.
    pub name: String,
}

/// Parameters of `SetValue`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetValueParameters {
    /// Name of the value.
    pub name: String,
    /// Contents.
    #[serde(with = "base64")]
    pub value: Vec<u8>,
    /// Set the value only if this is its current revision. 0 means that the value must not exist yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
    /// Allows a name below [`INTERNAL`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
}

/// Parameters of `DeleteValue`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteValueParameters {
    /// Name of the value.
    pub name: String,
    /// Delete the value only if this is its current revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
    /// Allows a name below [`INTERNAL`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
}

/// Answer of `SetValue` and `DeleteValue`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct RevisionReply {
    /// Revision of the change.
    pub revision: u64,
}

/// Parameters of `ListValues`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ListValuesParameters {
    /// Prefix that the names must have.
    pub prefix: String,
}

/// Answer of `GetValue`, and an entry of [`ListValuesReply`].
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Value {
    /// Name of the value.
    pub name: String,
    /// Contents.
    #[serde(with = "base64")]
    pub value: Vec<u8>,
    /// Revision of the last change of this value.
    pub revision: u64,
}

/// Answer of `ListValues`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ListValuesReply {
    /// Revision of the last change of any value. Give it to `WatchValues` to get the changes after this list.
    pub revision: u64,
    /// The matching values, ordered by name.
    pub values: Vec<Value>,
}

/// Parameters of `WatchValues`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct WatchValuesParameters {
    /// Prefix that the names must have.
    pub prefix: String,
    /// Return the changes after this revision. Without it, only changes that are made from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
}

/// Answers of `WatchValues`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct WatchValuesReply {
    /// All matching changes up to this revision have been returned.
    pub revision: u64,
    /// The changes, the oldest first.
    pub changes: Vec<Change>,
}

/// A change of a value.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub struct Change {
    /// Name of the value.
    pub name: String,
    /// New contents; null if the value was deleted.
    #[serde(with = "optional_base64")]
    pub value: Option<Vec<u8>>,
    /// Revision of the change.
    pub revision: u64,
}
