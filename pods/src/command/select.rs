// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the objects that a command names.

use anyhow::Result;
use unum_pod_commands::Which;

use super::files;
use crate::machine::ask::Question;
use crate::manifest::{Kind, Labels, names, typed};
use crate::state::World;
use crate::state::daemon::{Daemon, Exit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Pod,
    Node,
    Of(Kind),
}

pub const DEPLOYMENT: Type = Type::Of(Kind::Deployment);
pub const CLAIM: Type = Type::Of(Kind::PersistentVolumeClaim);
pub const INGRESS: Type = Type::Of(Kind::Ingress);
pub const NAMESPACE: Type = Type::Of(Kind::Namespace);
pub const SERVICE: Type = Type::Of(Kind::Service);

impl Type {
    fn parse(word: &str) -> Result<Vec<Self>> {
        let lower = word.to_lowercase();
        let name = lower.split('.').next().unwrap_or_default();
        Ok(match name.strip_suffix('s').unwrap_or(name) {
            "n" | "namespace" => vec![NAMESPACE],
            "sa" | "serviceaccount" => vec![Self::Of(Kind::ServiceAccount)],
            "pvc" | "persistentvolumeclaim" => vec![CLAIM],
            "ing" | "ingres" | "ingresse" => vec![INGRESS],
            "all" => vec![Self::Pod, SERVICE, DEPLOYMENT],
            "po" | "pod" => vec![Self::Pod],
            "no" | "node" => vec![Self::Node],
            "deploy" | "deployment" => vec![DEPLOYMENT],
            "svc" | "service" => vec![SERVICE],
            "cm" | "configmap" => vec![Self::Of(Kind::ConfigMap)],
            "secret" => vec![Self::Of(Kind::Secret)],
            _ => return Err(Exit::Usage.saying(format!("there is no resource type \"{word}\", only pods, deployments, services, ingresses, pvc, configmaps, secrets, serviceaccounts, namespaces, nodes and all"))),
        })
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Pod => "pod",
            Self::Node => "node",
            DEPLOYMENT => "deployment.apps",
            SERVICE => "service",
            CLAIM => "persistentvolumeclaim",
            INGRESS => "ingress.networking.k8s.io",
            NAMESPACE => "namespace",
            Self::Of(Kind::ServiceAccount) => "serviceaccount",
            Self::Of(Kind::ConfigMap) => "configmap",
            Self::Of(Kind::Secret) => "secret",
        }
    }

    pub fn not_found(self, name: &str) -> anyhow::Error {
        let plural = match self {
            DEPLOYMENT => "deployments.apps".into(),
            INGRESS => "ingresses.networking.k8s.io".into(),
            _ => format!("{}s", self.word()),
        };
        Exit::NotFound.saying(format!("{plural} \"{name}\" not found"))
    }

    pub fn has_namespace(self) -> bool {
        ![Self::Node, NAMESPACE].contains(&self)
    }

    /// Those of all namespaces.
    pub fn all(self, world: &World) -> Vec<Item> {
        let item = |id: &str, (name, namespace): (&str, &str), labels| Item {
            of: self,
            id: id.into(),
            name: name.into(),
            namespace: namespace.into(),
            labels,
        };
        let mut all: Vec<_> = match self {
            Self::Pod => world
                .replicas()
                .map(|one| {
                    let labels = one.template().map(|it| it.labels().clone());
                    item(
                        &one.name,
                        (&one.name, one.namespace()),
                        labels.unwrap_or_default(),
                    )
                })
                .collect(),
            Self::Node => world
                .nodes
                .values()
                .map(|one| item(&one.name, (&one.name, ""), world.labels_of(one.node)))
                .collect(),
            Self::Of(kind) => {
                let all = world.objects.iter().filter(|one| one.0.0 == kind);
                all.map(|((_, id), one)| {
                    let labels = typed(&one.manifest["metadata"]["labels"]);
                    item(id, names::split(id), labels.unwrap_or_default())
                })
                .collect()
            }
        };
        all.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        all
    }
}

pub struct Item {
    pub of: Type,
    /// Of a pod or a node, its name.
    pub id: String,
    pub name: String,
    pub namespace: String,
    pub labels: Labels,
}

/// A condition of `-l`.
struct Condition {
    key: String,
    value: Option<String>,
    is_negated: bool,
}

