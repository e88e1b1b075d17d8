// SPDX-License-Identifier: MIT OR Apache-2.0

//! Where the records are: in values of the replicated state, or in a file of a machine that is alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use unum_state::State;

use super::record::Record;
use crate::checkpoint::error::{Result, unavailable};
use crate::checkpoint::{Images, on_thread};

pub(super) const PREFIX: &str = "unum/protected/";
pub(super) const FORMAT: u32 = 1;
const FILE: &str = "protected";

/// By their PIDs, each with its revision.
pub(super) type Records = BTreeMap<u32, (Record, u64)>;

fn in_state(state: &State) -> Records {
    let all = state.kv.list(PREFIX).filter_map(|(_, value)| {
        Some((
            serde_json::from_slice::<Record>(&value.bytes).ok()?,
            value.revision,
        ))
    });
    all.filter(|one| one.0.format == FORMAT)
        .map(|one| (one.0.pid, one))
        .collect()
}

impl Images {
    /// With `is_sure`, a majority confirms them.
    pub(super) async fn protected(&self, is_sure: bool) -> Result<Records> {
        let Some(node) = &self.here.node else {
            let store = Arc::clone(&self.store);
            return on_thread(move || match store.read(FILE) {
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Records::new()),
                bytes => serde_json::from_slice(&bytes?).map_err(|e| {
                    unavailable(format!("the list of protected programs is damaged: {e}"))
                }),
            })
            .await;
        };
        let membership = node.membership()?;
        Ok(in_state(&*if is_sure {
            membership.read().await?
        } else {
            membership.state()
        }))
    }

    /// Replaces or deletes a record if it still has this revision, which is 0 if there is none.
    pub(super) async fn set_record(
        &self,
        pid: u32,
        revision: u64,
        new: Option<Record>,
    ) -> Result<()> {
        let failed = |e: serde_json::Error| unavailable(e.to_string());
        if let Some(node) = &self.here.node {
            let bytes = new
                .as_ref()
                .map(serde_json::to_vec)
                .transpose()
                .map_err(failed)?;
            node.membership()?
                .write(format!("{PREFIX}{pid}"), Some(revision), bytes)
                .await?;
        } else {
            let _alone = self.guard.writing.lock().await;
            let (mut all, store) = (self.protected(true).await?, Arc::clone(&self.store));
            if all.remove(&pid).map_or(0, |old| old.1) != revision {
                return Err(unavailable("its protection has just changed: try again"));
            }
            all.extend(new.map(|new| (pid, (new, revision + 1))));
            let bytes = serde_json::to_vec(&all).map_err(failed)?;
            on_thread(move || Ok(store.write(FILE, &bytes)?)).await?;
        }
        self.guard.changed.notify_one();
        Ok(())
    }

    /// Changes the present record, as long as it is of this image and generation.
    pub(super) async fn amend_record(
        &self,
        of: &Record,
        change: impl Fn(&mut Record),
    ) -> Result<()> {
        let mut result = Ok(());
        for _ in 0..4 {
            let found = self
                .protected(true)
                .await?
                .remove(&of.pid)
                .filter(|(now, _)| (&now.image, now.generation) == (&of.image, of.generation));
            let (old, revision) =
                found.ok_or_else(|| unavailable("it was restarted or has ended meanwhile"))?;
            let mut new = old.clone();
            change(&mut new);
            result = if new == old {
                Ok(())
            } else {
                self.set_record(of.pid, revision, Some(new)).await
            };
            if result.is_ok() {
                break;
            }
        }
        result
    }
}
