// SPDX-License-Identifier: MIT OR Apache-2.0

//! Holds a manifest against `fields.txt`. The types of Kubernetes alone would skip a field that they do not know.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::{Checked, Fault, Kind};

/// So many faults of one object are named.
const MAX_FAULTS: usize = 10;
pub const UNCHECKED: &str = "; the rest of this object is not checked";

/// For each type and field, the rest of its line.
static RULES: LazyLock<BTreeMap<&str, BTreeMap<&str, &str>>> = LazyLock::new(|| {
    let (mut all, mut name) = (BTreeMap::<_, BTreeMap<_, _>>::new(), "");
    for line in include_str!("fields.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let field = line.strip_prefix("  ");
        if field.is_none() {
            name = line;
        }
        all.entry(name).or_default().extend(
            field.map(|line| line.split_at(line.find(['+', ':', ' ']).unwrap_or(line.len()))),
        );
    }
    all
});

pub fn is_empty(value: &Value) -> bool {
    [Value::Null, json!(""), json!([]), json!({})].contains(value)
}

struct Walk {
    kind: Kind,
    faults: Vec<Fault>,
    hints: Vec<Fault>,
}

/// The warning for a kind that is ignored, or why it is refused.
pub fn other_kind(name: &str) -> Result<Fault, Fault> {
    let fault = |text| Fault::at("kind", format!("{name:.80} {text}"));
    match RULES["Others"]
        .get(name)
        .and_then(|rule| rule.trim().split_once(' '))
    {
        Some(("~", warning)) => Ok(fault(format!("is ignored: {warning}"))),
        Some((_, hint)) => Err(fault(format!("is not supported: {hint}"))),
        None => Err(fault(format!(
            "is not supported, only {}",
            Kind::ALL.map(|kind| kind.to_string()).join(", ")
        ))),
    }
}

/// Follows the list `Values`. Returns the warning.
pub fn special_value(kind: &str, body: &Value) -> Checked<Option<Fault>> {
    let found = RULES["Values"].iter().find_map(|(name, rule)| {
        let (path, value) = name.strip_prefix(kind)?.split_once('=')?;
        let said = body.pointer(path)?.to_string();
        (said == value).then(|| (path[1..].replace('/', "."), value, rule.split_at(3)))
    });
    match found {
        Some((path, value, (" ! ", hint))) => {
            Err(Fault::at(path, format!("{value} is not supported: {hint}")))
        }
        _ => Ok(found.map(|(path, _, (_, text))| Fault::at(path, format!("is ignored: {text}")))),
    }
}

/// Follows the list `Annotations`.
pub fn annotations(metadata: &ObjectMeta) -> Checked {
    for (name, value) in metadata.annotations.iter().flatten() {
        for (_, rule) in RULES["Annotations"]
            .iter()
            .filter(|one| name.contains(one.0))
        {
            Walk::new(Kind::Service)
                .follow(rule, "", "", &mut value.as_str().into())
                .map_err(|text| Fault::at(format!("metadata.annotations.{name}"), text))?;
        }
    }
    Ok(())
}

impl Walk {
    fn new(kind: Kind) -> Self {
        Self {
            kind,
            faults: Vec::new(),
            hints: Vec::new(),
        }
    }

    /// No field of Kubernetes takes a list of lists, so its types object to one exactly if they know the field.
    fn is_of_kubernetes(&self, parent: &str, field: &str) -> bool {
        let wrap = |inner, step: &str| match step.split_once('[') {
            Some((name, _)) => json!({ name: [inner] }),
            None => json!({ step: inner }),
        };
        self.kind
            .check_types(
                &parent
                    .rsplit_terminator('.')
                    .fold(json!({ field: [[0]] }), wrap),
            )
            .is_err()
    }

    /// Values of a wrong type are left to the types of Kubernetes.
    fn object(&mut self, name: &str, path: &str, value: &mut Value) {
        let Value::Object(fields) = value else { return };
        let before = self.faults.len();
        fields.retain(|field, value| {
            self.faults.len() > MAX_FAULTS
                || self.field(name, path, field, value).unwrap_or_else(|text| {
                    self.faults.push(Fault::at(format!("{path}{field}"), text));
                    false
                })
        });
        let missing = RULES[name]
            .iter()
            .find(|(field, rule)| rule.starts_with('+') && !fields.contains_key(**field));
        if let Some((field, _)) =
            missing.filter(|_| self.faults.len() == before && before <= MAX_FAULTS)
        {
            self.faults
                .push(Fault::at(format!("{path}{field}"), "is missing or empty"));
        }
    }

