// SPDX-License-Identifier: MIT OR Apache-2.0

//! Copies files between nodes.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use tokio::runtime::Handle;
use unum_api::failure::Failure;
use unum_api::hash::Hash;

use super::disk::{self, PART_BYTES, Received};
use super::entries::{self, Entry};
use super::{Result, Store, Work, no_file};
use crate::transport::messages::store::{StorePart, StoreRequest};
use crate::transport::messages::{Answer, Request};
use crate::transport::peer::Peer;

const PART_IN: Duration = Duration::from_mins(2);
/// The slowest copy that is waited for.
const BYTES_PER_S: u64 = 128 << 10;

/// Has a node check its copy, get a good one if it needs to, and keep that.
async fn ask_to_keep(peer: &Peer, entry: &Entry) -> Result<()> {
    let ask = Request::Store(Box::new(StoreRequest {
        hash: entry.hash.to_string(),
        offset: 0,
        keep_for: Some(entry.uid),
    }));
    let limit = 2 * PART_IN + Duration::from_secs(entry.bytes / BYTES_PER_S);
    peer.ask_once(ask, limit).await.map(drop)
}

/// A file of another node.
struct Remote {
    peer: Peer,
    ask: StoreRequest,
    part: io::Cursor<Vec<u8>>,
}

impl Read for Remote {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if let bytes @ 1.. = self.part.read(to)? {
            return Ok(bytes);
        }
        let asked = self
            .peer
            .ask_once(Request::Store(Box::new(self.ask.clone())), PART_IN);
        if let Answer::Store(StorePart { data }) = Handle::current()
            .block_on(asked)
            .map_err(io::Error::other)?
        {
            self.ask.offset += data.len() as u64;
            self.part = io::Cursor::new(data);
        }
        self.part.read(to)
    }
}

impl Store {
    /// A checked copy on this node. The caller has pinned it.
    pub(super) async fn fetch(&self, entry: &Entry) -> Result<File> {
        let Entry { hash, bytes, .. } = *entry;
        if let Some(file) = self
            .on_disk(move |directory| Ok(disk::checked(directory, hash)))
            .await?
        {
            return Ok(file);
        }
        // The others may have it in their caches.
        let (mut peers, mut lacking) = (self.node.peers(), Vec::<Peer>::new());
        let keeps = |peer: &Peer| entry.nodes.contains(&peer.node.get().into());
        let sites = self.node.membership()?.sites();
        peers.sort_by_key(|peer| (sites.are_apart(self.node.own(), peer.node), !keeps(peer)));
        for peer in peers.into_iter().filter(|peer| self.node.is_up(peer.node)) {
            let (ask, from) = (
                StoreRequest {
                    hash: hash.to_string(),
                    ..StoreRequest::default()
                },
                peer.clone(),
            );
            let remote = Remote {
                peer,
                ask,
                part: io::Cursor::default(),
            };
            let copy = move |directory: &_| {
                Some(Received::from(remote, bytes, directory)?)
                    .filter(|new| new.hash == hash)
                    .map(Received::name)
                    .transpose()
            };
            match self.on_disk(copy).await {
                Ok(Some(file)) => {
                    for peer in lacking.into_iter().filter(keeps) {
                        let entry = entry.clone();
                        tokio::spawn(async move { ask_to_keep(&peer, &entry).await });
                    }
                    return Ok(file);
                }
                Err(full @ Failure::Declined { .. }) => return Err(full),
                Ok(None) => tracing::warn!("the stored file {hash} is damaged on {}", from.node),
                Err(_) => {}
            }
            lacking.push(from);
        }
        Err(Failure::Unavailable(
            "no node that is up has an undamaged copy of this file".into(),
        ))
    }

    /// Answers another node.
    pub(crate) async fn serve(&self, ask: StoreRequest) -> Result<StorePart> {
        let hash = entries::hash_of(&ask.hash)?;
        if let Some(uid) = ask.keep_for {
            return self.keep(hash, uid).await.map(|()| StorePart::default());
        }
        self.on_disk(move |directory| {
            let mut data = vec![0; PART_BYTES];
            let bytes =
                File::open(directory.join(hash.to_string()))?.read_at(&mut data, ask.offset)?;
            data.truncate(bytes);
            Ok(StorePart { data })
        })
        .await
    }

    /// Becomes one of the two nodes of a file.
    pub(super) async fn keep(&self, hash: Hash, uid: u32) -> Result<()> {
        let _pin = self.pin(Work::Read(hash)).await;
        self.fetch(&self.entry(hash, uid).await?.ok_or_else(no_file)?)
            .await?;
        let mut entry = self.entry(hash, uid).await?.ok_or_else(no_file)?;
        if !entry.nodes.contains(&self.own()) {
            self.join(&mut entry);
            self.write(&entry).await?;
        }
        Ok(())
    }

    /// Has a second node keep it: the one that does, or else the one that the hash points to.
    pub(super) async fn spread(&self, entry: &Entry) -> Result<()> {
        let (mut peers, mut result) = (self.node.peers(), Ok(()));
        let sites = self.node.membership()?.sites();
        peers.sort_by_cached_key(|peer| {
            (
                !entry.nodes.contains(&peer.node.get().into()),
                sites.are_apart(self.node.own(), peer.node),
                Hash::of(format!("{}{}", entry.hash, peer.node).as_bytes()),
            )
        });
        for peer in peers {
            result = match self.node.is_up(peer.node) {
                true => ask_to_keep(&peer, entry).await,
                false => result.and(Err(Failure::unreachable(peer.node))),
            };
            if result.is_ok() {
                break;
            }
        }
        result
    }
}
