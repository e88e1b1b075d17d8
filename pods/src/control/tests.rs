// SPDX-License-Identifier: MIT OR Apache-2.0

//! The controller on three nodes with two CPUs and 1 GiB. A pod requests 256 MiB.

use serde_json::Value;
use unum_api::pods::PodNode;

use super::*;
use crate::manifest::tests::{WEB, bodies};
use crate::manifest::{Kind, deployment};
use crate::state::records::{Object, Report, Revision};

const APP: &str = "distributed-app";

fn put(world: &mut World, kind: Kind, name: &str, manifest: Value, revisions: Vec<Revision>) {
    world
        .put(
            kind,
            name,
            Object {
                created_ms: 0,
                manifest,
                revisions,
            },
            0,
        )
        .unwrap();
}

/// With a revision of this name.
fn apply(world: &mut World, hash: &str, text: &str) {
    let (body, mut all) = (bodies(text).remove(0), world.history(APP).to_vec());
    all.retain(|old| old.hash != hash);
    all.push(Revision {
        hash: hash.into(),
        template: deployment::template(&body).unwrap(),
        ..Revision::default()
    });
    put(world, Kind::Deployment, APP, body, all);
}

fn web(replicas: usize, strategy: &str) -> String {
    WEB.replace(
        "replicas: 5",
        &format!("replicas: {replicas}\n  strategy: {{{strategy}}}"),
    )
}

fn available(world: &World) -> usize {
    world.replicas().filter(|one| one.is_available()).count()
}

/// One pod at a time starts or ends, until nothing changes. Those of the revision `bad` never get ready.
fn settle(world: &mut World, always: impl Fn(&World) -> bool) {
    for _ in 0..1000 {
        let has_changed = replan(world, APP, 0);
        assert!(always(world), "{:?}", world.plans);
        let due = world
            .replicas()
            .filter(|one| one.pod.node.is_some() && (one.pod.is_leaving || one.status.is_none()));
        match fastrand::choice(Vec::from_iter(due.map(|one| one.pod.clone()))) {
            None if !has_changed => return,
            None => {}
            Some(pod) => {
                let (report, is_ready) = (
                    world.reports.get_mut(&pod.node.unwrap()).unwrap(),
                    pod.hash != "bad",
                );
                report.pods.insert(
                    pod.name(APP),
                    Status {
                        is_ready,
                        is_available: is_ready,
                        ..Status::default()
                    },
                );
                if pod.is_leaving {
                    report.pods.remove(&pod.name(APP));
                    report.released.insert(pod.id);
                }
            }
        }
    }
    panic!("it does not settle: {:?}", world.plans);
}

pub fn running(replicas: usize, strategy: &str) -> World {
    fastrand::seed(replicas as u64);
    let mut world = World {
        own: 1,
        ..World::default()
    };
    for node in 1..=3 {
        let (name, memory_bytes) = (format!("n{node}"), 1 << 30);
        world.nodes.insert(
            node,
            PodNode {
                node,
                name,
                since: Some(0),
                cpus: 2,
                memory_bytes,
                available_bytes: memory_bytes,
                ..PodNode::default()
            },
        );
        world.reports.insert(node, Report::default());
        world
            .labels
            .insert(node, [("zone".into(), "distributed-cluster".into())].into());
    }
    apply(&mut world, "old", &web(replicas, strategy));
    settle(&mut world, |_| true);
    world
}

fn spread(world: &World, hash: &str) -> [usize; 3] {
    [1, 2, 3].map(|node| {
        world
            .replicas()
            .filter(|one| one.pod.node == Some(node) && one.pod.hash == hash)
            .count()
    })
}

fn has_only(world: &World, hash: &str, count: usize) -> bool {
    available(world) == count
        && world
            .replicas()
            .all(|one| one.pod.hash == hash && one.is_available())
}

fn kill(world: &mut World, node: u32) {
    world.nodes.get_mut(&node).unwrap().since = None;
    world.reports.remove(&node);
}

fn why(world: &World) -> &str {
    world.plans[APP].why.as_ref().unwrap()
}

#[test]
fn replicas_spread_and_avoid_load() {
    let mut world = running(0, "");
    world.nodes.get_mut(&1).unwrap().demand = 4000;
    for (replicas, expected) in [(5, [1, 2, 2]), (3, [1, 1, 1]), (13, [4, 4, 4])] {
        apply(&mut world, "old", &web(replicas, ""));
        settle(&mut world, |_| true);
        assert_eq!(spread(&world, "old"), expected);
    }
    assert!(why(&world).contains("n1, n2, n3 has insufficient memory"));
}

