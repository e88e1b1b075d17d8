// SPDX-License-Identifier: MIT OR Apache-2.0

//! A log may be rotated at any moment of a start: while the files are judged, or before the module opens them. Then the start begins anew.

use std::time::Duration;

use super::View;
use super::aside::{Stamp, stamp};
use crate::checkpoint::error::{Error, Result, declined, shown};
use crate::checkpoint::format::Open;

/// The code of a start that may have failed only for that. It never leaves [`outlast`].
pub(in crate::checkpoint) const OVERTAKEN: &str = "file-overtaken";
const MAX_ATTEMPTS: u32 = 6;
/// logrotate needs a moment between the rename and the new file.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn overtaken(path: &[u8]) -> Error {
    let text = format!(
        "{}: it has just been renamed or truncated: try again",
        shown(path)
    );
    declined(OVERTAKEN, text)
}

/// Repeats a start that a change of its files has overtaken.
pub(in crate::checkpoint) fn outlast<T>(mut start: impl FnMut() -> Result<T>) -> Result<T> {
    let mut retries = 1..MAX_ATTEMPTS;
    loop {
        match start() {
            Err(e) if e.0.declined_as() != Some(OVERTAKEN) => return Err(e),
            Err(e) if retries.next().is_none() => {
                return Err(declined("file-unfit", e.0.to_string()));
            }
            Err(_) => std::thread::sleep(PAUSE),
            done => return done,
        }
    }
}

/// What the paths of open files led to before they were judged.
pub(super) struct Before<'a>(Vec<(&'a [u8], Stamp)>);

impl<'a> Before<'a> {
    pub(super) fn of(view: &View, open: &[&'a Open]) -> Self {
        let regular = open.iter().filter(|file| file.bytes != u64::MAX);
        let found = regular.filter_map(|file| Some((&file.path[..], stamp(view, &file.path)?)));
        Self(found.collect())
    }

    /// Fails if one of these files has lost its name or become shorter, unless the start itself `has_replaced` it.
    pub(super) fn must_hold(
        &self,
        view: &View,
        has_replaced: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        let changed = self.0.iter().find(|(path, then)| {
            !has_replaced(path)
                && stamp(view, path).is_none_or(|now| now.0 != then.0 || now.1 < then.1)
        });
        changed.map_or(Ok(()), |file| Err(overtaken(file.0)))
    }
}
