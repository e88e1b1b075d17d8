// SPDX-License-Identifier: MIT OR Apache-2.0

//! The directories that users may import. The NFS server of their node exports them to the members.

use std::fmt::Write;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use tokio::sync::Mutex;
use twox_hash::XxHash3_128;
use unum_api::bindings::Export;
use unum_api::failure::Failure;
use unum_state::State;
use unum_state::reach::Reach;

use super::{bad, stored};
use crate::base::{command, files};
use crate::process::{mounts, proc};
use crate::this_node::{ThisNode, blocking};
use crate::transport::messages::Request;
use crate::transport::messages::access::SetExport;

const NAME: &str = "unum/access/exports";
const FILE: &str = "/etc/exports.d/unum.exports";
const MAX_EXPORTS: usize = 256;
const DONE_IN: Duration = Duration::from_secs(50);

static WRITING: Mutex<()> = Mutex::const_new(());

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Entry {
    node: u16,
    /// The epoch of its join. A later node may get its number.
    joined: u64,
    path: String,
    read_only: bool,
    /// Whether the site's own exports have it. A second line would change what their clients see.
    is_of_site: bool,
}

impl Entry {
    fn address(&self, state: &State) -> Option<String> {
        let member = state.nodes.get(&NodeId::new(self.node)?)?;
        (member.epoch == self.joined).then(|| member.addr.ip().to_string())
    }

    /// For exports(5).
    pub(super) fn line(&self, clients: &[String]) -> String {
        let plain = |b: u8| {
            if b.is_ascii_alphanumeric() || b"/._-".contains(&b) {
                char::from(b).into()
            } else {
                format!("\\{b:03o}")
            }
        };
        let mut line = String::from_iter(self.path.bytes().map(plain));
        let (mode, id) = (
            if self.read_only { "ro" } else { "rw" },
            XxHash3_128::oneshot(self.path.as_bytes()),
        );
        for client in clients {
            let _ = write!(
                line,
                " {client}({mode},sync,secure,root_squash,no_subtree_check,fsid={id:032x})"
            );
        }
        line + "\n"
    }
}

pub(crate) fn all(state: &State) -> Result<Vec<Export>, Failure> {
    let export = |e: Entry| {
        Some(Export {
            node: e.node.into(),
            address: e.address(state)?,
            path: e.path,
            read_only: e.read_only,
        })
    };
    Ok(stored::read(state, NAME)?
        .into_iter()
        .filter_map(export)
        .collect())
}

/// The directories in a file like exports(5).
fn listed(file: &str) -> Vec<PathBuf> {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.lines()
        .filter_map(|line| {
            Some(proc::path(&mounts::unescaped(
                line.split_whitespace().next()?.as_bytes(),
            )))
        })
        .collect()
}

/// Returns [`Entry::is_of_site`]. Blocks.
fn examine(path: &Path) -> Result<bool, Failure> {
    if !path.is_dir()
        || path
            .canonicalize()
            .ok()
            .is_none_or(|real| real.as_os_str() != path.as_os_str())
    {
        return Err(bad(format!(
            "{} is no directory on that node, or leads through a symbolic link",
            path.display()
        )));
    }
    if fs::read_to_string("/proc/fs/nfsd/threads")
        .ok()
        .is_none_or(|threads| threads.trim() == "0")
    {
        return Err(Failure::declined(
            "no-nfs-server",
            "that node runs no NFS server: run `apt install nfs-kernel-server` and `systemctl start nfs-server` there",
        ));
    }
    let own = listed(FILE);
    if listed("/var/lib/nfs/etab")
        .iter()
        .any(|export| path.starts_with(export) && !own.contains(export))
    {
        return Ok(true);
    }
    // The server follows symbolic links each time that it reads its exports.
    let is_fixed = |path: &Path| {
        let (own, above) = (path.metadata().ok()?, path.join("..").metadata().ok()?);
        Some(
            above.uid() == 0
                && (above.mode() & 0o22 == 0
                    || above.mode() & libc::S_ISVTX != 0 && own.uid() == 0),
        )
    };
    match path.ancestors().find(|path| is_fixed(path) != Some(true)) {
        Some(loose) => Err(bad(format!(
            "a user could replace {}: export a directory above it",
            loose.display()
        ))),
        None => Ok(false),
    }
}

