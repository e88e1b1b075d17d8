// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl site`, and `ssictl run --near`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use clap::Subcommand;
use serde_json::json;
use unum_api::site::{SetGatewayParameters, SitesReply};
use unum_api::store::FilesReply;
use unum_api::volume::VolumesReply;
use unum_api::{Node, mounts};

use crate::fail::Fail;
use crate::out::{Output, Show, print, table};
use crate::{ask, out};

/// `ssictl site`.
#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// List the sites, and measure how far they are
    Ls(Show),
    /// Make this node a gateway for other sites and edge nodes
    Open {
        /// Where they reach its UDP port, which has the number of ssid's TCP port
        #[arg(value_name = "HOST[:PORT]")]
        endpoint: String,
    },
    /// This node is no gateway any more
    Close,
}

pub(crate) fn run(socket: &Path, command: SiteCommand) -> Result<(), Fail> {
    let endpoint = match command {
        SiteCommand::Ls(show) => return list(socket, show.output),
        SiteCommand::Open { endpoint } => Some(endpoint),
        SiteCommand::Close => None,
    };
    ask::order(socket, "SetGateway", &SetGatewayParameters { endpoint })
}

fn list(socket: &Path, output: Output) -> Result<(), Fail> {
    let SitesReply { sites } = ask::once(socket, "Sites", &json!({}))?;
    if output == Output::Json {
        return out::json(&sites);
    }
    let mut rows = table(
        ["SITE", "SERVERS", "GATEWAYS", "EDGES", "ROUND TRIP", "RATE"],
        &[4, 5],
    );
    let nodes = |all: &[u32]| {
        (!all.is_empty())
            .then(|| Vec::from_iter(all.iter().map(|node| format!("n{node}"))).join(","))
    };
    for site in sites {
        let time = site
            .round_trip_us
            .map(|us| format!("{} ms", us.div_ceil(1000)));
        let rate = site
            .bytes_per_s
            .map(|bytes| format!("{}.{} Mbit/s", bytes / 125_000, bytes / 12_500 % 10));
        let cells = [
            Some(site.name),
            nodes(&site.servers),
            nodes(&site.gateways),
            nodes(&site.edges),
            time,
            rate,
        ];
        rows.add_row(cells.map(|cell| cell.unwrap_or_else(|| "-".into())));
    }
    print(&rows)
}

/// The nodes on whose disks a stored file or a path is.
fn holders(socket: &Path, nodes: &[Node], data: &Path) -> Result<Vec<u32>, Fail> {
    if let Some(name) = data.to_str().filter(|name| name.starts_with("sha256:")) {
        let FilesReply { files } = ask::once(socket, "Files", &json!({}))?;
        let found = files.into_iter().find(|file| file.name == name);
        return Ok(found
            .ok_or_else(|| {
                Fail::not_found(
                    "the store has no such file for you",
                    "see `ssictl store ls`",
                )
            })?
            .nodes);
    }
    let path = data
        .canonicalize()
        .map_err(|e| Fail::unreadable(&data.to_string_lossy(), &e))?;
    let all = mounts::own().map_err(|e| Fail::other(&e))?;
    let Some(mount) = all
        .iter()
        .filter(|m| path.starts_with(m.place()))
        .max_by_key(|m| m.path.len())
        .filter(|m| m.is_shared())
    else {
        return Ok(nodes
            .iter()
            .filter(|node| node.state == "self")
            .map(|node| node.id)
            .collect());
    };
    let address = mount
        .options
        .split(',')
        .find_map(|option| option.strip_prefix("addr=")?.parse::<IpAddr>().ok());
    let serving = nodes.iter().filter(|node| {
        node.addr
            .parse()
            .is_ok_and(|addr: SocketAddr| Some(addr.ip()) == address)
    });
    let VolumesReply { volumes } = ask::once(socket, "Volumes", &json!({}))?;
    let of_volume = volumes
        .iter()
        .filter(|volume| Path::new(&volume.mount) == mount.place())
        .filter_map(|volume| volume.server);
    Ok(serving.map(|node| node.id).chain(of_volume).collect())
}

/// One of them that takes programs, this one first.
pub(crate) fn near(socket: &Path, nodes: &[Node], data: &Path) -> Result<u32, Fail> {
    let holders = holders(socket, nodes, data)?;
    let open = nodes.iter().filter(|node| {
        holders.contains(&node.id) && (node.state == "self" || node.state == "up" && !node.cordoned)
    });
    let best = open
        .min_by_key(|node| node.state != "self")
        .map(|node| node.id);
    best.ok_or_else(|| {
        Fail::not_found(
            "no node that takes programs has that data on its disks",
            "name a node with --on",
        )
    })
}