impl Condition {
    fn parse(text: &str) -> Result<Self> {
        let parts = ["!=", "==", "="]
            .iter()
            .find_map(|sign| text.split_once(sign));
        let (key, value) = parts.map_or(
            (text.trim().trim_start_matches('!'), None),
            |(key, value)| (key.trim(), Some(value.trim())),
        );
        names::label(key, value.unwrap_or("1")).map_err(|_| {
            Exit::Usage.saying(format!(
                "\"{text}\" is none of KEY=VALUE, KEY!=VALUE, KEY and !KEY"
            ))
        })?;
        Ok(Self {
            key: key.into(),
            value: value.map(str::to_owned),
            is_negated: text.contains('!'),
        })
    }

    fn holds(&self, labels: &Labels) -> bool {
        labels
            .get(&self.key)
            .is_some_and(|has| self.value.iter().all(|value| value == has))
            != self.is_negated
    }
}

pub struct Selection {
    /// Without a name, all of that type. Files give IDs.
    pub wanted: Vec<(Type, Option<String>)>,
    is_of_files: bool,
    /// None for all.
    pub namespace: Option<String>,
    conditions: Vec<Condition>,
}

impl Selection {
    pub fn parse(which: &Which) -> Result<Self> {
        let mut wanted = Vec::new();
        match which.words.split_first() {
            None => wanted.extend(
                files::read(&which.filename, which.namespace.as_deref())?
                    .objects
                    .into_iter()
                    .map(|one| (Type::Of(one.kind), Some(one.id))),
            ),
            Some((first, _)) if first.contains('/') => {
                for word in &which.words {
                    let (of, name) = word.split_once('/').ok_or_else(|| {
                        Exit::Usage.saying(format!("\"{word}\" is not TYPE/NAME"))
                    })?;
                    wanted.extend(
                        Type::parse(of)?
                            .into_iter()
                            .map(|of| (of, Some(name.into()))),
                    );
                }
            }
            Some((types, names)) => {
                for of in types
                    .split(',')
                    .map(Type::parse)
                    .collect::<Result<Vec<_>>>()?
                    .concat()
                {
                    wanted.extend(
                        names
                            .iter()
                            .map(|name| (of, Some(name.clone())))
                            .chain(names.is_empty().then_some((of, None))),
                    );
                }
            }
        }
        Ok(Self {
            wanted,
            is_of_files: which.words.is_empty(),
            namespace: (!which.all_namespaces)
                .then(|| which.namespace.clone().unwrap_or(names::DEFAULT.into())),
            conditions: which
                .selector
                .iter()
                .flat_map(|all| all.split(','))
                .map(Condition::parse)
                .collect::<Result<_>>()?,
        })
    }

    pub fn takes_all(&self) -> bool {
        self.conditions.is_empty() && self.wanted.iter().any(|one| one.1.is_none())
    }

    /// What is said if it finds nothing.
    pub fn nothing(&self) -> String {
        let place = self
            .namespace
            .as_ref()
            .map(|name| format!(" in {name} namespace."));
        format!("No resources found{}", place.unwrap_or_default())
    }

    /// To other users, there would seem to be no Secrets.
    pub fn must_be_permitted(&self, daemon: &Daemon) -> Result<()> {
        match self
            .wanted
            .iter()
            .any(|one| one.0 == Type::Of(Kind::Secret))
        {
            true => must_be_administrator(daemon, &daemon.read()?),
            false => Ok(()),
        }
    }

    /// What there is, and an error for a name that there is not.
    pub fn find(&self, world: &World) -> (Vec<Item>, Result<()>) {
        let (mut found, mut result) = (Vec::new(), Ok(()));
        for (of, name) in &self.wanted {
            let mut all = of.all(world);
            all.retain(|one| match self.is_of_files {
                true => name.as_ref() == Some(&one.id),
                false => {
                    name.iter().all(|name| *name == one.name)
                        && (!of.has_namespace()
                            || self.namespace.iter().all(|asked| *asked == one.namespace))
                }
            });
            if let Some(name) = name.as_ref().filter(|_| all.is_empty()) {
                result = result.and(Err(of.not_found(names::split(name).0)));
            }
            found.extend(all.into_iter().filter(|one| {
                self.conditions
                    .iter()
                    .all(|condition| condition.holds(&one.labels))
            }));
        }
        (found, result)
    }
}

/// For a clear message only: `ssid` checks each change itself.
pub fn must_be_administrator(daemon: &Daemon, world: &World) -> Result<()> {
    Question::Nothing.bytes(daemon, world.own).map(drop)
}