    /// Returns whether it is kept.
    fn field(
        &mut self,
        name: &str,
        path: &str,
        field: &str,
        value: &mut Value,
    ) -> Result<bool, String> {
        let Some(rule) = RULES[name].get(field) else {
            let near = RULES[name].keys().find(|known| {
                field.len() < 64
                    && strsim::osa_distance(&known.to_lowercase(), &field.to_lowercase()) <= 2
            });
            let hint = near
                .map(|near| format!("; did you mean {near}?"))
                .unwrap_or_default();
            // There, `{}` chooses a kind of source, or all namespaces.
            let is_choice = ["Volume", "PodTerm"].contains(&name) && value.is_object();
            return match self.is_of_kubernetes(path, field) {
                true if is_empty(value) && !is_choice => Ok(false),
                true => Err(format!("this field is not supported{hint}")),
                false => Err(format!("unknown field{hint}")),
            };
        };
        let rule = rule.trim_start_matches('+');
        let (rule, warning) = rule
            .split_once(" ~ ")
            .map_or((rule, None), |(rule, warning)| (rule, Some(warning)));
        let is_kept = self.follow(rule, name, &format!("{path}{field}"), value)?;
        if let Some(warning) = warning.filter(|_| is_kept) {
            self.hints.push(Fault::at(
                format!("{path}{field}"),
                format!("is ignored: {warning}"),
            ));
        }
        Ok(is_kept)
    }

    /// Applies the rule for a field of the type `name`. Returns whether the field is kept.
    fn follow(
        &mut self,
        rule: &str,
        name: &str,
        path: &str,
        value: &mut Value,
    ) -> Result<bool, String> {
        match (rule.trim().split_once(' '), &mut *value) {
            (Some((":", inner)), Value::Array(all)) => {
                for (at, one) in all.iter_mut().enumerate() {
                    self.object(inner, &format!("{path}[{at}]."), one);
                }
            }
            (Some((":", inner)), one) => {
                self.object(inner, &format!("{path}."), one);
                // Without its defaults, a probe that says nothing else would vanish, and a variable without a source would be empty.
                if inner == "Probe" || inner == "Source" {
                    return Ok(!one.is_null());
                }
            }
            (Some(("!", hint)), one) if !is_empty(one) => {
                return Err(format!("this field is not supported: {hint}"));
            }
            (Some((sign, choices)), one) if !is_empty(one) => {
                let text = one.as_str().map_or_else(|| one.to_string(), str::to_owned);
                let found = choices.split(" | ").position(|choice| {
                    choice
                        .strip_suffix('*')
                        .map_or(choice == text, |start| text.starts_with(start))
                });
                let found = found.ok_or_else(|| {
                    format!(
                        "{text:.80} is not supported, only {}",
                        choices.replace(" | ", ", ")
                    )
                })?;
                return Ok((sign, found) != ("=", 0));
            }
            (None, Value::Number(number)) if name == "Quantities" || name == "EmptyDir" => {
                *value = number.to_string().into()
            }
            (None, Value::Object(texts)) => texts
                .values_mut()
                .filter(|text| text.is_null())
                .for_each(|text| *text = "".into()),
            _ => {}
        }
        Ok(rule != " -" && !is_empty(value))
    }
}

/// Removes what is empty, a default, or filled in by a server. Returns the warnings for hints.
pub fn filter(kind: Kind, body: &mut Value) -> Result<Vec<Fault>, Vec<Fault>> {
    let mut walk = Walk::new(kind);
    walk.object(&kind.to_string(), "", body);
    if let Some(last) = walk.faults.last_mut() {
        last.text += UNCHECKED;
    }
    if walk.faults.is_empty() {
        Ok(walk.hints)
    } else {
        Err(walk.faults)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn must_be_known(walk: &Walk, name: &str, path: &str) {
        for (field, rule) in &RULES[name] {
            assert!(walk.is_of_kubernetes(path, field), "{path}{field}");
            if let Some(inner) = rule
                .trim_start_matches('+')
                .strip_prefix(": ")
                .filter(|inner| *inner != "Quantities")
            {
                let paths = [format!("{path}{field}."), format!("{path}{field}[0].")];
                must_be_known(
                    walk,
                    inner,
                    paths
                        .iter()
                        .find(|path| !walk.is_of_kubernetes(path, "nonsense"))
                        .unwrap(),
                );
            }
        }
    }

    #[test]
    fn kubernetes_has_each_field_of_the_list() {
        for kind in Kind::ALL {
            must_be_known(&Walk::new(kind), &kind.to_string(), "");
        }
    }
}
