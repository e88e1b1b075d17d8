// SPDX-License-Identifier: MIT OR Apache-2.0

//! Services.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use super::ingress::Rule;
use super::{Checked, Fault, Labels, demand, each, names, typed};

const BALANCE: &str = "unum.io/balance";
const PROXY_PROTOCOL: &str = "unum.io/proxy-protocol";
pub const ANNOTATIONS: [&str; 2] = [BALANCE, PROXY_PROTOCOL];
pub const NODE_PORTS: RangeInclusive<u16> = 30000..=32767;
/// Of a Service, and of a pod in all Services together.
pub const MAX_PORTS: u16 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    ClusterIP,
    NodePort,
    LoadBalancer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balance {
    RoundRobin,
    LeastConnections,
    Resources,
}

#[derive(Clone, Debug)]
pub struct Port {
    pub name: Option<String>,
    pub number: u16,
    pub target: IntOrString,
    pub node_port: Option<u16>,
    /// Whether requests are spread, and not connections.
    pub is_http: bool,
}

#[derive(Clone, Debug)]
pub struct Service {
    pub namespace: String,
    pub kind: Type,
    pub selector: Labels,
    pub ports: Vec<Port>,
    pub address: Option<Ipv4Addr>,
    pub balance: Balance,
    pub is_sticky: bool,
    /// Its clients take its address for that of a pod.
    pub is_headless: bool,
    /// Its version.
    pub proxy_protocol: Option<u8>,
    /// Only the one for Ingresses has them, by their rank.
    pub rules: Vec<Rule>,
}

impl Port {
    fn of(said: &core::ServicePort, kind: Type) -> Checked<Self> {
        let number = names::port(said.port, "port")?;
        let target = said
            .target_port
            .clone()
            .filter(|port| *port != IntOrString::Int(0))
            .unwrap_or(IntOrString::Int(said.port));
        match &target {
            IntOrString::Int(number) => names::port(*number, "targetPort").map(drop)?,
            IntOrString::String(name) => names::host(name, "targetPort").and(demand(
                name.parse::<u64>().is_err(),
                "targetPort",
                "write a number without quotes",
            ))?,
        }
        said.name
            .iter()
            .try_for_each(|name| names::host(name, "name"))?;
        let node_port = said
            .node_port
            .map(|port| names::port(port, "nodePort"))
            .transpose()?;
        demand(
            node_port.iter().all(|port| NODE_PORTS.contains(port)),
            "nodePort",
            "must be from 30000 to 32767",
        )?;
        demand(
            node_port.is_none() || kind != Type::ClusterIP,
            "nodePort",
            "needs the type NodePort or LoadBalancer",
        )?;
        let is_http = match (said.app_protocol.as_deref(), said.name.as_deref()) {
            (Some(protocol), _) => protocol.eq_ignore_ascii_case("http"),
            (_, Some(name)) => {
                number != 443 && (name == "web" || name.split('-').next() == Some("http"))
            }
            _ => number == 80,
        };
        Ok(Self {
            name: said.name.clone(),
            number,
            target,
            node_port,
            is_http,
        })
    }
}

fn choice<T: Copy>(annotations: &Labels, name: &str, choices: &[(&str, T)]) -> Checked<Option<T>> {
    let wrong = || {
        Fault::at(
            format!("metadata.annotations.{name}"),
            format!(
                "must be one of {}",
                Vec::from_iter(choices.iter().map(|one| one.0)).join(", ")
            ),
        )
    };
    annotations
        .get(name)
        .map(|said| {
            choices
                .iter()
                .find(|one| one.0 == said)
                .map(|one| one.1)
                .ok_or_else(wrong)
        })
        .transpose()
}

impl Service {
    /// It is in no namespace, so it has no pods of its own.
    pub fn for_ingresses(rules: Vec<Rule>) -> Checked<Self> {
        let spec = json!({ "type": "LoadBalancer", "selector": {}, "ports": [{ "port": 80 }] });
        Ok(Self {
            namespace: String::new(),
            rules,
            ..Self::of(&json!({ "spec": spec }))?
        })
    }

