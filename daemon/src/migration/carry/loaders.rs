// SPDX-License-Identifier: MIT OR Apache-2.0

//! The sockets on which Python's `multiprocessing` hands over descriptors, as the workers of PyTorch's loader do for each batch. Only
//! their own program connects to them. So one that was bound on a host goes along, with its directory, although that host stays.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use ssi::proto::local_files::is_local;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use crate::process::{proc, ties, unix_peers};

/// The directories of such sockets, by the inode numbers of the sockets.
#[derive(Debug)]
pub struct Loaders(BTreeMap<u64, PathBuf>);

/// The directory of such a socket.
fn directory(name: &[u8]) -> Option<PathBuf> {
    let above = proc::path(name).parent()?.to_owned();
    let is_its = above.file_name()?.as_encoded_bytes().starts_with(b"pymp-");
    (is_its && is_local(name)).then_some(above)
}

impl Loaders {
    /// Finds those that these processes have on this node. Blocks.
    pub fn of(pids: &[u32]) -> Self {
        let bound = unix_peers::listeners().into_iter();
        let mut all =
            BTreeMap::from_iter(bound.filter_map(|(ino, name)| Some((ino, directory(&name)?))));
        let pids = if all.is_empty() { &[] } else { pids };
        let open = pids.iter().copied().flat_map(ties::open_here);
        let sockets = open.filter(|file| file.name.starts_with(b"socket:"));
        Self(
            sockets
                .filter_map(|file| all.remove_entry(&file.ino))
                .collect(),
        )
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their directories. Blocks.
    ///
    /// # Errors
    /// When the processes `stand_still` while a connection waits to be accepted, because that would not go along.
    pub(super) fn directories(
        self,
        stand_still: bool,
    ) -> Result<impl Iterator<Item = PathBuf>, Failure> {
        let is_awaited =
            |queues: HashMap<u64, u64>| self.0.keys().any(|ino| queues.contains_key(ino));
        if stand_still && unix_peers::queued().is_ok_and(is_awaited) {
            let why = "one of its processes is about to accept a connection of another";
            return Err(Failure::refused(Reason::Moving, why));
        }
        Ok(self.0.into_values())
    }
}
