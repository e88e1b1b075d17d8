// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes the mount of a binding. It has no place yet.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{Uid, getgid, seteuid};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags as Flags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_string, fsmount, fsopen, open_tree,
};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use unum_api::bindings::{Binding, ExportsReply, Layer, Source};
use unum_api::varlink::Client;
use unum_api::{DEFAULT_SOCKET, INTERFACE};

use crate::directory::{Directory, refused};
use crate::sys::restrict;

const ANSWER_IN: Duration = Duration::from_secs(15);

/// From now on this process has the rights of a user to files, and may mount.
pub fn act_as(uid: u32) -> io::Result<()> {
    seteuid(Uid::from_raw(uid))?;
    let mut sets = capabilities(None)?;
    sets.effective |= CapabilitySet::SYS_ADMIN;
    Ok(set_capabilities(None, sets)?)
}

pub fn make(binding: &Binding, fuse: i32) -> io::Result<OwnedFd> {
    let (tree, flags) = match &binding.source {
        Source::Directories(layers) => directories(layers)?,
        Source::Import(node, path) => import(binding.uid, *node, path)?,
        // Without `allow_other`, no set-user-ID program enters it.
        Source::Lent => {
            let (uid, gid) = (binding.uid.to_string(), getgid().to_string());
            (
                new(
                    "fuse",
                    &[
                        ("source", "cpu"),
                        ("fd", &fuse.to_string()),
                        ("rootmode", "40000"),
                        ("user_id", &uid),
                        ("group_id", &gid),
                    ],
                )?,
                Flags::empty(),
            )
        }
    };
    restrict(
        &tree,
        flags | Flags::MOUNT_ATTR_NOSUID | Flags::MOUNT_ATTR_NODEV,
    )?;
    Ok(tree)
}

fn new(kind: &str, options: &[(&str, &str)]) -> Result<OwnedFd, Errno> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    options
        .iter()
        .try_for_each(|(key, value)| fsconfig_set_string(&context, *key, *value))?;
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, Flags::empty())
}

/// With the mounts below it, because a rename may have hidden one from the check.
pub fn copy(of: &Directory) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(&of.file, "", flags)?)
}

fn directories(layers: &[Layer]) -> io::Result<(OwnedFd, Flags)> {
    let (mut all, mut flags) = (Vec::new(), Flags::empty());
    for layer in layers {
        crate::directory::refresh(&layer.path);
        let one = Directory::open(&layer.path)?;
        if one.layer()? != *layer {
            return Err(refused(format!(
                "{} is not the directory that was bound",
                layer.path.display()
            )));
        }
        let mount = one.must_be_whole()?;
        let kept = [
            ("noexec", Flags::MOUNT_ATTR_NOEXEC),
            ("nosymfollow", Flags::MOUNT_ATTR_NOSYMFOLLOW),
        ];
        flags.extend(
            kept.into_iter()
                .filter(|flag| mount.has_flag(flag.0))
                .map(|flag| flag.1),
        );
        all.push(one);
    }
    if let [one] = &all[..] {
        return Ok((copy(one)?, flags));
    }
    // overlayfs reads its layers with the present rights of this process. It cannot write to NFS.
    let links = Vec::from_iter(all.iter().map(Directory::link));
    let mut options = vec![
        ("source", "union"),
        ("redirect_dir", "nofollow"),
        ("metacopy", "off"),
    ];
    options.extend(links.iter().map(|link| ("lowerdir+", link.as_str())));
    let tree = new("overlay", &options).map_err(|e| match e {
        Errno::LOOP => refused("one directory of the union lies in another"),
        e => refused(format!(
            "overlayfs makes no union of these directories: {e}"
        )),
    })?;
    Ok((tree, flags | Flags::MOUNT_ATTR_RDONLY))
}

fn import(uid: u32, node: u32, path: &str) -> io::Result<(OwnedFd, Flags)> {
    let ask = || {
        Client::connect(Path::new(DEFAULT_SOCKET), Some(ANSWER_IN))?
            .ask(&format!("{INTERFACE}.Exports"), &serde_json::json!({}))
    };
    let ExportsReply { exports } =
        ask().map_err(|e| refused(format!("ssid does not tell what is exported: {e}")))?;
    let export = exports
        .into_iter()
        .find(|export| export.node == node && export.path == path);
    let export = export.ok_or_else(|| refused(format!("n{node}:{path} is not exported")))?;
    let address = &export.address;
    let source = if address.contains(':') {
        format!("[{address}]:{path}")
    } else {
        format!("{address}:{path}")
    };
    // All users of this machine share the client.
    act_as(0)?;
    let tree = new(
        "nfs4",
        &[("source", &source), ("addr", address), ("vers", "4.2")],
    );
    act_as(uid)?;
    let tree = tree.map_err(|e| refused(format!("cannot mount {source}: {e}")))?;
    Ok((
        tree,
        if export.read_only {
            Flags::MOUNT_ATTR_RDONLY
        } else {
            Flags::empty()
        },
    ))
}
