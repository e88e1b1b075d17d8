// SPDX-License-Identifier: MIT OR Apache-2.0

//! Who owns a file, and which nodes keep it: a value of the replicated state for each file and owner.

use serde::{Deserialize, Serialize};
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_api::store::StoredFile;
use unum_state::State;

use crate::base::user::User;

/// Only administrators see these values.
pub(crate) const PREFIX: &str = "unum/store/";
pub(super) const FORMAT: u32 = 1;
const ALGORITHM: &str = "sha256:";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// These two are in the name of the value.
    #[serde(skip)]
    pub hash: Hash,
    #[serde(skip)]
    pub uid: u32,
    #[serde(skip)]
    pub revision: u64,
    pub format: u32,
    pub bytes: u64,
    pub gid: u32,
    pub mode: u32,
    pub label: String,
    pub made_ms: u64,
    pub nodes: Vec<u32>,
}

impl Entry {
    pub(super) fn key(&self) -> String {
        format!("{PREFIX}{}/{}", self.hash, self.uid)
    }

    fn parse(key: &str, bytes: &[u8], revision: u64) -> Option<Self> {
        let (hash, uid) = key.strip_prefix(PREFIX)?.split_once('/')?;
        Some(Self {
            hash: hash.parse().ok()?,
            uid: uid.parse().ok()?,
            revision,
            ..serde_json::from_slice(bytes).ok()?
        })
        .filter(|entry| entry.format == FORMAT)
    }

    pub(crate) fn shown(self) -> StoredFile {
        let Self {
            hash,
            uid,
            bytes,
            gid,
            mode,
            label,
            made_ms,
            nodes,
            ..
        } = self;
        StoredFile {
            name: format!("{ALGORITHM}{hash}"),
            bytes,
            uid,
            gid,
            mode,
            label,
            made_ms,
            nodes,
        }
    }
}

/// Those of one file, or of all.
pub(crate) fn all(state: &State, of: Option<Hash>) -> std::vec::IntoIter<Entry> {
    let prefix = of.map_or(PREFIX.into(), |hash| format!("{PREFIX}{hash}/"));
    Vec::from_iter(
        state
            .kv
            .list(&prefix)
            .filter_map(|(key, value)| Entry::parse(key, &value.bytes, value.revision)),
    )
    .into_iter()
}

pub(crate) fn hash_of(name: &str) -> Result<Hash, Failure> {
    let digits = name.strip_prefix(ALGORITHM).unwrap_or(name);
    digits.parse().map_err(|_| {
        Failure::declined(
            "bad-request",
            "a name is `sha256:` and 64 hexadecimal digits",
        )
    })
}

pub(crate) struct Reader {
    pub user: User,
    pub groups: Vec<u32>,
}

impl Reader {
    pub(crate) fn may_read(&self, entry: &Entry) -> bool {
        let bit = if self.groups.contains(&entry.gid) {
            0o040
        } else {
            0o004
        };
        self.user.is_admin || self.user.uid == entry.uid || entry.mode & bit != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_whole() {
        let (key, value) = include_str!("recorded/entry-1")
            .trim()
            .split_once(' ')
            .unwrap();
        let entry = Entry::parse(key, value.as_bytes(), 7).unwrap();
        assert_eq!(
            (entry.key(), serde_json::to_string(&entry).unwrap()),
            (key.into(), value.into())
        );
    }
}