#[test]
fn an_update_keeps_all_available_if_there_is_room() {
    for replicas in 1..=11 {
        let mut world = running(replicas, "");
        apply(&mut world, "new", &web(replicas, ""));
        let least = if replicas < 10 {
            replicas
        } else {
            replicas - 2
        };
        settle(&mut world, |now| {
            available(now) >= least
                && now.replicas().filter(|one| !one.pod.is_leaving).count()
                    <= replicas + replicas.div_ceil(4)
        });
        assert!(has_only(&world, "new", replicas));
    }
}

#[test]
fn without_room_or_surge_it_uses_what_may_be_unavailable() {
    for (replicas, strategy, least) in [(12, "", 9), (3, "rollingUpdate: {maxSurge: 0}", 2)] {
        let mut world = running(replicas, strategy);
        apply(&mut world, "new", &web(replicas, strategy));
        settle(&mut world, |now| available(now) >= least);
        assert!(has_only(&world, "new", replicas));
    }
}

#[test]
fn an_update_that_fits_nowhere_costs_no_pod() {
    let mut world = running(5, "");
    apply(
        &mut world,
        "new",
        &WEB.replace("distributed-cluster", "moon"),
    );
    settle(&mut world, |now| available(now) == 5);
    assert!(why(&world).contains("ssictl node label NODE zone=moon"));
}

#[test]
fn old_pods_are_replaced_while_an_update_is_stuck() {
    let mut world = running(3, "");
    apply(&mut world, "bad", &web(3, ""));
    settle(&mut world, |now| available(now) == 3);
    world.draining.insert(1);
    settle(&mut world, |now| available(now) >= 3);
    kill(&mut world, 2);
    settle(&mut world, |_| true);
    assert_eq!(spread(&world, "old"), [0, 0, 3]);
    apply(&mut world, "old", &web(3, ""));
    settle(&mut world, |now| available(now) == 3);
    assert!(has_only(&world, "old", 3));
}

#[test]
fn a_drain_ends_as_foretold() {
    for (replicas, strategy, stays) in [
        (5, "", 0),
        (9, "", 1),
        (9, "type: Recreate", 1),
        (1, "type: Recreate", 0),
    ] {
        let mut world = running(replicas, strategy);
        assert_eq!(spread(&after_drain(world.clone()), "old")[0], stays);
        world.draining.insert(1);
        settle(&mut world, |now| {
            if strategy.is_empty() {
                available(now) >= replicas
            } else {
                now.replicas().count() <= replicas
            }
        });
        assert_eq!(
            (spread(&world, "old")[0], available(&world)),
            (stays, replicas)
        );
    }
}

#[test]
fn recreate_never_runs_two_revisions() {
    let mut world = running(4, "type: Recreate");
    apply(&mut world, "new", &web(4, "type: Recreate"));
    settle(&mut world, |now| {
        spread(now, "old") == [0; 3] || spread(now, "new") == [0; 3]
    });
    assert!(has_only(&world, "new", 4));
}

#[test]
fn a_service_keeps_its_address_and_ports() {
    let (mut world, address) = (running(0, ""), [10, 0, 0, 9].into());
    world.pool.insert(address);
    world
        .reports
        .values_mut()
        .for_each(|report| report.can_hold = [address].into());
    let mut after = |change: &dyn Fn(&mut World)| {
        change(&mut world);
        world.routes = routes::next(&world);
        world.routes.clone()
    };
    let first = after(&|world| put(world, Kind::Service, "b", bodies(WEB).remove(1), Vec::new()));
    let second = after(&|world| put(world, Kind::Service, "a", bodies(WEB).remove(1), Vec::new()));
    assert_eq!(
        (&second["b"], second["b"].address, second["a"].address),
        (&first["b"], Some(address), None)
    );
    assert_ne!(second["a"].node_ports, second["b"].node_ports);
    let holders = |all: crate::state::records::Routes| (all["b"].holder, all["b"].former);
    assert_eq!(
        holders(after(&|world| world.draining = [1].into())),
        (Some(2), Some(1))
    );
    assert_eq!(
        holders(after(&|world| world.draining.clear())),
        (Some(2), Some(1))
    );
    assert_eq!(holders(after(&|world| kill(world, 2))), (Some(1), None));
}

