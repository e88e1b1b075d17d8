// SPDX-License-Identifier: MIT OR Apache-2.0

//! The table of nftables. It holds only numbers.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};

use anyhow::{Context, Result};

use super::proxy::Ports;
use crate::machine::{self, SOON};
use crate::pod::{BRIDGE, NETWORK};
use crate::state::World;
use crate::state::records::{OWN_SLOTS, Status};

const TABLE: &str = "table ip unum_pods";

const ALL_IPS: &str = "169.254.198.0/24";
/// The addresses of [`OWN_SLOTS`].
const OWN_IPS: [&str; 5] = [
    "169.254.198.32/27",
    "169.254.198.64/26",
    "169.254.198.128/26",
    "169.254.198.192/27",
    "169.254.198.224/28",
];

/// Each node has these addresses, and no packet with one leaves it.
fn cluster_ips(world: &World) -> &'static [&'static str] {
    match world.routes.values().all(|it| OWN_SLOTS.contains(&it.slot)) {
        true => &OWN_IPS,
        false => &[ALL_IPS],
    }
}

/// Makes these cluster IPs local, and no others.
fn route(wanted: &[&str]) -> Result<()> {
    let change = |verb, ips| machine::run(SOON, &["ip", "route", verb, "local", ips, "dev", "lo"]);
    for ips in wanted {
        change("replace", ips)?;
    }
    let others = OWN_IPS.into_iter().chain([ALL_IPS]);
    for ips in others.filter(|ips| !wanted.contains(ips)) {
        drop(change("delete", ips));
    }
    Ok(())
}

fn text(world: &World, pods: &BTreeMap<String, Status>, unserved: &Ports) -> String {
    let [
        mut outside,
        mut inside,
        mut published,
        mut strays,
        mut closed,
    ] = [const { String::new() }; 5];
    for (name, route) in &world.routes {
        for (&port, listener) in &route.listeners {
            let node_port = route.node_ports.get(&port);
            // haproxy would accept the connection, and then close it.
            if unserved.contains(&(name.clone(), port)) {
                closed.extend(
                    node_port.map(|port| format!("tcp dport {port} ct state new jump refuse\n")),
                );
                continue;
            }
            let rule = |to: String, port: u16| {
                format!(
                    "{to} tcp dport {port} dnat to {}:{listener}\n",
                    route.cluster_ip()
                )
            };
            let inner = world
                .services
                .get(name)
                .map_or(port, |it| it.inner_port(port));
            inside += &rule(format!("ip daddr {}", route.cluster_ip()), inner);
            outside.extend(
                route
                    .address
                    .map(|address| rule(format!("ip daddr {address}"), port)),
            );
            outside.extend(node_port.map(|port| rule("fib daddr type local".into(), *port)));
        }
        let Some(address) = route.address else {
            continue;
        };
        closed += &format!("ip daddr {address} ip protocol != icmp jump refuse\n");
        // A connection that this node does not know has begun at the former holder, which answers the client itself.
        if let Some(former) = route
            .former
            .filter(|_| route.holder == Some(world.own))
            .and_then(|node| world.address_of(node))
        {
            strays += &format!(
                "ip daddr {address} ip ttl > 1 tcp flags & syn == 0 ct state new,invalid dup to {former} drop\n"
            );
        }
    }
    for (ip, ports) in pods
        .values()
        .filter_map(|status| Some((status.ip?, &status.ports)))
    {
        published.extend(
            ports
                .iter()
                .map(|(inner, outer)| format!("tcp dport {outer} dnat to {ip}:{inner}\n")),
        );
    }
    let members = String::from_iter(
        world
            .nodes
            .keys()
            .filter_map(|node| world.address_of(*node))
            .map(|address| format!("{address}, ")),
    );
    let cluster_ips = cluster_ips(world).join(", ");
    // A server of NFS believes a low port of a node, and podman would masquerade a pod as that.
    strays += &format!("iifname {BRIDGE} tcp sport < 1024 tcp flags & (syn | ack) == syn drop\n");
    format!(
        "add {TABLE}
        flush {TABLE}
        {TABLE} {{
            chain outside {{\n{outside}}}
            chain inside {{\n{inside}}}
            chain published {{\n{published}}}
            chain refuse {{ tcp flags & (syn | ack) == syn reject with tcp reset; ct state new reject; drop; }}
            chain strays {{ type filter hook prerouting priority -150;\n{strays}}}
            chain arriving {{
                type nat hook prerouting priority -100;
                jump outside
                iifname {BRIDGE} jump inside
                ip saddr {{ {members} }} fib daddr type local jump published
            }}
            chain own {{ type nat hook output priority -100; jump outside; jump inside; }}
            chain closed {{
                type filter hook input priority 0;
                ct status dnat accept
                ct state related accept
                ip daddr {{ {cluster_ips} }} jump refuse\n{closed}
            }}
        }}\n"
    )
}

