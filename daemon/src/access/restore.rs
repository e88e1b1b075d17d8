// SPDX-License-Identifier: MIT OR Apache-2.0

//! Ends all capabilities and join tokens when the state of this node comes from a backup, which knows of no later revocation.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use unum_api::failure::Failure;
use unum_state::Command;

use super::capabilities::{ARE_RESTORED, PREFIX};
use crate::membership::Membership;

/// The file of the state that shows a restore: `tar`, `rsync -a` and `cp -a` give it a time from before its birth.
const WITNESS: &str = "ca.pem";
/// Some file systems round times.
const SLACK: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_secs(1);

fn is_restored(witness: &Path) -> io::Result<bool> {
    let file = witness.metadata()?;
    Ok(file.modified()? + SLACK < file.created()?)
}

fn settle(witness: &Path) -> io::Result<()> {
    let file = File::open(witness)?;
    file.set_modified(SystemTime::now().max(file.metadata()?.created()?))?;
    file.sync_all()
}

/// Looks at the directory `state` before the node starts. If it was restored, returns the argument of [`end_tokens`].
pub(crate) fn notice(state: &Path) -> Option<PathBuf> {
    let witness = Some(state.join(WITNESS)).filter(|file| is_restored(file).unwrap_or(false));
    ARE_RESTORED.store(witness.is_some(), Ordering::SeqCst);
    witness
}

async fn delete_all(membership: &Membership) -> Result<(), Failure> {
    let state = membership.read().await?;
    for name in Vec::from_iter(state.kv.list(PREFIX).map(|one| one.0.to_owned())) {
        membership.write(name, None, None).await?;
    }
    for id in state.tokens.keys().cloned() {
        membership.propose(Command::DropToken { id }).await?;
    }
    Ok(())
}

/// Does that as soon as there is a quorum.
pub(crate) async fn end_tokens(membership: Arc<Membership>, witness: PathBuf) {
    while delete_all(&membership).await.is_err() {
        tokio::time::sleep(AGAIN).await;
    }
    tracing::warn!("the state comes from a backup: all capabilities and join tokens have ended");
    if let Ok(Err(e)) = tokio::task::spawn_blocking(move || settle(&witness)).await {
        tracing::error!("the next start will end all tokens again: {WITNESS}: {e}");
    }
    ARE_RESTORED.store(false, Ordering::SeqCst);
}
