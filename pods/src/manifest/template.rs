// SPDX-License-Identifier: MIT OR Apache-2.0

//! The template for the pods of a Deployment.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, EnvVar, KeyToPath, PodSpec, Probe, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::quantity::{Amount, size_limit};
use super::{Checked, Kind, Labels, demand, each, fields, names};

const MAX_CONTAINERS: usize = 16;
/// No container starts with less. It catches `512m` for `512Mi`.
const MIN_LIMIT_BYTES: u64 = 4 << 20;
const DAY_S: i64 = 86_400;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Template {
    pub metadata: ObjectMeta,
    pub spec: PodSpec,
}

/// The use of a ConfigMap or Secret.
pub struct Reference<'a> {
    pub kind: Kind,
    pub name: &'a str,
    pub is_optional: bool,
}

impl<'a> Reference<'a> {
    fn new(kind: Kind, name: &'a str, optional: Option<bool>) -> Self {
        Self {
            kind,
            name,
            is_optional: optional == Some(true),
        }
    }

    /// With the key.
    pub fn of_variable(variable: &'a EnvVar) -> Option<(Self, &'a str)> {
        let from = variable.value_from.as_ref()?;
        let map = from
            .config_map_key_ref
            .as_ref()
            .map(|to| (Self::new(Kind::ConfigMap, &to.name, to.optional), &*to.key));
        map.or(from
            .secret_key_ref
            .as_ref()
            .map(|to| (Self::new(Kind::Secret, &to.name, to.optional), &*to.key)))
    }

    /// Each with its prefix.
    pub fn of_env_from(container: &'a Container) -> impl Iterator<Item = (Self, &'a str)> {
        container.env_from.iter().flatten().filter_map(|from| {
            let map = from
                .config_map_ref
                .as_ref()
                .map(|to| Self::new(Kind::ConfigMap, &to.name, to.optional));
            let secret = from
                .secret_ref
                .as_ref()
                .map(|to| Self::new(Kind::Secret, &to.name, to.optional));
            Some((map.or(secret)?, from.prefix.as_deref().unwrap_or_default()))
        })
    }

    /// With the files that are chosen, and their mode.
    pub fn of_volume(volume: &'a Volume) -> Option<(Self, Option<&'a Vec<KeyToPath>>, i32)> {
        let map = volume.config_map.as_ref().map(|to| {
            (
                Self::new(Kind::ConfigMap, &to.name, to.optional),
                &to.items,
                to.default_mode,
            )
        });
        let secret = volume.secret.as_ref().map(|to| {
            (
                Self::new(
                    Kind::Secret,
                    to.secret_name.as_deref().unwrap_or_default(),
                    to.optional,
                ),
                &to.items,
                to.default_mode,
            )
        });
        map.or(secret)
            .map(|(to, items, mode)| (to, items.as_ref(), mode.unwrap_or(0o644)))
    }
}

/// Who a container runs as, by its own word or that of its pod.
pub struct RunAs {
    pub user: Option<i64>,
    pub group: Option<i64>,
    pub shuns_root: bool,
}

impl Template {
    pub fn labels(&self) -> &Labels {
        static NONE: Labels = Labels::new();
        self.metadata.labels.as_ref().unwrap_or(&NONE)
    }

    /// Each with its path in the template.
    pub fn all_containers(&self) -> impl Iterator<Item = (String, &Container)> {
        let lists = [
            ("containers", Some(&self.spec.containers)),
            ("initContainers", self.spec.init_containers.as_ref()),
        ];
        lists.into_iter().flat_map(|(field, all)| {
            all.into_iter()
                .flatten()
                .enumerate()
                .map(move |(at, one)| (format!("spec.{field}[{at}]"), one))
        })
    }

    pub fn references(&self) -> Vec<Reference<'_>> {
        let mut all = Vec::from_iter(
            self.spec
                .volumes
                .iter()
                .flatten()
                .filter_map(|volume| Some(Reference::of_volume(volume)?.0)),
        );
        for (_, container) in self.all_containers() {
            let single = container
                .env
                .iter()
                .flatten()
                .filter_map(Reference::of_variable);
            all.extend(
                single
                    .chain(Reference::of_env_from(container))
                    .map(|one| one.0),
            );
        }
        all
    }

    /// The number of a port that may be given by its name.
    pub fn port(&self, said: &IntOrString) -> Option<u16> {
        self.spec
            .containers
            .iter()
            .find_map(|container| port(container, said))
    }

    /// Their names.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        let volumes = self.spec.volumes.iter().flatten();
        volumes.filter_map(|one| Some(&*one.persistent_volume_claim.as_ref()?.claim_name))
    }

    pub fn account(&self) -> &str {
        let said = self.spec.service_account_name.as_ref();
        said.or(self.spec.service_account.as_ref())
            .map_or(names::DEFAULT, |name| name)
    }

    pub fn grace(&self) -> Duration {
        Duration::from_secs(
            self.spec
                .termination_grace_period_seconds
                .unwrap_or(30)
                .unsigned_abs(),
        )
    }

    pub fn run_as(&self, container: &Container) -> RunAs {
        let (own, pod) = (
            container.security_context.clone().unwrap_or_default(),
            self.spec.security_context.clone().unwrap_or_default(),
        );
        RunAs {
            user: own.run_as_user.or(pod.run_as_user),
            group: own.run_as_group.or(pod.run_as_group),
            shuns_root: own.run_as_non_root.or(pod.run_as_non_root) == Some(true),
        }
    }

    /// Makes it the template of a Deployment.
    pub fn put_into(&self, body: &mut Value) {
        body["spec"]["template"] = json!(self);
        // The types write some empty fields.
        drop(fields::filter(Kind::Deployment, body));
    }
}

