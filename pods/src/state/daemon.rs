// SPDX-License-Identifier: MIT OR Apache-2.0

//! Calls `ssid`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use serde::Serialize;
use serde::de::DeserializeOwned;
use unum_api::pods::{
    AskPodsParameters, AskPodsReply, ChangePodsParameters, PodsParameters, PodsReply,
};
use unum_api::value::RevisionReply;
use unum_api::varlink::{self, Client};
use unum_api::volume::VolumesReply;
use unum_api::{ErrorParameters, INTERFACE, error};

use super::World;

/// The name of the volume for claims. Its server takes root for root.
const CLAIMS: &str = "pod-claims";
pub const NO_VOLUME: &str = "claims need a volume: run `ssictl volume create pod-claims --mount /srv/pod-claims`, with `--copies 2` if you can";
const ANSWER_IN: Duration = Duration::from_mins(1);

/// The exit statuses of `ssictl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Failed = 1,
    Usage = 2,
    Unavailable = 3,
    NotFound = 4,
    Refused = 5,
    Late = 124,
}

impl Exit {
    pub fn saying(self, text: impl Into<String>) -> anyhow::Error {
        Fail {
            exit: self,
            lines: vec![text.into()],
            reason: None,
        }
        .into()
    }
}

#[derive(Debug)]
pub struct Fail {
    pub exit: Exit,
    pub lines: Vec<String>,
    pub reason: Option<String>,
}

impl fmt::Display for Fail {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.lines.join("; "))
    }
}

impl std::error::Error for Fail {}

/// Whether somebody else has changed the value meanwhile.
pub fn is_conflict(e: &anyhow::Error) -> bool {
    e.downcast_ref::<Fail>()
        .is_some_and(|fail| fail.reason.as_deref() == Some("value-differs"))
}

fn failed(e: varlink::Error) -> anyhow::Error {
    let varlink::Error::Reply { name, parameters } = e else {
        return Exit::Unavailable.saying(format!(
            "ssid does not answer: {}",
            unum_api::failure::in_full(&e)
        ));
    };
    let Ok(ErrorParameters {
        message,
        hint,
        reason,
        ..
    }) = serde_json::from_value(parameters)
    else {
        return Exit::Failed.saying(format!("ssid answers {name}: see `ssictl version`"));
    };
    let exit = match name.rsplit('.').next() {
        Some(error::REFUSED) => Exit::Refused,
        Some(error::UNAVAILABLE) => Exit::Unavailable,
        _ => Exit::NotFound,
    };
    let text = hint
        .iter()
        .filter(|hint| !hint.is_empty())
        .fold(message, |message, hint| format!("{message}; {hint}"));
    Fail {
        exit,
        lines: vec![text],
        reason,
    }
    .into()
}

#[derive(Clone, Debug)]
pub struct Daemon {
    pub socket: PathBuf,
}

impl Daemon {
    fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        parameters: &impl Serialize,
        longer: Duration,
    ) -> Result<T> {
        Client::connect(&self.socket, Some(ANSWER_IN + longer))
            .and_then(|mut to| to.ask(&format!("{INTERFACE}.{method}"), parameters))
            .map_err(failed)
    }

    /// Its first state is confirmed by a quorum.
    pub fn watch(&self) -> Result<Watch> {
        Ok(Watch {
            client: Client::connect(&self.socket, Some(ANSWER_IN)).map_err(failed)?,
            seen: None,
            world: World::default(),
        })
    }

    pub fn read(&self) -> Result<World> {
        self.watch()?.wait().cloned()
    }

    /// The same without a quorum, so it may be old.
    pub fn glance(&self) -> Result<World> {
        Watch {
            seen: Some(String::new()),
            ..self.watch()?
        }
        .wait()
        .cloned()
    }

    /// Sets or deletes a value, and returns its revision. A `deed` goes into the audit log.
    pub fn write(
        &self,
        key: &str,
        expected: Option<u64>,
        value: Option<Vec<u8>>,
        deed: Option<&str>,
    ) -> Result<u64> {
        let change = ChangePodsParameters {
            name: key.into(),
            value,
            expected,
            deed: deed.map(str::to_owned),
        };
        self.call("ChangePods", &change, Duration::ZERO)
            .map(|reply: RevisionReply| reply.revision)
    }

    /// Where the volume for claims is mounted, if the cluster has one.
    pub fn claims_volume(&self) -> Result<Option<PathBuf>> {
        let all: VolumesReply = self.call("Volumes", &serde_json::json!({}), Duration::ZERO)?;
        Ok(all
            .volumes
            .into_iter()
            .find(|one| one.name == CLAIMS)
            .map(|one| one.mount.into()))
    }

    pub fn ask(&self, node: u32, question: String, seconds: u32) -> Result<Vec<u8>> {
        self.call(
            "AskPods",
            &AskPodsParameters {
                node,
                question,
                seconds,
            },
            Duration::from_secs(seconds.into()),
        )
        .map(|reply: AskPodsReply| reply.answer)
    }
}

/// It ends with `ssid`, whose next run may begin with an older state.
pub struct Watch {
    client: Client,
    seen: Option<String>,
    world: World,
}

impl Watch {
    /// Returns at once the first time, and then after a change or five seconds.
    pub fn wait(&mut self) -> Result<&World> {
        let reply: PodsReply = self
            .client
            .ask(
                &format!("{INTERFACE}.Pods"),
                &PodsParameters {
                    seen: self.seen.take(),
                },
            )
            .map_err(failed)?;
        self.seen = Some(reply.mark.clone());
        self.world.update(reply)?;
        Ok(&self.world)
    }
}
