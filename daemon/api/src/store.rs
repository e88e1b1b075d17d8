// SPDX-License-Identifier: MIT OR Apache-2.0

//! The types of the methods for files that never change.

use serde::{Deserialize, Serialize};

/// Parameters of `PutFile`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PutFileParameters {
    /// The caller's descriptor of one end of a socket pair, from which the contents are read.
    pub fd: u32,
    /// Their length, by which a stream that broke off is known.
    pub bytes: u64,
    /// A text by which people know the file.
    pub label: Option<String>,
    /// Who may read it, as in chmod(2).
    pub mode: Option<u32>,
    /// Its group.
    pub gid: Option<u32>,
}

/// Parameters of `GetFile`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct GetFileParameters {
    /// Its name.
    pub name: String,
    /// The caller's descriptor of one end of a socket pair, which gets the contents.
    pub fd: u32,
}

/// Parameters of `RemoveFile`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveFileParameters {
    /// Its name.
    pub name: String,
    /// Its owner, if that is not the caller.
    pub uid: Option<u32>,
}

/// A file of one user in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct StoredFile {
    /// `sha256:` and the hash of its contents.
    pub name: String,
    /// Their length.
    pub bytes: u64,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Who may read it, as in chmod(2).
    pub mode: u32,
    /// A text by which people know it.
    pub label: String,
    /// When it was put, in milliseconds since 1970.
    pub made_ms: u64,
    /// The nodes that keep it.
    pub nodes: Vec<u32>,
}

/// Answer of `PutFile`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FileReply {
    /// The file.
    pub file: StoredFile,
}

/// Answer of `Files`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct FilesReply {
    /// Those that the caller may read.
    pub files: Vec<StoredFile>,
}