#[derive(Default)]
pub struct Rules {
    loaded: String,
    routed: &'static [&'static str],
    /// Ends when the table may have gone.
    monitor: Option<JoinHandle<()>>,
}

/// A firewall begins with `flush ruleset`.
fn watch_for_flush() -> Result<JoinHandle<()>> {
    let mut monitor = Command::new("nft")
        .args(["monitor", "tables"])
        .stdout(Stdio::piped())
        .spawn()?;
    let events = BufReader::new(monitor.stdout.take().context("nft has no output")?);
    Ok(thread::spawn(move || {
        // It also says when it has lost events.
        let last = events
            .lines()
            .map_while(Result::ok)
            .find(|line| line.starts_with(&format!("delete {TABLE}")) || line.contains("lost"));
        eprintln!(
            "nft: {}",
            last.as_deref().unwrap_or("its monitor has ended")
        );
        drop(monitor.kill().and_then(|()| monitor.wait()));
    }))
}

/// Without the table of podman, pods reach no other machine.
fn restore_podman() -> Result<()> {
    if machine::run(SOON, &["nft", "list table inet netavark"]).is_err() {
        for container in machine::run(
            SOON,
            &[
                "podman",
                "ps",
                "--quiet",
                "--filter=name=-infra$",
                &format!("--filter=network={NETWORK}"),
            ],
        )?
        .lines()
        {
            machine::run(SOON, &["podman", "network", "reload", container])?;
        }
    }
    Ok(())
}

impl Rules {
    pub fn follow(
        &mut self,
        world: &World,
        pods: &BTreeMap<String, Status>,
        unserved: &Ports,
    ) -> Result<()> {
        if self.monitor.as_ref().is_none_or(JoinHandle::is_finished) {
            (self.loaded, self.routed) = Default::default();
            if self.monitor.replace(watch_for_flush()?).is_some() {
                thread::spawn(|| restore_podman().unwrap_or_else(|e| eprintln!("{e:#}")));
            }
        }
        if self.routed != cluster_ips(world) {
            route(cluster_ips(world))?;
            self.routed = cluster_ips(world);
        }
        let text = text(world, pods, unserved);
        if text != self.loaded {
            machine::feed(SOON, &["nft", "-f", "-"], &text)?;
            self.loaded = text;
        }
        Ok(())
    }
}

pub fn clear() {
    drop(machine::run(SOON, &["nft", "destroy", TABLE]));
    drop(route(&[]));
}

#[test]
fn no_pod_connects_from_a_low_port() {
    assert!(text(&World::default(), &BTreeMap::new(), &Ports::new()).contains("sport < 1024"));
}

#[test]
fn only_old_services_take_the_addresses_of_far_servers() {
    let slots = OWN_IPS.iter().flat_map(|ips| {
        let (first, bits) = ips[12..].split_once('/').unwrap();
        (first.parse::<u8>().unwrap()..).take(1 << (32 - bits.parse::<u8>().unwrap()))
    });
    assert!(slots.eq(OWN_SLOTS));
    let mut world = World::default();
    for (slot, ips) in [(32, &OWN_IPS[..]), (3, &[ALL_IPS])] {
        world.routes.entry(slot.to_string()).or_default().slot = slot;
        assert_eq!(cluster_ips(&world), ips);
    }
}
