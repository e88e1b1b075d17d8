// SPDX-License-Identifier: MIT OR Apache-2.0

//! The Varlink server on the daemon's socket.

mod descriptors;
mod outcome;

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, getsockopt, recv, sockopt::PeerCredentials};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use unum_api::varlink::{self, Call, Frames, MAX_CALL_BYTES, Reply, is_closed};
use unum_api::{DESCRIPTION, INTERFACE};

use self::descriptors::Closer;
use self::outcome::{Empty, Outcome, answer, from_value, invalid, long_answer, nothing};
use crate::base::administrators::Administrators;
use crate::base::quota::Quota;
use crate::base::sockets::{self, Sockets};
use crate::base::user::{User, uid_of};
use crate::cluster::lifecycle::Lifecycle;
use crate::service::{Caller, Client};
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
    unum_api::files::remove_socket(path).map_err(failed)?;
    let listener = UnixListener::bind(path).map_err(failed)?;
    fs::set_permissions(path, Permissions::from_mode(0o666)).map_err(failed)?;
    sockets::keep_tools(&listener);
    Ok(listener)
}

/// Serves the socket for as long as the daemon runs. Only root is served on the runtime of the caller, so that no user can delay a
/// shutdown.
pub async fn serve(listener: UnixListener, lifecycle: Arc<Lifecycle>, for_users: Handle) {
    let users = Quota::new(MAX_CONNECTIONS, MAX_CONNECTIONS_OF_ALL);
    let administrators = Arc::new(Administrators::of_machine());
    loop {
        let Some((stream, _)) = accepted(listener.accept().await).await else {
            continue;
        };
        let closer = Closer::of(&stream);
        let (uid, closer) = match uid_of(&stream).and_then(|uid| Ok((uid, closer?))) {
            Ok(both) => both,
            Err(e) => {
                tracing::warn!("cannot accept a connection: {e}");
                continue;
            }
        };
        let Some(counted) = users.enter(uid, uid == 0) else {
            tracing::warn!(
                uid,
                "too many connections of this user or of all users: one was dropped"
            );
            drop((stream, closer));
            continue;
        };
        let (lifecycle, administrators) = (Arc::clone(&lifecycle), Arc::clone(&administrators));
        let runtime = match uid {
            0 => Handle::current(),
            _ => for_users.clone(),
        };
        runtime.spawn(async move {
            let served = async {
                // So the runtime that serves the connection also polls it.
                let stream = stream.into_std().and_then(UnixStream::from_std);
                let stream = stream.map_err(varlink::Error::Io)?;
                let user = User::of(&stream, &administrators).await;
                converse(stream, lifecycle, user.map_err(varlink::Error::Io)?).await
            };
            if let Err(e) = served.await {
                tracing::debug!(uid, "connection ended: {:#}", anyhow::Error::from(e));
            }
            drop((closer, counted));
        });
    }
}

/// Serves one connection until it ends.
pub(crate) async fn converse(
    stream: UnixStream,
    lifecycle: Arc<Lifecycle>,
    user: User,
) -> Result<(), varlink::Error> {
    let (mut caller, more) = (Caller::new(lifecycle, user), false);
    let mut connection = Connection { stream, more };
    let ended = connection.talk(&mut caller).await;
    caller.end_session().await;
    ended
}

struct Connection {
    stream: UnixStream,
    /// Whether the present call may get several replies.
    more: bool,
}

impl<T: Serialize + Send> Client<T> for Connection {
    type Error = varlink::Error;
    const CLOSED: varlink::Error = varlink::Error::Closed;

    fn wants_more(&self) -> bool {
        self.more
    }

    fn keeps_up(&self) -> bool {
        let mut fds = [PollFd::new(self.stream.as_fd(), PollFlags::POLLOUT)];
        poll(&mut fds, PollTimeout::ZERO) == Ok(1)
    }

    async fn send(&mut self, reply: T) -> Result<(), varlink::Error> {
        let reply = Reply {
            parameters: Some(serde_json::to_value(reply)?),
            continues: Some(true),
            error: None,
        };
        self.send_bytes(&varlink::encode(&reply)?).await
    }

    fn has_hung_up(&self) -> bool {
        let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
        let read = recv(self.stream.as_fd().as_raw_fd(), &mut [0], flags);
        !matches!(read, Ok(1) | Err(nix::Error::EAGAIN))
    }

    fn is_closed(&self) -> bool {
        is_closed(&self.stream)
    }
}

impl Connection {
    async fn talk(&mut self, caller: &mut Caller) -> Result<(), varlink::Error> {
        let mut frames = Frames::new(MAX_CALL_BYTES);
        let mut chunk = vec![0; 4096];
        loop {
            while let Some(call) = frames.take::<Call>()? {
                let oneway = call.oneway == Some(true);
                self.more = call.more == Some(true) && !oneway;
                let outcome = self.call(caller, call).await?;
                if !oneway {
                    self.send_bytes(&outcome.written()?).await?;
                }
            }
            let n = descriptors::read(&self.stream, &mut chunk)
                .await
                .map_err(varlink::Error::Io)?;
            if n == 0 {
                return Ok(());
            }
            frames.push(&chunk[..n]);
        }
    }

