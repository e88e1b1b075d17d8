// SPDX-License-Identifier: MIT OR Apache-2.0

//! Lists in values of the replicated state.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use unum_api::failure::Failure;
use unum_state::State;

use crate::membership::Membership;

const FORMAT: u32 = 1;
/// Attempts to change a value that others change too.
const TRIES: usize = 20;

#[derive(Deserialize, Serialize)]
struct Stored<T> {
    format: u32,
    list: Vec<T>,
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<Vec<T>> {
    let stored: Stored<T> = serde_json::from_slice(bytes).ok()?;
    (stored.format == FORMAT).then_some(stored.list)
}

pub(crate) fn encode<T: Serialize>(list: Vec<T>) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(&Stored {
        format: FORMAT,
        list,
    })
    .map_err(|e| Failure::Unavailable(e.to_string()))
}

pub(crate) fn read<T: DeserializeOwned>(state: &State, name: &str) -> Result<Vec<T>, Failure> {
    let list = state
        .kv
        .get(name)
        .map_or(Some(Vec::new()), |value| decode(&value.bytes));
    list.ok_or_else(|| {
        Failure::Unavailable(format!(
            "the value {name} is damaged, or of a later release"
        ))
    })
}

/// Changes the list in a value. An empty one has no value.
pub(crate) async fn change<T: DeserializeOwned + Serialize>(
    membership: &Membership,
    name: &str,
    edit: impl Fn(&State, &mut Vec<T>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for _ in 0..TRIES {
        let state = membership.read().await?;
        let mut list = read(&state, name)?;
        edit(&state, &mut list)?;
        let revision = state.kv.get(name).map_or(0, |value| value.revision);
        let bytes = (!list.is_empty()).then(|| encode(list)).transpose()?;
        match membership
            .write(name.to_owned(), Some(revision), bytes)
            .await
        {
            Err(f) if f.declined_as() == Some("value-differs") => {}
            written => return written.map(drop),
        }
    }
    Err(Failure::Unavailable(
        "others change this at the same time: try again".into(),
    ))
}
