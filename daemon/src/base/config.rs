// SPDX-License-Identifier: MIT OR Apache-2.0

//! The configuration file, `/etc/ssid/ssid.toml`. Every key has a default. The default file may be missing; then all
//! keys have their defaults. The members of the cluster are not configured here: they are in the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use unum_api::DEFAULT_SOCKET;
use unum_api::features::Feature;
use unum_api::session::COMMON_DIRECTORIES;

use crate::base::address_pool::AddressPool;
use crate::base::guest_policy::{self, Policy};
use crate::base::record_list;
use crate::base::release::OwnRelease;
use crate::base::ssh;

/// Default path of the configuration file.
pub const DEFAULT_PATH: &str = "/etc/ssid/ssid.toml";
/// Default log filter. openraft logs its work in detail, and a warning for every node that does not answer, so only its
/// errors are shown.
pub const DEFAULT_LOG: &str = "info,openraft=error";
/// Default directory for data that must survive a restart of the daemon.
pub const DEFAULT_STATE: &str = "/var/lib/ssid";
/// Default address for monitoring over HTTP.
pub const DEFAULT_METRICS: &str = "127.0.0.1:7401";
/// Where systemd looks for the drop-ins of administrators.
const UNITS: &str = "/etc/systemd";
/// Default TCP port of the daemons.
pub const DEFAULT_PORT: u16 = 7400;
/// Default TCP port for the message servers of other nodes.
const DEFAULT_PORTS_NODES: u16 = 7402;
/// Default TCP port of the message server on the loopback address. Only root can use numbers below 1024, so no user can
/// pretend to be the server.
const DEFAULT_PORTS_PROGRAMS: u16 = 340;
/// Shortest lifetime of a certificate.
const MIN_CERTIFICATE_S: u64 = 60;
/// Longest lifetime of a certificate.
const MAX_CERTIFICATE_S: u64 = 366 * 24 * 3600;
/// Lowest value of `peer_dead_after_s`.
const MIN_DEAD_AFTER_S: u64 = 3;
/// Highest value of `peer_dead_after_s`.
pub const MAX_DEAD_AFTER_S: u64 = 3600;

/// Highest value of `finish_upgrade_after_s`.
const MAX_FINISH_UPGRADE_S: u64 = 30 * 24 * 3600;

