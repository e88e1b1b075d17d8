// SPDX-License-Identifier: MIT OR Apache-2.0

//! The rules of Kubernetes for names. They keep names harmless in paths, units and the configuration of haproxy.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{Checked, Fault, Labels, demand};

/// The label of a pod or a node that gives a pod's share of connections.
pub const WEIGHT: &str = "unum.io/weight";
/// The namespace of an object that names none.
pub const DEFAULT: &str = "default";
const OURS: &str = "unum.io/";

fn is_word(text: &str, longest: usize, inside: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    text.len() <= longest
        && text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text.chars().all(|c| is_plain(c) || inside.contains(c))
}

fn lower(text: &str, longest: usize, inside: &str, path: &str) -> Checked {
    demand(!text.is_empty(), path, "is missing")?;
    let rule = format!(
        "a name has up to {longest} lower-case letters and digits, and between them only \"{inside}\""
    );
    demand(
        is_word(text, longest, inside) && text == text.to_lowercase(),
        path,
        rule,
    )
}

pub fn host(text: &str, path: &str) -> Checked {
    lower(text, 63, "-", path)
}

pub fn domain(text: &str, path: &str) -> Checked {
    lower(text, 200, "-.", path)
}

/// An ID tells the objects of one kind apart: `NAME_NAMESPACE`, or in the default namespace only the name.
pub fn id(name: &str, namespace: &str) -> String {
    match namespace {
        DEFAULT => name.into(),
        _ => format!("{name}_{namespace}"),
    }
}

/// The name and the namespace in an ID.
pub fn split(id: &str) -> (&str, &str) {
    id.split_once('_').unwrap_or((id, DEFAULT))
}

pub fn check_id(id: &str) -> Checked {
    let (name, namespace) = split(id);
    domain(name, "metadata.name").and(host(namespace, "metadata.namespace"))
}

pub fn label(key: &str, value: &str) -> Checked {
    let (prefix, name) = key.split_once('/').unwrap_or(("a", key));
    let is_right = is_word(prefix, 253, "-.")
        && is_word(name, 63, "-_.")
        && (value.is_empty() || is_word(value, 63, "-_."));
    demand(
        is_right,
        key,
        "the name and the value of a label have up to 63 letters and digits, and between them only \"-_.\"",
    )?;
    demand(
        key == WEIGHT || !key.starts_with(OURS),
        key,
        format!("unknown label; did you mean {WEIGHT}?"),
    )?;
    demand(
        key != WEIGHT || matches!(value.parse(), Ok(1..=256)),
        key,
        "a weight is a number from 1 to 256",
    )
}

pub fn labels(all: Option<&Labels>, path: &str) -> Checked {
    all.into_iter()
        .flatten()
        .try_for_each(|(key, value)| label(key, value))
        .map_err(|f| f.under(path))
}

/// Annotations of other programs are kept, and mean nothing here.
pub fn metadata(metadata: &ObjectMeta, known: &[&str]) -> Checked {
    for (key, _) in metadata.annotations.iter().flatten() {
        demand(
            !key.starts_with(OURS) || known.contains(&key.as_str()),
            format!("metadata.annotations.{key}"),
            "no such annotation is known here",
        )?;
    }
    labels(metadata.labels.as_ref(), "metadata.labels")
}

/// A path that stays in its directory.
pub fn relative(text: &str, path: &str) -> Checked {
    let is_right = !text.is_empty()
        && !text.starts_with('/')
        && !text.contains('\0')
        && text.split('/').all(|part| part != "..");
    demand(is_right, path, "must be a relative path without \"..\"")
}

pub fn port(number: i32, path: &str) -> Checked<u16> {
    u16::try_from(number)
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(|| Fault::at(path, "must be a number from 1 to 65535"))
}

pub fn matches(selector: &Labels, labels: &Labels) -> bool {
    selector
        .iter()
        .all(|(key, value)| labels.get(key) == Some(value))
}

pub fn joined(labels: &Labels, between: &str) -> String {
    Vec::from_iter(labels.iter().map(|(key, value)| format!("{key}={value}"))).join(between)
}