pub fn port(container: &Container, said: &IntOrString) -> Option<u16> {
    let number = match said {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            container
                .ports
                .iter()
                .flatten()
                .find(|port| port.name.as_ref() == Some(name) && port.protocol.is_none())?
                .container_port
        }
    };
    names::port(number, "").ok()
}

pub fn image(container: &Container) -> &str {
    container.image.as_deref().unwrap_or_default()
}

pub fn default_pull_policy(image: &str) -> &'static str {
    let last = image.rsplit('/').next().unwrap_or_default();
    if last.ends_with(":latest") || !last.contains(':') {
        "Always"
    } else {
        "IfNotPresent"
    }
}

pub(super) fn how_many<const N: usize>(given: [bool; N]) -> usize {
    given.into_iter().filter(|is| *is).count()
}

fn check_variable(variable: &EnvVar) -> Checked {
    let is_name = !variable.name.is_empty()
        && variable
            .name
            .chars()
            .all(|c| (' '..='~').contains(&c) && c != '=');
    demand(is_name, "name", "must be printable ASCII without \"=\"")?;
    let Some(from) = &variable.value_from else {
        return Ok(());
    };
    let sources = [
        variable.value.is_some(),
        from.config_map_key_ref.is_some(),
        from.secret_key_ref.is_some(),
        from.field_ref.is_some(),
    ];
    demand(
        how_many(sources) == 1,
        "valueFrom",
        "a variable has one value or one source",
    )
}

fn check_container(
    template: &Template,
    container: &Container,
    volumes: &BTreeSet<&String>,
) -> Checked {
    names::host(&container.name, "name")?;
    let image = image(container);
    demand(!image.is_empty(), "image", "is missing")?;
    let is_plain = image.starts_with(|c: char| c.is_ascii_alphanumeric())
        && image
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c));
    demand(
        is_plain && image.len() <= 400,
        "image",
        "is no name of an image",
    )?;
    let (limit, request) = (Amount::limit(container)?, Amount::request(container)?);
    demand(
        !(1..MIN_LIMIT_BYTES).contains(&limit.bytes),
        "resources.limits.memory",
        "is less than 4Mi; the unit m is a thousandth of a byte",
    )?;
    demand(
        !(1..request.bytes).contains(&limit.bytes)
            && !(1..request.millicpus).contains(&limit.millicpus)
            && !(1..request.disk_bytes).contains(&limit.disk_bytes),
        "resources.requests",
        "is more than the limit",
    )?;
    each("ports", &container.ports, |port| {
        names::port(port.container_port, "containerPort").map(drop)
    })?;
    each("env", &container.env, check_variable)?;
    each("envFrom", &container.env_from, |from| {
        demand(
            from.config_map_ref.is_some() != from.secret_ref.is_some(),
            "",
            "needs one of configMapRef and secretRef",
        )
    })?;
    let mut places = BTreeSet::new();
    each("volumeMounts", &container.volume_mounts, |mount| {
        demand(
            volumes.contains(&mount.name),
            "name",
            "the pod has no such volume",
        )?;
        // podman would read options behind a colon.
        demand(
            mount.mount_path.starts_with('/') && !mount.mount_path.contains(':'),
            "mountPath",
            "must be an absolute path without \":\"",
        )?;
        demand(
            places.insert(&mount.mount_path),
            "mountPath",
            "is used twice",
        )?;
        mount
            .sub_path
            .iter()
            .try_for_each(|path| names::relative(path, "subPath"))
    })?;
    if let Some(hook) = container
        .lifecycle
        .as_ref()
        .and_then(|all| all.pre_stop.as_ref())
    {
        demand(
            hook.exec.is_some() != hook.sleep.is_some()
                && hook.sleep.iter().all(|time| time.seconds >= 0),
            "lifecycle.preStop",
            "needs one of exec and sleep",
        )?;
    }
    let who = template.run_as(container);
    demand(
        [who.user, who.group].into_iter().flatten().all(is_id),
        "securityContext",
        "an ID is from 0 to 2147483647",
    )?;
    // podman would run it as root.
    demand(
        who.group.is_none() || who.user.is_some(),
        "securityContext.runAsGroup",
        "is not supported without runAsUser",
    )
}

