// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs the haproxy of a Service. Pods come and go over its socket, because after a reload the old process would go on sending
//! to old pods.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};

use super::ingress;
use crate::machine::haproxy::{self, directory, tell};
use crate::machine::{Unit, make_dir, replace};
use crate::manifest::names::WEIGHT;
use crate::manifest::service::{Balance, Port, Service};
use crate::state::records::Route;
use crate::state::{Replica, World};

/// Of a Service on one node. Further clients wait.
const MAX_CONNECTIONS: u32 = 30_000;
/// Probes say which pods are ready. haproxy checks one itself only after errors, such as those of a node that has just died.
const CHECKS: &str = "check inter 1h fastinter 1s downinter 1s rise 1 fall 3 observe layer4 error-limit 1 on-error sudden-death";

/// Ports, each with the name of its Service.
pub type Ports = BTreeSet<(String, u16)>;

/// A section of haproxy that has the pods behind a port of a Service. Its name is its number.
struct Backend<'a> {
    number: u16,
    service: &'a Service,
    port: &'a Port,
}

fn backends<'a>(world: &'a World, service: &'a Service) -> Vec<Backend<'a>> {
    let backend = |number, (service, port)| Backend {
        number,
        service,
        port,
    };
    match &service.rules[..] {
        [] => service
            .ports
            .iter()
            .map(|port| backend(port.number, (service, port)))
            .collect(),
        rules => ingress::numbered(rules)
            .filter_map(|(number, rule)| Some(backend(number, world.target(rule)?)))
            .collect(),
    }
}

struct Server {
    /// The number of its backend.
    port: u16,
    name: String,
    weight: u64,
    settings: String,
}

/// A node's share follows its idle CPUs and its free memory, and its pods divide it.
fn by_resources(world: &World, ready: &[Replica]) -> BTreeMap<u32, u64> {
    let share = |number: u32| {
        let node = world.nodes.get(&number)?;
        let idle = u64::from(
            (node.cpus * 1000)
                .saturating_sub(node.demand)
                .max(node.cpus * 100),
        );
        let memory = (400 * node.available_bytes)
            .checked_div(node.memory_bytes)?
            .clamp(10, 100);
        Some(
            idle * memory
                / ready
                    .iter()
                    .filter(|one| one.pod.node == Some(number))
                    .count() as u64,
        )
    };
    let nodes = BTreeSet::from_iter(ready.iter().filter_map(|one| one.pod.node));
    let shares = Vec::from_iter(
        nodes
            .into_iter()
            .map(|node| (node, share(node).unwrap_or(0))),
    );
    let largest = shares.iter().map(|one| one.1).fold(1, u64::max);
    shares
        .into_iter()
        .map(|(node, own)| (node, (20 * own / largest).max(1)))
        .collect()
}

fn servers(world: &World, backend: &Backend) -> Vec<Server> {
    let Backend {
        number,
        service,
        port,
    } = *backend;
    let ready = Vec::from_iter(
        world
            .replicas()
            .filter(|one| one.is_ready() && one.is_in(service)),
    );
    let of_nodes = (service.balance == Balance::Resources).then(|| by_resources(world, &ready));
    let server = |replica: &Replica| {
        let (node, status, template) = (replica.pod.node?, replica.status?, replica.template()?);
        let (inner, outer) = status.ports.get_key_value(&template.port(&port.target)?)?;
        let address = match node == world.own {
            true => format!("{}:{inner}", status.ip?),
            false => format!(
                "{}:{outer} source {}",
                world.address_of(node)?,
                world.address_of(world.own)?
            ),
        };
        let weight = match &of_nodes {
            Some(weights) => weights[&node],
            None => template
                .labels()
                .get(WEIGHT)
                .or_else(|| world.labels.get(&node)?.get(WEIGHT))
                .and_then(|text| text.parse().ok())
                .unwrap_or(1),
        };
        let header = service.proxy_protocol.map_or("", |version| {
            if version == 1 {
                "send-proxy"
            } else {
                "send-proxy-v2"
            }
        });
        Some(Server {
            port: number,
            name: format!("{}:{outer}.{inner}", replica.name),
            weight,
            settings: format!("{address} weight {weight} {CHECKS} {header}"),
        })
    };
    ready.iter().filter_map(server).collect()
}

/// The ports behind which no pod is ready. An Ingress answers with 503 instead.
pub fn unserved(world: &World) -> Ports {
    let mut all = Ports::new();
    for (name, service) in world.services.iter().filter(|one| one.1.rules.is_empty()) {
        let empty = backends(world, service)
            .into_iter()
            .filter(|one| servers(world, one).is_empty());
        all.extend(empty.map(|one| (name.clone(), one.number)));
    }
    all
}

fn balance(service: &Service) -> &str {
    match service.balance {
        Balance::LeastConnections => "leastconn",
        _ => "roundrobin",
    }
}

/// The end of the section of a backend.
fn pods_of(number: u16, service: &Service, servers: &[Server]) -> String {
    let table = service
        .is_sticky
        .then(|| "    stick-table type ip size 100k expire 3h\n    stick on src\n".into());
    let own = servers.iter().filter(|one| one.port == number);
    table
        .into_iter()
        .chain(own.map(|one| format!("    server {} {}\n", one.name, one.settings)))
        .collect()
}

