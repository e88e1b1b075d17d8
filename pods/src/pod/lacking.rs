// SPDX-License-Identifier: MIT OR Apache-2.0

//! The directories that Kubernetes creates when a container starts, and podman expects: each `subPath`, and the working directory.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Container, PodSpec};
use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat, openat, openat2};
use rustix::io::Errno;

use super::{Place, files};
use crate::machine::{self, SOON};
use crate::manifest::template::Reference;

/// A container may leave links in the volume, even meanwhile, so none is followed out of it.
fn make_below(top: &Path, below: &str) -> Result<()> {
    let (about, top, mut path) = (top.metadata()?, File::open(top)?, PathBuf::from("."));
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    for part in Path::new(below) {
        let parent = openat2(&top, &path, flags, Mode::empty(), ResolveFlags::BENEATH)?;
        path.push(part);
        match mkdirat(&parent, part, Mode::RWXU) {
            Err(Errno::EXIST) => continue,
            made => made?,
        }
        let new = File::from(openat(
            &parent,
            part,
            flags | OFlags::NOFOLLOW,
            Mode::empty(),
        )?);
        fchown(&new, None, Some(about.gid()))?;
        new.set_permissions(about.permissions())?;
    }
    Ok(())
}

/// An earlier container may have created one, perhaps as a file.
pub fn make_sub_paths(place: Place, pod: &PodSpec, container: &Container) -> Result<()> {
    for mount in container.volume_mounts.iter().flatten() {
        let mut volumes = pod.volumes.iter().flatten();
        let volume =
            volumes.find(|one| one.name == mount.name && Reference::of_volume(one).is_none());
        if let Some((volume, below)) = volume.zip(mount.sub_path.as_ref()) {
            let top = files::source(place, volume);
            make_below(&top, below)
                .with_context(|| format!("cannot create {below} in {}", top.display()))?;
        }
    }
    Ok(())
}

/// The links of an image lead nowhere outside its `root`.
fn make_inside(root: &Path, path: &Path) -> Result<()> {
    let (root, mut parent) = (File::open(root)?, PathBuf::from("/"));
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    for part in path.iter().filter(|part| *part != "/") {
        let above = openat2(&root, &parent, flags, Mode::empty(), ResolveFlags::IN_ROOT)?;
        match mkdirat(above, part, Mode::from(0o755)) {
            Ok(()) | Err(Errno::EXIST) => parent.push(part),
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// For a container that does not run.
pub fn make_working_dir(container: &str, path: &str) -> Result<()> {
    let root = machine::run(SOON, &["podman", "mount", container])?;
    let made = make_inside(root.as_ref(), path.as_ref());
    machine::run(SOON, &["podman", "unmount", container])?;
    made.with_context(|| format!("cannot create {path}"))
}

#[test]
fn no_link_leads_out_while_a_container_swaps_it_in() {
    use std::fs;
    let top = crate::machine::make_dir(
        std::env::temp_dir().join(format!("ssi-pods-{}", fastrand::u64(..))),
    )
    .unwrap();
    let [volume, other] =
        ["volume", "other"].map(|name| crate::machine::make_dir(top.join(name)).unwrap());
    fs::set_permissions(&volume, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let (a, b) = (volume.join("a"), volume.join("b"));
    make_below(&volume, "a/c").unwrap();
    assert_eq!(a.join("c").metadata().unwrap().mode() & 0o777, 0o777);
    std::os::unix::fs::symlink(&other, &b).unwrap();
    std::os::unix::fs::symlink("a", volume.join("near")).unwrap();
    make_below(&volume, "near/d").unwrap();
    assert!(a.join("d").is_dir());
    drop(make_inside(&volume, Path::new("/b/e")));
    make_inside(&volume, Path::new("/../other/e")).unwrap();
    assert!(volume.join("other/e").is_dir());
    let (here, exchange) = (rustix::fs::CWD, rustix::fs::RenameFlags::EXCHANGE);
    std::thread::scope(|scope| {
        let maker =
            scope.spawn(|| (0..3000).for_each(|at| drop(make_below(&volume, &format!("a/{at}")))));
        while !maker.is_finished() {
            rustix::fs::renameat_with(here, &a, here, &b, exchange).unwrap();
        }
    });
    assert_eq!(crate::machine::names_in(&other).count(), 0);
    fs::remove_dir_all(top).unwrap();
}
