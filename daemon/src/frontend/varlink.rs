// SPDX-License-Identifier: MIT OR Apache-2.0

//! The Varlink server on the daemon's socket.

mod account;
mod address;
mod admin;
mod drain;
mod events;
mod load;
mod lock;
mod outcome;
mod password;
mod port;
mod processes;
mod status;
mod upgrade;
mod value;

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use unum_api::failure::Failure;
use unum_api::varlink::{self, Call, Frames, MAX_CALL_BYTES, Reply};
use unum_api::{DESCRIPTION, INTERFACE};
use unum_state::State;

use self::lock::LockSession;
use self::outcome::{Nothing, Outcome, answer, from_value, invalid};
use crate::base::administrators::Administrators;
use crate::base::quota::Quota;
use crate::base::release::OwnRelease;
use crate::base::sockets::{self, Sockets};
use crate::base::user::{User, uid_of};
use crate::cluster::lifecycle::Lifecycle;
use crate::transport::network::accepted;

/// The interface that every Varlink service has.
const SERVICE: &str = "org.varlink.service";
/// The description of that interface.
const SERVICE_DESCRIPTION: &str = include_str!("org.varlink.service.varlink");
/// Connections of one user at the same time.
const MAX_CONNECTIONS: usize = 64;
/// Connections of all users at the same time. Beyond this number only root can connect, because the daemon needs open
/// files for other purposes too.
const MAX_CONNECTIONS_OF_ALL: usize = 1024;
/// A client that accepts no data for this time is disconnected.
const WRITE_IN: Duration = Duration::from_secs(30);

/// Why the daemon cannot listen on the socket.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another daemon listens on it.
    #[error("another ssid listens on {0}")]
    Busy(PathBuf),
    /// The socket cannot be created.
    #[error("cannot listen on {path}")]
    Listen {
        /// Path of the socket.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// Creates the socket, unless it was kept from an earlier run. Every user may connect; permissions are checked for each
/// call.
///
/// # Errors
/// See [`Error`].
pub fn listen(path: &Path, sockets: &mut Sockets) -> Result<UnixListener, Error> {
    if let Some(listener) = sockets.tools(path) {
        return Ok(listener);
    }
    let failed = |source| Error::Listen {
        path: path.to_owned(),
        source,
    };
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(Error::Busy(path.to_owned()));
    }
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(failed)?;
    }
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(failed(e)),
        _ => {}
    }
    let listener = UnixListener::bind(path).map_err(failed)?;
    fs::set_permissions(path, Permissions::from_mode(0o666)).map_err(failed)?;
    sockets::keep_tools(&listener);
    Ok(listener)
}

/// Serves the socket for as long as the daemon runs.
pub async fn serve(listener: UnixListener, lifecycle: Arc<Lifecycle>) {
    let users = Quota::new(MAX_CONNECTIONS, MAX_CONNECTIONS_OF_ALL);
    let administrators = Arc::new(Administrators::of_machine());
    loop {
        let Some((stream, _)) = accepted(listener.accept().await).await else {
            continue;
        };
        let uid = match uid_of(&stream) {
            Ok(uid) => uid,
            Err(e) => {
                tracing::warn!("cannot find out which user connected: {e}");
                continue;
            }
        };
        let Some(counted) = users.enter(uid, uid == 0) else {
            tracing::warn!(
                uid,
                "too many connections of this user or of all users: one was dropped"
            );
            continue;
        };
        let (lifecycle, administrators) = (Arc::clone(&lifecycle), Arc::clone(&administrators));
        tokio::spawn(async move {
            let ended = match User::of(&stream, &administrators).await {
                Ok(user) => converse(stream, lifecycle, user).await,
                Err(e) => Err(varlink::Error::Io(e)),
            };
            if let Err(e) = ended {
                tracing::debug!(uid, "connection ended: {:#}", anyhow::Error::from(e));
            }
            drop(counted);
        });
    }
}

/// Serves one connection until it ends.
pub(crate) async fn converse(
    stream: UnixStream,
    lifecycle: Arc<Lifecycle>,
    user: User,
) -> Result<(), varlink::Error> {
    let connection = Connection {
        stream,
        lifecycle,
        user,
        lock_session: LockSession::default(),
    };
    connection.run().await
}

struct Connection {
    stream: UnixStream,
    lifecycle: Arc<Lifecycle>,
    user: User,
    lock_session: LockSession,
}

impl Connection {
    async fn run(mut self) -> Result<(), varlink::Error> {
        let ended = self.talk().await;
        self.end_session().await;
        ended
    }

    async fn talk(&mut self) -> Result<(), varlink::Error> {
        let mut frames = Frames::new(MAX_CALL_BYTES);
        let mut chunk = vec![0; 4096];
        loop {
            while let Some(call) = frames.take::<Call>()? {
                let oneway = call.oneway == Some(true);
                let outcome = self.call(call).await?;
                if !oneway {
                    self.finish(outcome).await?;
                }
            }
            let n = self
                .stream
                .read(&mut chunk)
                .await
                .map_err(varlink::Error::Io)?;
            if n == 0 {
                return Ok(());
            }
            frames.push(&chunk[..n]);
        }
    }