    /// The port at the cluster IP that leads to this one. Nothing translates ports for a headless Service in Kubernetes.
    pub fn inner_port(&self, number: u16) -> u16 {
        let port = self
            .ports
            .iter()
            .find(|port| self.is_headless && port.number == number);
        match port.map(|port| &port.target) {
            Some(IntOrString::Int(target)) => u16::try_from(*target).unwrap_or(number),
            _ => number,
        }
    }

    pub fn of(body: &Value) -> Checked<Self> {
        let said: core::Service = typed(body)?;
        let (spec, annotations) = (
            said.spec.unwrap_or_default(),
            said.metadata.annotations.unwrap_or_default(),
        );
        let kind = match spec.type_.as_deref() {
            Some("LoadBalancer") => Type::LoadBalancer,
            Some("NodePort") => Type::NodePort,
            _ => Type::ClusterIP,
        };
        let is_headless = spec.cluster_ip.is_some();
        demand(
            !is_headless || kind == Type::ClusterIP,
            "spec.clusterIP",
            "None needs the type ClusterIP",
        )?;
        let mut ports = Vec::<Port>::new();
        each("spec.ports", &spec.ports, |said| {
            let mut new = Port::of(said, kind)?;
            new.is_http &= !is_headless;
            demand(
                ports.len() < MAX_PORTS.into(),
                "",
                format!("a Service has at most {MAX_PORTS} ports"),
            )?;
            demand(
                ports.iter().all(|old| old.number != new.number),
                "port",
                "is used twice",
            )?;
            demand(
                new.node_port.is_none() || ports.iter().all(|old| old.node_port != new.node_port),
                "nodePort",
                "is used twice",
            )?;
            ports.push(new);
            Ok(())
        })?;
        demand(
            !ports.is_empty(),
            "spec.ports",
            "is missing: even a headless Service leads only to the ports that it lists",
        )?;
        names::labels(spec.selector.as_ref(), "spec.selector")?;
        demand(
            spec.load_balancer_ip.is_none() || kind == Type::LoadBalancer,
            "spec.loadBalancerIP",
            "needs the type LoadBalancer",
        )?;
        let ways = [
            ("round-robin", Balance::RoundRobin),
            ("least-connections", Balance::LeastConnections),
            ("resources", Balance::Resources),
        ];
        Ok(Self {
            namespace: said.metadata.namespace.unwrap_or(names::DEFAULT.into()),
            kind,
            selector: spec.selector.ok_or_else(|| {
                Fault::at("spec.selector", "a Service without one is not supported")
            })?,
            ports,
            address: spec
                .load_balancer_ip
                .map(|text| text.parse())
                .transpose()
                .map_err(|_| Fault::at("spec.loadBalancerIP", "is no IPv4 address"))?,
            balance: choice(&annotations, BALANCE, &ways)?.unwrap_or(Balance::RoundRobin),
            is_headless,
            is_sticky: spec.session_affinity.is_some(),
            proxy_protocol: choice(&annotations, PROXY_PROTOCOL, &[("v1", 1), ("v2", 2)])?,
            rules: Vec::new(),
        })
    }
}

pub(super) fn settle(body: &mut Value) -> Checked {
    let service = Service::of(body)?;
    body["spec"]["type"] = format!("{:?}", service.kind).into();
    for (at, port) in service.ports.iter().enumerate() {
        let is_apart = |old: &Port| {
            old.target == port.target
                || service.inner_port(old.number) != service.inner_port(port.number)
        };
        demand(
            service.ports[..at].iter().all(is_apart),
            format!("spec.ports[{at}]"),
            "would share a port of this headless Service with another: give each targetPort as a number",
        )?;
        body["spec"]["ports"][at]["targetPort"] = json!(port.target);
    }
    Ok(())
}
