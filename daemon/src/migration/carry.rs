// SPDX-License-Identifier: MIT OR Apache-2.0

//! Takes the local files of a person along when one of his programs moves for good.
//!
//! Nobody knows which names a program remembers, so all that he owns in the places for temporary files is copied to the same paths.
//! One pass copies while the program runs, and another one the changes while it stands still. The module then opens the copies.

mod change;
mod closes;
pub mod counters;
mod crowded;
mod holes;
pub mod incoming;
mod journal;
pub mod loaders;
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

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

pub(crate) use self::crowded::Crowded;
use self::places::Found;
use crate::transport::messages::carry::{Carry, ExtendedAttribute, Offer, Receipt};
use crate::worker::marshal;

/// Which temporary files of its user go with a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the [`counters::Counters`]. Its other open files are forwarded.
    Counters,
    /// The same, and the directories of [`loaders::Loaders`].
    Loaders,
    /// All, because their node may go.
    All,
}

marshal!(Scope, |this, to| to.slice(&[*this as u8]), |from| {
    [Self::Counters, Self::Loaders, Self::All]
        .get(usize::from(*from.slice()?.first()?))
        .copied()
});
marshal!(messages: Carry, Receipt, ExtendedAttribute);

/// The temporary files of a user.
pub(crate) struct Listed {
    /// Each with whether it is a directory.
    pub files: Vec<(PathBuf, bool)>,
    /// Those that cannot be taken along, and why.
    pub stays: BTreeMap<PathBuf, String>,
}

/// Runs in the user's worker. `size` says how much of a file counts for the limit of all.
pub(crate) fn list(uid: u32, crowded: Crowded, size: &dyn Fn(&Path, &Metadata) -> u64) -> Listed {
    let scan = scan::Scan::with_common(&users::places_of(uid), crowded, size);
    let files = scan.files.into_iter();
    Listed {
        files: files.map(|(path, file)| (path, file.1.is_dir())).collect(),
        stays: scan.stays,
    }
}

/// Refers to a file of any type, also to a symbolic link, without opening it.
pub(crate) fn handle(path: &Path) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// The ACLs and extended attributes that go along with a file.
pub(crate) fn attributes_of(file: File) -> io::Result<Vec<ExtendedAttribute>> {
    versions::attributes(&Found::of(file)?)
}

/// Gives a file the group, ACLs, attributes, permissions and time of an offer.
pub(crate) fn complete(file: File, offer: &Offer) -> io::Result<()> {
    change::complete(&Found::of(file)?, offer)
}
