// SPDX-License-Identifier: MIT OR Apache-2.0

//! A daemon to which the fuzz tests talk. It is in no cluster, or the only node of one.

use std::cell::OnceCell;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ssi::proto::uapi::Cmd;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use unum_raft::Timing;
use unum_state::State;
use unum_state::facts::Facts;

use super::scratch;
use crate::base::audit::Audit;
use crate::base::config::Config;
use crate::cluster::lifecycle::{ClusterSettings, Environment, Lifecycle};
use crate::membership::local_state::Store;
use crate::migration::stub::Stubs;
use crate::module::netlink;
use crate::module::{Channel, Kmod};
use crate::pki::{self, CaHash};

/// Longest wait for the end of a connection.
pub(super) const DONE_IN: Duration = Duration::from_secs(20);

/// Sends `data` and closes that side. Stores what the other side sends in `heard` until it closes its side.
pub(super) async fn say(ours: &mut UnixStream, data: &[u8], heard: &mut Vec<u8>) -> io::Result<()> {
    let (mut read, mut write) = ours.split();
    let say = async {
        // The other side may close before everything was sent.
        let _ = write.write_all(data).await;
        let _ = write.shutdown().await;
    };
    tokio::join!(say, read.read_to_end(heard)).1.map(drop)
}

/// A simulated kernel module that has no processes and does nothing.
#[derive(Debug)]
struct Idle;

impl Channel for Idle {
    fn request(&self, _: Cmd, _: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        Ok(Vec::new())
    }
}

/// A daemon in no cluster. It cannot join or create one, because its module is missing.
pub(super) fn alone(dir: &Path) -> Arc<Lifecycle> {
    let config = Config::parse(dir, "").expect("all has a default");
    lifecycle(dir, config, || {
        let missing = netlink::Error::NoFamily("ssi".to_owned());
        Err(crate::module::Error::NotLoaded(missing))
    })
}

/// The only node of a running cluster.
pub(super) struct Node {
    /// Connections to the node must be made in this runtime.
    pub(super) runtime: Runtime,
    pub(super) lifecycle: Arc<Lifecycle>,
    /// The port on which the node listens for other nodes.
    pub(super) port: u16,
    _dir: TempDir,
}

impl Node {
    fn found() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let dir = scratch();
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let addr = free.local_addr().expect("a port");
        drop(free);
        let text = format!("port = {}", addr.port());
        let config = Config::parse(dir.path(), &text).expect("a configuration");
        let lifecycle = lifecycle(dir.path(), config, || Ok(Kmod::with(Arc::new(Idle))));
        let settings = ClusterSettings {
            addr: Some(addr.to_string()),
            ..ClusterSettings::default()
        };
        runtime
            .block_on(lifecycle.init(settings))
            .expect("a cluster");
        Self {
            runtime,
            lifecycle,
            port: addr.port(),
            _dir: dir,
        }
    }

    /// The replicated state.
    pub(super) fn replicated_state(&self) -> State {
        let cluster = self.lifecycle.cluster().expect("a cluster");
        State::clone(&cluster.node.membership().expect("a node").state())
    }

    /// Hash of the CA certificate.
    pub(super) fn ca_hash(&self) -> CaHash {
        let state = self.replicated_state();
        let ca = state.authorities().next().expect("an authority");
        pki::ca_hash(ca).expect("a certificate")
    }

    /// Calls `talk` with the node of this thread, which is started first if necessary.
    pub(super) fn with<T>(talk: impl FnOnce(&Self) -> T) -> T {
        thread_local! {
            static NODE: OnceCell<Node> = const { OnceCell::new() };
        }
        NODE.with(|node| talk(node.get_or_init(Self::found)))
    }
}

fn lifecycle(
    dir: &Path,
    config: Config,
    module: impl Fn() -> Result<Kmod, crate::module::Error> + Send + Sync + 'static,
) -> Arc<Lifecycle> {
    let environment = Environment {
        runtime: None,
        stubs: Arc::new(Stubs::new("/dev/null").expect("a stub")),
        audit: Arc::new(Audit::open(&dir.join("audit"), 0).expect("a log")),
        facts: Box::new(|| {
            let facts = Facts {
                kernel: "7.3.4".to_owned(),
                ..Facts::default()
            };
            Box::pin(std::future::ready(Ok(facts)))
        }),
        open_module: Box::new(move |_| {
            let module = module();
            // The module never sends events.
            let (sender, events) = mpsc::channel(1);
            std::mem::forget(sender);
            Box::pin(async move { Ok((module?, events)) })
        }),
        timing: Timing::default(),
        sockets: Mutex::default(),
    };
    let config = Config {
        user_records: dir.join("userdb"),
        ssh: dir.join("ssh"),
        units: dir.join("systemd"),
        ..config
    };
    let store = Store::open(&dir.join("state")).expect("a directory");
    Lifecycle::new(Arc::new(config), store, environment)
}
