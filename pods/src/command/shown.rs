// SPDX-License-Identifier: MIT OR Apache-2.0

//! An object with its status, as a server of Kubernetes would give it.

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::progress::Counts;
use super::select::{Item, Type};
use crate::manifest::Kind;
use crate::manifest::ingress::SHARED;
use crate::state::{Replica, World};

fn time(ms: u64) -> Value {
    Timestamp::from_second((ms / 1000).cast_signed())
        .unwrap_or_default()
        .to_string()
        .into()
}

fn condition(name: &str, holds: bool, message: Option<String>) -> Value {
    json!([{ "type": name, "status": if holds { "True" } else { "False" }, "message": message.unwrap_or_default() }])
}

fn pod(world: &World, replica: &Replica) -> Value {
    let (mut all, status) = (
        json!(replica.template()),
        replica.status.cloned().unwrap_or_default(),
    );
    all["kind"] = "Pod".into();
    all["metadata"]["creationTimestamp"] = time(replica.pod.created_ms);
    all["spec"]["nodeName"] = json!(replica.pod.node.map(|node| world.name_of(node)));
    all["status"] = json!({
        "phase": if status.ip.is_some() { "Running" } else { "Pending" },
        "reason": super::progress::phase(replica),
        "conditions": condition("Ready", replica.is_ready(), world.why(replica)),
        "hostIP": replica.pod.node.and_then(|node| world.address_of(node)),
        "podIP": status.ip,
    });
    all
}

fn object(world: &World, kind: Kind, name: &str) -> Option<Value> {
    let object = world.object(kind, name)?;
    let mut all = object.manifest.clone();
    all["metadata"]["creationTimestamp"] = time(object.created_ms);
    if let Some(present) = object.revisions.last() {
        let Counts {
            total,
            updated,
            ready,
            available,
            ..
        } = Counts::of(world, name);
        all["metadata"]["annotations"]["deployment.kubernetes.io/revision"] =
            present.number.to_string().into();
        all["status"] = json!({ "replicas": total, "updatedReplicas": updated, "readyReplicas": ready, "availableReplicas": available });
    } else if let Some(route) = world.routes.get(name).filter(|_| kind == Kind::Service) {
        all["spec"]
            .as_object_mut()?
            .entry("clusterIP")
            .or_insert(json!(route.cluster_ip()));
        for (at, port) in world.services.get(name)?.ports.iter().enumerate() {
            if let Some(node_port) = route.node_ports.get(&port.number) {
                all["spec"]["ports"][at]["nodePort"] = json!(node_port);
            }
        }
    }
    if let Some(route) = world
        .routes
        .get(if kind == Kind::Ingress { SHARED } else { name })
        .filter(|_| matches!(kind, Kind::Service | Kind::Ingress))
    {
        all["status"]["loadBalancer"] = route
            .address
            .map_or(json!({}), |ip| json!({ "ingress": [{ "ip": ip }] }));
    }
    Some(all)
}

pub fn of(world: &World, item: &Item) -> Option<Value> {
    let mut all = match item.of {
        Type::Pod => pod(world, &world.pod_named(&item.name)?),
        Type::Of(kind) => object(world, kind, &item.id)?,
        Type::Node => {
            let node = world.node_named(&item.name)?;
            let status = json!({ "conditions": condition("Ready", node.since.is_some(), None), "addresses": [{ "type": "InternalIP", "address": node.address }] });
            json!({ "kind": "Node", "metadata": { "labels": item.labels }, "spec": { "unschedulable": node.cordoned }, "status": status })
        }
    };
    all.as_object_mut()?
        .entry("apiVersion")
        .or_insert("v1".into());
    all["metadata"]["name"] = item.name.clone().into();
    if item.of.has_namespace() {
        all["metadata"]["namespace"] = item.namespace.clone().into();
    }
    Some(all)
}
