// SPDX-License-Identifier: MIT OR Apache-2.0

//! The WireGuard interface of this machine.

use std::fmt::Write as _;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Stdio;

use unum_api::failure::Failure;
use unum_api::parts::Part;
use unum_api::site::TUNNEL;
use unum_state::reach;

use crate::base::clock::now_ms;
use crate::base::{command, oom};
use crate::membership::sites::key::Key;
use crate::membership::sites::plan::Plan;
use crate::this_node::blocking;

/// Also how soon a gateway learns of a new address.
const KEEPALIVE_S: u32 = 5;
/// WireGuard uses the keys of a handshake for no longer.
const SESSION_S: u64 = 180;

/// Blocks. A static program cannot load the name services itself.
fn addresses(endpoint: &str) -> Option<Vec<SocketAddr>> {
    if let Ok(addr) = endpoint.parse() {
        return Some(vec![addr]);
    }
    let (host, port) = endpoint.split_once(':')?;
    let said =
        String::from_utf8(command::output(["5", "getent", "ahosts", "--", host]).ok()?).ok()?;
    said.lines()
        .map(|line| {
            Some(SocketAddr::new(
                line.split(' ').next()?.parse().ok()?,
                port.parse().ok()?,
            ))
        })
        .collect()
}

/// The first address of an endpoint to which this machine has a route, and its own address on that.
pub(super) async fn resolved(endpoint: &str) -> Option<(SocketAddr, IpAddr)> {
    let endpoint = endpoint.to_owned();
    blocking(move || addresses(&endpoint))
        .await
        .ok()??
        .into_iter()
        .find_map(|to| {
            let any: IpAddr = if to.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            let socket = UdpSocket::bind((any, 0)).ok()?;
            socket.connect(to).ok()?;
            Some((to, socket.local_addr().ok()?.ip()))
        })
}

/// The keys of the peers whose sessions have run out.
fn silent_keys() -> io::Result<Vec<String>> {
    let said = command::output(["10", "wg", "show", TUNNEL, "latest-handshakes"])?;
    let silent = |line: &str| {
        let (key, at) = line.split_once('\t')?;
        at.parse::<u64>()
            .ok()
            .filter(|at| *at != 0 && at.saturating_add(SESSION_S) < now_ms() / 1000)
            .map(|_| key.to_owned())
    };
    Ok(String::from_utf8_lossy(&said)
        .lines()
        .filter_map(silent)
        .collect())
}

pub(super) async fn apply(private: Key, plan: &Plan) -> Result<(), Failure> {
    Part::Sites.require()?;
    let mut text = format!(
        "[Interface]\nPrivateKey={}\nListenPort={}\n",
        String::from(private.clamped()),
        plan.port
    );
    for peer in &plan.peers {
        let [key, preshared] = [peer.key, peer.preshared].map(String::from);
        let allowed = if peer.is_relay {
            format!("{}/22", reach::of_joiner(0))
        } else {
            format!("{}/32", peer.address)
        };
        let keepalive = u32::from(peer.is_far) * KEEPALIVE_S;
        let _ = writeln!(
            text,
            "[Peer]\nPublicKey={key}\nPresharedKey={preshared}\nAllowedIPs={allowed}\nPersistentKeepalive={keepalive}"
        );
        if let Some(endpoint) = &peer.endpoint
            && let Some((to, _)) = resolved(endpoint).await
        {
            let _ = writeln!(text, "Endpoint={to}");
        }
    }
    let words = [
        plan.address.to_string(),
        plan.port.to_string(),
        u8::from(plan.is_gateway).to_string(),
    ];
    let run = move || {
        let mut command = oom::exposed("timeout");
        command
            .args([
                "30",
                "bash",
                "-c",
                include_str!("interface.sh"),
                "bash",
                TUNNEL,
            ])
            .args(words)
            .args(silent_keys()?);
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        // If it has ended, its output says why.
        let _ = child
            .stdin
            .map(|mut input| input.write_all(text.as_bytes()));
        child.stdout.map_or(Ok(String::new()), io::read_to_string)
    };
    let said = blocking(run).await?.unwrap_or_else(|e| e.to_string());
    match said.ends_with("ready\n") {
        true => Ok(()),
        false => Err(Failure::declined(
            "no-tunnel",
            format!(
                "cannot set up {TUNNEL}: {}",
                said.trim().replace('\n', "; ")
            ),
        )),
    }
}

/// WireGuard shakes hands again only if data gets no answer, and this node may have none to send.
pub(super) fn knock(plan: &Plan) {
    for peer in plan.peers.iter().filter(|peer| peer.is_far) {
        let socket = UdpSocket::bind((plan.address, 0));
        let _ = socket.and_then(|socket| socket.send_to(&[], (peer.address, 9)));
    }
}

pub(crate) async fn remove() {
    if Path::new("/sys/class/net").join(TUNNEL).exists() {
        let script = format!(
            "PATH=/usr/sbin:/usr/bin; ip link delete {TUNNEL} && nft destroy table inet {TUNNEL}"
        );
        drop(blocking(move || command::output(["30", "sh", "-c", &script])).await);
    }
}
