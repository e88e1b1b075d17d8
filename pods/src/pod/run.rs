// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the pod, follows its order, and reports on it.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::container::{
    End, Keeper, NOT_RUN, RUNNING, State, TICK, ends_within, held, start_infra,
};
use super::order::Order;
use super::probe::{self, Target};
use super::scratch::Quota;
use super::{BRIDGE, NETWORK, Place, claims, files, spec};
use crate::machine::{self, HOUR, RUN, SOON, images, lock, make_dir, replace};
use crate::manifest::as_yaml_flow;
use crate::state::daemon::Daemon;
use crate::state::records::{Status, encode};

pub const CREATING: &str = "ContainerCreating";
const NO_CLAIM: &str = "FailedMount";
const NOT_PREPARED: &str = "CreateContainerConfigError";
/// So long its creation may go on when the pod is to end. An image may be large.
const FINISH_IN: Duration = Duration::from_secs(30);
/// The file that tells the next run of a pod why the last one has ended.
const LAST_END: &str = "evicted";
/// Between two looks at the size of its files, or for the volume of its claims.
const LOOK_AGAIN: Duration = Duration::from_secs(20);
/// The statuses of all pods of a node must fit into a value.
const MAX_WHY_BYTES: usize = 280;

/// podman keeps the environment of containers there, and on Debian all users can read it.
fn hide_database() -> Result<()> {
    let path = Path::new(&machine::run(
        SOON,
        &["podman", "info", "--format={{.Store.GraphRoot}}"],
    )?)
    .join("db.sql");
    if path.exists() {
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// A file of settings for podman, which would allow a container only 2,048 threads.
fn settings() -> Result<PathBuf> {
    let path = Path::new(RUN).join("containers.conf");
    let _alone = lock(&path.with_extension("lock"))?;
    replace(&path, b"[containers]\npids_limit = -1\n").map(|_| path)
}

/// Makes the network if this node has none. podman chooses a subnet that the machine does not use.
fn subnet() -> Result<Ipv4Addr> {
    let (_alone, known) = (
        lock(&Path::new(RUN).join("subnet.lock"))?,
        Path::new(RUN).join("subnet"),
    );
    if !known.exists() {
        // A network manager that takes every Ethernet device would pull the pods off their bridge.
        fs::create_dir_all("/run/udev/rules.d")?;
        fs::write(
            "/run/udev/rules.d/90-unum.rules",
            "SUBSYSTEM==\"net\", KERNEL==\"unum*\", ENV{ID_NET_MANAGED_BY}=\"io.unum\", ENV{NM_UNMANAGED}=\"1\"\n",
        )?;
        drop(machine::run(SOON, &["udevadm", "control", "--reload"]));
        machine::run(
            SOON,
            &[
                "podman",
                "network",
                "create",
                "--ignore",
                "--disable-dns",
                "--interface-name",
                BRIDGE,
                NETWORK,
            ],
        )?;
        hide_database()?;
        replace(
            &known,
            machine::run(
                SOON,
                &[
                    "podman",
                    "network",
                    "inspect",
                    "--format={{(index .Subnets 0).Subnet}}",
                    NETWORK,
                ],
            )?
            .as_bytes(),
        )?;
    }
    fs::read_to_string(known)?
        .split_once('/')
        .and_then(|parts| parts.0.parse().ok())
        .context("the network has no IPv4 subnet")
}

/// Why a pod has not started, after the phase for that.
type Failure = (&'static str, anyhow::Error);

struct Pod {
    name: String,
    order: Mutex<Order>,
    /// Its address, once podman has it. Its files follow the order from then on, because an init container may wait for a name.
    created: OnceLock<Ipv4Addr>,
    /// How many of its init containers are complete.
    initialized: AtomicUsize,
    /// Its address, once all are.
    ip: OnceLock<Ipv4Addr>,
    containers: Vec<Mutex<State>>,
    must_end: AtomicBool,
    /// Whether it ends only to start again.
    must_renew: AtomicBool,
    earlier_restarts: u32,
    last_end: String,
}

impl Pod {
    fn say(&self, phase: &'static str, why: String) {
        let mut state = held(&self.containers[0]);
        (state.phase, state.why) = (phase, why);
    }

    fn create(&self, daemon: &Daemon) -> Result<(Ipv4Addr, Order, OwnedFd), Failure> {
        let order = held(&self.order).clone();
        let ip = Ipv4Addr::from(
            subnet().map_err(|e| ("NetworkError", e))?.to_bits() + u32::from(order.index),
        );
        order
            .revision
            .images
            .iter()
            .try_for_each(|(name, image)| images::ensure(daemon, name, image))
            .map_err(|e| ("ErrImagePull", e))?;
        // The images may have taken minutes.
        let mut order = held(&self.order).clone();
        claims::bind(daemon, &mut order).map_err(|e| (NO_CLAIM, e))?;
        self.play(&order, ip).map(|infra| (ip, order, infra))
    }

    /// Has podman make the pod anew, and start only its network. podman would give up all containers if one cannot start.
    fn play(&self, order: &Order, ip: Ipv4Addr) -> Result<OwnedFd, Failure> {
        let place = Place(&self.name);
        let prepare = || {
            probe::must_have_curl(order)?;
            make_dir(place.lib())?;
            files::prepare(place, order)?;
            files::refresh(place, order, ip)?;
            spec::for_podman(place, order, ip)
        };
        let mut manifest = prepare().map_err(|e| (NOT_PREPARED, e))?;
        self.say(CREATING, "podman starts it".into());
        let secret = spec::shield_texts(&mut manifest, &place.secret());
        let documents =
            Vec::from_iter(secret.iter().chain([&manifest]).map(as_yaml_flow)).join("\n---\n");
        let module = format!(
            "--module={}",
            settings().map_err(|e| (NOT_RUN, e))?.display()
        );
        let network = format!(
            "--network={NETWORK}:ip={ip},mac=02:75:6e:75:6d:{0:02x},host_interface_name=unump{0}",
            order.index
        );
        let play = [
            "podman",
            &module,
            "kube",
            "play",
            "--quiet",
            "--replace",
            "--build=false",
            "--start=false",
            "--no-hosts",
            "--log-driver=journald",
            &network,
            "-",
        ];
        let played = machine::feed(HOUR, &play, &documents);
        if secret.is_some() {
            drop(place.remove_secret());
        }
        played.and_then(|_| start_infra(place)).map_err(|e| {
            // Somebody may have pruned the network.
            drop(fs::remove_file(Path::new(RUN).join("subnet")));
            (NOT_RUN, e)
        })
    }

    fn keep(&self, daemon: &Daemon) {
        let (end, mut pause) = (End(&self.must_end), Duration::from_secs(5));
        self.say(CREATING, "its node gets the network and the images".into());
        let (ip, started, infra) = loop {
            let tried = held(&self.order).data.clone();
            match self.create(daemon) {
                Ok(created) => break created,
                Err((phase, e)) => {
                    eprintln!("{e:#}");
                    self.say(phase, format!("{e:#}"));
                    if phase == NO_CLAIM {
                        pause = pause.min(LOOK_AGAIN);
                    }
                }
            }
            end.back_off(&mut pause, || held(&self.order).data != tried);
            if end.has_come() {
                return;
            }
        };
        let spec = &started.revision.template.spec;
        self.created.get_or_init(|| ip);
        thread::scope(|scope| {
            scope.spawn(|| {
                self.hold_to_quotas(spec)
                    .unwrap_or_else(|e| self.give_up(&e))
            });
            scope.spawn(|| {
                while !end.has_come() && !ends_within(Some(&infra), TICK) {}
                self.renew("it was made anew, because its network had ended");
            });
            let first = spec.init_containers.iter().flatten();
            for container in first.skip(self.initialized.load(Ordering::Relaxed)) {
                if !self.keep_one(&started, ip, container, None) {
                    return;
                }
                self.initialized.fetch_add(1, Ordering::Relaxed);
            }
            held(&self.containers[0]).restarts = 0;
            if spec
                .containers
                .iter()
                .any(|one| self.is_outdated(&started, ip, one))
            {
                return self.renew("");
            }
            self.say(CREATING, self.last_end.clone());
            self.ip.get_or_init(|| ip);
            for (container, state) in spec.containers.iter().zip(&self.containers) {
                scope.spawn(|| self.keep_one(&started, ip, container, Some(state)));
            }
        });
        if ends_within(Some(&infra), Duration::ZERO) {
            self.initialized.store(0, Ordering::Relaxed);
        }
    }

    /// Has the pod start again with its files, unless it ends anyway.
    fn renew(&self, why: &str) {
        if !self.must_end.swap(true, Ordering::Relaxed) {
            self.must_renew.store(true, Ordering::Relaxed);
            drop(fs::write(Place(&self.name).run().join(LAST_END), why));
        }
    }

    fn is_outdated(&self, started: &Order, ip: Ipv4Addr, container: &Container) -> bool {
        let data = held(&self.order).data.clone();
        let of = |order: &Order| spec::environment(Place(&self.name), order, ip, container).ok();
        data != started.data
            && of(&Order {
                data,
                ..started.clone()
            })
            .is_some_and(|now| Some(now) != of(started))
    }

    /// The agent then starts the whole pod again.
    fn give_up(&self, why: &anyhow::Error) {
        eprintln!("{why:#}");
        self.must_end.store(true, Ordering::Relaxed);
    }

    /// An init container has no `state` of its own. Returns whether it is complete; else the pod ends.
    fn keep_one(
        &self,
        started: &Order,
        ip: Ipv4Addr,
        container: &Container,
        state: Option<&Mutex<State>>,
    ) -> bool {
        let (place, template) = (Place(&self.name), &started.revision.template);
        let keeper = Keeper {
            place,
            pod: &template.spec,
            is_init: state.is_none(),
            target: Target {
                name: place.container(&container.name),
                container,
                ip,
            },
            grace: template.grace(),
            state: state.unwrap_or(&self.containers[0]),
            end: End(&self.must_end),
            is_outdated: &|| self.is_outdated(started, ip, container),
        };
        let is_complete = keeper
            .keep()
            .inspect_err(|e| self.give_up(e))
            .unwrap_or(false);
        if !is_complete {
            self.renew(&held(keeper.state).why);
        }
        is_complete
    }

    /// Fails when the pod has too much on the disk.
    fn hold_to_quotas(&self, spec: &PodSpec) -> Result<()> {
        let (place, end) = (Place(&self.name), End(&self.must_end));
        let all = Quota::all(place, spec)?;
        while !all.is_empty() && !end.has_come() {
            if let Some(why) = all.iter().find_map(Quota::excess) {
                fs::write(place.run().join(LAST_END), &why)?;
                bail!(why);
            }
            end.back_off(&mut { LOOK_AGAIN }, || false);
        }
        Ok(())
    }

    /// Without a readinessProbe, Kubernetes would send requests to a pod that does not listen yet.
    fn closed_port(&self) -> Option<u16> {
        let (order, ip) = (held(&self.order), *self.ip.get()?);
        let has_probe = order
            .revision
            .template
            .spec
            .containers
            .iter()
            .any(|one| one.readiness_probe.is_some());
        let is_open = |port: &u16| TcpStream::connect_timeout(&(ip, *port).into(), TICK).is_ok();
        order
            .ports
            .keys()
            .next()
            .copied()
            .filter(|_| !has_probe && !order.ports.keys().any(is_open))
    }

    fn status(&self, ready_since: &mut Option<Instant>) -> Status {
        let all = Vec::from_iter(self.containers.iter().map(|state| held(state).clone()));
        let worst = all
            .iter()
            .min_by_key(|state| (state.phase == RUNNING, state.is_ready, state.why.is_empty()))
            .cloned()
            .unwrap_or_default();
        let closed = (worst.is_ready && ready_since.is_none())
            .then(|| self.closed_port())
            .flatten();
        let mut why = closed.map_or(worst.why, |port| {
            format!("nothing listens on port {port}: check the targetPort of the Service")
        });
        if self.ip.get().is_none() && !self.last_end.is_empty() {
            why = format!("{why}; before, {}", self.last_end);
        }
        why.truncate(why.floor_char_boundary(MAX_WHY_BYTES));
        *ready_since = (worst.is_ready && closed.is_none() && !End(&self.must_end).has_come())
            .then(|| ready_since.unwrap_or_else(Instant::now));
        Status {
            phase: worst.phase.into(),
            why,
            ip: self.ip.get().copied(),
            ready_containers: all
                .iter()
                .filter(|state| state.is_ready && closed.is_none())
                .count(),
            is_ready: ready_since.is_some(),
            is_available: ready_since
                .is_some_and(|since| since.elapsed() >= held(&self.order).min_ready),
            restarts: all
                .iter()
                .fold(self.earlier_restarts, |sum, state| sum + state.restarts),
            ..Status::default()
        }
    }

    fn reread(&self) -> Result<()> {
        let (place, order) = (Place(&self.name), Order::read(Place(&self.name))?);
        self.must_end.fetch_or(order.must_end, Ordering::Relaxed);
        *held(&self.order) = order;
        self.created
            .get()
            .map_or(Ok(()), |ip| files::refresh(place, &held(&self.order), *ip))
    }
}

pub fn run(daemon: Daemon, place: Place) -> Result<()> {
    let (is_stopped, mut earlier) = (Arc::new(AtomicBool::new(false)), None);
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&is_stopped))?;
    while let Some(order) = Order::read(place)
        .ok()
        .filter(|order| !order.must_end && !End(&is_stopped).has_come())
    {
        // The unit removes the pod when it has killed podman.
        let Some(pod) = run_once(
            daemon.clone(),
            place,
            order,
            earlier.as_deref(),
            End(&is_stopped),
        ) else {
            return Ok(());
        };
        if !pod.must_renew.load(Ordering::Relaxed) {
            break;
        }
        earlier = Some(pod);
    }
    place.remove()
}

/// Returns the pod when its containers have ended; nothing if podman is still at work.
fn run_once(
    daemon: Daemon,
    place: Place,
    order: Order,
    earlier: Option<&Pod>,
    stop: End,
) -> Option<Arc<Pod>> {
    let containers = order
        .revision
        .template
        .spec
        .containers
        .iter()
        .map(|_| {
            Mutex::new(State {
                phase: CREATING,
                ..State::default()
            })
        })
        .collect();
    let pod = Arc::new(Pod {
        name: place.0.into(),
        order: Mutex::new(order),
        created: OnceLock::new(),
        initialized: earlier
            .map_or(0, |pod| pod.initialized.load(Ordering::Relaxed))
            .into(),
        ip: OnceLock::new(),
        containers,
        must_end: AtomicBool::default(),
        must_renew: AtomicBool::default(),
        last_end: fs::read_to_string(place.run().join(LAST_END)).unwrap_or_default(),
        earlier_restarts: earlier.map_or(0, |pod| {
            pod.status(&mut None).restarts + u32::from(pod.ip.get().is_some())
        }),
    });
    let kept = Arc::clone(&pod);
    let keeper = thread::spawn(move || kept.keep(&daemon));
    let (mut read, mut written, mut ready_since, mut wanted) = (None, None, None, Instant::now());
    while !keeper.is_finished() && (pod.created.get().is_some() || wanted.elapsed() < FINISH_IN) {
        let stamp = Some((
            place
                .run()
                .join("order")
                .metadata()
                .and_then(|about| about.modified())
                .ok(),
            pod.created.get(),
        ));
        if std::mem::replace(&mut read, stamp) != stamp {
            pod.reread().unwrap_or_else(|e| eprintln!("{e:#}"));
        }
        let status = pod.status(&mut ready_since);
        if written.as_ref() != Some(&status) {
            written = replace(&place.status(), &encode(&status))
                .ok()
                .map(|_| status);
        }
        if !pod.must_end.fetch_or(stop.has_come(), Ordering::Relaxed) {
            wanted = Instant::now();
        }
        sleep(TICK);
    }
    keeper.is_finished().then_some(pod)
}
