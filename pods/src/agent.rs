// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes this node do its part of the plans, and reports on it. While `ssid` is away, it goes on with what it last heard.

mod pods;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use rustix::fs::statvfs;
use unum_api::pods::AGENT;

use self::pods::Pods;
use crate::control;
use crate::machine::{self, HOUR, LIB, RUN, SOON, haproxy, images, names_in};
use crate::network::address::{Holder, Interfaces};
use crate::network::proxy;
use crate::network::rules::{self, Rules};
use crate::pod::{NETWORK, Place};
use crate::state::daemon::{Daemon, is_conflict};
use crate::state::records::{Report, encode};
use crate::state::{World, now_ms};

const TICK: Duration = Duration::from_secs(1);

/// Prints an error unless it is the same as the last one.
#[derive(Default)]
struct Log(Option<String>);

impl Log {
    fn note(&mut self, result: Result<()>) {
        let text = result
            .err()
            .filter(|e| !is_conflict(e))
            .map(|e| format!("{e:#}"));
        if let Some(text) = text.as_ref().filter(|_| text != self.0) {
            eprintln!("{text}");
        }
        self.0 = text;
    }
}

fn newest<T>(first: T, later: &Receiver<T>) -> T {
    later.try_iter().last().unwrap_or(first)
}

/// Starts a thread that works on what it is offered. While it is busy, a later offer takes the place of an earlier one.
fn worker<T: Send + 'static>(
    daemon: &Daemon,
    mut work: impl FnMut(&Daemon, T) -> Result<()> + Send + 'static,
) -> impl Fn(T) {
    let (slot, daemon, mut log) = (
        Arc::new(std::sync::Mutex::new(None)),
        daemon.clone(),
        Log::default(),
    );
    let offered = Arc::clone(&slot);
    let thread = thread::spawn(move || {
        loop {
            match offered.lock().ok().and_then(|mut slot| slot.take()) {
                Some(one) => log.note(work(&daemon, one)),
                None => thread::park(),
            }
        }
    });
    move |one| {
        drop(slot.lock().map(|mut slot| slot.replace(one)));
        thread.thread().unpark();
    }
}

/// Each present image is kept on two nodes, whether they have pods or not.
fn keep_images(
    daemon: &Daemon,
    world: &World,
    kept: &mut BTreeSet<unum_api::hash::Hash>,
) -> Result<()> {
    machine::be_ordinary();
    let all = world.objects.values().flat_map(|object| &object.revisions);
    let needed = BTreeSet::from_iter(
        all.flat_map(|one| one.images.values())
            .map(|image| image.id),
    );
    kept.retain(|id| needed.contains(id));
    images::sweep(&needed, images::KEPT);
    let (mut able, mut result) = (
        Vec::from_iter(
            world
                .reports
                .iter()
                .filter(|one| one.1.lack.is_none())
                .map(|one| *one.0),
        ),
        Ok(()),
    );
    for (name, image) in world
        .deployments
        .keys()
        .filter_map(|name| world.history(name).last())
        .flat_map(|one| &one.images)
    {
        able.sort_by_key(|node| (*node != image.node, *node));
        if able.iter().take(2).any(|node| *node == world.own) && !kept.contains(&image.id) {
            result =
                result.and(images::ensure(daemon, name, image).map(|()| kept.extend([image.id])));
        }
    }
    result.inspect_err(|_| sleep(Duration::from_mins(5)))
}

/// Hands each state to the controller, to the keeper of images, and to the node.
fn listen(daemon: &Daemon, to_node: &Sender<Arc<World>>) {
    let (mut kept, mut log, mut last) = (BTreeSet::new(), Log::default(), None::<Arc<World>>);
    let to_images = worker(daemon, move |daemon, world: Arc<World>| {
        keep_images(daemon, &world, &mut kept)
    });
    let to_controller = worker(daemon, |daemon, world| {
        control::step(daemon, world, now_ms())
    });
    loop {
        log.note(daemon.watch().and_then(|mut watch| {
            loop {
                let world = last.insert(Arc::new(watch.wait()?.clone()));
                if control::is_controller(world) {
                    to_controller(World::clone(world));
                }
                to_images(Arc::clone(world));
                drop(to_node.send(Arc::clone(world)));
            }
        }));
        if let Some(world) = last.take() {
            drop(to_node.send(Arc::new(World {
                has_quorum: false,
                ..World::clone(&world)
            })));
        }
        sleep(TICK);
    }
}

#[derive(Default)]
struct Node {
    pods: Pods,
    rules: Rules,
    holder: Holder,
    /// Whether the proxies need no look until the state changes.
    is_settled: bool,
    /// The ports for which the proxies had no pods at the last look.
    unserved: proxy::Ports,
    report: Report,
}

impl Node {
    fn hold_addresses(&mut self, world: &World) -> Result<()> {
        let (interfaces, all) = (
            Interfaces::read()?,
            world
                .routes
                .iter()
                .filter_map(|(name, route)| Some((name, route.address?, route.holder))),
        );
        let able = all.filter(|(name, address, _)| {
            interfaces.wire(*address).is_some() && proxy::unit(name).runs()
        });
        self.report.can_hold = able.clone().map(|one| one.1).collect();
        let wanted = able
            .filter(|one| one.2 == Some(world.own))
            .map(|one| one.1)
            .collect();
        self.report.holds = self.holder.hold(&interfaces, wanted, world.has_quorum)?;
        Ok(())
    }

