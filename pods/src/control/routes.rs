// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives each Service its addresses and ports. What one has, it keeps.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::manifest::service::{NODE_PORTS, Port, Service, Type};
use crate::state::World;
use crate::state::records::{OWN_SLOTS, Route, Routes};

pub const MAX_SERVICES: u8 = 100;
/// No user can take the ports from here on, and no web server of a node has them.
const FIRST_LISTENER: u16 = 700;

fn drop_unwanted(world: &World, service: &Service, route: &mut Route) {
    route.node_ports.retain(|number, has| {
        let is_its = |port: &&Port| port.number == *number;
        let asker = service
            .ports
            .iter()
            .find(|port| port.node_port == Some(*has));
        service.kind != Type::ClusterIP
            && asker.map_or(
                service
                    .ports
                    .iter()
                    .find(is_its)
                    .is_some_and(|port| port.node_port.is_none()),
                |port| is_its(&port),
            )
    });
    route.address.take_if(|has| {
        service.kind != Type::LoadBalancer
            || !world.pool.contains(has)
            || service.address.is_some_and(|wanted| wanted != *has)
    });
}

/// Takes what is wanted if it is free. Without a wish, it takes the first that nobody has or wants.
fn allot<T: Copy + Ord>(
    wanted: Option<T>,
    mut all: impl Iterator<Item = T>,
    taken: &mut BTreeSet<T>,
    wishes: &BTreeSet<T>,
) -> Option<T> {
    all.find(|one| {
        wanted.map_or(!wishes.contains(one), |wanted| wanted == *one) && taken.insert(*one)
    })
}

fn holder(world: &World, routes: &Routes, route: &Route, address: Ipv4Addr) -> Option<u32> {
    let able = world
        .reports
        .iter()
        .filter(|(_, said)| said.can_hold.contains(&address))
        .map(|one| *one.0);
    able.min_by_key(|node| {
        let held = routes
            .values()
            .filter(|other| other.holder == Some(*node))
            .count();
        (
            world.draining.contains(node),
            route.holder != Some(*node),
            world.nodes[node].cordoned,
            held,
        )
    })
}

pub fn next(world: &World) -> Routes {
    let mut routes = world.routes.clone();
    routes.retain(|name, route| {
        world
            .services
            .get(name)
            .map(|service| drop_unwanted(world, service, route))
            .is_some()
    });
    let mut slots = BTreeSet::from_iter(routes.values().map(|route| route.slot));
    let mut ports = BTreeSet::from_iter(
        routes
            .values()
            .flat_map(|route| route.node_ports.values().copied()),
    );
    let mut addresses = BTreeSet::from_iter(routes.values().filter_map(|route| route.address));
    let wanted_ports = world
        .services
        .values()
        .flat_map(|service| &service.ports)
        .filter_map(|port| port.node_port)
        .collect();
    let wanted_addresses = world
        .services
        .values()
        .filter_map(|service| service.address)
        .collect();
    for (name, service) in &world.services {
        // A pod may remember the address of a deleted Service.
        let first = fastrand::u8(OWN_SLOTS);
        let new = || {
            (first..OWN_SLOTS.end)
                .chain(OWN_SLOTS)
                .chain(1..255)
                .find(|slot| slots.insert(*slot))
                .map(|slot| Route {
                    slot,
                    ..Route::default()
                })
        };
        let Some(mut route) = routes.remove(name).or_else(new) else {
            continue;
        };
        for port in service
            .ports
            .iter()
            .filter(|_| service.kind != Type::ClusterIP)
        {
            // Manifests ask for low ones.
            let has = route
                .node_ports
                .get(&port.number)
                .copied()
                .or_else(|| allot(port.node_port, NODE_PORTS.rev(), &mut ports, &wanted_ports));
            route.node_ports.extend(has.map(|has| (port.number, has)));
        }
        let mut taken = route.listeners.values().copied().collect();
        let listener = |port: &Port| {
            Some((
                port.number,
                route
                    .listeners
                    .get(&port.number)
                    .copied()
                    .or_else(|| allot(None, FIRST_LISTENER.., &mut taken, &BTreeSet::new()))?,
            ))
        };
        route.listeners = service.ports.iter().filter_map(listener).collect();
        if service.kind == Type::LoadBalancer && route.address.is_none() {
            route.address = allot(
                service.address,
                world.pool.iter().copied(),
                &mut addresses,
                &wanted_addresses,
            );
        }
        let holder = route
            .address
            .and_then(|address| holder(world, &routes, &route, address));
        if holder != route.holder {
            (route.former, route.holder) = (route.holder, holder);
        }
        route.former.take_if(|node| !world.lives(*node));
        routes.insert(name.clone(), route);
    }
    routes
}
