// SPDX-License-Identifier: MIT OR Apache-2.0

//! The manifest that podman gets. It is left only what podman does as Kubernetes would.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{
    Container, EnvVar, HostPathVolumeSource, PodSpec, ResourceRequirements, Sysctl, Volume,
    VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};

use super::order::Order;
use super::{Place, files};
use crate::machine::images;
use crate::manifest::data::Data;
use crate::manifest::quantity::Amount;
use crate::manifest::template::{self, Reference};

/// No volume of a manifest can have this name.
const HOSTS_VOLUME: &str = "etc.hosts";
const HOSTS: &str = "/etc/hosts";
/// What the kernel allows for one variable.
const MAX_VALUE_BYTES: usize = 128 << 10;

type Environment = BTreeMap<String, String>;

/// Replaces `$(NAME)` if that is known, and `$$` by `$`. None if that gets too long.
fn expand(mut text: &str, known: &Environment) -> Option<String> {
    let mut all = String::new();
    while let Some((before, rest)) = text.split_once('$') {
        all += before;
        let (value, after) = match rest.strip_prefix('(').and_then(|rest| rest.split_once(')')) {
            Some((name, after)) => (
                known
                    .get(name)
                    .cloned()
                    .unwrap_or_else(|| format!("$({name})")),
                after,
            ),
            None => ("$".into(), rest.strip_prefix('$').unwrap_or(rest)),
        };
        (all, text) = (
            Some(all + &value).filter(|all| all.len() < MAX_VALUE_BYTES)?,
            after,
        );
    }
    Some(all + text)
}

/// podman would let `envFrom` win, and drop its prefix.
pub fn environment(
    place: Place,
    order: &Order,
    ip: Ipv4Addr,
    container: &Container,
) -> Result<Environment> {
    let mut all = Environment::new();
    let text = |name: &str, bytes: &[u8]| {
        String::from_utf8(bytes.into())
            .ok()
            .filter(|text| !text.contains('\0'))
            .with_context(|| format!("the value of {name} is no text"))
    };
    for (name, (address, port)) in order
        .services
        .iter()
        .filter(|_| order.revision.template.spec.enable_service_links != Some(false))
    {
        let name = name.to_uppercase().replace('-', "_");
        all.extend([
            (format!("{name}_SERVICE_HOST"), address.to_string()),
            (format!("{name}_SERVICE_PORT"), port.to_string()),
        ]);
    }
    for (from, prefix) in Reference::of_env_from(container) {
        for (key, value) in order.data(&from)? {
            all.insert(format!("{prefix}{key}"), text(key, &value.0)?);
        }
    }
    for variable in container.env.iter().flatten() {
        let field = variable
            .value_from
            .as_ref()
            .and_then(|from| from.field_ref.as_ref());
        let value = match (
            Reference::of_variable(variable),
            field.map(|field| field.field_path.as_str()),
        ) {
            (Some((from, key)), _) => order
                .value(&from, key)?
                .map(|bytes| text(key, bytes))
                .transpose()?,
            (_, Some("metadata.name")) => Some(place.0.into()),
            (_, Some("metadata.namespace")) => Some(order.namespace().into()),
            (_, Some("spec.serviceAccountName")) => Some(order.revision.template.account().into()),
            (_, Some("spec.nodeName")) => Some(order.node_name.clone()),
            (_, Some("status.hostIP")) => Some(order.node_address.clone()),
            (_, Some("status.podIP")) => Some(ip.to_string()),
            _ => Some(
                expand(variable.value.as_deref().unwrap_or_default(), &all)
                    .with_context(|| format!("the value of {} is too long", variable.name))?,
            ),
        };
        all.extend(value.map(|value| (variable.name.clone(), value)));
    }
    Ok(all)
}

fn container(place: Place, order: &Order, ip: Ipv4Addr, said: &Container) -> Result<Container> {
    let image = order
        .revision
        .images
        .get(template::image(said))
        .context("its image is unknown")?;
    // podman misreads fractions, and the kernel has no smaller share of a CPU than a hundredth.
    let Amount {
        millicpus, bytes, ..
    } = Amount::limit(said)?;
    let limits = [
        (millicpus, "cpu", format!("{}m", millicpus.max(10))),
        (bytes, "memory", bytes.to_string()),
    ];
    let limits = limits
        .into_iter()
        .filter(|one| one.0 > 0)
        .map(|(_, name, text)| (name.into(), Quantity(text)));
    let mut mounts = said.volume_mounts.clone().unwrap_or_default();
    for volume in order
        .revision
        .template
        .spec
        .volumes
        .iter()
        .flatten()
        .filter(|volume| {
            Reference::of_volume(volume).is_some()
                || volume
                    .persistent_volume_claim
                    .iter()
                    .any(|it| it.read_only == Some(true))
        })
    {
        mounts
            .iter_mut()
            .filter(|mount| mount.name == volume.name)
            .for_each(|mount| mount.read_only = Some(true));
    }
    if mounts.iter().all(|mount| mount.mount_path != HOSTS) {
        mounts.push(VolumeMount {
            name: HOSTS_VOLUME.into(),
            mount_path: HOSTS.into(),
            ..VolumeMount::default()
        });
    }
    let variables = environment(place, order, ip, said)?;
    let [entrypoint, cmd] = match said.command.as_deref() {
        Some([_, ..]) => [None, None],
        _ => images::program(image.id)?,
    };
    // podman would also expand the variables of the image, and in the words of the image.
    let expanded = |words: &Option<Vec<String>>, of_image: Option<Vec<String>>| {
        let own = words.iter().flatten().map(|text| expand(text, &variables));
        let own: Vec<_> = own
            .collect::<Option<_>>()
            .context("an argument is too long")?;
        let all = Some(own).filter(|own| !own.is_empty()).or(of_image);
        anyhow::Ok(all.map(|all| Vec::from_iter(all.iter().map(|text| text.replace('$', "$$")))))
    };
    Ok(Container {
        name: said.name.clone(),
        image: Some(images::tag(image.id)),
        image_pull_policy: Some("Never".into()),
        command: expanded(&said.command, entrypoint)?,
        args: expanded(&said.args, cmd)?,
        working_dir: said.working_dir.clone(),
        env: Some(
            variables
                .into_iter()
                .map(|(name, value)| EnvVar {
                    name,
                    value: Some(value),
                    value_from: None,
                })
                .collect(),
        ),
        resources: Some(ResourceRequirements {
            limits: Some(limits.collect()),
            ..ResourceRequirements::default()
        }),
        volume_mounts: Some(mounts),
        security_context: said.security_context.clone(),
        tty: said.tty,
        ..Container::default()
    })
}

