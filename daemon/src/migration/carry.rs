// SPDX-License-Identifier: MIT OR Apache-2.0

//! Takes the local files of a person along when one of his programs moves for good.
//!
//! Nobody knows which names a program remembers, so all that he owns in the places for temporary files is copied to the same paths.
//! One pass copies while the program runs, and another one the changes while it stands still. The module then opens the copies.

mod change;
mod closes;
pub mod incoming;
mod journal;
pub mod outgoing;
pub mod places;
mod receive;
mod scan;
mod send;
mod store;
#[cfg(test)]
mod tests;
mod usage;
mod users;
mod versions;

use std::path::PathBuf;

pub(crate) use self::users::as_user;

/// The temporary files of a user, each with whether it is a directory, and those that cannot be taken along. Blocks.
pub(crate) fn list(uid: u32) -> (Vec<(PathBuf, bool)>, Vec<String>) {
    let scan = scan::Scan::of(&users::places_of(uid), &|_| false, None);
    let files = scan
        .files
        .into_iter()
        .map(|(path, file)| (path, file.1.is_dir()));
    (
        files.collect(),
        scan.stays
            .iter()
            .map(|(path, why)| format!("{} ({why})", path.display()))
            .collect(),
    )
}
