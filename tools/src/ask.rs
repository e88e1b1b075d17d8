// SPDX-License-Identifier: MIT OR Apache-2.0

//! Calls methods of the daemon.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use unum_api::INTERFACE;
use unum_api::access::PresentParameters;
use unum_api::varlink::{Client, Error};

use crate::fail::Fail;
use crate::out::{self, Output};

/// The daemon answers within this time, even if other nodes do not.
const ANSWER_IN: Duration = Duration::from_secs(60);

/// Connects, and presents the token of this command if it has one.
pub(crate) fn connect(socket: &Path, timeout: Option<Duration>) -> Result<Client, Error> {
    let mut client = Client::connect(socket, timeout)?;
    if let Some(token) = crate::token::presented() {
        client.ask::<Value>(
            &format!("{INTERFACE}.Present"),
            &PresentParameters {
                token,
                remote: None,
            },
        )?;
    }
    Ok(client)
}

/// Calls a method that has exactly one answer.
pub(crate) fn once<T: DeserializeOwned>(
    socket: &Path,
    method: &str,
    parameters: &impl Serialize,
) -> Result<T, Fail> {
    let method = format!("{INTERFACE}.{method}");
    let call = || connect(socket, Some(ANSWER_IN))?.ask(&method, parameters);
    call().map_err(|e| Fail::call(socket, e))
}

/// The same for one without parameters that a single server refuses. There the answer is none.
pub(crate) fn of_cluster<T: DeserializeOwned>(
    socket: &Path,
    method: &str,
) -> Result<Option<T>, Fail> {
    match once(socket, method, &json!({})) {
        Err(fail) if fail.reason() == Some("no-cluster") => Ok(None),
        reply => reply.map(Some),
    }
}

/// The same for one that may take hours.
pub(crate) fn patiently<T: DeserializeOwned>(
    socket: &Path,
    method: &str,
    parameters: &impl Serialize,
) -> Result<T, Fail> {
    crate::progress::call(socket, method, parameters, drop).map_err(|e| Fail::call(socket, e))
}

/// Calls a method that returns nothing.
pub(crate) fn order(socket: &Path, method: &str, parameters: &impl Serialize) -> Result<(), Fail> {
    once::<Value>(socket, method, parameters).map(drop)
}

/// Calls a method and prints its answer as text or JSON.
pub(crate) fn tell<T: Serialize + DeserializeOwned>(
    socket: &Path,
    method: &str,
    parameters: &impl Serialize,
    output: Output,
    text: impl FnOnce(&T) -> String,
) -> Result<(), Fail> {
    let reply: T = once(socket, method, parameters)?;
    match output {
        Output::Json => out::json(&reply),
        Output::Text => out::line(&text(&reply)),
    }
}