/// The reason why a configuration was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read {path}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// The file is not valid TOML, or has an unknown key or a value of the wrong type.
    #[error("cannot understand {path}")]
    Parse {
        /// Path of the file.
        path: PathBuf,
        /// Position and reason.
        source: Box<toml::de::Error>,
    },
    /// A value is invalid or contradicts another one.
    #[error("{path}: {what}")]
    Value {
        /// Path of the file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
struct File {
    state: PathBuf,
    port: u16,
    peer_dead_after_s: u64,
    certificate_life_s: u64,
    finish_upgrade_after_s: u64,
    socket: PathBuf,
    log: String,
    audit: PathBuf,
    metrics: String,
    features: BTreeMap<Feature, bool>,
    files: Files,
    guests: Guests,
    checkpoints: Checkpoints,
    store: StoreSettings,
    addresses: Vec<String>,
    ports: Ports,
    common_tmp: Option<PathBuf>,
    common_shm: bool,
    drain_when_failing: bool,
    plain_links: bool,
}

/// The table `checkpoints`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
pub struct Checkpoints {
    /// The store. In the file, a relative path begins at the state directory.
    pub directory: PathBuf,
    /// What the images of one user may take; half of the disk if this is missing.
    pub quota_mib: Option<u64>,
    /// For how long a program must have run on from the image of a park, until that is deleted.
    pub keep_resumed_s: u64,
    /// Whether each shutdown parks the programs that the machine still runs.
    pub park_at_shutdown: bool,
    /// Whether a park keeps ssh logins.
    pub keep_logins: bool,
    /// The services of the machine that a park keeps, although the boot would start them anew.
    pub keep_services: Vec<String>,
    /// The services that must not see the programs end that they have started for people.
    pub spawners: Vec<String>,
}

impl Default for Checkpoints {
    fn default() -> Self {
        Self {
            directory: "images".into(),
            quota_mib: None,
            keep_resumed_s: 24 * 3600,
            park_at_shutdown: true,
            keep_logins: true,
            keep_services: Vec::new(),
            spawners: vec!["jupyterhub".to_owned()],
        }
    }
}

/// The table `store`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
pub struct StoreSettings {
    /// It is not in the state directory, which a purge deletes.
    pub directory: PathBuf,
    /// What the files of one user may take.
    pub quota_mib: u64,
    /// What the files may take that this node has only read.
    pub cache_mib: u64,
}

impl Default for StoreSettings {
    fn default() -> Self {
        Self {
            directory: "/var/lib/unum-store".into(),
            quota_mib: 100 << 10,
            cache_mib: 10 << 10,
        }
    }
}

impl Default for File {
    fn default() -> Self {
        Self {
            state: DEFAULT_STATE.into(),
            port: DEFAULT_PORT,
            peer_dead_after_s: 5,
            certificate_life_s: 7 * 24 * 3600,
            finish_upgrade_after_s: 3600,
            socket: DEFAULT_SOCKET.into(),
            log: DEFAULT_LOG.to_owned(),
            audit: unum_api::audit::DEFAULT_DIR.into(),
            metrics: DEFAULT_METRICS.to_owned(),
            features: BTreeMap::new(),
            files: Files::default(),
            guests: Guests::default(),
            addresses: Vec::new(),
            ports: Ports::default(),
            common_tmp: None,
            common_shm: false,
            checkpoints: Checkpoints::default(),
            store: StoreSettings::default(),
            drain_when_failing: false,
            plain_links: false,
        }
    }
}

/// The TCP ports of the message server, through which programs talk by name.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
pub struct Ports {
    /// For the message servers of other nodes.
    pub nodes: u16,
    /// For the programs of this node, on the loopback address.
    pub programs: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Self {
            nodes: DEFAULT_PORTS_NODES,
            programs: DEFAULT_PORTS_PROGRAMS,
        }
    }
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
struct Guests {
    host: bool,
    root: bool,
    uids: Option<Vec<String>>,
    sudo_groups: Vec<String>,
}

impl Default for Guests {
    fn default() -> Self {
        let Policy {
            host,
            root,
            sudo_groups,
            ..
        } = Policy::default();
        let uids = None;
        Self {
            host,
            root,
            uids,
            sudo_groups,
        }
    }
}

impl Guests {
    fn policy(self, addresses: AddressPool) -> Result<Policy, String> {
        let uids = match self.uids {
            None => Vec::new(),
            Some(list) if list.is_empty() => {
                return Err("guests: uids is empty: leave it out, or say host = false".to_owned());
            }
            Some(list) => {
                let ranges = list.iter().map(|text| guest_policy::range(text));
                ranges
                    .collect::<Result<_, _>>()
                    .map_err(|e| format!("guests: {e}"))?
            }
        };
        Ok(Policy {
            host: self.host,
            root: self.root,
            sudo_groups: self.sudo_groups,
            uids,
            addresses,
        })
    }
}

/// The configuration of the daemon.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for data that must survive a restart: the identity of the node, its keys, and the replicated state.
    pub state: PathBuf,
    /// TCP port for other daemons.
    pub port: u16,
    /// Time without a sign of life after which this node gives up another node.
    pub peer_dead_after: Duration,
    /// Lifetime of the certificates that this node issues.
    pub certificate_life: Duration,
    /// Time for which all nodes must run a new release before the cluster uses what only that release knows. Until
    /// then, each node can go back to the release before.
    pub finish_upgrade_after: Duration,
    /// Path of the socket for tools.
    pub socket: PathBuf,
    /// Filter for the log, in the format of `RUST_LOG`.
    pub log: String,
    /// Directory of the audit log.
    pub audit: PathBuf,
    /// Address for monitoring over HTTP; `None` if it is switched off.
    pub metrics: Option<SocketAddr>,
    /// The features that `[features]` sets to false.
    pub switched_off: BTreeSet<Feature>,
    /// The cluster as files.
    pub files: Files,
    /// Which processes of other nodes this node hosts.
    pub guests: Policy,
    /// TCP ports of the message server.
    pub ports: Ports,
    /// A directory that all nodes share, in which cluster sessions have their `/tmp` and `/var/tmp`.
    pub common_tmp: Option<PathBuf>,
    /// Whether cluster sessions have one `/dev/shm` on all nodes.
    pub common_shm: bool,
    /// Whether this node drains itself when its hardware shows signs of failure.
    pub drain_when_failing: bool,
    /// Where programs are stored.
    pub checkpoints: Checkpoints,
    /// Where files that never change are kept.
    pub store: StoreSettings,
    /// Whether the links between the modules go without TLS. Only possible in builds for measurements.
    pub plain_links: bool,
    /// Directory for the records of the cluster's accounts. The file does not set it.
    pub user_records: PathBuf,
    /// Directory with the configuration of OpenSSH. The file does not set it.
    pub ssh: PathBuf,
    /// Directory with the units of systemd. The file does not set it.
    pub units: PathBuf,
    /// The release as which this daemon acts. The file does not set it.
    pub release: OwnRelease,
    /// Whether this node may watch and reboot the machine. Only the program ssid sets it.
    pub owns_machine: bool,
}

