// SPDX-License-Identifier: MIT OR Apache-2.0

//! Namespaces for mounts and networks that no target could build again.

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::plan::Plan;
use crate::migration::{sandbox, sandbox_network};

/// A process in such a namespace, and what is wrong with it.
pub(crate) struct Sandbox(Option<(u32, String)>);

impl State for Sandbox {
    fn stage() -> Stage {
        Stage::Quick
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mounts = sandbox::find(&tree.pids)
            .filter(|_| !tree.intent().in_unit)
            .map(|(pid, path)| {
                (
                    pid,
                    format!(
                        "its mounts differ from the machine's at {}",
                        path.escape_ascii()
                    ),
                )
            });
        Ok(Self(mounts.or_else(|| {
            let (pid, what) = sandbox_network::find(&tree.pids)?;
            Some((
                pid,
                format!("its network is not configured like a new one: {what}"),
            ))
        })))
    }

    fn plan(&self, _: Option<&Target>, _: &mut Plan) -> Result<(), Failure> {
        self.0.as_ref().map_or(Ok(()), |(pid, why)| {
            Err(Failure::of_member(Reason::Namespace, *pid, why))
        })
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("mounts that root has made for it alone", |_, _| {
            Self(Some((7, String::new())))
        });
    }
}
