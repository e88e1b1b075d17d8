// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs, libraries and other mapped files. A target gets a copy of each one that it lacks. But what the program loads later
//! is the target's, and may not fit.

use std::collections::BTreeSet;

use ssi::proto::uapi::{FileId, Reason};
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::{Fate, Plan};
use crate::process::proc;
use crate::transport::messages::plan::Needs;
use crate::transport::messages::{File, Prepare};

const OF_SOFTWARE: [&str; 2] = ["/usr/", "/opt/"];
const MAX_NAMED: usize = 3;

pub(crate) struct MappedFiles(Vec<(FileId, File)>);

fn is_deleted(id: FileId) -> bool {
    id.major.get() & FileId::DELETED != 0
}

impl State for MappedFiles {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mut files = tree.mapped.clone();
        if tree.selection.is_dry {
            // In the move, the target has the temporary files before it compares any.
            files.retain(|(id, file)| {
                is_deleted(*id) || !tree.carried.contains(&proc::path(&file.path))
            });
        }
        Ok(Self(files))
    }

    fn request(&self, request: &mut Prepare, _: &mut Needs) {
        request.files = self.0.iter().map(|file| file.1.clone()).collect();
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let Some(target) = target else {
            plan.directions.equal = self.0.iter().map(|file| file.0).collect();
            return Ok(());
        };
        let mut copied = BTreeSet::new();
        let mut versions = BTreeSet::new();
        for ((id, file), is_equal) in self.0.iter().zip(&target.answer.equal) {
            if *is_equal {
                plan.directions.equal.push(*id);
                continue;
            }
            let path = String::from_utf8_lossy(&file.path);
            if !file.sha256.is_empty() && OF_SOFTWARE.iter().any(|top| path.starts_with(top)) {
                versions.insert(path.clone());
            }
            // The root stands for the files that did not fit into the request.
            copied.extend((!is_deleted(*id) && path != "/").then_some(path));
        }
        if let Some(first) = copied.pop_first() {
            if plan.intent.is_automatic() {
                return Err(Failure::refused(
                    Reason::TargetRefused,
                    format!("{} does not have the same {first}", target.node),
                ));
            }
            let more = match copied.len() {
                0 => String::new(),
                count => format!(" and of {count} more"),
            };
            plan.tell(
                Fate::Changed,
                &first,
                [format!(
                    "it gets a copy of {first}{more}, which will not show later writes"
                )],
            );
        }
        plan.cost.other_versions = versions.len();
        if !versions.is_empty() {
            let mut names = Vec::from_iter(versions.iter().take(MAX_NAMED).cloned());
            let more = versions.len() - names.len();
            names.extend((more > 0).then(|| format!("and {more} more").into()));
            plan.tell(
                Fate::Kept,
                "its loaded software",
                [format!(
                    "that node lacks the loaded version of {}",
                    names.join(", ")
                )],
            );
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("a library that the target lacks", |_, target| {
            target.answer.equal = vec![false];
            Self(vec![(zerocopy::FromZeros::new_zeroed(), File::default())])
        });
    }
}
