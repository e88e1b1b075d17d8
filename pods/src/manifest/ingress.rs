// SPDX-License-Identifier: MIT OR Apache-2.0

//! Ingresses. Together they are one Service, whose haproxy chooses pods by the host and the path of each request.

use std::cmp::Reverse;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::{Checked, Fault, demand, each, names, typed};

/// The ID of that Service. No other one can have a dot in its name.
pub const SHARED: &str = "all.ingresses";
/// Of all Ingresses.
pub const MAX_RULES: usize = 200;
/// How the annotations begin that choose a controller or an address, or are notes. Any other one may ask for a password.
const HARMLESS: [&str; 6] = [
    "argocd.argoproj.io/",
    "kubernetes.io/change-cause",
    "kubernetes.io/description",
    "kubernetes.io/ingress.class",
    "kubernetes.io/ingress.global-static-ip-name",
    "meta.helm.sh/",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    Exact,
    /// By whole parts between slashes.
    Prefix,
    /// What no other rule takes.
    Rest,
}

#[derive(Clone, Debug)]
pub struct Rule {
    /// The ID of its Ingress.
    pub ingress: String,
    /// Empty for all. `*.` stands for one label.
    pub host: String,
    /// A prefix ends with a slash.
    pub path: String,
    pub how: Match,
    /// Its ID.
    pub service: String,
    pub port: IntOrString,
}

impl Rule {
    fn to(ingress: &str, backend: &IngressBackend) -> Checked<Self> {
        let service = backend.service.clone().unwrap_or_default();
        names::host(&service.name, "service.name")?;
        let port = match service.port.map(|port| (port.name, port.number)) {
            Some((Some(name), None)) => IntOrString::String(name),
            Some((None, Some(number))) => {
                IntOrString::Int(names::port(number, "service.port.number")?.into())
            }
            _ => return Err(Fault::at("service.port", "needs one of name and number")),
        };
        Ok(Self {
            ingress: ingress.into(),
            host: String::new(),
            path: "/".into(),
            how: Match::Rest,
            service: names::id(&service.name, names::split(ingress).1),
            port,
        })
    }

    fn of(ingress: &str, host: &str, said: &HTTPIngressPath) -> Checked<Self> {
        let (mut path, is_exact) = (
            said.path.as_deref().unwrap_or("/"),
            said.path_type == "Exact",
        );
        if said.path_type == "ImplementationSpecific" {
            path = path
                .strip_suffix('*')
                .filter(|rest| rest.ends_with('/'))
                .unwrap_or(path);
            demand(!path.contains('+'), "path", "patterns are not supported")?;
        }
        // These mean nothing in the configuration of haproxy.
        let is_plain = path
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/-._~%:@+=".contains(c));
        demand(
            is_plain && path.starts_with('/') && path.len() <= 400,
            "path",
            "begins with \"/\", and has up to 400 letters, digits and \"/-._~%:@+=\"; patterns are not supported",
        )?;
        Ok(Self {
            host: host.into(),
            path: if is_exact {
                path.into()
            } else {
                format!("{}/", path.trim_end_matches('/'))
            },
            how: if is_exact {
                Match::Exact
            } else {
                Match::Prefix
            },
            ..Self::to(ingress, &said.backend).map_err(|f| f.under("backend"))?
        })
    }

    /// Of the rules that match a request, the lowest wins. Equal ones match the same requests.
    pub fn rank(&self) -> impl Ord + use<> {
        let length = Reverse(self.path.trim_end_matches('/').len());
        (
            self.host.is_empty(),
            self.host.starts_with('*'),
            length,
            self.how,
            self.host.clone(),
            self.path.clone(),
        )
    }
}

pub fn rules(id: &str, body: &Value) -> Checked<Vec<Rule>> {
    let (said, mut all): (Ingress, _) = (typed(body)?, Vec::new());
    for (name, _) in said.metadata.annotations.iter().flatten() {
        demand(
            HARMLESS.iter().any(|known| name.starts_with(known)),
            format!("metadata.annotations.{name}"),
            "is not supported: it may tell a controller to change or refuse requests",
        )?;
    }
    let spec = said.spec.unwrap_or_default();
    let old = body["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str();
    let mut classes = old.into_iter().chain(spec.ingress_class_name.as_deref());
    demand(
        !classes.any(|class| class.contains("internal")),
        "spec.ingressClassName",
        "an internal class is not supported: all Ingresses have one address",
    )?;
    each("spec.rules", &spec.rules, |rule| {
        let host = rule.host.as_deref().unwrap_or_default();
        if !host.is_empty() {
            names::domain(host.strip_prefix("*.").unwrap_or(host), "host")?;
        }
        each(
            "http.paths",
            rule.http.as_ref().map(|http| &http.paths),
            |path| Rule::of(id, host, path).map(|rule| all.push(rule)),
        )
    })?;
    if let Some(backend) = &spec.default_backend {
        all.push(Rule::to(id, backend).map_err(|f| f.under("spec.defaultBackend"))?);
    }
    demand(
        !all.is_empty(),
        "spec",
        "needs rules with paths, or a defaultBackend",
    )?;
    Ok(all)
}
