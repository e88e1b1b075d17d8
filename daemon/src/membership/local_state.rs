// SPDX-License-Identifier: MIT OR Apache-2.0

//! What this machine stores about its membership: which node it is, its credentials, and the replicated state. A
//! machine without these files is in no cluster.

mod conversion;
mod jobs;
mod machine;
mod set_aside;
mod threads;
mod tunnel;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_api::failure::in_full;
use unum_state::node::Node;
use unum_state::{Unique, json};

use crate::pki::Credentials;
use conversion::FORMAT1_NODE;
pub use jobs::{LastMove, StoredJobs};
pub use machine::Machine;
pub use threads::Threads;
pub(crate) use tunnel::Tunnel;

/// Identity of the node. A machine that has this file is a node of a cluster.
const LOCAL_NODE: &str = "node.json";
/// An attempt to join that may have succeeded.
const JOIN_ATTEMPT: &str = "join.json";
/// Certificates of the cluster's CAs.
const CA: &str = "ca.pem";
/// Private key and certificate of the node.
const NODE: &str = "node.pem";
/// The key that decrypts the CA's private key.
const SEAL: &str = "seal.key";
/// Directory of the replicated state.
const RAFT_DIR: &str = "agreed";
/// Processes of this node that do without it.
const DETACHED: &str = "detached.json";
/// During which boot this node was drained, if only until the next one.
const DRAINED: &str = "drained.json";
/// The machine that wrote the other files. Without this file, they belong to the machine on which they are.
const MACHINE: &str = "machine.json";

/// The directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read, written or removed.
    #[error("cannot {verb} {path}")]
    File {
        /// The operation that failed.
        verb: &'static str,
        /// Its path.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The content of a file is not valid.
    #[error("{path} is damaged: see \"A node does not start\" in repair.md")]
    Damaged {
        /// Its path.
        path: PathBuf,
        /// What is wrong.
        source: serde_json::Error,
    },
    /// The replicated state cannot be converted.
    #[error(transparent)]
    Raft(#[from] unum_raft::Error),
    /// So many directories were set aside that another one might fill the disk.
    #[error("too much state was set aside: delete those of {0} that nobody needs")]
    TooManySetAside(PathBuf),
}

impl Error {
    /// Whether the files do not have the right content. Otherwise they may be right, but could not be used.
    fn is_about_content(&self) -> bool {
        use unum_raft::{Error as Raft, disk};
        match self {
            Error::File { source, .. } => source.kind() == ErrorKind::NotFound,
            Error::Raft(Raft::Disk(e)) => matches!(
                e,
                disk::Error::Damaged { .. }
                    | disk::Error::Newer { .. }
                    | disk::Error::Missing { .. }
                    | disk::Error::Foreign { .. }
            ),
            Error::Damaged { .. } | Error::Raft(Raft::Gap { .. }) => true,
            Error::Raft(_) | Error::TooManySetAside(_) => false,
        }
    }
}

fn failed(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::File { verb, path, source }
}

/// The identity of this machine as a node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalNode {
    /// Identifier of the cluster.
    pub cluster: Unique,
    /// Number of the node.
    #[serde(with = "json::node")]
    pub node: NodeId,
    /// The epoch that began when it joined.
    pub since: u64,
    /// Name of the node.
    pub name: String,
    /// Address of the node's daemon.
    pub addr: SocketAddr,
    /// The other nodes. They are used until the replicated state is available.
    pub others: Vec<Other>,
}

/// Another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Other {
    /// Its number.
    #[serde(with = "json::node")]
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Address of its daemon.
    pub addr: SocketAddr,
}

impl LocalNode {
    /// This node as an entry of the peer table.
    pub fn own(&self) -> Node {
        Node {
            id: self.node,
            name: self.name.clone(),
            addr: self.addr,
        }
    }
}

impl From<Other> for Node {
    fn from(other: Other) -> Self {
        Self {
            id: other.node,
            name: other.name,
            addr: other.addr,
        }
    }
}

/// A process of this node that does without it, and may outlive it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detached {
    /// Its number, which no other process may get.
    pub pid: u32,
    /// The node that ran it when this was written.
    #[serde(with = "json::node")]
    pub host: NodeId,
    /// Its name.
    pub comm: String,
    /// The user of its family, if that was detached because it is untied, and not by a drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untied_of: Option<u32>,
}

/// What is needed to repeat an attempt to join, which may have succeeded although no answer came.
#[derive(Clone, Serialize, Deserialize)]
pub struct JoinAttempt {
    /// Hash of the CA certificate of the cluster.
    pub ca_hash: String,
    /// The private key of this machine, PEM.
    pub key: String,
    /// The certificate signing request for that key, DER.
    #[serde(with = "unum_api::json::base64")]
    pub request: Vec<u8>,
}

impl std::fmt::Debug for JoinAttempt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinAttempt")
            .field("ca_hash", &self.ca_hash)
            .finish_non_exhaustive()
    }
}