    async fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), varlink::Error> {
        tokio::time::timeout(WRITE_IN, self.stream.write_all(bytes))
            .await
            .map_err(|_| varlink::Error::Timeout)?
            .map_err(varlink::Error::Io)
    }

    /// The process that has connected.
    fn pid(&self) -> Option<u32> {
        let peer = getsockopt(&self.stream, PeerCredentials).ok()?;
        u32::try_from(peer.pid()).ok()
    }

    /// Its groups, the primary one first.
    fn groups(&self) -> Result<Vec<u32>, varlink::Error> {
        let all = || {
            Ok([
                vec![getsockopt(&self.stream, PeerCredentials)?.gid()],
                crate::sys::peer_groups(&self.stream)?,
            ]
            .concat())
        };
        all().map_err(varlink::Error::Io)
    }

    async fn call(&mut self, caller: &mut Caller, call: Call) -> Result<Outcome, varlink::Error> {
        let parameters = call.parameters.unwrap_or_else(|| json!({}));
        let method = match call.method.rsplit_once('.') {
            Some((INTERFACE, method)) => method,
            _ => return Ok(introspect(&call.method, &parameters)),
        };
        match caller.forward(method, &parameters).await {
            Ok(None) => {}
            Ok(Some(reply)) => return Ok(Outcome::Written(reply)),
            Err(f) => return Ok(f.into()),
        }
        // The parameters, in the type that the method takes.
        macro_rules! p {
            () => {
                match from_value(parameters) {
                    Ok(p) => p,
                    Err(e) => return Ok(invalid(&e)),
                }
            };
        }
        macro_rules! methods {
            ($($name:literal => $outcome:expr,)*) => {
                match method {
                    $($name => boxed(|| async move { Ok($outcome) }).await,)*
                    _ => Ok(Outcome::service_error("MethodNotFound", "method", &call.method)),
                }
            };
        }
        methods! {
            "Init" => answer(caller.init(p!()).await),
            "Join" => answer(caller.join(p!()).await),
            "CreateToken" => answer(caller.create_token(p!()).await),
            "DropToken" => nothing(caller.drop_token(p!()).await),
            "Tokens" => answer(caller.tokens().await),
            "Leave" => answer(caller.leave(p!()).await),
            "Remove" => nothing(caller.remove(p!()).await),
            "Cordon" => nothing(caller.cordon(p!()).await),
            "SetAddresses" => answer(caller.set_addresses(p!()).await),
            "Pardon" => nothing(caller.pardon(p!()).await),
            "Recover" => nothing(caller.recover(p!()).await),
            "RotateAuthority" => {
                let Empty {} = p!();
                nothing(caller.rotate().await)
            },
            "ShowNode" => answer(caller.show(p!())),
            "Acquire" => answer(caller.acquire(p!(), || !is_closed(&self.stream)).await),
            "Guard" => nothing(caller.guard(p!(), self.pid())),
            "Release" => nothing(caller.release(p!()).await),
            "Resume" => nothing(caller.resume(p!()).await),
            "Linger" => nothing(caller.linger()),
            "Renew" => nothing(caller.renew().await),
            "EndHolders" => nothing(caller.end_holders(p!()).await),
            "Locks" => answer(caller.locks().await),
            "GetValue" => answer(caller.get_value(p!()).await),
            "SetValue" => answer(caller.set_value(p!()).await),
            "DeleteValue" => answer(caller.delete_value(p!()).await),
            "ListValues" => answer(caller.list_values(p!()).await),
            "WatchValues" => answer(caller.watch_values(p!(), self).await?),
            "Accounts" => answer(caller.accounts().await),
            "AddUser" => answer(caller.add_user(p!()).await),
            "RemoveUser" => answer(caller.remove_user(p!()).await),
            "SetPassword" => answer(caller.set_password(p!()).await),
            "AddGroup" => answer(caller.add_group(p!()).await),
            "RemoveGroup" => nothing(caller.remove_group(p!()).await),
            "SetMember" => nothing(caller.set_member(p!()).await),
            "SetSshLogins" => answer(caller.set_ssh_logins(p!()).await),
            "SshAuthority" => answer(caller.ssh_authority().await),
            "PortAccess" => answer(caller.port_access().await),
            "Ports" => answer(caller.ports().await),
            "Migrate" => answer(caller.migrate(p!(), self).await?),
            "Drain" => answer(caller.drain(p!(), self).await?),
            "Detach" => answer(caller.detach(p!(), self).await?),
            "BringBack" => answer(caller.bring_back(p!(), self).await?),
            "Reboot" => answer(caller.reboot(p!()).await),
            "RebootStatus" => answer(caller.reboot_status().await),
            "LastBoot" => answer(caller.last_boot(p!()).await),
            "CancelReboot" => answer(caller.cancel_reboot().await),
            "Terminals" => answer(caller.terminals().await),
            "Attach" => answer(caller.attach(p!()).await),
            "Ties" => answer(caller.ties(p!()).await),
            "Why" => answer(caller.why(p!()).await),
            "WhyReboot" => answer(caller.why_reboot(p!(), self.pid()).await),
            "Choose" => answer(caller.choose(p!()).await),
            "Suspend" => answer(caller.suspend(p!()).await),
            "Checkpoint" => answer(caller.checkpoint(p!(), self.pid()).await),
            "Restart" => answer(caller.restart(p!(), self.pid()).await),
            "Protect" => answer(caller.protect(p!()).await),
            "Unprotect" => nothing(caller.unprotect(p!()).await),
            "Images" => answer(caller.images().await),
            "RemoveImage" => nothing(caller.remove_image(p!()).await),
            "CreateVolume" => answer(caller.create_volume(p!(), self).await),
            "AddVolume" => answer(caller.add_volume(p!(), self).await),
            "MoveVolume" => answer(caller.move_volume(p!()).await),
            "RepairVolume" => answer(caller.repair_volume(p!()).await),
            "RemoveVolume" => answer(caller.remove_volume(p!(), self).await),
            "ResizeVolume" => answer(caller.resize_volume(p!()).await),
            "StopVolume" => answer(caller.stop_volume(p!()).await),
            "StartVolume" => answer(caller.start_volume(p!()).await),
            "FsckVolume" => answer(caller.fsck_volume(p!(), self).await),
            "VerifyVolume" => answer(caller.verify_volume(p!(), self).await),
            "AdoptVolume" => answer(caller.adopt_volume(p!()).await),
            "VolumeQuotas" => answer(caller.volume_quotas(p!()).await),
            "Volumes" => answer(caller.volumes().await),
            "PutFile" => answer(caller.put_file(p!(), self.pid(), self.groups()?).await),
            "GetFile" => nothing(caller.get_file(p!(), self.pid(), self.groups()?).await),
            "Files" => answer(caller.files(self.groups()?).await),
            "RemoveFile" => nothing(caller.remove_file(p!()).await),
            "Pods" => answer(caller.pods(p!()).await),
            "ChangePods" => answer(caller.change_pods(p!()).await),
            "AskPods" => answer(caller.ask_pods(p!()).await),
            "CreateCapability" => answer(caller.create_capability(p!()).await),
            "Capabilities" => answer(caller.capabilities().await),
            "RevokeCapability" => nothing(caller.revoke_capability(p!()).await),
            "Present" => nothing(caller.present(p!())),
            "Rules" => answer(caller.rules().await),
            "SetRules" => answer(caller.set_rules(p!()).await),
            "CheckAccess" => answer(caller.check_access(p!()).await),
            "Signal" => nothing(caller.signal(p!()).await),
            "Locate" => answer(caller.locate(p!()).await),
            "CallPort" => answer(caller.call_port(p!()).await),
            "Exports" => answer(caller.exports().await),
            "SetExport" => nothing(caller.set_export(p!()).await),
            "SetGateway" => nothing(caller.set_gateway(p!()).await),
            "Sites" => answer(caller.sites().await),
            "SetBalance" => nothing(caller.set_balance(p!()).await),
            "Balance" => answer(caller.balance().await),
            "Cpus" => answer(caller.cpus().await),
            "Pin" => nothing(caller.pin(p!()).await),
            "Placed" => answer(caller.placed(p!()).await),
            "TakeAddress" => nothing(caller.take_address(p!()).await),
            "Loads" => answer(caller.loads().await),
            "Usage" => answer(caller.usage().await),
            "Nodes" => answer(caller.nodes().await),
            "Status" => answer(caller.status().await),
            "Check" => answer(caller.check(p!()).await),
            "Kernels" => answer(caller.kernels().await),
            "Events" => answer(caller.events(self).await?),
            "Ps" => long_answer(caller.ps().await).await,
            "Version" => Outcome::done(&caller.version()),
        }
    }
}

