// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files that end with a pod, and their limits: those in its `emptyDir`s, and those that its containers write beside volumes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use k8s_openapi::api::core::v1::{PodSpec, Volume};
use serde::Deserialize;
use unum_api::mounts;

use super::Place;
use crate::machine::{self, SOON};
use crate::manifest::quantity::{Amount, size_limit};
use crate::manifest::template::{is_empty_dir, is_in_memory};

/// Makes an `emptyDir` in memory. Its pages count for the container that writes them.
pub fn mount(path: &Path, pod: &PodSpec, volume: &Volume) -> Result<()> {
    let real = path.canonicalize()?;
    if mounts::own()?.iter().any(|one| one.place() == real) {
        return Ok(());
    }
    let limits = pod.containers.iter().flat_map(Amount::limit);
    let of_pod = limits.map(|one| (one.bytes > 0).then_some(one.bytes)).sum();
    let least = [of_pod, Some(size_limit(volume)?)]
        .into_iter()
        .flatten()
        .filter(|bytes| *bytes > 0)
        .min();
    let size = format!(
        "size={}",
        least.map_or("100%".into(), |bytes: u64| bytes.to_string())
    );
    machine::run(
        SOON,
        &[
            "mount",
            "-t",
            "tmpfs",
            "-o",
            &size,
            "tmpfs",
            &path.to_string_lossy(),
        ],
    )
    .map(drop)
}

pub fn unmount(place: Place) -> Result<()> {
    let top = place.lib().canonicalize()?;
    for one in mounts::own()?
        .iter()
        .filter(|one| one.place().parent() == Some(&top))
    {
        machine::run(SOON, &["umount", "--lazy", &one.place().to_string_lossy()])?;
    }
    Ok(())
}

/// What a container writes beside its volumes. Only podman's default driver, overlay, has such directories.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Layer {
    upper_dir: Option<PathBuf>,
    /// While it is mounted.
    merged_dir: Option<PathBuf>,
}

impl Layer {
    fn of(container: &str) -> Result<Self> {
        let format = "--format={{json .GraphDriver.Data}}";
        let said = machine::run(SOON, &["podman", "container", "inspect", format, container])?;
        Ok(serde_json::from_str::<Option<Self>>(&said)?.unwrap_or_default())
    }
}

/// Gives a container that has ended the files of its image again. podman would keep those of its last run.
pub fn reset(container: &str) -> Result<()> {
    let Layer {
        upper_dir: Some(top),
        merged_dir: None,
    } = Layer::of(container)?
    else {
        return Ok(());
    };
    for entry in fs::read_dir(top)? {
        let path = entry?.path();
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(path))?;
    }
    Ok(())
}

/// How much some directories may take together on the disk.
pub struct Quota {
    what: String,
    directories: Vec<PathBuf>,
    bytes: u64,
}

impl Quota {
    /// Those of a pod whose containers exist. As in Kubernetes, the pod has the sum of its containers' limits.
    pub fn all(place: Place, pod: &PodSpec) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        let of_pod = pod
            .containers
            .iter()
            .flat_map(Amount::limit)
            .sum::<Amount>()
            .disk_bytes;
        for one in pod.containers.iter().filter(|_| of_pod > 0) {
            all.push(Self {
                what: format!("the ephemeral-storage of {}", one.name),
                directories: Vec::from_iter(Layer::of(&place.container(&one.name))?.upper_dir),
                bytes: Amount::limit(one)?.disk_bytes,
            });
        }
        for one in pod
            .volumes
            .iter()
            .flatten()
            .filter(|one| is_empty_dir(one) && !is_in_memory(one))
        {
            all.push(Self {
                what: format!("the emptyDir {}", one.name),
                directories: vec![place.lib().join(&one.name)],
                bytes: size_limit(one)?,
            });
        }
        all.push(Self {
            what: "the ephemeral-storage of the pod".into(),
            directories: all.iter().flat_map(|one| one.directories.clone()).collect(),
            bytes: of_pod,
        });
        all.retain(|one| one.bytes > 0);
        Ok(all)
    }

    /// Why the pod must be evicted.
    pub fn excess(&self) -> Option<String> {
        // du fails when a file goes meanwhile, and still prints the sum.
        let mut words = vec!["sh", "-c", "du -scxB1 -- \"$@\" | tail -n 1", "sh"];
        words.extend(self.directories.iter().filter_map(|one| one.to_str()));
        let said = machine::run(SOON, &words).ok()?;
        let used: u64 = said.split_whitespace().next()?.parse().ok()?;
        (used > self.bytes).then(|| {
            format!(
                "it was Evicted and made anew: {} had {used} bytes, and its limit is {}",
                self.what, self.bytes
            )
        })
    }
}
