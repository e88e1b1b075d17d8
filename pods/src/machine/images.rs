// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds images in podman, and copies them between nodes. While a revision needs one, it has a tag of ours, so that it outlives
//! its own name.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;
use unum_api::hash::Hash;

use super::ask::{PART_BYTES, Question};
use super::{HOUR, LIB, SOON, lack, lock, make_dir, names_in, run};
use crate::state::daemon::Daemon;
use crate::state::records::Image;

/// For so long after its last use, an export stays.
pub const KEPT: Duration = Duration::from_mins(10);

pub fn tag(id: Hash) -> String {
    format!("localhost/unum-pods:{id}")
}

/// Has a file for each image that may have our tag, and the exports.
fn directory() -> PathBuf {
    Path::new(LIB).join("images")
}

fn path(id: Hash, end: &str) -> Result<PathBuf> {
    Ok(make_dir(directory())?.join(format!("{id}{end}")))
}

/// Beside a digest a tag means nothing, and podman refuses it.
fn without_idle_tag(name: &str) -> String {
    let bare = name.split_once('@').and_then(|(tagged, digest)| {
        let (bare, tag) = tagged.rsplit_once(':')?;
        (!tag.contains('/')).then(|| format!("{bare}@{digest}"))
    });
    bare.unwrap_or_else(|| name.into())
}

/// Kubernetes looks for a name without a registry at Docker Hub.
fn qualified(name: &str) -> String {
    let name = &*without_idle_tag(name);
    match name.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => name.into(),
        Some(_) => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    }
}

pub fn find(name: &str) -> Result<Option<Image>> {
    if let Some(lack) = lack() {
        bail!("{lack}");
    }
    // For a short name, podman would also take that of another vendor.
    let (full, name) = (qualified(name), without_idle_tag(name));
    if full != name
        && let Some(built) = inspect(&format!("localhost/{name}"))?
    {
        return Ok(Some(built));
    }
    inspect(&full)
}

fn inspect(name: &str) -> Result<Option<Image>> {
    let said: Value = match run(SOON, &["podman", "image", "inspect", "--", name]) {
        Err(e) if e.to_string().contains("image not known") => return Ok(None),
        said => serde_json::from_str(&said?)?,
    };
    let text = |field: &str| said[0][field].as_str().unwrap_or_default();

    Ok(Some(Image {
        id: text("Id")
            .parse()
            .map_err(|e| anyhow!("podman names no ID: {e}"))?,
        node: 0,
        created_ms: text("Created")
            .parse()
            .map_or(0, k8s_openapi::jiff::Timestamp::as_millisecond),
        is_local: name.starts_with("localhost/"),
        user: text("User").into(),
    }))
}

/// The `ENTRYPOINT` and the `CMD`.
pub fn program(id: Hash) -> Result<[Option<Vec<String>>; 2]> {
    let format = "--format=[{{json .Config.Entrypoint}},{{json .Config.Cmd}}]";
    let said = run(SOON, &["podman", "image", "inspect", format, &tag(id)])?;
    Ok(serde_json::from_str(&said)?)
}

pub fn pull(name: &str) -> Result<Image> {
    let name = qualified(name);
    run(
        HOUR,
        &[
            "podman",
            "pull",
            "--quiet",
            "--retry=1",
            &format!("docker://{name}"),
        ],
    )?;
    inspect(&name)?.context("podman has lost it")
}

fn claim(id: Hash) -> Result<()> {
    File::create(path(id, "")?)?;
    run(SOON, &["podman", "tag", &id.to_string(), &tag(id)]).map(drop)
}

/// Returns its length.
pub fn export(id: Hash) -> Result<u64> {
    let (_alone, new, done) = (
        lock(&path(id, ".lock")?)?,
        path(id, ".out")?,
        path(id, ".tar")?,
    );
    if !done.exists() {
        claim(id)?;
        drop(fs::remove_file(&new));
        run(
            HOUR,
            &[
                "podman",
                "save",
                "--quiet",
                "--output",
                &new.to_string_lossy(),
                &tag(id),
            ],
        )
        .inspect_err(|_| drop(fs::remove_file(&new)))?;
        fs::rename(new, &done)?;
    }
    Ok(done.metadata()?.len())
}

pub fn part(id: Hash, offset: u64) -> Result<Vec<u8>> {
    let (file, mut data) = (File::open(path(id, ".tar")?)?, vec![0; PART_BYTES]);
    file.set_modified(SystemTime::now())?;
    let bytes = file.read_at(&mut data, offset)?;
    data.truncate(bytes);
    Ok(data)
}

/// podman checks the hashes of all parts.
fn copy(daemon: &Daemon, id: Hash, from: u32, to: &Path) -> Result<()> {
    let (bytes, mut file): (u64, _) = (
        Question::ExportImage(id).ask(daemon, from)?,
        File::create(to)?,
    );
    for offset in (0..bytes).step_by(PART_BYTES) {
        file.write_all(&Question::ImagePart(id, offset).bytes(daemon, from)?)?;
    }
    run(
        HOUR,
        &[
            "podman",
            "load",
            "--quiet",
            "--input",
            &to.to_string_lossy(),
        ],
    )
    .map(drop)
}

/// Sees to it that this node has the image under our tag.
pub fn ensure(daemon: &Daemon, name: &str, image: &Image) -> Result<()> {
    let (id, _alone) = (image.id, lock(&path(image.id, "")?)?);
    if claim(id).is_ok() {
        return Ok(());
    }
    let (world, file, mut first) = (daemon.glance()?, path(id, ".in")?, None);
    let mut others = world.living();
    others.sort_by_key(|node| *node != image.node);
    for node in others.into_iter().filter(|node| *node != world.own) {
        let copied = copy(daemon, id, node, &file);
        drop(fs::remove_file(&file));
        match copied {
            Ok(()) => return Ok(()),
            Err(e) => drop(first.get_or_insert(format!(" ({e:#})"))),
        }
    }
    if !image.is_local && pull(name).is_ok_and(|pulled| pulled.id == id) {
        return claim(id);
    }
    bail!(
        "no node gives the image {name}: build it, and run `ssictl rollout restart`{}",
        first.unwrap_or_default()
    )
}

/// Drops what has not been used for this time, and no revision needs. An image with a name of its own stays.
pub fn sweep(needed: &BTreeSet<Hash>, unused: Duration) {
    for name in names_in(directory()) {
        let path = directory().join(&name);
        let is_old = path
            .metadata()
            .and_then(|about| about.modified())
            .is_ok_and(|time| time.elapsed().unwrap_or_default() >= unused);
        let has_gone = |id| {
            !needed.contains(&id) && run(SOON, &["podman", "rmi", "--ignore", &tag(id)]).is_ok()
        };
        if is_old && name.parse().ok().is_none_or(has_gone) {
            drop(fs::remove_file(path));
        }
    }
}

#[test]
fn a_name_without_a_registry_is_of_docker_hub() {
    let all = [
        "nginx:1.27",
        "grafana/grafana",
        "registry.example:5000/a",
        "localhost/a",
        "a.example:5000/a:1@sha256:0",
        "a.example:5000/a@sha256:0",
    ]
    .map(qualified);
    assert_eq!(
        all,
        [
            "docker.io/library/nginx:1.27",
            "docker.io/grafana/grafana",
            "registry.example:5000/a",
            "localhost/a",
            "a.example:5000/a@sha256:0",
            "a.example:5000/a@sha256:0"
        ]
    );
}
