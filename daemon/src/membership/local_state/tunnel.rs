// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a node needs to reach other sites after a boot.

use serde::{Deserialize, Serialize};

use super::{Error, Store};
use crate::membership::sites::key::Key;
use crate::membership::sites::plan::Plan;

pub(super) const TUNNEL: &str = "tunnel.json";

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "format")]
enum Stored {
    #[serde(rename = "1")]
    First(Tunnel),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Tunnel {
    /// It never leaves this machine.
    pub private: Key,
    /// The entry of the log from which the plan follows. A node that starts knows only older ones.
    pub index: u64,
    pub plan: Plan,
}

impl Store {
    pub(crate) fn tunnel(&self) -> Result<Option<Tunnel>, Error> {
        Ok(self.parse(TUNNEL)?.map(|Stored::First(tunnel)| tunnel))
    }

    pub(crate) fn save_tunnel(&self, tunnel: Option<Tunnel>) -> Result<(), Error> {
        match tunnel {
            Some(tunnel) => self.write_json(TUNNEL, &Stored::First(tunnel)),
            None => self.remove(TUNNEL),
        }
    }
}
