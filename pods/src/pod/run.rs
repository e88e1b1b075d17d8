// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the pod, follows its order, and reports on it.

use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use k8s_openapi::api::core::v1::PodSpec;

use super::container::{End, Keeper, RUNNING, State, TICK, held};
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
/// So long a start may go on when the pod is to end. An init container may wait for ever.
const FINISH_IN: Duration = Duration::from_secs(30);
/// The file that tells the next run of a pod why the last one has ended.
const EVICTED: &str = "evicted";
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

struct Pod {
    name: String,
    order: Mutex<Order>,
    /// Set once it has started.
    ip: OnceLock<Ipv4Addr>,
    containers: Vec<Mutex<State>>,
    must_end: Arc<AtomicBool>,
}

impl Pod {
    fn say(&self, phase: &'static str, why: String) {
        *held(&self.containers[0]) = State {
            phase,
            why,
            ..State::default()
        };
    }

    /// Fails with the phase for that.
    fn start(&self, daemon: &Daemon) -> Result<Ipv4Addr, (&'static str, anyhow::Error)> {
        let (place, order) = (Place(&self.name), held(&self.order).clone());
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
        let prepare = || {
            probe::must_have_curl(&order)?;
            make_dir(place.lib())?;
            files::prepare(place, &order)?;
            files::refresh(place, &order, ip)?;
            spec::for_podman(place, &order, ip)
        };
        let mut manifest = prepare().map_err(|e| ("CreateContainerConfigError", e))?;
        let logs = order
            .revision
            .template
            .spec
            .init_containers
            .iter()
            .flatten()
            .map(|one| format!("`ssictl logs {} {}`", self.name, one.name));
        let logs = Vec::from_iter(logs).join(", ");
        match logs.is_empty() {
            true => self.say(CREATING, "podman starts it".into()),
            false => self.say("Init", format!("its init containers run: see {logs}")),
        }
        let secret_name = format!("unum-{}", self.name);
        let secret = spec::shield_texts(&mut manifest, &secret_name);
        let documents =
            Vec::from_iter(secret.iter().chain([&manifest]).map(as_yaml_flow)).join("\n---\n");
        let module = format!(
            "--module={}",
            settings().map_err(|e| ("RunContainerError", e))?.display()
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
            "--no-hosts",
            "--log-driver=journald",
            &network,
            "-",
        ];
        // Somebody may have pruned the network.
        let played = machine::feed(HOUR, &play, &documents)
            .inspect_err(|_| drop(fs::remove_file(Path::new(RUN).join("subnet"))));
        if secret.is_some() {
            drop(machine::run(
                SOON,
                &["podman", "secret", "rm", "--ignore", &secret_name],
            ));
        }
        played
            .map(|_| ip)
            .map_err(|e| match e.to_string().split_once("exited with code") {
                Some((_, code)) if !logs.is_empty() => (
                    "Init:Error",
                    anyhow!("an init container exited with code{code}: see {logs}"),
                ),
                _ => ("RunContainerError", e),
            })
    }

    fn keep(&self, daemon: &Daemon) {
        let (place, end, mut pause) = (
            Place(&self.name),
            End(&self.must_end),
            Duration::from_secs(5),
        );
        self.say(CREATING, "its node gets the network and the images".into());
        let ip = loop {
            let tried = held(&self.order).data.clone();
            match self.start(daemon) {
                Ok(ip) => break *self.ip.get_or_init(|| ip),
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
        self.say(
            CREATING,
            fs::read_to_string(place.run().join(EVICTED)).unwrap_or_default(),
        );
        let template = held(&self.order).revision.template.clone();
        // The agent then starts the whole pod again.
        let give_up = |e: anyhow::Error| {
            eprintln!("{e:#}");
            self.must_end.store(true, Ordering::Relaxed);
        };
        thread::scope(|scope| {
            for (container, state) in template.spec.containers.iter().zip(&self.containers) {
                let target = Target {
                    name: place.container(&container.name),
                    container,
                    ip,
                };
                let keeper = Keeper {
                    place,
                    target,
                    grace: template.grace(),
                    state,
                    end: End(&self.must_end),
                };
                scope.spawn(move || keeper.keep().unwrap_or_else(give_up));
            }
            self.hold_to_quotas(&template.spec).unwrap_or_else(give_up);
        });
    }

    /// Fails when the pod has too much on the disk.
    fn hold_to_quotas(&self, spec: &PodSpec) -> Result<()> {
        let (place, end) = (Place(&self.name), End(&self.must_end));
        let all = Quota::all(place, spec)?;
        while !all.is_empty() && !end.has_come() {
            if let Some(why) = all.iter().find_map(Quota::excess) {
                fs::write(place.run().join(EVICTED), &why)?;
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
            restarts: all.iter().map(|state| state.restarts).sum(),
            ..Status::default()
        }
    }

    fn reread(&self) -> Result<()> {
        let (place, order) = (Place(&self.name), Order::read(Place(&self.name))?);
        self.must_end.fetch_or(order.must_end, Ordering::Relaxed);
        *held(&self.order) = order.clone();
        self.ip
            .get()
            .map_or(Ok(()), |ip| files::refresh(place, &order, *ip))
    }
}

pub fn run(daemon: Daemon, place: Place) -> Result<()> {
    let Some(order) = Order::read(place).ok().filter(|order| !order.must_end) else {
        return place.remove();
    };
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
        ip: OnceLock::new(),
        containers,
        must_end: Arc::default(),
    });
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&pod.must_end))?;
    let kept = Arc::clone(&pod);
    let keeper = thread::spawn(move || kept.keep(&daemon));
    let (mut read, mut written, mut ready_since, mut wanted) = (None, None, None, Instant::now());
    while !keeper.is_finished() && (pod.ip.get().is_some() || wanted.elapsed() < FINISH_IN) {
        let stamp = Some((
            place
                .run()
                .join("order")
                .metadata()
                .and_then(|about| about.modified())
                .ok(),
            pod.ip.get(),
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
        if !End(&pod.must_end).has_come() {
            wanted = Instant::now();
        }
        sleep(TICK);
    }
    // Otherwise podman is still at work, and the unit removes the pod when it has killed that.
    if keeper.is_finished() {
        place.remove()
    } else {
        Ok(())
    }
}