#[test]
fn no_old_pod_comes_back_after_a_stop() {
    let mut world = running(5, "");
    apply(&mut world, "old", &web(0, ""));
    settle(&mut world, |_| true);
    apply(&mut world, "new", WEB);
    settle(&mut world, |now| spread(now, "old") == [0; 3]);
}

#[test]
fn a_pod_without_a_successor_stays_while_it_is_unready() {
    let mut world = running(1, "");
    world.labels.retain(|node, _| *node == 1);
    world.draining.insert(1);
    world.reports.get_mut(&1).unwrap().pods.clear();
    settle(&mut world, |now| {
        now.replicas().all(|one| !one.pod.is_leaving)
    });
}

#[test]
fn pods_without_requests_do_not_pile_up() {
    let mut world = running(0, "");
    world.nodes.get_mut(&1).unwrap().demand = 600;
    for name in ["a", "b", "c", "d", "e", "f"] {
        put(
            &mut world,
            Kind::Deployment,
            name,
            bodies(web(1, "")).remove(0),
            vec![Revision {
                hash: name.into(),
                ..Revision::default()
            }],
        );
        replan(&mut world, name, 0);
    }
    assert!(world.replicas().any(|one| one.pod.node == Some(1)));
}

#[test]
fn required_affinities_and_spreads_hold() {
    let (required, term) = (
        "requiredDuringSchedulingIgnoredDuringExecution",
        "topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: distributed-app}}",
    );
    let not_n1 =
        "[{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [n1]}]}]";
    // n3 is cordoned, and n1 is busy.
    for (line, expected) in [
        (
            format!("affinity: {{podAntiAffinity: {{{required}: [{{{term}}}]}}}}"),
            [1, 1, 0],
        ),
        (
            format!("affinity: {{podAffinity: {{{required}: [{{{term}}}]}}}}"),
            [0, 4, 0],
        ),
        (
            format!("affinity: {{nodeAffinity: {{{required}: {{nodeSelectorTerms: {not_n1}}}}}}}"),
            [0, 4, 0],
        ),
        (
            format!("topologySpreadConstraints: [{{maxSkew: 1, {term}}}]"),
            [1, 1, 0],
        ),
        (
            format!(
                "topologySpreadConstraints: [{{maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, {term}}}]"
            ),
            [2, 2, 0],
        ),
    ] {
        let mut world = running(0, "");
        world.nodes.get_mut(&3).unwrap().cordoned = true;
        world.nodes.get_mut(&1).unwrap().demand = 4000;
        apply(
            &mut world,
            "new",
            &web(4, "").replace("nodeSelector", &format!("{line}\n      nodeSelector")),
        );
        settle(&mut world, |_| true);
        assert_eq!(spread(&world, "new"), expected, "{line}");
    }
}

#[test]
fn one_node_at_a_time_has_a_claim() {
    let mut world = running(0, "");
    let text = web(2, "").replace(
        "nodeSelector",
        "volumes: [{name: a, persistentVolumeClaim: {claimName: data}}]\n      nodeSelector",
    );
    let is_safe = |now: &World| {
        let placed = now
            .replicas()
            .filter_map(|one| Some((one.pod.node?, &one.pod.hash)));
        BTreeSet::from_iter(placed).len() <= 1
    };
    apply(&mut world, "first", &text);
    settle(&mut world, |now| available(now) == 0);
    let claim = serde_json::json!({ "spec": { "accessModes": ["ReadWriteOnce"] } });
    put(
        &mut world,
        Kind::PersistentVolumeClaim,
        "data",
        claim,
        Vec::new(),
    );
    settle(&mut world, is_safe);
    apply(&mut world, "second", &text);
    settle(&mut world, is_safe);
    assert_eq!(spread(&world, "second"), [2, 0, 0]);
    assert_eq!(spread(&after_drain(world.clone()), "second"), [0, 2, 0]);
    // Another Deployment with the claim can only run on this node.
    let mut tied = world.clone();
    let body =
        bodies(text.replace("zone: distributed-cluster", "kubernetes.io/hostname: n1")).remove(0);
    let revision = Revision {
        hash: "tied".into(),
        template: deployment::template(&body).unwrap(),
        ..Revision::default()
    };
    put(&mut tied, Kind::Deployment, "tied", body, vec![revision]);
    replan(&mut tied, "tied", 0);
    assert_eq!(spread(&after_drain(tied), "second"), [2, 0, 0]);
    world.draining.insert(1);
    settle(&mut world, is_safe);
    kill(&mut world, 2);
    replan(&mut world, APP, 0);
    assert_eq!(spread(&world, "second"), [0, 2, 0]);
}
