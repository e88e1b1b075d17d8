// SPDX-License-Identifier: MIT OR Apache-2.0

//! What this node tells a check about its machine.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use unum_api::failure::Failure;

use crate::base::command;
use crate::load::outlook;
use crate::migration::layout::Layout;
use crate::migration::plan::paths;
use crate::migration::shared_mounts;
use crate::ports::servers::Ports;
use crate::sys::FileUser;
use crate::this_node::{ASK_IN, ThisNode, blocking};
use crate::transport::messages::check::{Inspect, Inspected, MessagePort};
use crate::transport::messages::plan::Needs;
use crate::transport::messages::{MAX_MESSAGE_BYTES, Mount};
use crate::worker::Worker;

/// TCP tries three times in this time.
const CONNECT_IN: Duration = Duration::from_secs(5);

/// Held by the thread that looks at mounts, so that a dead file server blocks only one.
static MOUNTS: Mutex<()> = Mutex::const_new(());

pub(crate) async fn inspect(
    node: &ThisNode,
    ports: &Ports,
    asked: Inspect,
) -> Result<Inspected, Failure> {
    if asked.only_outlook {
        return Ok(Inspected {
            outlook: Some(outlook::own()),
            ..Inspected::default()
        });
    }
    let mut found = Inspected {
        kernel: Some(node.kernel().await?.into()),
        ..Inspected::default()
    };
    if asked.host_keys {
        found.host_keys = node.membership()?.host_keys().await?;
    }
    if asked.setup {
        found.packages = blocking(packages).await?;
        found.message_port = message_port(node, ports).await;
    }
    if asked.setup || !asked.mounts.is_empty() {
        match timeout(ASK_IN, mounts(asked.mounts)).await {
            Ok(both) => (found.mounts, found.mounted) = both?,
            Err(_) => found.mounts_hang = true,
        }
    }
    Ok(found)
}

/// The mounts of this node, and the answer that a move would get for each of `theirs`.
async fn mounts(theirs: Vec<Mount>) -> Result<(Vec<Mount>, Vec<bool>), Failure> {
    let turn = MOUNTS.lock().await;
    blocking(move || {
        let _turn = turn;
        let root = Worker::new(FileUser::without_groups(0));
        let served = paths::answer(&root, &Layout::default(), &Needs::default(), &theirs)?.served;
        let found = shared_mounts::are_here(&theirs).into_iter().zip(served);
        Ok((
            shared_mounts::all(),
            found.map(|(mounted, served)| mounted || served).collect(),
        ))
    })
    .await?
}

/// As many installed packages as fit into half a message, which are over ten thousand. Blocks.
fn packages() -> String {
    let format = "--showformat=${db:Status-Status} ${binary:Package} ${Version}\n";
    let listed = command::output(["20", "dpkg-query", "--show", format]).unwrap_or_default();
    let mut room = MAX_MESSAGE_BYTES / 2;
    String::from_utf8_lossy(&listed)
        .split_inclusive('\n')
        .filter_map(|line| line.strip_prefix("installed "))
        .map_while(|line| {
            room = room.checked_sub(line.len())?;
            Some(line)
        })
        .collect()
}

/// Tries the port on all nodes. It starts no message server.
async fn message_port(node: &ThisNode, ports: &Ports) -> Option<MessagePort> {
    let (port, runs) = ports.installed()?;
    let tries = node
        .peer_table()
        .entries()
        .into_iter()
        .filter(|e| !e.peer.as_ref().is_some_and(|peer| peer.is_edge))
        .map(|e| async move {
            let connected = timeout(CONNECT_IN, TcpStream::connect((e.node.addr.ip(), port))).await;
            (
                e.node.id.get().into(),
                connected.map(|c| c.map(drop).map_err(|e| e.kind())),
            )
        });
    let mut found = MessagePort {
        port: port.into(),
        runs,
        ..MessagePort::default()
    };
    for (node, connected) in join_all(tries).await {
        match connected {
            Ok(Ok(())) => found.accepting.push(node),
            Ok(Err(ErrorKind::ConnectionRefused)) => found.refusing.push(node),
            _ => {}
        }
    }
    Some(found)
}
