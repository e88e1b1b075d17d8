// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives programs addresses of their own, each to one program of the cluster.
//!
//! An address is in use while a node has a namespace with it, so nothing has to be stored or given back. A node claims an address
//! before it asks the others. So of two nodes that want it at the same time, at least one sees the other.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use unum_api::address::{OFFERS, offer};
use unum_api::failure::Failure;

use crate::base::files::remove;
use crate::base::quota::Quota;
use crate::base::user::User;
use crate::migration::network::{self, Begin};
use crate::migration::target::IncomingMigrations;
use crate::this_node::{ASK_IN, ThisNode, blocking};
use crate::transport::liveness::State;
use crate::transport::messages::{Address, Request};
use crate::transport::peer::Peer;

/// The reason for an address that another program has.
const IN_USE: &str = "address-in-use";
/// The reason for an address that programs cannot have.
const UNUSABLE: &str = "address-unusable";
/// Longest wait until the kernels have removed the namespaces of a program that has just ended.
const GONE_IN: Duration = Duration::from_secs(3);
/// Time in which a process has to enter the namespace that it was offered.
const ENTER_IN: Duration = Duration::from_secs(30);
/// Pause between two looks for either.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// The addresses of programs.
#[derive(Debug)]
pub struct Addresses {
    node: Arc<ThisNode>,
    incoming: Arc<IncomingMigrations>,
    /// Addresses that this node is about to give to programs.
    claimed: Quota<Ipv4Addr>,
}

impl Addresses {
    pub(crate) fn new(node: &Arc<ThisNode>, incoming: &Arc<IncomingMigrations>) -> Self {
        Self {
            node: Arc::clone(node),
            incoming: Arc::clone(incoming),
            claimed: Quota::new(1, usize::MAX),
        }
    }

    /// Creates a network with this address, and offers it to the process `pid` of `user`.
    ///
    /// # Errors
    /// When the address is in use or not for programs, or a node does not answer.
    pub async fn take_address(&self, text: &str, pid: u32, user: User) -> Result<(), Failure> {
        let unusable =
            |why: String| Failure::declined(UNUSABLE, format!("{}: {why}", self.node.own()));
        let address: Ipv4Addr = text
            .parse()
            .map_err(|_| Failure::declined(UNUSABLE, format!("{text:?} is no IPv4 address")))?;
        self.incoming.allows_address(address).map_err(unusable)?;
        if self.node.is_fenced() {
            let text = format!("{} is fenced off", self.node.own());
            return Err(Failure::Unavailable(text));
        }
        let claim = self.claimed.enter(address, false);
        let _claim = claim.ok_or_else(|| self.in_use(address))?;
        let until = Instant::now() + GONE_IN;
        while let Err(f) = self.is_free_everywhere(address).await {
            if Instant::now() >= until {
                return Err(f);
            }
            sleep(LOOK_EVERY).await;
        }
        let link = offer(user.uid, pid);
        let offered = blocking(move || {
            let namespace = network::create(address, Begin::Answering)?;
            publish(&namespace, &link).map(|()| (namespace, link))
        });
        let (namespace, link) = offered
            .await?
            .map_err(|e| unusable(format!("cannot give {address} to a program: {e}")))?;
        tracing::info!(%address, pid, uid = user.uid, "address given to a program");
        tokio::spawn(keep_offered(namespace, link));
        Ok(())
    }

    fn in_use(&self, address: Ipv4Addr) -> Failure {
        let text = format!("{address} is in use by a program of {}", self.node.own());
        Failure::declined(IN_USE, text)
    }

    fn has_no_network(&self, address: Ipv4Addr) -> Result<(), Failure> {
        match network::exists(address) {
            Ok(false) => Ok(()),
            Ok(true) => Err(self.in_use(address)),
            Err(e) => Err(Failure::Unavailable(format!("cannot read routes: {e}"))),
        }
    }

    /// Checks for another node that no program has this address here, or is about to get it.
    pub(crate) fn is_free_here(&self, address: Ipv4Addr) -> Result<(), Failure> {
        // A claim ends only when its namespace exists, so it is looked for first.
        let claim = self.claimed.enter(address, false);
        drop(claim.ok_or_else(|| self.in_use(address))?);
        self.has_no_network(address)
    }

    async fn is_free_everywhere(&self, address: Ipv4Addr) -> Result<(), Failure> {
        self.has_no_network(address)?;
        let ask = async |peer: Peer| {
            let request = Request::IsAddressFree(Address::from(address));
            peer.ask_once(request, ASK_IN).await.map(drop)
        };
        let peers = self.node.peers().into_iter();
        let living = peers.filter(|peer| peer.state() != State::Dead);
        join_all(living.map(ask)).await.into_iter().collect()
    }
}

/// Where `ssi-session` finds a namespace of this daemon.
fn place_of(namespace: &OwnedFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()).into()
}

fn publish(namespace: &OwnedFd, link: &Path) -> io::Result<()> {
    let mut directory = DirBuilder::new();
    directory.recursive(true).mode(0o700).create(OFFERS)?;
    remove(link)?;
    symlink(place_of(namespace), link)
}

/// Keeps a namespace until its process has entered it, or the time for that is over.
async fn keep_offered(namespace: OwnedFd, link: PathBuf) {
    let until = Instant::now() + ENTER_IN;
    while fs::read_link(&link).is_ok_and(|to| to == place_of(&namespace)) {
        if Instant::now() >= until {
            let _ = remove(&link);
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}