/// Makes a future in a stack frame of its own. Without optimization, one frame for all methods has 1.5 MiB.
fn boxed<F>(make: impl FnOnce() -> F) -> std::pin::Pin<Box<F>> {
    Box::pin(make())
}

/// Answers a call that is not for the interface of the cluster.
fn introspect(method: &str, parameters: &Value) -> Outcome {
    let unknown = |name| Outcome::service_error("InterfaceNotFound", "interface", name);
    match method.rsplit_once('.') {
        Some((SERVICE, "GetInfo")) => Outcome::Done(json!({
            "vendor": "Unum",
            "product": "ssid",
            "version": env!("CARGO_PKG_VERSION"),
            "url": "",
            "interfaces": [SERVICE, INTERFACE],
        })),
        Some((SERVICE, "GetInterfaceDescription")) => match parameters["interface"].as_str() {
            Some(INTERFACE) => Outcome::Done(json!({ "description": DESCRIPTION })),
            Some(SERVICE) => Outcome::Done(json!({ "description": SERVICE_DESCRIPTION })),
            Some(other) => unknown(other),
            None => Outcome::service_error("InvalidParameter", "parameter", "interface"),
        },
        Some((SERVICE, _)) => Outcome::service_error("MethodNotFound", "method", method),
        Some((interface, _)) => unknown(interface),
        None => unknown(method),
    }
}