fn is_id(id: i64) -> bool {
    matches!(i32::try_from(id), Ok(0..))
}

pub fn probes(container: &Container) -> impl Iterator<Item = (&'static str, &Probe)> {
    let all = [
        ("livenessProbe", &container.liveness_probe),
        ("readinessProbe", &container.readiness_probe),
        ("startupProbe", &container.startup_probe),
    ];
    all.into_iter()
        .filter_map(|(field, probe)| Some((field, probe.as_ref()?)))
}

/// One without a source is an `emptyDir` too.
pub fn is_empty_dir(volume: &Volume) -> bool {
    volume.host_path.is_none()
        && volume.persistent_volume_claim.is_none()
        && Reference::of_volume(volume).is_none()
}

pub fn is_in_memory(volume: &Volume) -> bool {
    volume
        .empty_dir
        .as_ref()
        .is_some_and(|it| it.medium.is_some())
}

fn check_volume(volume: &Volume) -> Checked {
    names::host(&volume.name, "name")?;
    size_limit(volume)?;
    if let Some(claim) = &volume.persistent_volume_claim {
        names::domain(&claim.claim_name, "persistentVolumeClaim.claimName")?;
    }
    demand(
        how_many([
            volume.config_map.is_some(),
            volume.secret.is_some(),
            volume.host_path.is_some(),
            volume.empty_dir.is_some(),
            volume.persistent_volume_claim.is_some(),
        ]) <= 1,
        "",
        "has more than one source",
    )?;
    demand(
        volume.host_path.iter().all(|to| to.path.starts_with('/')),
        "hostPath.path",
        "must be an absolute path",
    )?;
    let Some((to, items, mode)) = Reference::of_volume(volume) else {
        return Ok(());
    };
    let check_mode =
        |mode, path| demand((0..=0o777).contains(&mode), path, "must be from 0 to 0777");
    let check = || {
        check_mode(mode, "defaultMode")?;
        each("items", items, |item| {
            names::relative(&item.path, "path").and(check_mode(item.mode.unwrap_or(0), "mode"))
        })
    };
    check().map_err(|f| {
        f.under(if to.kind == Kind::Secret {
            "secret"
        } else {
            "configMap"
        })
    })
}

pub(super) fn settle(template: &mut Template) -> Checked {
    let (spec, mut volumes, mut containers) = (&template.spec, BTreeSet::new(), BTreeSet::new());
    names::metadata(&template.metadata, &[])?;
    fields::annotations(&template.metadata)?;
    names::domain(template.account(), "spec.serviceAccountName")?;
    super::affinity::check(spec)?;
    names::labels(spec.node_selector.as_ref(), "spec.nodeSelector")?;
    spec.hostname
        .iter()
        .try_for_each(|name| names::host(name, "spec.hostname"))?;
    demand(
        spec.termination_grace_period_seconds
            .iter()
            .all(|time| (0..=DAY_S).contains(time)),
        "spec.terminationGracePeriodSeconds",
        format!("must be from 0 to {DAY_S}"),
    )?;
    let mut groups = spec.security_context.iter().flat_map(|all| {
        all.supplemental_groups
            .iter()
            .flatten()
            .chain(&all.fs_group)
    });
    demand(
        groups.all(|id| is_id(*id)),
        "spec.securityContext",
        "an ID is from 0 to 2147483647",
    )?;
    each("spec.hostAliases", &spec.host_aliases, |alias| {
        demand(alias.ip.parse::<IpAddr>().is_ok(), "ip", "is no IP address")?;
        each("hostnames", &alias.hostnames, |name| {
            names::domain(name, "")
        })
    })?;
    each("spec.volumes", &spec.volumes, |volume| {
        check_volume(volume).and(demand(
            volumes.insert(&volume.name),
            "name",
            "is used twice",
        ))
    })?;
    demand(!spec.containers.is_empty(), "spec.containers", "is missing")?;
    for (path, container) in template.all_containers() {
        demand(
            containers.len() < MAX_CONTAINERS,
            &path,
            format!("a pod has at most {MAX_CONTAINERS} containers"),
        )?;
        check_container(template, container, &volumes)
            .and(demand(
                containers.insert(&container.name),
                "name",
                "is used twice",
            ))
            .map_err(|f| f.under(path))?;
    }
    each("spec.initContainers", &spec.init_containers, |one| {
        demand(
            probes(one).next().is_none() && one.lifecycle.is_none(),
            "",
            "cannot have probes or a lifecycle",
        )
    })?;
    let spec = &mut template.spec;
    for container in spec
        .containers
        .iter_mut()
        .chain(spec.init_containers.iter_mut().flatten())
    {
        let default = default_pull_policy(image(container));
        container
            .image_pull_policy
            .take_if(|policy| policy == default);
    }
    Ok(())
}
