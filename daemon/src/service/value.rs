// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for values. Each change is written to the audit log.

use std::time::Duration;

use tokio::time::timeout;
use unum_api::failure::Failure;
use unum_api::value::{
    self, Change, DeleteValueParameters, GetValueParameters, INTERNAL, ListValuesParameters,
    ListValuesReply, RevisionReply, SetValueParameters, WatchValuesParameters, WatchValuesReply,
};
use unum_state::kv::{Compacted, Kv};

use super::{Caller, Client, Last};

/// How often a connection is checked for having been closed.
const LOOK: Duration = Duration::from_secs(1);
/// Code for a value that does not exist.
const NO_VALUE: &str = "no-value";
/// Code for changes that are no longer kept.
const COMPACTED: &str = "compacted";
/// Code for a change of one of Unum's own records that was not asked for as such.
const VALUE_INTERNAL: &str = "value-internal";

/// Whether a list or a watch of `prefix` has this name. A script that handles all values must not meet Unum's own records.
fn is_listed(name: &str, prefix: &str) -> bool {
    !name.starts_with(INTERNAL) || prefix.starts_with(INTERNAL)
}

impl Caller {
    async fn change_value(
        &self,
        action: &'static str,
        name: String,
        expected: Option<u64>,
        value: Option<Vec<u8>>,
        internal: Option<bool>,
    ) -> Result<RevisionReply, Failure> {
        let work = async {
            self.permit(&["write"], &format!("kv:{name}")).await?;
            if name.starts_with(INTERNAL) && internal != Some(true) {
                let text = format!(
                    "the values below {INTERNAL} are Unum's own records, and a change can destroy data: a repair needs --internal"
                );
                return Err(Failure::declined(VALUE_INTERNAL, text));
            }
            self.write(name.clone(), expected, value).await
        };
        self.done(action, &name, work.await)
    }

    pub(crate) async fn get_value(&self, p: GetValueParameters) -> Result<value::Value, Failure> {
        let state = self.read_state().await?;
        let none = || Failure::declined(NO_VALUE, format!("there is no value {}", p.name));
        match self
            .permit(&[unum_api::access::READ], &format!("kv:{}", p.name))
            .await
        {
            // Its name is private, too.
            Err(Failure::NotAdministrator) => return Err(none()),
            permitted => permitted?,
        };
        let value = state.kv.get(&p.name).ok_or_else(none)?;
        Ok(value::Value {
            value: value.bytes.to_vec(),
            revision: value.revision,
            name: p.name,
        })
    }

    pub(crate) async fn set_value(&self, p: SetValueParameters) -> Result<RevisionReply, Failure> {
        self.change_value("SetValue", p.name, p.expected, Some(p.value), p.internal)
            .await
    }

    pub(crate) async fn delete_value(
        &self,
        p: DeleteValueParameters,
    ) -> Result<RevisionReply, Failure> {
        self.change_value("DeleteValue", p.name, p.expected, None, p.internal)
            .await
    }

    pub(super) async fn write(
        &self,
        name: String,
        expected: Option<u64>,
        value: Option<Vec<u8>>,
    ) -> Result<RevisionReply, Failure> {
        let cluster = self.lifecycle.cluster()?;
        let membership = cluster.node.membership()?;
        let revision = membership.write(name, expected, value).await?;
        Ok(RevisionReply { revision })
    }

    pub(crate) async fn list_values(
        &self,
        p: ListValuesParameters,
    ) -> Result<ListValuesReply, Failure> {
        let state = self.read_state().await?;
        let values = state
            .kv
            .list(&p.prefix)
            .filter(|(name, _)| is_listed(name, &p.prefix))
            .map(|(name, v)| value::Value {
                name: name.to_owned(),
                value: v.bytes.to_vec(),
                revision: v.revision,
            })
            .collect();
        Ok(ListValuesReply {
            revision: state.kv.revision(),
            values: self
                .visible(values, |one: &value::Value| format!("kv:{}", one.name))
                .await?,
        })
    }

    /// Reports changes until the client disconnects. If the client wants no more, there is only one answer.
    pub(crate) async fn watch_values<C: Client<WatchValuesReply>>(
        &self,
        p: WatchValuesParameters,
        client: &mut C,
    ) -> Last<WatchValuesReply, C> {
        let begun = async {
            let cluster = self.lifecycle.cluster()?;
            let membership = cluster.node.membership()?;
            self.judge(Vec::new()).await?;
            // After this read, the state known here is not older than the call.
            let now = membership.read().await?.kv.revision();
            Ok::<_, Failure>((membership.watch(), now))
        };
        let (mut state, now) = match begun.await {
            Ok(begun) => begun,
            Err(f) => return Ok(Err(f)),
        };
        let mut after = p.after.unwrap_or(now);
        loop {
            let told = changes(&state.borrow_and_update().kv, after, &p.prefix);
            let mut reply = match told {
                Ok(reply) => reply,
                Err(e) => return Ok(Err(Failure::declined(COMPACTED, e.to_string()))),
            };
            if !reply.changes.is_empty() {
                reply.changes = match self
                    .visible(reply.changes, |one| format!("kv:{}", one.name))
                    .await
                {
                    Ok(changes) => changes,
                    Err(f) => return Ok(Err(f)),
                };
            }
            if !client.wants_more() {
                return Ok(Ok(reply));
            }
            after = reply.revision;
            if !reply.changes.is_empty() {
                client.send(reply).await?;
            }
            let changed = timeout(LOOK, state.changed()).await;
            if client.is_closed() {
                return Err(C::CLOSED);
            }
            if let Ok(Err(_)) = changed {
                let gone = "this node has stopped".to_owned();
                return Ok(Err(Failure::Unavailable(gone)));
            }
        }
    }
}

/// The changes after a revision.
fn changes(kv: &Kv, after: u64, prefix: &str) -> Result<WatchValuesReply, Compacted> {
    let changes = kv.since(after, prefix)?.map(|(revision, change)| Change {
        name: change.name.to_string(),
        value: change.value.as_ref().map(|v| v.bytes.to_vec()),
        revision,
    });
    Ok(WatchValuesReply {
        changes: changes.filter(|one| is_listed(&one.name, prefix)).collect(),
        revision: kv.revision().max(after),
    })
}