    /// Returns the pods that are not ready, and have connections.
    fn run_proxies(&mut self, world: &World) -> (BTreeSet<String>, Result<()>) {
        let mut result = names_in(haproxy::directory())
            .filter(|name| !world.routes.contains_key(name))
            .try_for_each(|name| proxy::remove(&name));
        let mut used = BTreeSet::new();
        for (name, route, service) in world
            .routes
            .iter()
            .filter_map(|(name, route)| Some((name, route, world.services.get(name)?)))
        {
            match proxy::follow(world, name, service, route) {
                Ok(pods) => used.extend(pods),
                Err(e) => {
                    used.extend(
                        world
                            .replicas()
                            .filter(|one| one.is_in(service) && proxy::unit(name).runs())
                            .map(|one| one.name),
                    );
                    result = result.and(Err(e.context(format!("the proxy of {name}"))));
                }
            }
        }
        self.is_settled = used.is_empty() && result.is_ok();
        (used, result)
    }

    fn release(&mut self, world: &World, used: &BTreeSet<String>) {
        self.report.released = world
            .replicas()
            .filter(|one| one.pod.is_leaving && !used.contains(&one.name))
            .map(|one| one.pod.id.clone())
            .collect();
    }

    fn step(&mut self, daemon: &Daemon, world: &World, is_new: bool) -> Result<()> {
        self.report.since = world
            .nodes
            .get(&world.own)
            .and_then(|own| own.since)
            .unwrap_or(0);
        self.report.lack = machine::lack().or_else(|| {
            world
                .address_of(world.own)
                .is_none()
                .then(|| "has no IPv4 address".into())
        });
        let disk = statvfs(LIB).or_else(|_| statvfs("/var/lib"));
        self.report.disk_bytes = disk.map_or(0, |disk| disk.f_blocks * disk.f_frsize);
        let mut result = self.pods.follow(world, is_new);
        self.report.pods = self.pods.statuses();
        if self.report.lack.is_some() {
            self.release(world, &BTreeSet::new());
            return result;
        }
        let is_due =
            is_new || !self.is_settled || world.routes.keys().any(|name| !proxy::unit(name).runs());
        let unserved = is_due.then(|| proxy::unserved(world));
        // A port closes before its proxy loses the last pod, and opens after it has got the first.
        self.unserved.extend(unserved.iter().flatten().cloned());
        // A new holder must pass old connections on before it gets them.
        result = result.and(
            self.rules
                .follow(world, &self.report.pods, &self.unserved)
                .and_then(|()| self.hold_addresses(world)),
        );
        if let Some(unserved) = unserved {
            let (used, ran) = self.run_proxies(world);
            self.release(world, &used);
            self.unserved = unserved;
            result =
                result
                    .and(ran)
                    .and(self.rules.follow(world, &self.report.pods, &self.unserved));
        }
        result.and(self.pods.start_one(daemon))
    }
}

fn tell(daemon: &Daemon, world: &World, report: Option<&Report>) -> Result<()> {
    let [of_report, of_drain] =
        ["report", "draining"].map(|folder| format!("{folder}/{}", world.own));
    if world.revision_of(&of_drain) > 0
        && (report.is_none() || !world.draining.contains(&world.own))
    {
        daemon.write(&of_drain, Some(world.revision_of(&of_drain)), None, None)?;
    }
    if report.is_none() || world.reports.get(&world.own) != report {
        daemon.write(
            &of_report,
            report.map(|_| world.revision_of(&of_report)),
            report.map(encode),
            None,
        )?;
    }
    Ok(())
}

pub fn run(daemon: &Daemon) -> Result<()> {
    let ((sender, worlds), listener) = (channel(), daemon.clone());
    thread::spawn(move || listen(&listener, &sender));
    let to_cluster = worker(daemon, |daemon, (world, report): (Arc<World>, Report)| {
        tell(daemon, &world, Some(&report))
    });
    let (mut node, mut log) = (
        Node {
            pods: Pods::found(),
            ..Node::default()
        },
        Log::default(),
    );
    let (mut world, mut is_new) = (worlds.recv()?, true);
    while world.has_work() || !node.pods.is_empty() {
        log.note(node.step(daemon, &world, is_new));
        node.report.trouble = log.0.as_ref().map(|text| format!("{text:.400}"));
        if world.has_quorum && world.lives(world.own) {
            to_cluster((Arc::clone(&world), node.report.clone()));
        }
        (world, is_new) = worlds
            .recv_timeout(TICK)
            .map_or((world, false), |first| (newest(first, &worlds), true));
    }
    log.note(tell(daemon, &world, None));
    remove_all()
}

fn remove_all() -> Result<()> {
    Holder::default().hold(&Interfaces::read()?, BTreeSet::new(), true)?;
    names_in(haproxy::directory()).try_for_each(|name| proxy::remove(&name))?;
    Place::all().try_for_each(|name| Place(&name).remove())?;
    rules::clear();
    images::sweep(&BTreeSet::new(), Duration::ZERO);
    if fs::remove_dir_all(LIB).is_ok() {
        drop(machine::run(SOON, &["podman", "network", "rm", NETWORK]));
    }
    drop(fs::remove_dir_all(RUN));
    Ok(())
}

/// This node has left its cluster, or Unum is being removed.
pub fn clear() -> Result<()> {
    for units in [&format!("{AGENT}*"), "unum-pod-*"] {
        machine::run(HOUR, &["systemctl", "stop", units])?;
    }
    remove_all()
}
