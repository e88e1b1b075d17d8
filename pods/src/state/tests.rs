// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a cluster has stored stays readable. If one of these fails, change the code and not the recording.

use unum_api::value::Value;

use super::*;
use crate::manifest::data;
use crate::pod::order::Order;

const VALUES: &str = include_str!("recorded/values-1");
const ORDER_2: &str = "src/state/recorded/order-2.json";

fn reply(values: &str) -> PodsReply {
    let value = |(name, text): (&str, &str)| Value {
        name: name.into(),
        value: text.into(),
        revision: 1,
    };
    PodsReply {
        own: 1,
        nodes: serde_json::from_str(include_str!("recorded/nodes.json")).unwrap(),
        values: Some(
            values
                .lines()
                .map(|line| value(line.split_once(' ').unwrap_or((line, ""))))
                .collect(),
        ),
        ..PodsReply::default()
    }
}

#[test]
fn format_1_opens_and_needs_no_change() {
    let mut world = World::default();
    world.update(reply(VALUES)).unwrap();
    assert_eq!(
        world
            .replicas()
            .filter(|one| one.is_available() && one.is_in(&world.services["distributed-service"]))
            .count(),
        5
    );
    assert_eq!(world.labels_of(3)["zone"], "distributed-cluster");
    assert_eq!(
        data::of(
            Kind::Secret,
            &world.object(Kind::Secret, "login").unwrap().manifest
        )
        .unwrap()["password"]
            .0,
        b"sesame"
    );
    assert_eq!(crate::control::routes::next(&world), world.routes);
    assert!(world.sizes.keys().all(|key| {
        world
            .objects
            .iter()
            .any(|((kind, id), one)| kind.key(id) == *key && one.format() == 1)
    }));
    let order: Order = decode(include_bytes!("recorded/order-1.json")).unwrap();
    let (mut now, replica) = (order.clone(), world.replicas().next().unwrap());
    now.update(&world, &replica, replica.revision.unwrap());
    assert_eq!(now, order);
}

#[test]
fn format_2_opens_and_needs_no_change() {
    let mut world = World::default();
    world
        .update(reply(include_str!("recorded/values-2")))
        .unwrap();
    assert_eq!(crate::control::routes::next(&world), world.routes);
    assert!(world.objects.values().all(|one| one.format() == 2));
    assert!(world.target(&world.ingress_rules()[0]).is_some());
    let (mut order, db) = (Order::default(), world.replicas().next().unwrap());
    order.update(&world, &db, db.revision.unwrap());
    assert_eq!(db.pod.claims, ["data_shop"]);
    assert_eq!(order.claims["data"], "data_shop_1799082270620");
    assert!(order.data.contains_key("secret/login") && order.services.contains_key("db"));
    let recorded: Order = decode(&std::fs::read(ORDER_2).unwrap()).unwrap();
    assert_eq!(order, recorded);
}

#[test]
#[ignore = "has written the recording at the commit of its release"]
fn record_order() {
    let mut world = World::default();
    world
        .update(reply(include_str!("recorded/values-2")))
        .unwrap();
    let (mut order, db) = (Order::default(), world.replicas().next().unwrap());
    order.update(&world, &db, db.revision.unwrap());
    std::fs::write(ORDER_2, records::encode(&order)).unwrap();
}

#[test]
fn a_later_format_ends_no_pod() {
    let mut world = World::default();
    world.update(reply(VALUES)).unwrap();
    let refusal = world
        .update(reply(
            &VALUES.replace("app {\"format\":1", "app {\"format\":3"),
        ))
        .unwrap_err();
    assert!(format!("{refusal:#}").contains("upgrade this node"));
    assert_eq!(world.replicas().count(), 5);
}
