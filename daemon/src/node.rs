// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts all parts of the daemon and keeps them running.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use unum_api::failure::in_full;
use unum_raft::Timing;
use unum_state::facts::Facts;

use crate::base::audit::{self, Audit};
use crate::base::config::Config;
use crate::base::features::{self, Feature};
use crate::base::machine;
use crate::base::sockets::Sockets;
use crate::checkpoint::arm_parker;
use crate::cluster::lifecycle::{self, Environment, Lifecycle};
use crate::frontend::{files, http, varlink};
use crate::load::probes;
use crate::membership::local_state::{self, Store};
use crate::migration::logins;
use crate::migration::plan::parking_room;
use crate::migration::stub::{self, Stubs};
use crate::module::{self, Kmod, Lease, netlink};
use crate::node::systemd::Reload;
use crate::process::limits;

/// Longest wait at the end for work that cannot be interrupted.
const LEAVE_IN: Duration = Duration::from_secs(1);

/// Time between the start and the loading of the eBPF programs. The start should be quick, because others wait for it.
const MEASURE_AFTER: Duration = Duration::from_secs(3);

/// Why the daemon cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The files of this node cannot be used.
    #[error(transparent)]
    LocalNode(#[from] local_state::Error),
    /// This machine is a node, but cannot start as one.
    #[error(transparent)]
    Node(#[from] lifecycle::Error),
    /// The socket for `ssictl` and other tools cannot be opened.
    #[error(transparent)]
    Socket(#[from] varlink::Error),
    /// The audit log cannot be opened.
    #[error("cannot open the audit log")]
    Audit(#[from] unum_api::audit::Error),
    /// The system refused an operation.
    #[error("{what}")]
    System {
        /// What failed.
        what: &'static str,
        /// Why.
        source: io::Error,
    },
}

impl Error {
    /// Whether every further attempt will fail too until an administrator acts.
    pub fn is_lasting(&self) -> bool {
        use lifecycle::Error::Module;
        use module::Error::{NotLoaded, Version};
        matches!(
            self,
            Error::Node(Module(
                NotLoaded(netlink::Error::NoFamily(_)) | Version { .. }
            ))
        )
    }
}

/// Runs the daemon until it is told to stop. `sockets` are those that an earlier run left.
///
/// This function is not async: the code of async functions is compiled where they are awaited. The program `ssid` would
/// compile the whole daemon a second time.
///
/// # Errors
/// Returns the reason if the daemon cannot start. Once it runs, only a signal ends it.
pub fn run(config: Config, reload: Reload, sockets: Sockets) -> Result<(), Error> {
    let failed = |source| Error::System {
        what: "cannot start the runtime",
        source,
    };
    parking_room::configure(&config.checkpoints);
    let requests = build_requests().map_err(failed)?;
    let for_root = build_requests().map_err(failed)?;
    let runtime = build_runtime().map_err(failed)?;
    let result = runtime.block_on(serve(
        config,
        reload,
        sockets,
        requests.handle(),
        for_root.handle(),
    ));
    // Does not wait for blocked operations, such as reading a file for a migration or calling the module. The next
    // daemon has to start soon.
    requests.shutdown_background();
    for_root.shutdown_background();
    runtime.shutdown_timeout(LEAVE_IN);
    result
}

/// A runtime for what users ask for, or root. Its threads sleep while nobody asks for anything.
fn build_requests() -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("requests")
        .enable_all()
        .build()
}

/// The runtime for the tasks of the node, heartbeats among them. It uses the calling thread, because an idle node wakes up all
/// the time: to pass each piece of work to another thread costs more than the work.
fn build_runtime() -> std::io::Result<Runtime> {
    // The timers must count from a known moment. The first such runtime of a process takes several milliseconds to start,
    // the second one almost none.
    drop(Builder::new_current_thread().enable_all().build()?);
    unum_raft::rhythm::begin();
    Builder::new_current_thread().enable_all().build()
}

async fn serve(
    config: Config,
    reload: Reload,
    mut sockets: Sockets,
    requests: &Handle,
    for_root: &Handle,
) -> Result<(), Error> {
    let config = Arc::new(config);
    features::switch_off(&config.switched_off);
    // Everything that can be wrong with this machine is checked before other nodes notice that it starts.
    let store = Store::open(&config.state)?.beside(&[
        &config.audit,
        &config.socket,
        &config.checkpoints.directory,
        &config.store.directory,
    ]);
    limits::allow_all_numbers().map_err(|source| Error::System {
        what: "cannot set kernel.pid_max",
        source,
    })?;
    limits::limit_tasks().map_err(|source| Error::System {
        what: "cannot set kernel.threads-max",
        source,
    })?;
    limits::allow_many_files().map_err(|source| Error::System {
        what: "cannot raise the limit of open files",
        source,
    })?;
    let socket = {
        let _in = for_root.enter();
        varlink::listen(&config.socket, &mut sockets)?
    };
    let unheard = |source| Error::System {
        what: "cannot wait for signals",
        source,
    };
    let stop = stopped().map_err(unheard)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(unheard)?;

    let facts = machine::read().map_err(|source| Error::System {
        what: "cannot read the properties of this machine",
        source,
    })?;
    let facts = Facts {
        dead_after_ms: u64::try_from(config.peer_dead_after.as_millis()).unwrap_or(u64::MAX),
        ..facts
    };
    systemd::set_common_directories(&config);
    let stubs = Stubs::new(ssi::proto::uapi::DEVICE).map_err(|source| Error::System {
        what: "cannot load the stub program into memory",
        source,
    })?;
    let stubs = Arc::new(stubs.in_user_scopes());
    tokio::spawn(logins::tend());
    let audit = Arc::new(Audit::open(&config.audit, 0)?);
    let timing = Timing::default();
    let fence_after = timing.fence_after(config.peer_dead_after);
    let environment = Environment {
        runtime: Some(Handle::current()),
        stubs: Arc::clone(&stubs),
        audit: Arc::clone(&audit),
        facts: Box::new(move || {
            let facts = facts.clone();
            Box::pin(async move {
                let wire = Kmod::wire_version().await?;
                Ok(Facts { wire, ..facts })
            })
        }),
        open_module: Box::new(move |node| {
            Box::pin(async move {
                let opened = Kmod::open(node, Lease::first(fence_after)).await?;
                crate::module::segments::apply();
                Ok(opened)
            })
        }),
        timing,
        sockets: Mutex::new(sockets),
    };
    let lifecycle = Lifecycle::new(Arc::clone(&config), store, environment);
    lifecycle.resume().await?;
    let images = lifecycle.images().await;
    if let Err(f) = &images {
        tracing::warn!("programs cannot be stored: {f}");
    }
    audit.record(audit::Event::Started {
        version: env!("CARGO_PKG_VERSION"),
    });
    if let Some(addr) = config.metrics {
        requests.spawn(http::listen(addr, Arc::clone(&lifecycle)));
    }
    if let Some(addr) = config.files.listen {
        requests.spawn(files::listen(addr, Arc::clone(&lifecycle)));
    }
    let mounts = config.files.mount != Some(false);
    if mounts || config.files.listen.is_some() {
        requests.spawn(files::tend(config.socket.clone(), mounts));
    }
    for_root.spawn(varlink::serve(
        socket,
        Arc::clone(&lifecycle),
        requests.clone(),
    ));
    tokio::spawn(async move {
        if let Err(e) = stub::reap(stubs).await {
            tracing::error!("children are not reaped: {e}");
        }
    });
    tokio::spawn(measure());
    tokio::spawn(systemd::watchdog(Arc::clone(&lifecycle)));
    tokio::spawn(systemd::follow(Arc::clone(&lifecycle)));
    // Logins and cron wait until this daemon is ready.
    let armed = tokio::task::spawn_blocking(move || arm_parker(&config.units));
    if let Ok(images) = images {
        images.restore_names().await;
    }
    let _ = armed.await;
    systemd::ready(&lifecycle);
    let reload = Arc::new(reload);
    let on_hangup = async {
        while hangup.recv().await.is_some() {
            let (reload, lifecycle) = (Arc::clone(&reload), Arc::clone(&lifecycle));
            let _ = tokio::task::spawn_blocking(move || reload.reload(&lifecycle)).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        () = stop => {}
        () = on_hangup => {}
    }
    systemd::stopping();
    lifecycle.hand_over().await;
    // The others must still hear this node while its disk is slow.
    let closed = tokio::task::spawn_blocking(move || audit.close(audit::Event::Stopped));
    let _ = closed.await;
    // The module keeps the links, so a daemon that starts again finds all guests as they were.
    tracing::info!("stopped");
    Ok(())
}

/// Starts the measurement with eBPF, when it is wanted and if the kernel permits it.
async fn measure() {
    if let Err(f) = features::require(Feature::Ebpf) {
        tracing::info!("measuring load without eBPF: {f}");
        return;
    }
    tokio::time::sleep(MEASURE_AFTER).await;
    probes::wanted().await;
    match tokio::task::spawn_blocking(probes::start).await {
        Ok(Ok(())) => tracing::info!("measuring load with eBPF"),
        Ok(Err(e)) => tracing::warn!("measuring load without eBPF: {}", in_full(&e)),
        Err(e) => tracing::error!("the eBPF programs were not loaded: {e}"),
    }
}

/// Completes when the daemon is told to stop.
fn stopped() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

pub mod systemd;
#[cfg(test)]
mod tests;
