// SPDX-License-Identifier: MIT OR Apache-2.0

//! Converts the results of calls into answers of the interface.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use serde_path_to_error::Segment;
use unum_api::failure::{Failure, hint};
use unum_api::varlink::{self, Reply};
use unum_api::{ErrorParameters, INTERFACE};

use super::SERVICE;
use crate::this_node::blocking;

/// The result of a call.
pub(super) enum Outcome {
    Done(Value),
    Failed {
        error: String,
        parameters: Value,
    },
    /// A reply that was already written as JSON, because that takes long.
    Written(Vec<u8>),
}

impl Outcome {
    /// A successful call that returns `value`.
    pub(super) fn done(value: &impl Serialize) -> Self {
        match serde_json::to_value(value) {
            Ok(value) => Outcome::Done(value),
            Err(e) => Failure::Unavailable(e.to_string()).into(),
        }
    }

    /// Writes the reply as JSON.
    pub(super) fn written(self) -> Result<Vec<u8>, varlink::Error> {
        let reply = match self {
            Outcome::Done(parameters) => Reply {
                parameters: Some(parameters),
                ..Reply::default()
            },
            Outcome::Failed { error, parameters } => Reply {
                parameters: Some(parameters),
                error: Some(error),
                ..Reply::default()
            },
            Outcome::Written(bytes) => return Ok(bytes),
        };
        varlink::encode(&reply)
    }

    /// An error that is defined for all Varlink services. It has one parameter.
    pub(super) fn service_error(name: &str, field: &str, value: &str) -> Self {
        Outcome::Failed {
            error: format!("{SERVICE}.{name}"),
            parameters: json!({ field: value }),
        }
    }
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        let (error, parameters) = describe(&failure);
        Outcome::Failed {
            error: format!("{INTERFACE}.{error}"),
            parameters: json!(parameters),
        }
    }
}

/// Converts a failure into an error of the interface.
fn describe(failure: &Failure) -> (&'static str, ErrorParameters) {
    let mut parameters = ErrorParameters {
        message: failure.to_string(),
        ..ErrorParameters::default()
    };
    let error = match failure {
        Failure::Refused(r) => {
            parameters.reason = Some(r.reason.code().to_owned());
            parameters.detail = (r.detail != 0).then_some(r.detail);
            parameters.text = (!r.text.is_empty()).then(|| r.text.clone());
            parameters.hint = Some(hint(r.reason).to_owned());
            unum_api::error::REFUSED
        }
        Failure::NoProcess(_) => {
            parameters.hint = Some("`ssictl ps` lists the processes of the cluster".to_owned());
            unum_api::error::NOT_FOUND
        }
        Failure::NoNode(_) => {
            parameters.hint = Some("`ssictl node ls` lists the nodes".to_owned());
            unum_api::error::NOT_FOUND
        }
        Failure::NotPermitted(_) => {
            parameters.hint = Some(
                "only its owner, root and members of the group `ssi` may move or signal a process"
                    .to_owned(),
            );
            unum_api::error::NOT_PERMITTED
        }
        Failure::NotAdministrator => unum_api::error::NOT_PERMITTED,
        Failure::Declined { code, .. } => {
            parameters.reason = Some(code.clone());
            parameters.hint = advice(code).map(str::to_owned);
            unum_api::error::REFUSED
        }
        Failure::Unavailable(_) => {
            parameters.hint = Some("`ssictl status` says what is wrong".to_owned());
            unum_api::error::UNAVAILABLE
        }
    };
    (error, parameters)
}

