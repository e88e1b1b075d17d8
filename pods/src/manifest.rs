// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads manifests. Each comes out in one spelling, without defaults, so that equal ones compare equal.

pub mod affinity;
pub mod claim;
pub mod data;
pub mod deployment;
mod fields;
pub mod ingress;
mod kustomization;
pub mod names;
mod probe;
pub mod quantity;
pub mod service;
pub mod template;
#[cfg(test)]
pub mod tests;
mod yaml;

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::yaml::Document;

/// Longest file.
pub const MAX_BYTES: usize = 4 << 20;
/// Annotations that kubectl and a server add.
const OF_SERVER: [&str; 2] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
];

/// The label of a namespace with which Kubernetes keeps dangerous pods out.
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

pub type Labels = BTreeMap<String, String>;

/// In the order in which they are stored, so that a pod finds what it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Namespace,
    ServiceAccount,
    Secret,
    ConfigMap,
    PersistentVolumeClaim,
    Service,
    Deployment,
    Ingress,
}

impl Kind {
    pub const ALL: [Self; 8] = [
        Self::Namespace,
        Self::ServiceAccount,
        Self::Secret,
        Self::ConfigMap,
        Self::PersistentVolumeClaim,
        Self::Service,
        Self::Deployment,
        Self::Ingress,
    ];

    /// The name of the value in which an object is kept.
    pub fn key(self, id: &str) -> String {
        format!("{}/{id}", self.to_string().to_lowercase())
    }

    /// Whether all fields that Kubernetes knows have the right types.
    fn check_types(self, body: &Value) -> Checked {
        match self {
            Self::Namespace => typed::<core::Namespace>(body).map(drop),
            Self::ServiceAccount => typed::<core::ServiceAccount>(body).map(drop),
            Self::PersistentVolumeClaim => typed::<core::PersistentVolumeClaim>(body).map(drop),
            Self::Ingress => typed::<Ingress>(body).map(drop),
            Self::Secret => typed::<core::Secret>(body).map(drop),
            Self::ConfigMap => typed::<core::ConfigMap>(body).map(drop),
            Self::Service => typed::<core::Service>(body).map(drop),
            Self::Deployment => typed::<apps::Deployment>(body).map(drop),
        }
    }
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// What is wrong with a field.
#[derive(Debug)]
pub struct Fault {
    path: String,
    text: String,
}

impl Fault {
    pub fn at(path: impl Display, text: impl Display) -> Self {
        Self {
            path: path.to_string(),
            text: text.to_string(),
        }
    }

    fn under(self, parent: impl Display) -> Self {
        Self::at(
            format!("{parent}.{}", self.path).trim_end_matches('.'),
            self.text,
        )
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:.300}: {:.600}", self.path, self.text)
    }
}

impl std::error::Error for Fault {}

pub type Checked<T = ()> = Result<T, Fault>;

pub fn demand(holds: bool, path: impl Display, otherwise: impl Display) -> Checked {
    if holds {
        Ok(())
    } else {
        Err(Fault::at(path, otherwise))
    }
}

/// Checks each element of a list.
fn each<'a, T: 'a>(
    path: &str,
    list: impl IntoIterator<Item = &'a Vec<T>>,
    mut check: impl FnMut(&'a T) -> Checked,
) -> Checked {
    list.into_iter()
        .flatten()
        .enumerate()
        .try_for_each(|(at, one)| check(one).map_err(|f| f.under(format!("{path}[{at}]"))))
}

/// All JSON is read through this, because each other reader would compile the types of Kubernetes once more.
pub fn typed<T: DeserializeOwned>(value: &Value) -> Checked<T> {
    serde_path_to_error::deserialize(value).map_err(|e| {
        let text = e.inner().to_string();
        let is_scalar = ["integer", "boolean", "floating"]
            .iter()
            .any(|word| text.contains(word));
        let hint = if is_scalar && text.ends_with("a string") {
            ": put it in quotes"
        } else {
            ""
        };
        Fault::at(
            e.path(),
            text.replace("expected i32", "expected a whole number") + hint,
        )
    })
}

/// An object that has passed all checks which need no cluster.
#[derive(Debug)]
pub struct Manifest {
    pub kind: Kind,
    pub id: String,
    pub body: Value,
    file: String,
    lines: yaml::Lines,
}

impl Manifest {
    /// For a namespace that objects name, and no file has.
    pub fn of_namespace(name: &str) -> Self {
        Self {
            kind: Kind::Namespace,
            id: name.into(),
            body: json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } }),
            file: format!("namespace/{name}"),
            lines: yaml::Lines::default(),
        }
    }

    /// A message with file and line.
    pub fn locate(&self, fault: &Fault) -> String {
        self.lines.locate(&self.file, fault)
    }
}

/// Puts an object into the namespace of the option `-n`.
fn put_into(namespace: Option<&str>, kind: Kind, body: &mut Value) -> Checked {
    let Some(Value::Object(metadata)) = body.get_mut("metadata") else {
        return Ok(());
    };
    let said = metadata
        .remove("namespace")
        .filter(|said| !said.is_null() && *said != "");
    if kind == Kind::Namespace {
        return Ok(());
    }
    let chosen = said.or(namespace.map(Value::from)).unwrap_or_default();
    demand(
        namespace.is_none_or(|asked| chosen == asked),
        "metadata.namespace",
        "differs from that of the option -n",
    )?;
    metadata.insert("namespace".into(), chosen);
    Ok(())
}

/// Whether a file is for another program.
pub fn is_foreign(bytes: &[u8]) -> bool {
    let is_bare = |one: &Document| one.body["kind"].is_null() && one.body["apiVersion"].is_null();
    yaml::documents(bytes).is_ok_and(|all| !all.is_empty() && all.iter().all(is_bare))
}

