// SPDX-License-Identifier: MIT OR Apache-2.0

//! The volumes of a pod, and its `/etc/hosts`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Volume;

use super::order::Order;
use super::{Place, scratch};
use crate::machine::{make_dir, names_in};
use crate::manifest::names;
use crate::manifest::template::{self, Reference};

/// Of the lines that containers add to `/etc/hosts`, so much is kept.
const MAX_HOSTS_BYTES: u64 = 1 << 20;

/// Containers may write to it, so it is not in the node's memory. No volume can have its name.
pub fn hosts(place: Place) -> PathBuf {
    place.lib().join("etc.hosts")
}

/// A ConfigMap may hold scripts, which could not run from `/run`.
pub fn source(place: Place, volume: &Volume) -> PathBuf {
    match (&volume.host_path, &volume.secret) {
        (Some(to), _) => PathBuf::from(&to.path),
        (_, Some(_)) => place.run().join("volumes").join(&volume.name),
        _ => place.lib().join(&volume.name),
    }
}

fn group(order: &Order) -> Option<u32> {
    order
        .revision
        .template
        .spec
        .security_context
        .as_ref()?
        .fs_group?
        .try_into()
        .ok()
}

fn give(path: &Path, mode: u32, group: Option<u32>) -> Result<()> {
    chown(path, None, group)?;
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

/// Before the containers exist.
pub fn prepare(place: Place, order: &Order) -> Result<()> {
    let template = &order.revision.template;
    for volume in template.spec.volumes.iter().flatten() {
        let (path, is_data) = (
            source(place, volume),
            Reference::of_volume(volume).is_some(),
        );
        if template::is_in_memory(volume) {
            scratch::mount(&make_dir(&path)?, &template.spec, volume)?;
        }
        match volume.host_path.as_ref().map(|to| to.type_.as_deref()) {
            None => give(
                &make_dir(&path)?,
                if is_data { 0o755 } else { 0o777 } | group(order).map_or(0, |_| 0o2000),
                group(order),
            )?,
            Some(None | Some("DirectoryOrCreate")) if !path.exists() => {
                fs::create_dir_all(&path)
                    .with_context(|| format!("cannot create {}", path.display()))?
            }
            Some(Some("Directory")) => ensure!(
                path.is_dir(),
                "{} is no directory on {}: create it",
                path.display(),
                order.node_name
            ),
            Some(Some("File")) => ensure!(
                path.is_file(),
                "{} is no file on {}: create it",
                path.display(),
                order.node_name
            ),
            Some(_) => {}
        }
    }
    Ok(())
}

/// The file itself is mounted, so it is changed in place. The lines that a container has added stay.
fn write_hosts(place: Place, order: &Order, ip: Ipv4Addr) -> Result<()> {
    let spec = &order.revision.template.spec;
    let mut text = format!(
        "127.0.0.1 localhost\n::1 localhost ip6-localhost\n{ip} {}\n",
        spec.hostname.as_deref().unwrap_or(place.0)
    );
    for alias in spec.host_aliases.iter().flatten() {
        text += &format!(
            "{} {}\n",
            alias.ip,
            alias.hostnames.clone().unwrap_or_default().join(" ")
        );
    }
    let mut services = String::new();
    let near = order
        .services
        .iter()
        .map(|(name, to)| ((&**name, order.namespace()), &to.0));
    for ((name, namespace), address) in
        near.chain(order.others.iter().map(|(id, to)| (names::split(id), to)))
    {
        let (long, short) = (
            format!("{name}.{namespace}"),
            if namespace == order.namespace() {
                name
            } else {
                ""
            },
        );
        services += &format!("{address} {long}.svc.cluster.local {long}.svc {long} {short}\n");
    }
    let (record, ours) = (place.lib().join("etc.hosts.ours"), text.clone() + &services);
    let before = fs::read_to_string(&record).unwrap_or_default();
    if before == ours {
        return Ok(());
    }
    let (file, mut found) = (
        File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(hosts(place))?,
        Vec::new(),
    );
    (&file).take(MAX_HOSTS_BYTES).read_to_end(&mut found)?;
    let (found, before) = (
        String::from_utf8_lossy(&found),
        BTreeSet::from_iter(before.lines()),
    );
    text.extend(
        found
            .lines()
            .filter(|line| !before.contains(line))
            .flat_map(|line| [line, "\n"]),
    );
    text += &services;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    Ok(fs::write(record, ours)?)
}

/// The paths in a volume on which a container has another one. That mount would go with the file.
fn mount_points<'a>(order: &'a Order, volume: &Volume) -> BTreeSet<&'a Path> {
    let mut all = BTreeSet::new();
    for mounts in order
        .revision
        .template
        .all_containers()
        .filter_map(|one| one.1.volume_mounts.as_ref())
    {
        for own in mounts.iter().filter(|one| one.name == volume.name) {
            all.extend(mounts.iter().filter_map(|one| {
                Path::new(&one.mount_path)
                    .strip_prefix(&own.mount_path)
                    .ok()
            }));
        }
    }
    all
}

fn write_data(place: Place, order: &Order, volume: &Volume) -> Result<()> {
    let Some((from, items, mode)) = Reference::of_volume(volume) else {
        return Ok(());
    };
    let (top, mut files) = (source(place, volume), BTreeMap::new());
    if items.is_none() {
        files.extend(names_in(&top).map(|old| (old, (None, mode))));
        files.extend(
            order
                .data(&from)?
                .iter()
                .map(|(key, value)| (key.clone(), (Some(&value.0[..]), mode))),
        );
    }
    for item in items.into_iter().flatten() {
        files.insert(
            item.path.clone(),
            (order.value(&from, &item.key)?, item.mode.unwrap_or(mode)),
        );
    }
    let covered = mount_points(order, volume);
    for (name, (bytes, mode)) in files {
        let (path, new) = (top.join(&name), top.with_added_extension("new"));
        match bytes {
            _ if covered.contains(Path::new(&name)) && path.exists() => {}
            None => drop(fs::remove_file(path)),
            Some(bytes) if fs::read(&path).is_ok_and(|old| old == bytes) => {}
            Some(bytes) => {
                fs::write(&new, bytes)?;
                give(
                    &new,
                    mode.unsigned_abs() | group(order).map_or(0, |_| 0o440),
                    group(order),
                )?;
                fs::create_dir_all(path.parent().unwrap_or(&top))?;
                fs::rename(new, path)?;
            }
        }
    }
    Ok(())
}

/// Follows the Services, ConfigMaps and Secrets of the order. The files of one that is deleted stay.
pub fn refresh(place: Place, order: &Order, ip: Ipv4Addr) -> Result<()> {
    write_hosts(place, order, ip)?;
    let all = order.revision.template.spec.volumes.iter().flatten();
    Vec::from_iter(all.map(|volume| write_data(place, order, volume)))
        .into_iter()
        .collect()
}
