// SPDX-License-Identifier: MIT OR Apache-2.0

//! The connection to the service manager, and the reload of the configuration on SIGHUP.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use unum_api::failure::in_full;
use unum_api::session::COMMON_TMP;
use unum_raft::rhythm;

use crate::base::audit::{DONE, Event};
use crate::base::config::Config;
use crate::base::features;
use crate::cluster::lifecycle::Lifecycle;
use crate::migration::sessions;
use crate::module::segments;

/// Pause between checks whether the status text has changed.
const STATUS_EVERY: Duration = Duration::from_secs(2);
/// The watchdog's time while a restart costs more than a stall. `ssid-detach.service` waits longer, so that it can try again.
const PATIENT: Duration = Duration::from_mins(2);

/// Sets another log filter, or returns the reason if it is not valid.
pub type SetLog = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// What is needed to read the configuration again.
pub struct Reload {
    /// Path of the configuration file.
    pub path: PathBuf,
    /// Applies the setting `log`.
    pub set_log: SetLog,
}

impl std::fmt::Debug for Reload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reload")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

/// Notifies the service manager, if there is one.
fn tell(states: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(states) {
        tracing::warn!("cannot tell the service manager: {e}");
    }
}

/// The status text: this machine's node number and the size of the cluster.
fn status(lifecycle: &Lifecycle) -> String {
    match lifecycle.cluster() {
        Ok(c) => format!(
            "{} of {} nodes",
            c.node.own(),
            c.node.peer_table().entries().len()
        ),
        Err(f) => f.to_string(),
    }
}

/// Reports that the daemon is ready.
pub fn ready(lifecycle: &Lifecycle) {
    tell(&[NotifyState::Ready, NotifyState::Status(&status(lifecycle))]);
}

/// Reports the status text whenever it has changed.
pub async fn follow(lifecycle: Arc<Lifecycle>) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let mut told = String::new();
    loop {
        let now = status(&lifecycle);
        if now != told {
            tell(&[NotifyState::Status(&now)]);
            told = now;
        }
        rhythm::sleep(STATUS_EVERY).await;
    }
}

/// Reports that the daemon is about to end.
pub fn stopping() {
    tell(&[NotifyState::Stopping]);
}

/// Notifies the watchdog periodically that the daemon's tasks still run, if the service manager asked for that.
///
/// The unit's short time is for peers, which give a silent node up. A single server has none, and a park loads memory and disk.
pub async fn watchdog(lifecycle: Arc<Lifecycle>) {
    let Some(configured) = sd_notify::watchdog_enabled() else {
        return;
    };
    // Twice as often as required, as sd_watchdog_enabled(3) recommends.
    let mut beat = tokio::time::interval((configured / 2).max(Duration::from_millis(1)));
    let mut in_force = configured;
    loop {
        beat.tick().await;
        let wanted = match lifecycle.cluster() {
            Ok(c) if !c.node.peers().is_empty() && !c.images.is_parking() => configured,
            _ => configured.max(PATIENT),
        };
        if std::mem::replace(&mut in_force, wanted) != wanted {
            let us = wanted.as_micros().try_into().unwrap_or(u32::MAX);
            tell(&[NotifyState::WatchdogUsec(us)]);
        }
        tell(&[NotifyState::Watchdog]);
    }
}

/// Tells the sessions of this machine where they have their `/tmp` and `/dev/shm`.
pub fn set_common_directories(config: &Config) {
    segments::set_wanted(config.common_shm);
    if let Err(e) = sessions::set_common_tmp(config.common_tmp.as_deref()) {
        tracing::error!("cannot change {COMMON_TMP}: {e}");
    }
}

impl Reload {
    /// Reads the configuration again. If it has an error, the error is logged and nothing changes.
    pub fn reload(&self, lifecycle: &Lifecycle) {
        match NotifyState::monotonic_usec_now() {
            Ok(now) => tell(&[NotifyState::Reloading, now]),
            Err(e) => tracing::warn!("no clock: {e}"),
        }
        let result = self.apply(lifecycle);
        lifecycle.audit().record(Event::Reloaded {
            outcome: result.clone().err().unwrap_or_else(|| DONE.to_owned()),
        });
        match result {
            Ok(()) => tracing::info!("configuration read again"),
            Err(e) => tracing::error!("the new configuration is not used: {e}"),
        }
        ready(lifecycle);
    }

    fn apply(&self, lifecycle: &Lifecycle) -> Result<(), String> {
        let new = Config::load(&self.path).map_err(|e| in_full(&e))?;
        (self.set_log)(&new.log)?;
        lifecycle.set_policy(new.guests.clone());
        features::switch_off(&new.switched_off);
        set_common_directories(&new);
        for key in lifecycle.config().fixed_changes(&new) {
            tracing::warn!("the new value of {key} needs a restart of ssid");
        }
        Ok(())
    }
}
