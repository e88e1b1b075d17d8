// SPDX-License-Identifier: MIT OR Apache-2.0

//! The part of a drain that replaces the pods of this node, and hands its addresses on.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use unum_api::mounts::{self, Mounted};
use unum_api::pods::Evicted;

use super::{out, progress};
use crate::control;
use crate::machine::haproxy::{self, FRONTEND};
use crate::manifest::template::{Template, is_empty_dir};
use crate::state::World;
use crate::state::daemon::Daemon;

/// So long the connections through this node get to finish.
const FINISH_IN: Duration = Duration::from_secs(30);

/// The pods and addresses of this node, each with why it is still here.
fn here(world: &World) -> BTreeMap<String, String> {
    let pods = world
        .replicas()
        .filter(|one| one.pod.node == Some(world.own))
        .map(|one| {
            let why = world.plans[one.deployment]
                .why
                .clone()
                .or_else(|| progress::why_deployment_waits(world, one.deployment).pop());
            (
                format!("pod/{}", one.name),
                why.unwrap_or_else(|| "see `ssictl get pods -o wide`".into()),
            )
        });
    let held = world
        .routes
        .iter()
        .filter(|one| one.1.holder == Some(world.own));
    pods.chain(held.map(|(name, _)| {
        (
            format!("the address of service/{name}"),
            "no other node can hold it".into(),
        )
    }))
    .collect()
}

/// Whether the new holders have announced the addresses that this node had.
fn is_handed_over(world: &World) -> bool {
    let mut given = world
        .routes
        .values()
        .filter(|route| route.former == Some(world.own))
        .filter_map(|route| route.address.zip(route.holder));
    given.all(|(address, holder)| {
        world
            .reports
            .get(&holder)
            .is_some_and(|said| said.holds.contains(&address))
    })
}

fn let_connections_finish(world: &World, until: Instant) {
    let has_clients = |name: &String| {
        haproxy::rows(name)
            .into_iter()
            .flatten()
            .any(|row| row.server == FRONTEND && row.open > 0)
    };
    while Instant::now() < until && world.routes.keys().any(has_clients) {
        sleep(Duration::from_millis(500));
    }
}

/// Returns what stays.
fn evict(daemon: &Daemon, until: Instant) -> Result<BTreeMap<String, String>> {
    daemon.write(
        &format!("draining/{}", daemon.read()?.own),
        None,
        Some(Vec::new()),
        None,
    )?;
    let mut watch = daemon.watch()?;
    loop {
        let world = watch.wait()?;
        let (now, staying) = (here(world), here(&control::after_drain(world.clone())));
        if now.len() <= staying.len() && is_handed_over(world) {
            let_connections_finish(world, until.min(Instant::now() + FINISH_IN));
            return Ok(now
                .into_iter()
                .map(|(what, why)| (what.clone(), staying.get(&what).cloned().unwrap_or(why)))
                .collect());
        }
        ensure!(
            world.draining.contains(&world.own),
            "{} was uncordoned meanwhile",
            world.name_of(world.own)
        );
        let late = now.iter().find(|one| !staying.contains_key(one.0));
        ensure!(
            Instant::now() < until,
            late.map_or(
                "no other node has taken the addresses yet".into(),
                |(what, why)| format!("{what} is not replaced yet: {why}")
            )
        );
    }
}

/// Whether files that are written at this path exist only on this node.
fn is_local_data(path: &Path, mounts: &[Mounted]) -> bool {
    let is_shared = |path: &Path| {
        let above = mounts
            .iter()
            .filter(|mount| path.starts_with(mount.place()));
        above
            .max_by_key(|mount| mount.path.len())
            .is_some_and(Mounted::is_shared)
    };
    // The name is judged first, because a file server may not answer.
    !is_shared(path)
        && !path
            .canonicalize()
            .is_ok_and(|real| is_shared(&real) || !(real.is_dir() || real.is_file()))
}