pub(crate) async fn set(node: &ThisNode, on: NodeId, ask: SetExport) -> Result<(), Failure> {
    // The export of a node that is down can be ended, too.
    if let Some(peer) = node
        .peer(on)
        .filter(|_| ask.read_only.is_some() || node.is_up(on))
    {
        return peer
            .ask_once(Request::SetExport(ask), DONE_IN)
            .await
            .map(drop);
    }
    let path = PathBuf::from(&ask.path);
    let is_of_site = ask.read_only.is_some() && blocking(move || examine(&path)).await??;
    stored::change(node.membership()?, NAME, |state, all: &mut Vec<Entry>| {
        all.retain(|e| e.address(state).is_some());
        let (before, joined) = (
            all.len(),
            state.nodes.get(&on).map_or(0, |member| member.epoch),
        );
        all.retain(|e| (e.node, &e.path) != (on.get(), &ask.path));
        match ask.read_only {
            Some(_) if all.len() >= MAX_EXPORTS => {
                return Err(bad(format!("there are {MAX_EXPORTS} exports already")));
            }
            Some(read_only) => all.push(Entry {
                node: on.get(),
                joined,
                path: ask.path.clone(),
                read_only,
                is_of_site,
            }),
            None if all.len() == before => {
                return Err(Failure::declined(
                    "not-exported",
                    format!("{on}:{} is not exported", ask.path),
                ));
            }
            None => {}
        }
        Ok(())
    })
    .await?;
    let _turn = WRITING.lock().await;
    write(wanted(node.own(), &*node.membership()?.read().await?)?).await
}

fn wanted(own: NodeId, state: &State) -> Result<String, Failure> {
    let reach = state.reach(own).unwrap_or(Reach::Main);
    let members = state
        .servers()
        .filter(|one| *one.0 == own || !state.is_quarantined(*one.0));
    let line = |e: &Entry| {
        e.line(&Vec::from_iter(
            members
                .clone()
                .map(|one| reach.finds(*one.0, one.1.addr).ip().to_string()),
        ))
    };
    let all: Vec<Entry> = stored::read(state, NAME)?;
    Ok(all
        .iter()
        .filter(|e| e.node == own.get() && !e.is_of_site && e.address(state).is_some())
        .map(line)
        .collect())
}

/// Gives the NFS server these lines.
pub(crate) async fn write(text: String) -> Result<(), Failure> {
    let apply = move || {
        if fs::read_to_string(FILE).unwrap_or_default() == text {
            return Ok(());
        }
        if text.is_empty() {
            files::remove(Path::new(FILE))?;
        } else {
            // Half a line would export to everybody.
            let next = format!("{FILE}.new");
            fs::create_dir_all("/etc/exports.d")?;
            fs::write(&next, text)?;
            fs::rename(next, FILE)?;
        }
        command::output(["30", "/usr/sbin/exportfs", "-r"]).map(drop)
    };
    blocking(apply)
        .await?
        .map_err(|e| Failure::Unavailable(format!("cannot change {FILE}: {e}")))
}

/// Follows the members.
pub(crate) async fn tend(node: Arc<ThisNode>) {
    let Ok(membership) = node.membership() else {
        return;
    };
    // An old state would take exports from their clients.
    while Path::new(FILE).exists() && membership.read().await.is_err() {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let (mut states, mut written) = (membership.watch(), None);
    loop {
        let turn = WRITING.lock().await;
        let text = wanted(node.own(), &states.borrow_and_update());
        if let Some(text) = text.ok().filter(|text| Some(text) != written.as_ref()) {
            written = Some(text.clone());
            write(text).await.unwrap_or_else(|f| tracing::error!("{f}"));
        }
        drop(turn);
        if states.changed().await.is_err() {
            return;
        }
    }
}