impl Config {
    /// Reads and checks the file at `path`. If the file at the default path is missing, all keys have their defaults.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn load(path: &Path) -> Result<Self, Error> {
        let text = match std::fs::read_to_string(path) {
            Err(e) if e.kind() == ErrorKind::NotFound && path == Path::new(DEFAULT_PATH) => {
                String::new()
            }
            text => text.map_err(|source| Error::Read {
                path: path.to_owned(),
                source,
            })?,
        };
        Self::parse(path, &text)
    }

    /// Parses and checks `text`, the content of the file at `path`.
    ///
    /// # Errors
    /// [`Error::Parse`] and [`Error::Value`].
    pub fn parse(path: &Path, text: &str) -> Result<Self, Error> {
        let file: File = toml::from_str(text).map_err(|e| Error::Parse {
            path: path.to_owned(),
            source: Box::new(e),
        })?;
        Self::check(file).map_err(|what| Error::Value {
            path: path.to_owned(),
            what,
        })
    }

    fn check(file: File) -> Result<Self, String> {
        let within = |key: &str, value: u64, least: u64, most: u64| {
            if (least..=most).contains(&value) {
                Ok(Duration::from_secs(value))
            } else {
                Err(format!("{key} is {value}, not within {least} to {most}"))
            }
        };
        if file.port == 0 {
            return Err("port is 0, which is no port".to_owned());
        }
        let Ports { nodes, programs } = file.ports;
        if nodes == 0 || programs == 0 || nodes == programs {
            return Err(
                "ports: nodes and programs need different TCP ports, from 1 to 65535".to_owned(),
            );
        }
        if file.plain_links && !cfg!(feature = "bench") {
            return Err(
                "plain_links needs a daemon built for measurements (feature `bench`)".to_owned(),
            );
        }
        Ok(Self {
            store: StoreSettings {
                directory: file.state.join(&file.store.directory),
                ..file.store
            },
            checkpoints: Checkpoints {
                directory: file.state.join(&file.checkpoints.directory),
                ..file.checkpoints
            },
            state: file.state,
            port: file.port,
            peer_dead_after: within(
                "peer_dead_after_s",
                file.peer_dead_after_s,
                MIN_DEAD_AFTER_S,
                MAX_DEAD_AFTER_S,
            )?,
            certificate_life: within(
                "certificate_life_s",
                file.certificate_life_s,
                MIN_CERTIFICATE_S,
                MAX_CERTIFICATE_S,
            )?,
            finish_upgrade_after: within(
                "finish_upgrade_after_s",
                file.finish_upgrade_after_s,
                1,
                MAX_FINISH_UPGRADE_S,
            )?,
            socket: file.socket,
            log: file.log,
            audit: file.audit,
            metrics: listen(&file.metrics)?,
            switched_off: file
                .features
                .into_iter()
                .filter_map(|(feature, is_on)| (!is_on).then_some(feature))
                .collect(),
            files: file.files,
            guests: file.guests.policy(AddressPool::parse(&file.addresses)?)?,
            ports: file.ports,
            common_tmp: file.common_tmp.map(absolute).transpose()?,
            common_shm: file.common_shm,
            drain_when_failing: file.drain_when_failing,
            plain_links: file.plain_links,
            user_records: record_list::DIR.into(),
            ssh: ssh::DIR.into(),
            units: UNITS.into(),
            release: OwnRelease::PRESENT,
            owns_machine: false,
        })
    }

    /// The keys that differ in `new` but take effect only after a restart of the daemon.
    pub fn fixed_changes(&self, new: &Config) -> Vec<&'static str> {
        let keys = [
            ("state", self.state != new.state),
            ("port", self.port != new.port),
            (
                "peer_dead_after_s",
                self.peer_dead_after != new.peer_dead_after,
            ),
            (
                "certificate_life_s",
                self.certificate_life != new.certificate_life,
            ),
            (
                "finish_upgrade_after_s",
                self.finish_upgrade_after != new.finish_upgrade_after,
            ),
            ("socket", self.socket != new.socket),
            ("audit", self.audit != new.audit),
            ("metrics", self.metrics != new.metrics),
            (
                "features.ebpf",
                self.switched_off.get(&Feature::Ebpf) != new.switched_off.get(&Feature::Ebpf),
            ),
            ("files", self.files != new.files),
            (
                "checkpoints",
                self.checkpoints != new.checkpoints && self.state == new.state,
            ),
            ("store", self.store != new.store),
            ("ports", self.ports != new.ports),
            (
                "drain_when_failing",
                self.drain_when_failing != new.drain_when_failing,
            ),
            ("plain_links", self.plain_links != new.plain_links),
        ];
        let changed = keys.into_iter().filter(|(_, differs)| *differs);
        changed.map(|(key, _)| key).collect()
    }
}