/// The data of a pod that its replacement on another node does not get.
fn losses(template: &Template, mounts: &[Mounted]) -> Vec<String> {
    let is_written = |name: &str| {
        template
            .all_containers()
            .flat_map(|(_, one)| one.volume_mounts.iter().flatten())
            .any(|mount| mount.name == name && mount.read_only != Some(true))
    };
    let volumes = template.spec.volumes.iter().flatten();
    volumes
        .filter_map(|volume| match &volume.host_path {
            None => {
                is_empty_dir(volume).then(|| format!("its emptyDir {} is deleted", volume.name))
            }
            Some(to) => (is_written(&volume.name) && is_local_data(to.path.as_ref(), mounts))
                .then(|| format!("its hostPath {} is left behind", to.path)),
        })
        .collect()
}

/// What a drain means for each pod that this node had `before` it.
fn report(
    before: &World,
    staying: &BTreeMap<String, String>,
    mounts: &[Mounted],
    verb: &str,
) -> Evicted {
    let mut report = Evicted::default();
    for (what, why) in staying {
        report
            .warnings
            .push(format!("{what} stays, and a reboot interrupts it: {why}"));
    }
    for one in before.replicas() {
        let what = format!("pod/{}", one.name);
        if one.pod.node != Some(before.own) || one.pod.is_leaving || staying.contains_key(&what) {
            continue;
        }
        let replaced = format!("{what} {verb} replaced on another node");
        let lost = one
            .template()
            .map(|template| losses(template, mounts).join(", "));
        match lost.filter(|lost| !lost.is_empty()) {
            Some(lost) => report.warnings.push(format!("{replaced}: {lost}")),
            None => report.notes.push(replaced),
        }
    }
    report
}

fn outcome(daemon: &Daemon, is_dry: bool, seconds: u64) -> Result<Evicted> {
    let before = daemon.read()?;
    let mounts = mounts::own()?;
    let expected = here(&control::after_drain(before.clone()));
    if is_dry {
        return Ok(report(&before, &expected, &mounts, "would be"));
    }
    Ok(
        match evict(daemon, Instant::now() + Duration::from_secs(seconds)) {
            Ok(staying) => report(&before, &staying, &mounts, "is"),
            Err(e) => Evicted {
                error: Some(format!("{e:#}")),
                ..report(&before, &expected, &mounts, "is to be")
            },
        },
    )
}

pub fn drain(daemon: &Daemon, is_dry: bool, seconds: u64) -> Result<()> {
    let evicted = outcome(daemon, is_dry, seconds).unwrap_or_else(|e| Evicted {
        error: Some(format!("{e:#}")),
        ..Evicted::default()
    });
    out::bytes(&serde_json::to_vec(&evicted)?)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const MOUNTS: &[u8] =
        b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:50 / /home rw - nfs4 files:/ rw\n";

    /// The warnings for a node with one pod, which mounts this volume.
    fn warnings(mut volume: Value, read_only: bool) -> String {
        let mut world = control::tests::running(3, "");
        volume["name"] = "data".into();
        let object = world.objects.values_mut().next().unwrap();
        let spec = &mut object.revisions[0].template.spec;
        let mount = json!([{ "name": "data", "mountPath": "/data", "readOnly": read_only }]);
        spec.volumes = from_value(json!([volume])).unwrap();
        spec.containers[0].volume_mounts = from_value(mount).unwrap();
        let staying = here(&control::after_drain(world.clone()));
        let said = report(&world, &staying, &mounts::parse(MOUNTS), "is");
        assert_eq!(said.warnings.len() + said.notes.len(), 1, "{said:?}");
        said.warnings.concat()
    }

    #[test]
    fn a_drain_warns_of_data_that_a_replaced_pod_loses() {
        let host = |path| json!({ "hostPath": { "path": path } });
        for volume in [json!({ "emptyDir": {} }), json!({})] {
            assert!(warnings(volume, false).ends_with("its emptyDir data is deleted"));
        }
        assert!(warnings(host("/homework"), false).ends_with("/homework is left behind"));
        assert_eq!(warnings(host("/homework"), true), "");
        for volume in [
            host("/home/db"),
            host("/dev/null"),
            json!({ "configMap": { "name": "a" } }),
        ] {
            assert_eq!(warnings(volume, false), "");
        }
    }
}
