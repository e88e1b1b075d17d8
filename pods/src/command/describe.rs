// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl describe`.

use std::collections::BTreeMap;
use std::fmt::Display;

use anyhow::Result;
use serde_json::{Value, json};
use unum_pod_commands::Which;

use super::get::labels;
use super::out::{self, list};
use super::progress::{self, Counts};
use super::select::{CLAIM, DEPLOYMENT, INGRESS, Item, SERVICE, Selection, Type};
use super::shown;
use crate::machine::ask::Question;
use crate::machine::haproxy::{BACKEND, FRONTEND, Row};
use crate::manifest::deployment::Strategy;
use crate::manifest::ingress::SHARED;
use crate::manifest::quantity::Amount;
use crate::manifest::template::{self, Reference};
use crate::manifest::{Kind, data, names, typed};
use crate::state::World;
use crate::state::daemon::{Daemon, NO_VOLUME};
use crate::state::records::Revision;

/// A value of a manifest in one line.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => "<none>".into(),
        Value::String(text) => text.clone(),
        Value::Object(all) => Vec::from_iter(all.iter().map(|(key, one)| {
            format!(
                "{key}{}{}",
                if one.is_object() { " " } else { "=" },
                plain(one)
            )
        }))
        .join(" "),
        other => other.to_string(),
    }
}

/// The figures of all nodes together.
fn sum<'a>(rows: impl Iterator<Item = &'a Row>) -> Row {
    let mut all = Row::default();
    for row in rows {
        (all.open, all.total, all.errors, all.weight) = (
            all.open + row.open,
            all.total + row.total,
            all.errors + row.errors,
            row.weight,
        );
        all.response_ms += row.response_ms * row.total;
    }
    Row {
        response_ms: all.response_ms / all.total.max(1),
        ..all
    }
}

struct Page<'a> {
    daemon: &'a Daemon,
    world: &'a World,
    lines: Vec<String>,
}