/// What the directory says about this machine.
#[derive(Debug)]
pub enum Content {
    /// It is in no cluster.
    Nothing,
    /// It is this node.
    Node(LocalNode, Credentials),
    /// There is state of a node, but this machine cannot be that node. The text says why.
    Unusable(String),
}

/// The directory that holds these files.
#[derive(Clone, Debug)]
pub struct Store {
    dir: PathBuf,
    /// This machine.
    machine: Machine,
    /// Paths that may be in the directory, but have nothing to do with the state of a node.
    others: Vec<PathBuf>,
}

impl Store {
    /// The files in `dir`, which need not exist.
    pub fn at(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            machine: Machine::this(),
            others: Vec::new(),
        }
    }

    /// Opens `dir`, and creates it if necessary.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn open(dir: &Path) -> Result<Self, Error> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(failed("make", dir))?;
        Ok(Self::at(dir))
    }

    /// The same files in a directory that may also have `others`, such as the audit log.
    #[must_use]
    pub fn beside(self, others: &[&Path]) -> Self {
        let others = others.iter().map(|path| (*path).to_owned()).collect();
        Self { others, ..self }
    }

    /// What the directory says about this machine. Files of an earlier release are read, but not converted.
    ///
    /// # Errors
    /// When files cannot be read.
    pub fn content(&self) -> Result<Content, Error> {
        let found = match self.has_format1() {
            true => self.preview(),
            false => self.load(),
        };
        let dir = self.dir.display();
        Ok(match found {
            Ok(Some((local_node, _))) if self.is_of_another_machine()? => {
                Content::Unusable(format!(
                    "the state in {dir} was written by {} on another machine. If this machine is a copy of that one, \
                     run `ssictl node join` to make it a node of its own. If it is the same machine with another \
                     mainboard, run `rm {dir}/{MACHINE}`, and restart ssid",
                    local_node.node
                ))
            }
            Ok(Some((local_node, credentials))) => Content::Node(local_node, credentials),
            Ok(None) => {
                let files = self.state_files()?;
                let names = files.iter().filter_map(|path| path.file_name());
                let names: Vec<_> = names.map(|name| name.to_string_lossy()).collect();
                match names.is_empty() {
                    true => Content::Nothing,
                    false => Content::Unusable(format!(
                        "{dir} has no {LOCAL_NODE} that says which node this machine is, but it has {}",
                        names.join(", ")
                    )),
                }
            }
            Err(e) if e.is_about_content() => Content::Unusable(in_full(&e)),
            Err(e) => return Err(e),
        })
    }

    /// Like [`Store::content`], but first converts the files of an earlier release. If this machine is a node, its files
    /// belong to this machine from now on.
    ///
    /// # Errors
    /// When files cannot be read or written.
    pub fn open_state(&self) -> Result<Content, Error> {
        match self.convert() {
            Ok(None) => {}
            Ok(Some(path)) => tracing::warn!(
                "the files of an earlier release were converted; delete {} when you will not go back to that release",
                path.display()
            ),
            // It is in the content.
            Err(e) if e.is_about_content() => {}
            Err(e) => return Err(e),
        }
        let content = self.content()?;
        if matches!(content, Content::Node(..)) {
            self.save_machine()?;
        }
        Ok(content)
    }

    /// Whether the files were written on another machine. If that cannot be known, they were not.
    fn is_of_another_machine(&self) -> Result<bool, Error> {
        match self.parse::<Machine>(MACHINE) {
            Ok(stored) => Ok(stored.is_some_and(|stored| stored.differs(&self.machine))),
            Err(Error::Damaged { .. }) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// Stores that the files belong to this machine.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_machine(&self) -> Result<(), Error> {
        match self.parse::<Machine>(MACHINE) {
            Ok(Some(stored)) if stored == self.machine => Ok(()),
            _ => self.write_json(MACHINE, &self.machine),
        }
    }

    /// Directory of the replicated state.
    pub fn raft_dir(&self) -> PathBuf {
        self.dir.join(RAFT_DIR)
    }

    /// Path of the key that decrypts the CA's private key.
    pub fn seal(&self) -> PathBuf {
        self.dir.join(SEAL)
    }

    fn read(&self, name: &str) -> Result<Option<String>, Error> {
        let path = self.dir.join(name);
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(failed("read", &path)(e)),
        }
    }

    fn parse<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Error> {
        let Some(text) = self.read(name)? else {
            return Ok(None);
        };
        let damaged = |source| Error::Damaged {
            path: self.dir.join(name),
            source,
        };
        serde_json::from_str(&text).map(Some).map_err(damaged)
    }

    /// Replaces a file atomically and durably.
    fn write(&self, name: &str, text: &[u8]) -> Result<(), Error> {
        let (path, next) = (self.dir.join(name), self.dir.join(format!("{name}.new")));
        let write = || {
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&next)?;
            file.write_all(text)?;
            file.sync_all()?;
            fs::rename(&next, &path)?;
            File::open(&self.dir)?.sync_all()
        };
        write().map_err(failed("write", &path))
    }

    fn write_json<T: Serialize>(&self, name: &str, value: &T) -> Result<(), Error> {
        let damaged = |source| Error::Damaged {
            path: self.dir.join(name),
            source,
        };
        let text = serde_json::to_vec_pretty(value).map_err(damaged)?;
        self.write(name, &text)
    }

    /// The identity and the credentials of this machine; `None` if it is in no cluster.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn load(&self) -> Result<Option<(LocalNode, Credentials)>, Error> {
        let Some(local_node) = self.parse(LOCAL_NODE)? else {
            return Ok(None);
        };
        Ok(Some((local_node, self.credentials()?)))
    }

    fn credentials(&self) -> Result<Credentials, Error> {
        let all = |name| {
            let missing = || failed("read", &self.dir.join(name))(ErrorKind::NotFound.into());
            self.read(name)?.ok_or_else(missing)
        };
        let (ca, node) = (all(CA)?, all(NODE)?);
        Ok(Credentials { ca, node })
    }

    /// Stores the credentials of this node.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_credentials(&self, credentials: &Credentials) -> Result<(), Error> {
        self.write(CA, credentials.ca.as_bytes())?;
        self.write(NODE, credentials.node.as_bytes())
    }

    /// Makes this machine a node from now on. Its credentials must have been stored before.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save(&self, local_node: &LocalNode) -> Result<(), Error> {
        self.write_json(LOCAL_NODE, local_node)?;
        self.remove(JOIN_ATTEMPT)
    }

    /// The last attempt of this machine to join, which may have succeeded. An attempt that a machine made before it was
    /// cloned must not be repeated: all clones would become the same node.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn last_join_attempt(&self) -> Result<Option<JoinAttempt>, Error> {
        match self.is_of_another_machine()? {
            true => Ok(None),
            false => self.parse(JOIN_ATTEMPT),
        }
    }

    /// Stores an attempt to join. Must be called before the attempt is made.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_join_attempt(&self, attempt: &JoinAttempt) -> Result<(), Error> {
        // An earlier attempt, perhaps of another machine, must not look as if this machine had made it.
        self.remove(JOIN_ATTEMPT)?;
        self.save_machine()?;
        self.write_json(JOIN_ATTEMPT, attempt)
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.dir.join(name);
        let removed = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        match removed {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(failed("remove", &path)(e)),
            _ => Ok(()),
        }
    }

    /// The processes of this node that do without it.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn detached(&self) -> Result<Vec<Detached>, Error> {
        Ok(self.parse(DETACHED)?.unwrap_or_default())
    }

    /// Sets the file with these processes aside, because it is damaged, and that with their threads, which a repair needs too.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn set_detached_aside(&self) -> Result<(), Error> {
        let paths = [threads::THREADS, DETACHED].map(|name| self.dir.join(name));
        for path in paths.iter().filter(|path| path.exists()) {
            fs::rename(path, path.with_extension("json.damaged"))
                .map_err(failed("rename", path))?;
        }
        Ok(())
    }

    /// Stores which processes of this node do without it.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_detached(&self, processes: &[Detached]) -> Result<(), Error> {
        match processes.is_empty() {
            true => self.remove(DETACHED),
            false => self.write_json(DETACHED, &processes),
        }
    }

    /// During which boot this node was drained until the next one.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn drained(&self) -> Result<Option<String>, Error> {
        self.parse(DRAINED)
    }

    /// Stores during which boot this node is drained until the next one.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_drained(&self, boot: &str) -> Result<(), Error> {
        self.write_json(DRAINED, &boot)
    }

    /// Forgets that this node was drained until its next boot.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn remove_drained(&self) -> Result<(), Error> {
        self.remove(DRAINED)
    }

    /// Stores the key that decrypts the CA's private key.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save_seal(&self, key: &[u8]) -> Result<(), Error> {
        self.write(SEAL, key)
    }

    /// Deletes the key that decrypts the CA's private key.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn remove_seal(&self) -> Result<(), Error> {
        self.remove(SEAL)
    }

    /// Deletes all that makes this machine a node. Deletes as much as possible, and returns the first error. This is only
    /// for a node that the cluster has removed, or that never worked. Everything else is [set aside](Store::set_aside).
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn clear(&self) -> Result<(), Error> {
        let all = [
            LOCAL_NODE,
            FORMAT1_NODE,
            SEAL,
            NODE,
            CA,
            DETACHED,
            threads::THREADS,
            jobs::JOBS,
            tunnel::TUNNEL,
            DRAINED,
            RAFT_DIR,
        ]
        .map(|name| self.remove(name));
        all.into_iter().collect()
    }
}

#[cfg(test)]
mod tests;
