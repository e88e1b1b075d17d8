// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whether balancing is on. That is a value of the replicated state, which older releases store without reading it.

use serde::{Deserialize, Serialize};
use unum_api::choice::Policy;
use unum_api::failure::Failure;
use unum_state::State;

use super::Balancer;

const NAME: &str = "unum/balance";

#[derive(Serialize, Deserialize)]
#[serde(tag = "format")]
enum Setting {
    #[serde(rename = "1")]
    First { policy: Option<String> },
}

/// The policy, if balancing is on. A value that this release does not understand turns it off.
pub(super) fn of(state: &State) -> Option<Policy> {
    parse(&state.kv.get(NAME)?.bytes)
}

fn parse(bytes: &[u8]) -> Option<Policy> {
    let Setting::First { policy } = serde_json::from_slice(bytes).ok()?;
    Policy::named(&policy?)
}

impl Balancer {
    /// Turns balancing on with this policy, or off.
    pub(crate) async fn set(&self, policy: Option<Policy>) -> Result<(), Failure> {
        let policy = policy.map(|policy| policy.name().to_owned());
        let bytes = serde_json::to_vec(&Setting::First { policy })
            .map_err(|e| Failure::Unavailable(e.to_string()))?;
        let membership = self.node.membership()?;
        membership.write(NAME.to_owned(), None, Some(bytes)).await?;
        membership.read().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this fails, do not change the texts: clusters have stored them.
    #[test]
    fn stored_settings_are_read() {
        assert_eq!(
            parse(br#"{"format":"1","policy":"resource_based"}"#),
            Some(Policy::ResourceBased)
        );
        assert_eq!(parse(br#"{"format":"1","policy":null}"#), None);
        assert_eq!(parse(br#"{"format":"2","policy":"least_loaded"}"#), None);
    }
}