fn configuration(
    world: &World,
    name: &str,
    service: &Service,
    route: &Route,
    servers: &[Server],
) -> String {
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(8);
    let rule = balance(service);
    let mut text = format!(
        "# PROXY protocol: {:?}
global
    stats socket {} mode 600 level admin
    user haproxy
    group haproxy
    chroot /var/lib/haproxy
    maxconn {MAX_CONNECTIONS}
    nbthread {threads}
    max-spread-checks 1s
    hard-stop-after 1d
    tune.bufsize 65536
defaults
    balance {rule}
    retries 4
    option redispatch 1
    timeout connect 3s
    timeout check 3s
    timeout client 1d
    timeout server 1d
    option tcpka
    clitcpka-idle 1m
    srvtcpka-idle 1m
",
        service.proxy_protocol,
        haproxy::socket(name).display()
    );
    for port in &service.ports {
        let Some(listener) = route.listeners.get(&port.number) else {
            continue;
        };
        text += &format!(
            "listen {}\n    bind {}:{listener}\n",
            port.number,
            route.cluster_ip()
        );
        if port.is_http {
            text += "    mode http
    option forwardfor
    timeout http-request 1m
    timeout http-keep-alive 75s
    http-after-response set-header connection close if { var(proc.draining) -m int 1 } !{ status 101 }\n";
        }
        text += &pods_of(port.number, service, servers);
    }
    if !service.rules.is_empty() {
        text += &ingress::choices(world, &service.rules);
        for Backend {
            number, service, ..
        } in backends(world, service)
        {
            // The comment makes haproxy reload when the pods are to get another header.
            text += &format!(
                "backend {number} # {:?}\n    mode http\n    balance {}\n",
                service.proxy_protocol,
                balance(service)
            );
            text += &pods_of(number, service, servers);
        }
    }
    text
}

pub fn unit(name: &str) -> Unit {
    Unit(format!("unum-proxy-{name}.service"))
}

/// Returns the other pods to which it has connections.
fn set_servers(world: &World, name: &str, servers: &[Server]) -> Result<BTreeSet<String>> {
    let (rows, mut used) = (haproxy::rows(name)?, BTreeSet::new());
    for Server {
        port,
        name: server,
        weight,
        settings,
    } in servers
    {
        let (row, it) = (
            rows.iter()
                .find(|row| (&row.port, &row.server) == (port, server)),
            format!("{port}/{server}"),
        );
        if row.is_none() {
            let said = tell(name, &format!("add server {it} {settings}"))?;
            ensure!(said.contains("registered"), "{}", said.trim());
        }
        if row.is_none_or(|row| row.is_disabled || row.weight != *weight) {
            tell(
                name,
                &format!(
                    "set weight {it} {weight}; enable health {it}; enable server {it}; set server {it} health up"
                ),
            )?;
        }
    }
    for row in rows.iter().filter(|row| {
        row.pod().is_some()
            && servers
                .iter()
                .all(|one| (one.port, &one.name) != (row.port, &row.server))
    }) {
        let is_idle = row.is_disabled && row.open == 0;
        let verb = match row.pod().and_then(|pod| world.pod_named(pod)) {
            _ if is_idle => "del",
            // Its node is dead, and would never close them.
            None if row.is_disabled => "shutdown sessions",
            _ => "disable",
        };
        tell(name, &format!("{verb} server {}/{}", row.port, row.server))?;
        used.extend(row.pod().filter(|_| !is_idle).map(str::to_owned));
    }
    Ok(used)
}

/// Returns the pods that are not ready, and still have its connections.
pub fn follow(
    world: &World,
    name: &str,
    service: &Service,
    route: &Route,
) -> Result<BTreeSet<String>> {
    let (mut backends, place, unit) = (
        backends(world, service),
        make_dir(directory().join(name))?,
        unit(name),
    );
    backends.retain(|one| !service.rules.is_empty() || route.listeners.contains_key(&one.number));
    let servers = Vec::from_iter(backends.iter().flat_map(|one| servers(world, one)));
    let file = place.join("haproxy.cfg");
    replace(
        &file,
        configuration(world, name, service, route, &servers).as_bytes(),
    )?;
    let (loaded, frame) = (
        place.join("loaded"),
        configuration(world, name, service, route, &[]),
    );
    if !unit.runs() {
        unit.start(
            &[
                "Type=notify-reload",
                "ReloadSignal=USR2",
                "TimeoutStartSec=60",
                "LimitNOFILE=131072",
            ],
            &["/usr/sbin/haproxy", "-Ws", "-f", &file.to_string_lossy()],
        )?;
    } else if fs::read_to_string(&loaded).ok().as_ref() != Some(&frame) {
        unit.reload()?;
    }
    replace(&loaded, frame.as_bytes())?;
    // Clients of HTTP then come back to the new holder.
    let is_draining = world.draining.contains(&world.own) && route.holder != Some(world.own);
    let told = tell(
        name,
        &format!(
            "experimental-mode on; set var proc.draining int({})",
            u8::from(is_draining)
        ),
    );
    let mut used = told
        .and_then(|_| set_servers(world, name, &servers))
        .with_context(|| format!("see `journalctl -u {}`", unit.0))?;
    // Beside the master and its worker, there is one from before a reload, whose connections are not listed.
    if unit.processes() > 2 {
        used.extend(
            world
                .replicas()
                .filter(|one| one.pod.is_leaving && backends.iter().any(|to| one.is_in(to.service)))
                .map(|one| one.name),
        );
    }
    Ok(used)
}

pub fn remove(name: &str) -> Result<()> {
    if unit(name).runs() {
        unit(name).end()?;
    }
    Ok(fs::remove_dir_all(directory().join(name))?)
}

#[test]
fn a_busy_or_full_node_gets_less() {
    let mut world = crate::control::tests::running(3, "");
    world.nodes.get_mut(&2).unwrap().demand = 1000;
    world.nodes.get_mut(&3).unwrap().available_bytes = 0;
    let ready = Vec::from_iter(world.replicas());
    assert_eq!(
        [1, 2, 3].map(|node| by_resources(&world, &ready)[&node]),
        [20, 10, 2]
    );
}
