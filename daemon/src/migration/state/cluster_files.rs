// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files of `/ssi`. No image can hold their locks and calls.

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::intent::{Intent, Medium};
use crate::migration::plan::Plan;
use crate::process::mounts;

/// The path of one such file.
pub(crate) struct ClusterFiles(Option<String>);

/// In a live move, the files are descriptors like any other.
fn is_stored(intent: Intent) -> bool {
    intent.to != Medium::Node
}

impl State for ClusterFiles {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        if !is_stored(tree.intent()) {
            return Ok(Self(None));
        }
        let found = tree.pids.iter().zip(tree.open()).find_map(|(pid, open)| {
            let mut table = mounts::of(*pid);
            table.retain(mounts::Mounted::is_cluster_tree);
            open.iter()
                .find(|file| table.iter().any(|mount| mount.id == file.mount))
        });
        Ok(Self(found.map(|file| {
            String::from_utf8_lossy(&file.name).into_owned()
        })))
    }

    fn plan(&self, _: Option<&Target>, _: &mut Plan) -> Result<(), Failure> {
        self.0
            .as_ref()
            .map_or(Ok(()), |path| Err(Failure::refused(Reason::FileKind, path)))
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("an open file of `/ssi` in an image", |intent, _| {
            Self(is_stored(intent).then(|| "/ssi/locks/a".into()))
        });
    }
}
