// SPDX-License-Identifier: MIT OR Apache-2.0

//! Kustomizations that list files, make ConfigMaps, and put a prefix before names. The objects are those of `kustomize build`.

use std::collections::BTreeMap;
use std::io;

use serde::Deserialize;
use serde_json::{Value, json};
use unum_api::hash::Hash;

use super::yaml::{self, Document};
use super::{Checked, Fault, Found, Kind, MAX_BYTES, Manifest, demand, fields, names, typed};

/// The fields that name another object, each with the field above it.
const REFERENCES: [(&str, &str, Kind); 9] = [
    ("configMap", "name", Kind::ConfigMap),
    ("configMapKeyRef", "name", Kind::ConfigMap),
    ("configMapRef", "name", Kind::ConfigMap),
    (
        "persistentVolumeClaim",
        "claimName",
        Kind::PersistentVolumeClaim,
    ),
    ("secret", "secretName", Kind::Secret),
    ("secretKeyRef", "name", Kind::Secret),
    ("secretRef", "name", Kind::Secret),
    ("service", "name", Kind::Service),
    ("spec", "serviceAccountName", Kind::ServiceAccount),
];

/// Reads a file by its path from the directory of the Kustomization.
pub type Load<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Kustomization {
    resources: Vec<String>,
    config_map_generator: Vec<Generator>,
    name_prefix: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Generator {
    name: String,
    /// `PATH` or `KEY=PATH`.
    files: Vec<String>,
    /// `KEY=VALUE`.
    literals: Vec<String>,
}

fn contents(load: Load, name: &str, field: &str) -> Checked<Vec<u8>> {
    load(name).map_err(|e| Fault::at(field, format!("cannot read {name:?}: {e}")))
}

impl Generator {
    fn data(&self, load: Load) -> Checked<Value> {
        let (mut data, mut bytes) = (BTreeMap::new(), 0);
        let files = self.files.iter().map(|said| {
            let last = said.rsplit('/').next().unwrap_or_default();
            let (key, name) = said.split_once('=').unwrap_or((last, said));
            let text = String::from_utf8(contents(load, name, "files")?);
            Ok((
                key,
                text.map_err(|_| Fault::at("files", format!("{name:?} is not UTF-8")))?,
            ))
        });
        let literals = self.literals.iter().map(|said| {
            let pair = said.split_once('=');
            let (key, text) = pair.ok_or_else(|| Fault::at("literals", "each is KEY=VALUE"))?;
            let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
            Ok((key, inside('"').or(inside('\'')).unwrap_or(text).to_owned()))
        });
        for pair in files.chain(literals) {
            let (key, text) = pair?;
            bytes += text.len();
            demand(bytes <= MAX_BYTES, "", "is too large")?;
            let is_new = data.insert(key, text).is_none();
            demand(is_new, "", format!("has the key {key:?} twice"))?;
        }
        Ok(json!(data))
    }
}

/// The end of the name of a generated ConfigMap. It changes with the data, which so starts an update of its users.
fn suffix(data: &Value) -> String {
    let data = if fields::is_empty(data) {
        &json!("")
    } else {
        data
    };
    let said = json!({ "data": data, "kind": "ConfigMap", "name": "" }).to_string();
    // Go's JSON escapes these, and kustomize replaces the digits that could form words.
    let escaped = ['<', '>', '&', '\u{2028}', '\u{2029}']
        .iter()
        .fold(said, |text, c| {
            text.replace(*c, &format!("\\u{:04x}", u32::from(*c)))
        });
    let replace = |digit| "013ae".find(digit).map_or(digit, |at| b"ghkmt"[at].into());
    let hash = Hash::of(escaped.as_bytes()).to_string();
    format!("-{}", String::from_iter(hash.chars().take(10).map(replace)))
}

/// Changes the references in `value`, which is that of the field `above`.
fn follow(above: &str, value: &mut Value, new_name: &dyn Fn(Kind, &str) -> Option<String>) {
    for (_, field, kind) in REFERENCES.iter().filter(|one| one.0 == above) {
        if let Some(name) = value[field].as_str().and_then(|old| new_name(*kind, old)) {
            value[field] = name.into();
        }
    }
    match value {
        Value::Array(all) => all.iter_mut().for_each(|one| follow("", one, new_name)),
        Value::Object(all) => all
            .iter_mut()
            .for_each(|(field, one)| follow(field, one, new_name)),
        _ => {}
    }
}

impl Found {
    /// Like [`Found::read`], but takes a Kustomization for the objects that it makes.
    pub fn read_file(&mut self, file: &str, bytes: &[u8], namespace: Option<&str>, load: Load) {
        let is_one = |Document { body, .. }: &Document| {
            body["kind"] == "Kustomization"
                || body["kind"].is_null()
                    && (body["resources"].is_array() || body["configMapGenerator"].is_array())
        };
        let single = yaml::documents(bytes)
            .ok()
            .and_then(|all| all.try_into().ok());
        let Some([Document { body, lines }]) = single.filter(|[one]: &[Document; 1]| is_one(one))
        else {
            return self.read(file, bytes, namespace);
        };
        if let Err(fault) = self.build(file, body, namespace, load) {
            self.errors.push(lines.locate(file, &fault));
        }
    }

    fn build(
        &mut self,
        file: &str,
        mut body: Value,
        namespace: Option<&str>,
        load: Load,
    ) -> Checked {
        if let Value::Object(all) = &mut body {
            all.retain(|field, value| {
                !["kind", "apiVersion", "metadata"].contains(&field.as_str())
                    && !fields::is_empty(value)
            });
        }
        let said: Kustomization = typed(&body).map_err(|f| {
            Fault::at(
                f.path,
                f.text + "; for other fields, apply the output of `kustomize build`",
            )
        })?;
        let (first, directory) = (
            self.objects.len(),
            &file[..file.rfind('/').map_or(0, |at| at + 1)],
        );
        for (at, name) in said.resources.iter().enumerate() {
            let bytes = contents(load, name, &format!("resources[{at}]"))?;
            self.read(&format!("{directory}{name}"), &bytes, namespace);
        }
        let listed = self.objects.len() - first;
        for (at, generator) in said.config_map_generator.iter().enumerate() {
            let field = format!("configMapGenerator[{at}]");
            let data = generator.data(load).map_err(|f| f.under(&field))?;
            let made = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": generator.name }, "data": data });
            self.read(
                &format!("{file}: {field}"),
                super::as_yaml_flow(&made).as_bytes(),
                namespace,
            );
        }
        let own = &mut self.objects[first..];
        let renamed = own
            .iter()
            .enumerate()
            .filter(|(_, one)| one.kind != Kind::Namespace);
        let new_names = BTreeMap::from_iter(renamed.map(|(at, one)| {
            let end = (at >= listed).then(|| suffix(&one.body["data"]));
            let name = [
                &said.name_prefix,
                names::split(&one.id).0,
                &end.unwrap_or_default(),
            ];
            (one.kind.key(&one.id), name.concat())
        }));
        let named = own.iter().filter(|one| one.kind != Kind::Namespace).count();
        demand(
            new_names.len() == named,
            "",
            "has two objects of one kind with one name",
        )?;
        let faults = own.iter_mut().filter_map(|one| {
            let fault = one.rename(&new_names).err()?;
            Some(one.locate(&fault))
        });
        self.errors.extend(faults);
        Ok(())
    }
}

impl Manifest {
    /// `new_names` has them by [`Kind::key`].
    fn rename(&mut self, new_names: &BTreeMap<String, String>) -> Checked {
        let (name, namespace) = names::split(&self.id);
        let new_name = |kind: Kind, old: &str| {
            new_names
                .get(&kind.key(&names::id(old, namespace)))
                .cloned()
        };
        if let Some(name) = new_name(self.kind, name) {
            self.body["metadata"]["name"] = name.into();
        }
        if let Some(spec) = self.body.get_mut("spec") {
            follow("", spec, &new_name);
        }
        self.id = super::check_values(self.kind, &mut self.body)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: in}, spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}},
    template: {metadata: {labels: {app: web}}, spec: {volumes: [{name: conf, configMap: {name: conf}}],
    containers: [{name: web, image: web, envFrom: [{configMapRef: {name: other}}, {secretRef: {name: conf}}]}]}}}}";

    fn built(text: &str) -> Found {
        let load = |name: &str| match name {
            "app.yaml" => Ok(APP.into()),
            "a/r.conf" => Ok("a <b> é\n".into()),
            _ => Err(io::ErrorKind::NotFound.into()),
        };
        let mut found = Found::default();
        found.read_file("f", text.as_bytes(), None, &load);
        found
    }

    /// The suffix is that which `kubectl kustomize` gives.
    #[test]
    fn references_follow_the_new_names() {
        let found = built(
            r#"{resources: [app.yaml], namePrefix: p-, patches: [],
            configMapGenerator: [{name: conf, files: [a/r.conf, other=a/r.conf], literals: [A="x=1", B=]}]}"#,
        );
        let ids = Vec::from_iter(found.objects.iter().map(|one| &one.id));
        assert_eq!(
            ids,
            ["p-web", "p-in", "p-web", "p-conf-4t4fdt4h2d"],
            "{:?}",
            found.errors
        );
        assert_eq!(
            found.objects[1].body["spec"]["defaultBackend"]["service"]["name"],
            "p-web"
        );
        let pod = &found.objects[2].body["spec"]["template"]["spec"];
        assert_eq!(
            pod["volumes"],
            json!([{ "name": "conf", "configMap": { "name": ids[3] } }])
        );
        let unchanged =
            json!([{ "configMapRef": { "name": "other" } }, { "secretRef": { "name": "conf" } }]);
        assert_eq!(pod["containers"][0]["envFrom"], unchanged);
    }

    #[test]
    fn a_generator_needs_no_data_and_no_kind() {
        let found = built("{metadata: {name: a}, configMapGenerator: [{name: c}]}");
        assert_eq!(found.objects[0].id, "c-6ct58987ht");
    }

    #[test]
    fn a_refusal_names_its_cause() {
        for (fields, cause) in [
            ("images: [{name: a}]", "line 2: images: unknown field"),
            ("resources: [app.yaml, app.yaml]", "with one name"),
            ("resources: [base]", "resources[0]: cannot read \"base\""),
            (
                "resources: [app.yaml]\nnamePrefix: A",
                "app.yaml: line 1: metadata.name",
            ),
            (
                "configMapGenerator: [{name: a, envs: [a]}]",
                "unknown field `envs`",
            ),
            (
                "configMapGenerator: [{name: a, literals: [a=1, a=2]}]",
                "twice",
            ),
            (
                "configMapGenerator: [{name: a, literals: [../a=1]}]",
                "a key is",
            ),
        ] {
            let errors = built(&format!("kind: Kustomization\n{fields}")).errors;
            assert!(errors[0].contains(cause), "{errors:?}");
        }
    }
}