/// Returns kind and ID, or none for a kind that is ignored.
fn check(
    body: &mut Value,
    namespace: Option<&str>,
    hints: &mut Vec<Fault>,
) -> Result<Option<(Kind, String)>, Vec<Fault>> {
    let said = body["kind"]
        .as_str()
        .or(body["resources"].is_array().then_some("Kustomization"))
        .ok_or_else(|| vec![Fault::at("kind", "is missing")])?;
    hints.extend(fields::special_value(said, body).map_err(|f| vec![f])?);
    let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.to_string() == said) else {
        hints.push(fields::other_kind(said).map_err(|f| vec![f])?);
        return Ok(None);
    };
    if let Some(Value::Object(all)) = body.pointer_mut("/metadata/annotations") {
        all.retain(|name, _| !OF_SERVER.contains(&name.as_str()));
    }
    let is_headless = kind == Kind::Service && body["spec"]["clusterIP"] == "None";
    put_into(namespace, kind, body).map_err(|f| vec![f])?;
    hints.extend(fields::filter(kind, body)?);
    if is_headless {
        body["spec"]["clusterIP"] = "None".into();
        hints.push(Fault::at(
            "spec.clusterIP",
            "its name leads to its ready pods through one address, and only on its target ports",
        ));
    }
    let annotations = body["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten();
    for (name, _) in annotations
        .filter(|one| kind == Kind::Ingress && one.0.starts_with("kubernetes.io/ingress."))
    {
        hints.push(Fault::at(
            format!("metadata.annotations.{name}"),
            "is ignored: one haproxy serves all Ingresses",
        ));
    }
    data::unwrap_lines(kind, body);
    check_values(kind, body)
        .map(|id| Some((kind, id)))
        .map_err(|f| vec![Fault::at(f.path, f.text + fields::UNCHECKED)])
}

fn check_values(kind: Kind, body: &mut Value) -> Checked<String> {
    kind.check_types(body)?;
    demand(body["apiVersion"].is_string(), "apiVersion", "is missing")?;
    let metadata = typed::<Option<ObjectMeta>>(&body["metadata"])?.unwrap_or_default();
    let name = metadata.name.clone().unwrap_or_default();
    match kind {
        Kind::Service | Kind::Namespace => names::host(&name, "metadata.name")?,
        _ => names::domain(&name, "metadata.name")?,
    }
    let namespace = metadata.namespace.as_deref().unwrap_or(names::DEFAULT);
    names::host(namespace, "metadata.namespace")?;
    // The ID of a Service is a part of the path of a socket.
    let (id, longest) = (
        names::id(&name, namespace),
        if kind == Kind::Service { 70 } else { 200 },
    );
    demand(
        id.len() <= longest,
        "metadata.name",
        format!("name and namespace together have less than {longest} characters"),
    )?;
    names::metadata(
        &metadata,
        if kind == Kind::Service {
            &service::ANNOTATIONS
        } else {
            &[]
        },
    )?;
    if matches!(kind, Kind::Service | Kind::Namespace) {
        fields::annotations(&metadata)?;
    }
    match kind {
        Kind::Namespace => demand(
            body["metadata"]["labels"][ENFORCE]
                .as_str()
                .is_none_or(|level| level == "privileged"),
            format!("metadata.labels.{ENFORCE}"),
            "is not supported: pods are not checked against these standards",
        )?,
        Kind::ServiceAccount => {}
        Kind::Ingress => drop(ingress::rules(&id, body)?),
        Kind::PersistentVolumeClaim => claim::check(body)?,
        Kind::Secret | Kind::ConfigMap => data::settle(kind, body)?,
        Kind::Service => service::settle(body)?,
        Kind::Deployment => deployment::settle(body)?,
    }
    Ok(id)
}

/// What files have. The messages name file and line.
#[derive(Debug, Default)]
pub struct Found {
    pub objects: Vec<Manifest>,
    pub warnings: Vec<String>,
    pub errors: Vec<String>,
}

impl Found {
    pub fn read(&mut self, file: &str, bytes: &[u8], namespace: Option<&str>) {
        let documents = yaml::documents(bytes).unwrap_or_else(|(line, text)| {
            self.errors
                .push(format!("{file}: line {line}: {text:.300}"));
            Vec::new()
        });
        for Document { mut body, lines } in documents {
            let mut hints = Vec::new();
            let (checked, locate) = (check(&mut body, namespace, &mut hints), |fault| {
                lines.locate(file, fault)
            });
            self.warnings.extend(hints.iter().map(locate));
            self.errors
                .extend(checked.as_ref().err().into_iter().flatten().map(locate));
            if let Ok(Some((kind, id))) = checked {
                self.objects.push(Manifest {
                    kind,
                    id,
                    body,
                    file: file.into(),
                    lines,
                });
            }
        }
    }

    fn of(bytes: &[u8]) -> Self {
        let mut found = Self::default();
        found.read_file("f", bytes, None, &|_| Ok(Vec::new()));
        found
    }
}

/// A manifest that is accepted must have a harmless name, and be the same when it is written and read again.
///
/// # Panics
/// When the input causes harm.
pub fn fuzz(bytes: &[u8]) {
    for one in Found::of(bytes).objects {
        assert!(
            one.id
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        );
        let again = Found::of(as_yaml_flow(&one.body).as_bytes()).objects;
        assert_eq!(again[0].body, one.body);
    }
}

/// JSON that means the same to readers of YAML, which refuse or fold some characters.
pub fn as_yaml_flow(value: &Value) -> String {
    value
        .to_string()
        .chars()
        .map(|c| {
            if c < '\x7f' {
                c.into()
            } else {
                format!("\\U{:08x}", u32::from(c))
            }
        })
        .collect()
}