/// Checks a directory for the temporary files of sessions.
fn absolute(directory: PathBuf) -> Result<PathBuf, String> {
    let hidden = COMMON_DIRECTORIES
        .iter()
        .any(|d| directory.starts_with(d.1));
    if !directory.is_absolute() || hidden {
        let name = directory.display();
        return Err(format!(
            "common_tmp is {name}, and has to be an absolute path outside of /tmp and /var/tmp"
        ));
    }
    Ok(directory)
}

/// The section `[files]`.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(serde::Serialize))]
pub struct Files {
    /// `/ssi` is mounted unless this is false.
    pub mount: Option<bool>,
    /// The address for other machines.
    pub listen: Option<SocketAddr>,
}

/// Parses the address for monitoring: an IP address and a port, or `off`.
fn listen(text: &str) -> Result<Option<SocketAddr>, String> {
    if text == "off" {
        return Ok(None);
    }
    let addr = text.parse().map_err(|_| {
        format!("metrics: {text:?} is neither \"off\" nor an IP address and a port")
    })?;
    Ok(Some(addr))
}

/// Parses an IP address with an optional port. The default is `port`.
pub fn address(text: &str, port: u16) -> Option<SocketAddr> {
    text.parse()
        .ok()
        .or_else(|| Some(SocketAddr::new(text.parse::<IpAddr>().ok()?, port)))
}

#[cfg(test)]
mod tests;
