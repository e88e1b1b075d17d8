// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs `ssi-files`, which speaks 9P, and ends TLS for its clients on other machines.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use unum_api::files::{LOCAL, REMOTE, WATCH};
use unum_api::parts::Part;

use crate::base::quota::Quota;
use crate::cluster::lifecycle::Lifecycle;
use crate::pki::tls;
use crate::transport::network::accepted;

const LONGEST_PAUSE: Duration = Duration::from_mins(5);
const HANDSHAKE_IN: Duration = Duration::from_secs(10);
const MAX_OF_ADDRESS: usize = 16;
const MAX_CONNECTIONS: usize = 128;
/// A client that has vanished loses its locks after this time.
const SILENT_MS: u32 = 60_000;
/// How often the server is asked for a sign of life, and how long it has for that.
const ANSWER_IN: Duration = Duration::from_secs(5);
/// So many times in a row it may give none.
const MAX_MISSES: usize = 3;
/// A `Tflush` of an unused tag, which every 9P server answers at once.
const PING: [u8; 9] = [9, 0, 0, 0, 108, 1, 0, 0, 0];

async fn is_silent(socket: &Path) -> bool {
    let ping = async {
        let mut server = UnixStream::connect(socket.with_file_name(LOCAL)).await?;
        server.write_all(&PING).await?;
        server.read_u8().await
    };
    timeout(ANSWER_IN, ping).await.is_err()
}

/// Continues a server that is stopped, and kills one that hangs: until then, no signal ends a `df` or an `ls /`. Never returns.
async fn watchdog(socket: &Path, server: Option<Pid>) {
    loop {
        sleep(ANSWER_IN).await;
        let mut misses = 0;
        while let Some(pid) = server
            && misses <= MAX_MISSES
            && is_silent(socket).await
        {
            misses += 1;
            let signal = if misses > MAX_MISSES {
                Signal::KILL
            } else {
                Signal::CONT
            };
            tracing::warn!("ssi-files does not answer, and gets {signal:?}");
            let _ = kill_process(pid, signal);
        }
    }
}

/// Keeps the server running. It outlives this daemon, so that open files keep their locks during a restart.
pub async fn tend(socket: PathBuf, mounts: bool) {
    let (program, mut pause) = (unum_api::helper("ssi-files"), Duration::from_secs(1));
    while program.exists() {
        if let Ok(mut server) = UnixStream::connect(socket.with_file_name(WATCH)).await {
            let pid = server.peer_cred().ok().and_then(|peer| peer.pid());
            tokio::select! {
                _ = server.read_u8() => {}
                () = watchdog(&socket, pid.and_then(Pid::from_raw)) => {}
            }
            pause = Duration::from_secs(1);
        }
        let mut command = Command::new(&program);
        command
            .arg(&socket)
            .args(mounts.then_some("--mount"))
            .env_remove("NOTIFY_SOCKET")
            .process_group(0);
        if let Err(e) = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .current_dir("/")
            .spawn()
        {
            tracing::error!("cannot run {}: {e}", program.display());
        }
        sleep(pause).await;
        pause = LONGEST_PAUSE.min(pause * 2);
    }
}

/// Serves other machines for as long as the daemon runs.
pub async fn listen(addr: SocketAddr, lifecycle: Arc<Lifecycle>) {
    if let Err(missing) = Part::Files.require() {
        tracing::warn!("nothing serves 9P on {addr}: {missing}");
    }
    let (listener, places) = (
        super::bind(addr, "9P").await,
        Quota::new(MAX_OF_ADDRESS, MAX_CONNECTIONS),
    );
    loop {
        if let Some((stream, from)) = accepted(listener.accept().await).await
            && let Some(place) = places.enter(from.ip(), false)
        {
            let lifecycle = Arc::clone(&lifecycle);
            tokio::spawn(async move {
                pass_on(stream, &lifecycle).await.unwrap_or_else(
                    |e| tracing::debug!(%from, "a connection for 9P has ended: {e}"),
                );
                drop(place);
            });
        }
    }
}

async fn pass_on(stream: TcpStream, lifecycle: &Lifecycle) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &30)?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &10)?;
    setsockopt(&stream, sockopt::TcpUserTimeout, &SILENT_MS)?;
    let identity = lifecycle
        .cluster()
        .map_err(io::Error::other)?
        .node
        .net
        .identity();
    let acceptor = TlsAcceptor::from(tls::for_files(&identity).map_err(io::Error::other)?);
    let mut client = timeout(HANDSHAKE_IN, acceptor.accept(stream)).await??;
    let server = UnixStream::connect(lifecycle.config().socket.with_file_name(REMOTE))
        .await?
        .into_std()?;
    let (watched, mut server) = (
        UnixStream::from_std(server.try_clone()?)?,
        UnixStream::from_std(server)?,
    );
    // A client that the server has sent away must not keep its place.
    let dismissed = async {
        while !unum_api::varlink::is_closed(&watched) {
            sleep(HANDSHAKE_IN).await;
        }
    };
    tokio::select! {
        copied = copy_bidirectional(&mut client, &mut server) => copied.map(drop),
        () = dismissed => Ok(()),
    }
}