/// A hint for the user what to do after a refusal with this code.
fn advice(code: &str) -> Option<&'static str> {
    Some(match code {
        "no-cluster" => "`ssictl cluster init` creates a cluster, `ssictl node join` joins one",
        "unusable-state" => {
            "`ssictl cluster init` and `ssictl node join` keep this state in a directory beside, and start over"
        }
        "token-unknown" | "token-expired" | "token-used-up" => {
            "`ssictl cluster token create` on a node of the cluster creates another"
        }
        "held" | "lock-timeout" => "`ssictl lock ls` shows who holds it",
        "address-in-use" => "take another address, or end the program that has this one",
        "deadlock" => "release your locks, and start again",
        "value-differs" => "`ssictl kv get` shows its revision",
        "compacted" => "`ssictl kv ls` shows all values, and the revision from which to watch",
        "has-majority" => "`ssictl node remove` removes a lost node",
        "not-fenced" => "wait that long, and run it again",
        "name-taken" | "addr-taken" => {
            "choose another with --name or --addr; if it belongs to this machine's earlier membership, run `ssictl node remove` on another node"
        }
        "no-message-server" => {
            "run `apt install nats-server`, then `systemctl disable --now nats-server`: ssid starts it when it is needed"
        }
        "no-service" => {
            "`systemctl --type=service --state=running` on that node lists its services"
        }
        "last-node" => "`ssictl node leave --force` dissolves the cluster",
        "rotation-underway" => {
            "`ssictl node show` shows which node has no certificate of the new CA yet"
        }
        "not-named" => "start it, or name it with --without as well",
        "knows-less" => "run the same command on that node",
        "node-alive" => "`ssictl node leave` on that node, or --force here",
        "quarantined" => "`ssictl node pardon` on another node readmits it",
        "processes-away" => "`ssictl ps` lists them; --force ends them",
        "exists-on-node" => {
            "choose another name, or remove that account there with `deluser` or `delgroup`"
        }
        "number-taken-on-node" => "without --uid or --gid, the cluster chooses a free ID",
        "no-user" => "`ssictl user ls` lists the users of the cluster",
        "no-group" => "`ssictl group add` adds it",
        "ssh-off" => "`ssictl ssh on` gives each node one",
        "older-release" => "`ssictl cluster status` says which nodes are missing",
        "other-cluster" => {
            "`ssictl cluster token create` prints a command with the right address and hash"
        }
        _ => return None,
    })
}

/// The answer of a method that returns nothing.
pub(super) fn nothing(result: Result<(), Failure>) -> Outcome {
    answer(result.map(|()| json!({})))
}

/// Converts a result into an answer.
pub(super) fn answer(result: Result<impl Serialize, Failure>) -> Outcome {
    result.map_or_else(Outcome::from, |reply| Outcome::done(&reply))
}

/// Like [`answer`], for a reply that takes long to write.
pub(super) async fn long_answer(
    result: Result<impl Serialize + Send + 'static, Failure>,
) -> Outcome {
    match blocking(move || answer(result).written()).await {
        Ok(Ok(bytes)) => Outcome::Written(bytes),
        Ok(Err(e)) => Failure::Unavailable(e.to_string()).into(),
        Err(f) => f.into(),
    }
}

/// The parameters of a method that has none.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Empty {}

/// Parameters that do not fit the method.
pub(super) struct Invalid {
    /// Name of the first parameter that is missing, unknown or has a wrong value.
    parameter: String,
}

/// Reads the parameters of a method.
pub(super) fn from_value<T: DeserializeOwned>(parameters: Value) -> Result<T, Invalid> {
    serde_path_to_error::deserialize(parameters).map_err(|e| {
        let parameter = match e.path().iter().next() {
            Some(Segment::Map { key }) => key.clone(),
            // The message names a missing parameter.
            _ => {
                let text = e.inner().to_string();
                let name = text.strip_prefix("missing field `");
                let name = name.and_then(|name| name.strip_suffix('`'));
                name.unwrap_or("parameters").to_owned()
            }
        };
        tracing::debug!("a call has invalid parameters: {e}");
        Invalid { parameter }
    })
}

/// The error for parameters that do not fit the method.
pub(super) fn invalid(e: &Invalid) -> Outcome {
    Outcome::service_error("InvalidParameter", "parameter", &e.parameter)
}
