// SPDX-License-Identifier: MIT OR Apache-2.0

//! The metrics of this node. Their labels are names, which need no escapes.

use anyhow::Result;
use unum_api::pods::Metric;

use super::out;
use super::progress::Counts;
use crate::machine::haproxy::{self, BACKEND, FRONTEND};
use crate::manifest::{ingress, names};
use crate::state::daemon::Daemon;

#[derive(Default)]
struct Metrics(Vec<Metric>);

impl Metrics {
    fn add(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        let (name, is_counter) = name
            .strip_suffix("_total")
            .map_or((name, false), |name| (name, true));
        let mut all = Vec::new();
        for (key, id) in labels {
            let (name, namespace) = names::split(id);
            all.push(((*key).into(), name.into()));
            all.extend(
                (namespace != names::DEFAULT).then(|| ("namespace".into(), namespace.into())),
            );
        }
        let sample = (all, value);
        match self.0.iter_mut().find(|metric| metric.name == name) {
            Some(metric) => metric.samples.push(sample),
            None => self.0.push(Metric {
                name: name.into(),
                help: help.into(),
                is_counter,
                samples: vec![sample],
            }),
        }
    }
}

pub fn print(daemon: &Daemon) -> Result<()> {
    let (world, mut all) = (daemon.glance()?, Metrics::default());
    for name in world.deployments.keys() {
        let (labels, counts) = ([("deployment", &**name)], Counts::of(&world, name));
        all.add(
            "deployment_replicas",
            "Replicas that it should have.",
            &labels,
            counts.desired as f64,
        );
        all.add(
            "deployment_replicas_ready",
            "Replicas that are ready.",
            &labels,
            counts.ready as f64,
        );
    }
    for (name, route) in &world.routes {
        all.add(
            "service_holder",
            "Number of the node that holds its address, or 0.",
            &[("service", name)],
            route.holder.unwrap_or(0).into(),
        );
        for row in haproxy::rows(name).into_iter().flatten() {
            let labels = [("service", &**name), ("port", &row.port.to_string())];
            if row.server == FRONTEND {
                all.add(
                    "service_open_connections",
                    "Connections of clients through this node.",
                    &labels,
                    row.open as f64,
                );
                all.add(
                    "service_connections_total",
                    "Connections that this node has accepted.",
                    &labels,
                    row.total as f64,
                );
            } else if row.server == BACKEND && name != ingress::SHARED {
                all.add(
                    "service_errors_total",
                    "Connections or requests that no pod has answered.",
                    &labels,
                    row.errors as f64,
                );
                all.add(
                    "service_response_seconds",
                    "Mean time of the last 1024 requests, or connections if it is no HTTP.",
                    &labels,
                    row.response_ms as f64 / 1000.0,
                );
            }
        }
    }
    out::bytes(&serde_json::to_vec(&all.0)?)
}
