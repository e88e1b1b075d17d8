// SPDX-License-Identifier: MIT OR Apache-2.0

//! What edge nodes and other sites ask a server.

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_state::{Command, State};

use super::{Users, bad};
use crate::transport::messages::sites::SiteMessage;
use crate::transport::messages::{Answer, Request};
use crate::transport::peer::Peer;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Question {
    /// Gets an empty answer.
    Echo,
    /// The tunnel of the caller, after the index in the log that it is of. This needs no quorum.
    Plan,
    /// An [`Excerpt`] as the data, unless that has this hash.
    Excerpt(Option<Hash>),
    /// To the leader.
    Propose(Box<Command>),
    /// The data is a Varlink call of the user with this UID.
    Call(u32),
    /// The data is a step of a move to or from an edge node.
    Move,
}

/// What an edge node knows of the cluster.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Excerpt {
    pub state: Arc<State>,
    pub users: Users,
    pub loans: Vec<super::loans::Loan>,
    pub leader: Option<u16>,
    pub term: u64,
    pub voters: Vec<u16>,
}

pub(crate) fn encoded(value: &impl Serialize) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(value).map_err(|e| Failure::Unavailable(e.to_string()))
}

pub(crate) fn decoded<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(json).map_err(|_| bad("this release does not understand that message"))
}

impl Question {
    pub(crate) async fn ask(
        &self,
        peer: &Peer,
        data: Vec<u8>,
        within: Duration,
    ) -> Result<Vec<u8>, Failure> {
        match peer
            .ask_once(
                Request::Site(SiteMessage {
                    json: encoded(self)?,
                    data,
                }),
                within,
            )
            .await?
        {
            Answer::Site(answer) => Ok(answer.data),
            _ => Err(Failure::unreachable(peer.node)),
        }
    }
}
