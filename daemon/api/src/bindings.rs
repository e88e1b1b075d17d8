// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a user has mounted in a cluster session, and the directories that he may import.

use std::fs::File;
use std::io::{BufReader, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Where a session has a tmpfs with the list of its bindings. So the list is copied and ends with the session.
pub const PLACE: &str = "/run/unum-bindings";
/// The list, in JSON.
pub const LIST: &str = "run/unum-bindings/list";

/// Longest list.
pub const MAX_LIST_BYTES: u64 = 32 << 10;

/// A mount on a directory of a user.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Binding {
    /// Who has made it.
    pub uid: u32,
    /// Its place, without symbolic links.
    pub target: PathBuf,
    /// What it shows.
    pub source: Source,
    /// Tells it from other mounts of this node that are renamed to its place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mark: Vec<u64>,
}

/// What a binding shows.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// One directory, or the union of several, of which the first wins.
    Directories(Vec<Layer>),
    /// The export of a node.
    Import(u32, String),
    /// A directory of the node on which `ssictl cpu` was started.
    Lent,
}

/// A directory that is bound.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Layer {
    /// Without symbolic links.
    pub path: PathBuf,
    /// Equal on all nodes that have the same directory. One of a local disk has none, unless it is installed software.
    pub identity: Option<String>,
}

impl Binding {
    /// A directory of it that no other node has.
    pub fn local_part(&self) -> Option<&Path> {
        match &self.source {
            Source::Directories(all) => all
                .iter()
                .find(|layer| layer.identity.is_none())
                .map(|layer| &*layer.path),
            Source::Import(..) => None,
            Source::Lent => Some(&self.target),
        }
    }
}

/// The bindings of the process with this root directory, oldest first.
pub fn below(root: &Path) -> Vec<Binding> {
    let file = File::options()
        .read(true)
        .custom_flags(nix::libc::O_NONBLOCK | nix::libc::O_NOFOLLOW)
        .open(root.join(LIST));
    let file = file.ok().filter(|file| {
        file.metadata()
            .is_ok_and(|found| found.is_file() && found.uid() == 0)
    });
    file.and_then(|file| serde_json::from_reader(BufReader::new(file.take(MAX_LIST_BYTES))).ok())
        .unwrap_or_default()
}

/// Where a directory goes in a union.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub enum Order {
    /// There is no union.
    Replace,
    /// Its files win.
    Before,
    /// Those that are there win.
    After,
}

/// The argument of `ssi-session --change`. The last path is the target.
#[derive(Debug, Deserialize, Serialize)]
pub enum Change {
    /// Binds a directory.
    Bind(PathBuf, Order, PathBuf),
    /// Mounts the export of a node.
    Import(u32, String, PathBuf),
    /// Mounts the connection of FUSE that has this descriptor.
    Lend(i32, PathBuf),
    /// Removes a binding, or one directory from it.
    Unbind(Option<PathBuf>, PathBuf),
    /// For root: makes the bindings of a guest with this UID, GID and groups.
    Repeat(u32, u32, Vec<u32>, Vec<Binding>),
}

/// A directory that users may import.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Export {
    /// The node that has it.
    pub node: u32,
    /// The IP address of that.
    pub address: String,
    /// The directory.
    pub path: String,
    /// Whether nobody may write.
    pub read_only: bool,
}

/// Reply of `Exports`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ExportsReply {
    /// Those of all nodes.
    pub exports: Vec<Export>,
}

/// Parameters of `SetExport`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SetExportParameters {
    /// Number or name.
    pub node: String,
    /// The directory.
    pub path: String,
    /// [`Export::read_only`], or nothing to end the export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
}