pub fn for_podman(place: Place, order: &Order, ip: Ipv4Addr) -> Result<Value> {
    let said = &order.revision.template.spec;
    let containers = |all: &Vec<Container>| {
        all.iter()
            .map(|one| container(place, order, ip, one))
            .collect::<Result<Vec<_>>>()
    };
    let bound = |name: &str, path: std::path::PathBuf, type_| Volume {
        name: name.into(),
        host_path: Some(HostPathVolumeSource {
            path: path.to_string_lossy().into(),
            type_,
        }),
        ..Volume::default()
    };
    let volumes = said.volumes.iter().flatten().map(|one| {
        bound(
            &one.name,
            files::source(place, one),
            one.host_path.clone().and_then(|to| to.type_),
        )
    });
    let mut security = said.security_context.clone().unwrap_or_default();
    security
        .supplemental_groups
        .get_or_insert_default()
        .extend(security.fs_group);
    // As with containerd, for which images are made.
    security.sysctls = Some(vec![Sysctl {
        name: "net.ipv4.ip_unprivileged_port_start".into(),
        value: "0".into(),
    }]);
    let mut all = containers(&said.containers)?;
    // podman ends the network of a pod with its last container, unless one has yet to start. This one never does.
    all.extend(all.first().map(|first| Container {
        name: "never.started".into(),
        image: first.image.clone(),
        image_pull_policy: first.image_pull_policy.clone(),
        command: Some(vec!["none".into()]),
        ..Container::default()
    }));
    let spec = PodSpec {
        containers: all,
        init_containers: said.init_containers.as_ref().map(containers).transpose()?,
        volumes: Some(
            volumes
                .chain([bound(HOSTS_VOLUME, files::hosts(place), None)])
                .collect(),
        ),
        hostname: said.hostname.clone(),
        security_context: Some(security),
        share_process_namespace: said.share_process_namespace,
        // podman would restart without a pause.
        restart_policy: Some("Never".into()),
        termination_grace_period_seconds: Some(
            order.revision.template.grace().as_secs().cast_signed(),
        ),
        ..PodSpec::default()
    };
    Ok(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": place.0 }, "spec": spec }))
}

/// podman writes a manifest anew before it reads it, and spoils a text of several lines that begins with white space. So such an
/// argument gets an empty variable in front, and such a variable goes into the Secret that is returned.
pub fn shield_texts(pod: &mut Value, secret: &str) -> Option<Value> {
    let fragile = |value: &Value| {
        value
            .as_str()
            .filter(|text| text.starts_with(char::is_whitespace) && text.contains('\n'))
            .map(str::to_owned)
    };
    let mut data = Data::new();
    for container in elements(&mut pod["spec"], &["containers", "initContainers"]) {
        for variable in elements(container, &["env"]) {
            if let Some(text) = fragile(&variable["value"]) {
                let key = format!("v{}", data.len());
                *variable = json!({ "name": variable["name"], "valueFrom": { "secretKeyRef": { "name": secret, "key": key } } });
                data.insert(key, ByteString(text.into()));
            }
        }
        let mut empty = None;
        for word in elements(container, &["command", "args"]) {
            if let Some(text) = fragile(word) {
                (*word, empty) = (
                    format!("$(UNUM_EMPTY){text}").into(),
                    Some(json!({ "name": "UNUM_EMPTY" })),
                );
            }
        }
        if let Some(variables) = container.get_mut("env").and_then(Value::as_array_mut) {
            variables.extend(empty);
        }
    }
    (!data.is_empty()).then(|| json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": secret }, "data": data }))
}

fn elements<'a>(of: &'a mut Value, lists: &[&str]) -> impl Iterator<Item = &'a mut Value> {
    of.as_object_mut()
        .into_iter()
        .flatten()
        .filter(|field| lists.contains(&field.0.as_str()))
        .filter_map(|field| field.1.as_array_mut())
        .flatten()
}

#[test]
fn variables_are_expanded_as_in_kubernetes() {
    let known = Environment::from([
        ("A".into(), "$(A)1".into()),
        ("LONG".into(), "x".repeat(MAX_VALUE_BYTES / 2)),
    ]);
    assert_eq!(
        expand("$(A) $$(A) $$$(A) $(B) $A $(A $", &known).unwrap(),
        "$(A)1 $(A) $$(A)1 $(B) $A $(A $"
    );
    assert_eq!(expand("$(LONG)$(LONG)", &known), None);
}

#[test]
fn any_user_may_listen_on_port_80() {
    let pod = for_podman(Place("a"), &Order::default(), Ipv4Addr::LOCALHOST).unwrap();
    assert_eq!(pod["spec"]["securityContext"]["sysctls"][0]["value"], "0");
}
