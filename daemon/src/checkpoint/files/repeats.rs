// SPDX-License-Identifier: MIT OR Apache-2.0

//! A protected program restarts by itself only if what it has written since its checkpoint goes back. Otherwise it would write rows
//! twice, or work on a later state of its database, and nobody would notice.
//!
//! The crash has taken the knowledge of what the program has opened. So each file of its user counts that has changed in or directly
//! below its directories, unless it is hidden, or another process was writing it at the checkpoint.

use nix::sys::stat::{major, minor};

use super::View;
use super::closed::{changed_s, directories_of, find, is_open};
use super::compare::split;
use super::plan::{Action, Occasion, Plan};
use crate::checkpoint::error::{Result, declined, shown};
use crate::checkpoint::format::Detail;
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::migration::same_file::Servers;

/// The code of the refusal. Another attempt would not help.
pub(in crate::checkpoint) const WOULD_REPEAT: &str = "would-repeat";
/// How many directories are searched, and how many entries of all of them.
const MAX_SEARCHED: (usize, usize) = (256, 1 << 15);

/// A file near the program that has changed since the checkpoint, and that the `plan` does not take back.
fn changed_file(
    view: &View,
    (detail, summary): (&Detail, &Summary),
    at: &Occasion,
    plan: &Plan<'_>,
) -> Result<Option<Vec<u8>>> {
    let mut tops = directories_of(summary, detail);
    tops.remove(&b"/"[..]);
    let since_s = (at.made_ms / 1000).cast_signed();
    let changed = view.run((tops, since_s), |layout, (tops, since_s)| {
        Ok(find(
            layout,
            tops,
            MAX_SEARCHED,
            |name, directory| !name.starts_with(b".") && changed_s(directory).is_some(),
            |name, file| !name.starts_with(b".") && changed_s(file) >= Some(since_s),
        ))
    })?;
    let (servers, output) = (Servers::now(), summary.output_name());
    let is_covered = |path: &Vec<u8>| {
        is_open(summary, path)
            || plan.actions.contains_key(path)
            || plan.sets_aside(path)
            || detail.of_others.contains(path)
            || split(path).1 == output.as_bytes()
    };
    let may_be_its = |path: &Vec<u8>| {
        view.status(path).is_ok_and(|found| {
            found.is_file()
                && found.uid == view.worker.user.uid
                && found.modified_ns / 1_000_000 >= at.made_ms.cast_signed()
                && (!at.is_other_node || servers.has((major(found.dev), minor(found.dev))))
        })
    };
    let mut left = changed.into_iter().filter(|path| !is_covered(path));
    Ok(left.find(may_be_its))
}

/// Fails if the program may have written something that stays in spite of the `plan`.
pub(super) fn must_go_back(
    view: &View,
    (image, summary): (&Reader<'_>, &Summary),
    at: &Occasion,
    plan: &Plan<'_>,
) -> Result<()> {
    let mut actions = plan.actions.iter();
    let path = match actions.find(|one| matches!(one.1, Action::TakeAndSay(_))) {
        Some((log, _)) => Some(log.clone()),
        None => changed_file(view, (&image.detail, summary), at, plan)?,
    };
    path.map_or(Ok(()), |path| {
        let text = format!(
            "{} has changed since the checkpoint and cannot go back, so the program may repeat its writes: check its files, and run `ssictl restart {}`",
            shown(&path),
            image.claim.id
        );
        Err(declined(WOULD_REPEAT, text))
    })
}