/// Each method for a type returns its warnings.
impl Page<'_> {
    fn put(&mut self, name: &str, value: impl Display) {
        self.lines.push(
            format!("{:24}{value}", format!("{name}: "))
                .trim_end()
                .into(),
        );
    }

    fn table(&mut self, rows: &[Vec<String>]) {
        self.lines
            .extend(out::aligned(rows).iter().map(|row| format!("  {row}")));
    }

    fn revision(&mut self, revision: &Revision) {
        let spec = &revision.template.spec;
        self.put("Containers", "");
        for (path, one) in revision.template.all_containers() {
            self.put(
                &format!("  {}", one.name),
                if path.contains("init") { "(init)" } else { "" },
            );
            self.put("    Image", template::image(one));
            self.put(
                "    Image ID",
                list(
                    revision
                        .images
                        .get(template::image(one))
                        .map(|image| image.id),
                ),
            );
            self.put(
                "    Port",
                list(
                    one.ports
                        .iter()
                        .flatten()
                        .map(|port| format!("{}/TCP", port.container_port)),
                ),
            );
            let said = json!(one);
            let fields = [
                ("Command", "/command"),
                ("Args", "/args"),
                ("Limits", "/resources/limits"),
                ("Requests", "/resources/requests"),
                ("Liveness", "/livenessProbe"),
                ("Readiness", "/readinessProbe"),
                ("Startup", "/startupProbe"),
            ];
            for (name, value) in fields
                .iter()
                .filter_map(|(name, path)| Some((name, said.pointer(path)?)))
            {
                self.put(&format!("    {name}"), plain(value));
            }
            self.put(
                "    Environment",
                if one.env.is_none() && one.env_from.is_none() {
                    "<none>"
                } else {
                    ""
                },
            );
            for (from, prefix) in Reference::of_env_from(one) {
                self.put(
                    &format!("      {prefix}*"),
                    format!("<{}>", from.kind.key(from.name)),
                );
            }
            for variable in one.env.iter().flatten() {
                let source = variable
                    .value_from
                    .as_ref()
                    .map(|from| format!("<{}>", plain(&json!(from))));
                self.put(
                    &format!("      {}", variable.name),
                    source.or(variable.value.clone()).unwrap_or_default(),
                );
            }
            self.put(
                "    Mounts",
                list(
                    one.volume_mounts
                        .iter()
                        .flatten()
                        .map(|mount| format!("{} from {}", mount.mount_path, mount.name)),
                ),
            );
        }
        self.put(
            "Volumes",
            list(
                spec.volumes
                    .iter()
                    .flatten()
                    .map(|volume| plain(&json!(volume))),
            ),
        );
        self.put("Node-Selectors", plain(&json!(spec.node_selector)));
    }

    fn pod(&mut self, name: &str) -> Option<Vec<String>> {
        let (world, replica) = (self.world, self.world.pod_named(name)?);
        self.put(
            "Node",
            list(
                replica.pod.node.map(|node| {
                    format!("{}/{}", world.name_of(node), list(world.address_of(node)))
                }),
            ),
        );
        self.put("Status", progress::phase(&replica));
        self.put("IP", list(replica.status.and_then(|status| status.ip)));
        self.put(
            "Controlled By",
            format!("Deployment/{}", names::split(replica.deployment).0),
        );
        self.put("Ready", if replica.is_ready() { "True" } else { "False" });
        self.put(
            "Restart Count",
            replica.status.map_or(0, |status| status.restarts),
        );
        self.revision(replica.revision?);
        Some(Vec::from_iter(world.why(&replica).or_else(|| {
            progress::why_node_fails(world, replica.pod.node?)
        })))
    }

    fn deployment(&mut self, name: &str, shown: &Value) -> Option<Vec<String>> {
        let (
            said,
            Counts {
                desired,
                total,
                updated,
                available,
                ..
            },
        ) = (
            self.world.deployments.get(name)?,
            Counts::of(self.world, name),
        );
        self.put("Selector", plain(&shown["spec"]["selector"]["matchLabels"]));
        self.put("Replicas", format!("{desired} desired | {updated} updated | {total} total | {available} available | {} unavailable", total - available));
        self.put(
            "StrategyType",
            if said.strategy == Strategy::Recreate {
                "Recreate"
            } else {
                "RollingUpdate"
            },
        );
        self.put("MinReadySeconds", said.min_ready.as_secs());
        if let Strategy::Rolling { surge, unavailable } = said.strategy {
            self.put(
                "RollingUpdateStrategy",
                format!("{unavailable} max unavailable, {surge} max surge"),
            );
        }
        self.revision(self.world.history(name).last()?);
        Some(progress::why_deployment_waits(self.world, name))
    }

    fn traffic(&mut self, rows: &[&Row], is_http: bool) {
        let [clients, servers] = [FRONTEND, BACKEND]
            .map(|side| sum(rows.iter().copied().filter(|row| row.server == side)));
        self.put(
            "Connections",
            format!(
                "{} open | {} total | {} failed",
                clients.open, clients.total, servers.errors
            ),
        );
        self.put(
            "Response Time",
            format!(
                "{} ms{}",
                servers.response_ms,
                if is_http {
                    ""
                } else {
                    " for a whole connection"
                }
            ),
        );
        let (mut pods, mut table) = (
            BTreeMap::<_, Vec<_>>::new(),
            vec![out::head("POD WEIGHT OPEN TOTAL FAILED RESPONSE-MS")],
        );
        rows.iter()
            .filter_map(|row| Some((row.pod()?, *row)))
            .for_each(|(pod, row)| pods.entry(pod).or_default().push(row));
        for (pod, rows) in pods {
            let Row {
                weight,
                open,
                total,
                errors,
                response_ms,
                ..
            } = sum(rows.into_iter());
            table.push(
                [pod.into()]
                    .into_iter()
                    .chain(
                        [weight, open, total, errors, response_ms].map(|number| number.to_string()),
                    )
                    .collect(),
            );
        }
        self.table(&table);
    }

    fn service(&mut self, name: &str) -> Option<Vec<String>> {
        let (world, service, route) = (
            self.world,
            self.world.services.get(name)?,
            self.world.routes.get(name)?,
        );
        self.put("Selector", labels(&service.selector));
        self.put("Type", format!("{:?}", service.kind));
        self.put("IP", route.cluster_ip());
        if let Some(address) = route.address {
            self.put("LoadBalancer Ingress", address);
            self.put(
                "Held By",
                list(route.holder.map(|node| world.name_of(node))),
            );
        }
        self.put("Balance", format!("{:?}", service.balance));
        self.put(
            "Session Affinity",
            if service.is_sticky {
                "ClientIP"
            } else {
                "None"
            },
        );
        let answers = Question::Traffic(name.into())
            .ask_all::<Vec<Row>>(self.daemon, world.reports.keys().copied().collect());
        for port in &service.ports {
            let label = port.name.as_deref().unwrap_or("<unset>");
            self.put(
                "Port",
                format!(
                    "{label}  {}/TCP{}",
                    port.number,
                    if port.is_http { " (HTTP)" } else { "" }
                ),
            );
            self.put("TargetPort", format!("{}/TCP", plain(&json!(port.target))));
            route
                .node_ports
                .get(&port.number)
                .inspect(|outer| self.put("NodePort", format!("{label}  {outer}/TCP")));
            let ready = world
                .replicas()
                .filter(|one| one.is_ready() && one.is_in(service));
            self.put(
                "Endpoints",
                list(ready.filter_map(|one| {
                    Some(format!(
                        "{}:{}",
                        world.address_of(one.pod.node?)?,
                        one.status?
                            .ports
                            .get(&one.template()?.port(&port.target)?)?
                    ))
                })),
            );
            let rows = Vec::from_iter(
                answers
                    .iter()
                    .flat_map(|one| &one.1)
                    .flatten()
                    .filter(|row| row.port == port.number),
            );
            match answers
                .iter()
                .find_map(|one| one.1.as_ref().err())
                .filter(|_| rows.is_empty())
            {
                Some(e) => self.put("Connections", format!("<{e}>")),
                None => self.traffic(&rows, port.is_http),
            }
        }
        Some(progress::why_service_waits(world, name))
    }

    fn ingress(&mut self, id: &str) -> Option<Vec<String>> {
        let (world, mut rows) = (self.world, vec![out::head("HOST PATH TYPE SERVICE PORT")]);
        self.put("Address", list(world.routes.get(SHARED)?.address));
        self.put("Rules", "");
        for rule in world
            .ingress_rules()
            .iter()
            .filter(|rule| rule.ingress == id)
        {
            let (host, service) = (
                if rule.host.is_empty() {
                    "*"
                } else {
                    &rule.host
                },
                names::split(&rule.service).0,
            );
            rows.push(vec![
                host.into(),
                rule.path.clone(),
                format!("{:?}", rule.how),
                service.into(),
                plain(&json!(rule.port)),
            ]);
        }
        self.table(&rows);
        let of_nodes = world
            .living()
            .into_iter()
            .filter_map(|node| progress::why_node_fails(world, node));
        Some(
            progress::why_ingress_waits(world, id)
                .into_iter()
                .chain(of_nodes)
                .collect(),
        )
    }

    fn data(&mut self, kind: Kind, shown: &Value) -> Option<Vec<String>> {
        self.lines.extend(["", "Data", "===="].map(str::to_owned));
        for (key, value) in data::of(kind, shown).ok()? {
            match str::from_utf8(&value.0)
                .ok()
                .filter(|_| kind != Kind::Secret)
            {
                Some(text) => self.lines.extend(
                    format!("{key}:\n----\n{text}\n\n")
                        .lines()
                        .map(|line| line.replace('\t', "    ")),
                ),
                None => self.put(&key, format!("{} bytes", value.0.len())),
            }
        }
        None
    }

    fn node(&mut self, name: &str) -> Option<Vec<String>> {
        let node = self.world.node_named(name)?;
        let pods = Vec::from_iter(
            self.world
                .replicas()
                .filter(|one| one.pod.node == Some(node.node)),
        );
        let taken: Amount = pods
            .iter()
            .filter_map(|one| one.template())
            .map(|template| Amount::of_pod(&template.spec))
            .sum();
        self.put("Unschedulable", node.cordoned);
        self.put(
            "Capacity",
            format!("cpu={} memory={}Mi", node.cpus, node.memory_bytes >> 20),
        );
        self.put(
            "Requests",
            format!("cpu={}m memory={}Mi", taken.millicpus, taken.bytes >> 20),
        );
        self.put("Pods", list(pods.iter().map(|one| &one.name)));
        Some(Vec::from_iter(progress::why_node_fails(
            self.world, node.node,
        )))
    }

    fn item(&mut self, item: &Item) {
        let (name, shown) = (&item.id, shown::of(self.world, item).unwrap_or_default());
        self.put("Name", &item.name);
        for (title, field) in [
            ("Namespace", "namespace"),
            ("CreationTimestamp", "creationTimestamp"),
        ] {
            shown["metadata"][field]
                .as_str()
                .inspect(|text| self.put(title, text));
        }
        self.put("Labels", labels(&item.labels));
        self.put(
            "Annotations",
            labels(&typed(&shown["metadata"]["annotations"]).unwrap_or_default()),
        );
        let warnings = match item.of {
            Type::Pod => self.pod(name),
            Type::Node => self.node(name),
            DEPLOYMENT => self.deployment(name, &shown),
            SERVICE => self.service(name),
            Type::Of(kind @ (Kind::ConfigMap | Kind::Secret)) => self.data(kind, &shown),
            INGRESS => self.ingress(name),
            CLAIM => {
                let directory = progress::claim_directory(self.daemon, self.world, name);
                self.put("Volume", list(&directory));
                self.put("Spec", plain(&shown["spec"]));
                directory.is_none().then(|| vec![NO_VOLUME.into()])
            }
            Type::Of(_) => None,
        };
        let warnings = warnings.unwrap_or_default();
        self.put("Events", if warnings.is_empty() { "<none>" } else { "" });
        self.lines.extend(
            warnings
                .iter()
                .map(|why| format!("  Warning  {why}"))
                .chain([String::new()]),
        );
    }
}

pub fn describe(daemon: &Daemon, which: &Which) -> Result<()> {
    let (selection, world) = (Selection::parse(which)?, &daemon.read()?);
    selection.must_be_permitted(daemon)?;
    let ((items, missing), mut page) = (
        selection.find(world),
        Page {
            daemon,
            world,
            lines: Vec::new(),
        },
    );
    items.iter().for_each(|item| page.item(item));
    if page.lines.pop().is_none() && missing.is_ok() {
        out::note(&selection.nothing());
    }
    page.lines
        .iter()
        .try_for_each(|line| out::line(line))
        .and(missing)
}
