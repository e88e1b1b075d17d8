// SPDX-License-Identifier: MIT OR Apache-2.0

//! Turns YAML or JSON into values, and remembers the line of each field.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::{Spanned, UserMessageFormatter};

use super::{Fault, MAX_BYTES};

/// Of all documents, with aliases expanded.
const MAX_NODES: usize = 200_000;
/// Deeper fields get the line of their parent.
const MAX_PATH_BYTES: usize = 400;

/// By paths such as `spec.ports[0].port`.
#[derive(Debug, Default)]
pub struct Lines(BTreeMap<String, u64>);

impl Lines {
    /// A field that is missing has the line of its parent.
    pub fn locate(&self, file: &str, fault: &Fault) -> String {
        let path = &fault.path;
        let ends = [path.len()]
            .into_iter()
            .chain(path.rmatch_indices(['.', '[']).map(|found| found.0));
        let line = ends.chain([0]).find_map(|end| self.0.get(&path[..end]));
        format!("{file}: line {}: {fault}", line.unwrap_or(&1))
    }

    fn note(&mut self, path: String, line: u64, node: Node) -> Value {
        let parent = &path[..path.floor_char_boundary(MAX_PATH_BYTES)];
        let dot = if parent.is_empty() { "" } else { "." };
        let value = match node {
            Node::Scalar(value) => value,
            Node::List(all) => all
                .into_iter()
                .enumerate()
                .map(|(at, one)| {
                    self.note(format!("{parent}[{at}]"), one.defined.line(), one.value)
                })
                .collect(),
            Node::Map(all) => all
                .into_iter()
                .map(|(key, one)| {
                    (
                        key.value.clone(),
                        self.note(
                            format!("{parent}{dot}{}", key.value),
                            key.defined.line(),
                            one,
                        ),
                    )
                })
                .collect(),
        };
        self.0.insert(path, line);
        value
    }
}

pub struct Document {
    pub body: Value,
    pub lines: Lines,
}

enum Node {
    Scalar(Value),
    List(Vec<Spanned<Node>>),
    Map(Vec<(Spanned<String>, Node)>),
}

struct AnyNode;

macro_rules! scalars {
    ($($visit:ident: $type:ty),*) => {$(
        fn $visit<E>(self, value: $type) -> Result<Node, E> {
            Ok(Node::Scalar(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for AnyNode {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a text, number, list or map")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| all.next_element().transpose())
            .collect::<Result<_, _>>()
            .map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut all: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| all.next_entry().transpose())
            .collect::<Result<_, _>>()
            .map(Node::Map)
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(AnyNode)
    }
}

/// A line, and what is wrong there.
type Unreadable = (u64, String);

/// PowerShell writes UTF-16. Files that were joined have a byte order mark each.
fn decode(bytes: &[u8]) -> Result<String, Unreadable> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&Vec::from_iter(
            bytes.as_chunks().0.iter().copied().map(unit),
        ))
        .map_err(|_| (1, "this is damaged UTF-16".into()))
    };
    let text = match bytes {
        _ if bytes.len() > MAX_BYTES => {
            Err((1, format!("a file has at most {} MiB", MAX_BYTES >> 20)))
        }
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => str::from_utf8(bytes).map(str::to_owned).map_err(|e| {
            (
                bytes[..e.valid_up_to()]
                    .split(|byte| *byte == b'\n')
                    .count() as u64,
                "this is not UTF-8: save the file in that encoding".into(),
            )
        }),
    };
    Ok(text?
        .trim_start_matches('\u{feff}')
        .replace("\n\u{feff}", "\n"))
}

fn explain(text: &str, error: &serde_saphyr::Error) -> Unreadable {
    let (error, line) = (
        error.without_snippet(),
        error.location().map_or(1, |at| at.line()),
    );
    let has_tab = |row: &str| row.trim_start_matches(' ').starts_with(['\t', '\u{a0}']);
    let tab = (1..)
        .zip(text.lines())
        .find(|(at, row)| (line..=line + 1).contains(at) && has_tab(row));
    match tab.filter(|_| !text.trim_start().starts_with('{')) {
        _ if error.budget_breach().is_some() => (
            line,
            "the file is too large or too deep, with its aliases expanded".into(),
        ),
        Some((line, _)) => (
            line,
            "a tab or a no-break space indents this line, and YAML allows only spaces there".into(),
        ),
        None => (line, error.render_with_formatter(&UserMessageFormatter)),
    }
}

/// `kubectl get` wraps several objects in a `List`.
fn unwrap_list(mut document: Spanned<Node>) -> Vec<Spanned<Node>> {
    if let Node::List(all) = document.value {
        return all.into_iter().flat_map(unwrap_list).collect();
    }
    if let Node::Map(fields) = &mut document.value
        && fields.iter().any(|(key, value)| {
            key.value == "kind" && matches!(value, Node::Scalar(kind) if kind == "List")
        })
        && let Some((_, Node::List(items))) =
            fields.iter_mut().find(|field| field.0.value == "items")
    {
        return std::mem::take(items);
    }
    vec![document]
}

/// Objects of JSON may follow each other without a sign between them. They become a list, on the same lines.
fn separate_json(text: String) -> String {
    match serde_json::Deserializer::from_str(&text)
        .into_iter::<IgnoredAny>()
        .all(|one| one.is_ok())
    {
        true => {
            let (mut all, mut start) = (
                serde_json::Deserializer::from_str(&text).into_iter::<IgnoredAny>(),
                0,
            );
            let parts = std::iter::from_fn(|| {
                all.next()
                    .map(|_| &text[std::mem::replace(&mut start, all.byte_offset())..start])
            });
            format!("[{}]", Vec::from_iter(parts).join(","))
        }
        false => text,
    }
}

pub fn documents(bytes: &[u8]) -> Result<Vec<Document>, Unreadable> {
    let text = separate_json(decode(bytes)?);
    let options = serde_saphyr::options! {
        // The modes of files are written as 0644.
        legacy_octal_numbers: true,
        budget: serde_saphyr::budget! { max_nodes: MAX_NODES, max_depth: 24, max_total_scalar_bytes: 2 * MAX_BYTES, enforce_alias_anchor_ratio: false },
    };
    let all: Vec<Spanned<Node>> = serde_saphyr::from_str_multiple_with_options(&text, options)
        .map_err(|e| explain(&text, &e))?;
    let document = |one: Spanned<Node>| {
        let mut lines = Lines::default();
        Document {
            body: lines.note(String::new(), one.defined.line(), one.value),
            lines,
        }
    };
    Ok(all
        .into_iter()
        .flat_map(unwrap_list)
        .map(document)
        .filter(|one| !one.body.is_null())
        .collect())
}
