// SPDX-License-Identifier: MIT OR Apache-2.0

//! The directories of claims, on a volume of the cluster. Nothing here deletes one.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::HostPathVolumeSource;
use unum_api::mounts;

use super::order::Order;
use crate::machine::{self, SOON, make_dir};
use crate::state::daemon::{Daemon, NO_VOLUME};

/// Has the directories of all claims. Only root can enter it, because a container may leave programs with set-user-ID there.
pub fn top(volume: &Path) -> PathBuf {
    volume.join("claims")
}

fn open_top(daemon: &Daemon) -> Result<PathBuf> {
    let volume = daemon.claims_volume()?.context(NO_VOLUME)?;
    // Otherwise the data would go to the disk of this node.
    ensure!(
        mounts::own()?
            .iter()
            .any(|one| one.place() == volume && one.is_shared()),
        "{} is not mounted: see `ssictl volume ls`",
        volume.display()
    );
    make_top(&volume)
}

fn make_top(volume: &Path) -> Result<PathBuf> {
    let around = volume.metadata()?;
    // Otherwise a user could put a link in the place of the top, after it is checked.
    ensure!(
        around.uid() == 0 && (around.mode() & 0o022 == 0 || around.mode() & 0o1000 != 0),
        "{} must belong to root, and have the mode 0755 or 1777",
        volume.display()
    );
    let top = make_dir(top(volume))?;
    let about = fs::symlink_metadata(&top)?;
    ensure!(
        about.is_dir() && about.uid() == 0 && about.mode() & 0o077 == 0,
        "{} must be a directory of root with the mode 0700, and its server must not squash root",
        top.display()
    );
    Ok(top)
}

/// Gives each volume of a claim its directory, as a `hostPath`.
pub fn bind(daemon: &Daemon, order: &mut Order) -> Result<()> {
    for volume in order.revision.template.spec.volumes.iter_mut().flatten() {
        let Some(name) = volume
            .persistent_volume_claim
            .as_ref()
            .map(|it| &it.claim_name)
        else {
            continue;
        };
        let directory = order.claims.get(name).with_context(|| {
            format!("persistentvolumeclaim/{name} not found: create it with `ssictl apply -f`")
        })?;
        let path = open_top(daemon)?
            .join(directory)
            .to_string_lossy()
            .into_owned();
        // It has its mode at once, in spite of the umask, and later keeps what a container has made of it.
        machine::run(SOON, &["mkdir", "-p", "-m", "777", &path])?;
        volume.host_path = Some(HostPathVolumeSource {
            path,
            type_: Some("Directory".into()),
        });
    }
    Ok(())
}

#[test]
fn no_user_can_replace_the_top() {
    let volume =
        make_dir(std::env::temp_dir().join(format!("ssi-pods-{}", fastrand::u64(..)))).unwrap();
    fs::set_permissions(&volume, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    assert!(make_top(&volume).is_err_and(|e| e.to_string().contains("1777")));
    fs::remove_dir(volume).unwrap();
}
