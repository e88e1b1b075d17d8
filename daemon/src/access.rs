// SPDX-License-Identifier: MIT OR Apache-2.0

//! Rights beyond "owner or administrator": capabilities, the access list, and the directories that users may import.

pub(crate) mod capabilities;
pub(crate) mod exports;
pub(crate) mod restore;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use unum_api::access::engine::{self, Answer, Question};
use unum_api::failure::Failure;
pub(crate) use unum_api::failure::bad;
use unum_api::parts::Part;

use crate::base::accounts::{self, ADMINISTRATORS, Kind};
use crate::base::standing;
use crate::membership::stored;
use crate::this_node::blocking;

/// Longest wait behind the questions of others.
const TURN_IN: Duration = Duration::from_secs(30);

/// A user, as the name services of this node know him now.
struct Account {
    name: String,
    groups: Vec<String>,
}

impl Account {
    /// Blocks.
    fn of(uid: u32) -> Result<Option<Self>, Failure> {
        let name = accounts::names(Kind::User, &[uid])
            .map_err(Failure::Unavailable)?
            .remove(&uid);
        Ok(name.map(|name| Self {
            name,
            groups: standing::groups(uid),
        }))
    }

    fn is_admin(&self) -> bool {
        self.groups.iter().any(|group| group == ADMINISTRATORS)
    }
}

/// Who may start processes now. Tokens and rules have their own, so that no holder of a token holds up a drain.
struct Turns {
    all: Semaphore,
    /// A user has one at a time.
    users: Mutex<BTreeMap<u32, Arc<Mutex<()>>>>,
}

impl Turns {
    const fn new() -> Self {
        Self {
            all: Semaphore::const_new(4),
            users: Mutex::const_new(BTreeMap::new()),
        }
    }
}

async fn in_turn<T: Send + 'static>(
    turns: &'static Turns,
    uid: u32,
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let mut users = turns.users.lock().await;
    users.retain(|_, turn| Arc::strong_count(turn) > 1);
    let own = Arc::clone(users.entry(uid).or_default());
    drop(users);
    let turn = timeout(TURN_IN, async {
        (own.lock_owned().await, turns.all.acquire().await)
    })
    .await;
    let turn = turn
        .map_err(|_| Failure::Unavailable("too many rights are being checked: try again".into()))?;
    blocking(move || (work(), turn).0).await?
}

fn ask(question: &Question) -> Result<Result<Answer, String>, Failure> {
    Part::Access.require()?;
    engine::ask(question).map_err(|e| Failure::Unavailable(format!("cannot run ssi-access: {e}")))
}