    async fn send(&mut self, reply: &Reply) -> Result<(), varlink::Error> {
        self.send_bytes(&varlink::encode(reply)?).await
    }

    async fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), varlink::Error> {
        tokio::time::timeout(WRITE_IN, self.stream.write_all(bytes))
            .await
            .map_err(|_| varlink::Error::Timeout)?
            .map_err(varlink::Error::Io)
    }

    async fn finish(&mut self, outcome: Outcome) -> Result<(), varlink::Error> {
        self.send_bytes(&outcome.written()?).await
    }

    async fn call(&mut self, call: Call) -> Result<Outcome, varlink::Error> {
        let Some((interface, method)) = call.method.rsplit_once('.') else {
            return Ok(Outcome::service_error(
                "InterfaceNotFound",
                "interface",
                &call.method,
            ));
        };
        let parameters = call.parameters.unwrap_or_else(|| json!({}));
        if interface == INTERFACE
            && let Some(outcome) = self.govern(method, parameters.clone()).await
        {
            return Ok(outcome);
        }
        let more = call.more == Some(true) && call.oneway != Some(true);
        if interface == INTERFACE {
            if let Some(outcome) = self.lock(method, &parameters).await {
                return Ok(outcome);
            }
            if let Some(outcome) = self.value(method, &parameters, more).await? {
                return Ok(outcome);
            }
            if let Some(outcome) = self.account(method, &parameters).await {
                return Ok(outcome);
            }
            if let Some(outcome) = self.port(method).await {
                return Ok(outcome);
            }
        }
        Ok(match (interface, method) {
            (INTERFACE, "Migrate") => match from_value(parameters) {
                Ok(p) => self.migrate(p, more).await?,
                Err(e) => invalid(&e),
            },
            (INTERFACE, "Drain") => match from_value(parameters) {
                Ok(p) => self.drain(p, more).await?,
                Err(e) => invalid(&e),
            },
            (INTERFACE, "Detach") => self.detach(more).await?,
            (INTERFACE, "BringBack") => match from_value(parameters) {
                Ok(p) => self.bring_back(p, more).await?,
                Err(e) => invalid(&e),
            },
            (INTERFACE, "Ties") => match from_value(parameters) {
                Ok(p) => self.ties(p).await,
                Err(e) => invalid(&e),
            },
            (INTERFACE, "Why") => match from_value(parameters) {
                Ok(p) => self.why(p).await,
                Err(e) => invalid(&e),
            },
            (INTERFACE, "Choose") => match from_value(parameters) {
                Ok(p) => self.choose(p).await.unwrap_or_else(Outcome::from),
                Err(e) => invalid(&e),
            },
            (INTERFACE, "TakeAddress") => match from_value(parameters) {
                Ok(p) => self.take_address(p).await.unwrap_or_else(Outcome::from),
                Err(e) => invalid(&e),
            },
            (INTERFACE, "Loads") => self.loads().unwrap_or_else(Outcome::from),
            (INTERFACE, "Usage") => self.usage().await.unwrap_or_else(Outcome::from),
            (INTERFACE, "Ps") => self.ps().await.unwrap_or_else(Outcome::from),
            (INTERFACE, "Nodes") => self.nodes().unwrap_or_else(Outcome::from),
            (INTERFACE, "Status") => self.status().await.unwrap_or_else(Outcome::from),
            (INTERFACE, "Events") => self.events(more).await?,
            (INTERFACE, "Version") => Outcome::done(&unum_api::VersionReply {
                daemon: env!("CARGO_PKG_VERSION").to_owned(),
                netlink: match self.lifecycle.cluster() {
                    Ok(cluster) => cluster.node.module.version(),
                    Err(_) => ssi::proto::uapi::VERSION.into(),
                },
                protocol: OwnRelease::PRESENT.versions.newest,
                node: self
                    .lifecycle
                    .cluster()
                    .map_or(0, |c| c.node.own().get().into()),
            }),
            (SERVICE, "GetInfo") => Outcome::Done(json!({
                "vendor": "Unum",
                "product": "ssid",
                "version": env!("CARGO_PKG_VERSION"),
                "url": "",
                "interfaces": [SERVICE, INTERFACE],
            })),
            (SERVICE, "GetInterfaceDescription") => match parameters["interface"].as_str() {
                Some(INTERFACE) => Outcome::Done(json!({ "description": DESCRIPTION })),
                Some(SERVICE) => Outcome::Done(json!({ "description": SERVICE_DESCRIPTION })),
                Some(other) => Outcome::service_error("InterfaceNotFound", "interface", other),
                None => Outcome::service_error("InvalidParameter", "parameter", "interface"),
            },
            (INTERFACE | SERVICE, _) => {
                Outcome::service_error("MethodNotFound", "method", &call.method)
            }
            _ => Outcome::service_error("InterfaceNotFound", "interface", interface),
        })
    }

    /// The current replicated state, confirmed by a majority.
    async fn read_state(&self) -> Result<Arc<State>, Failure> {
        self.lifecycle.cluster()?.node.membership()?.read().await
    }
}
