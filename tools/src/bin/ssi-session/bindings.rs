// SPDX-License-Identifier: MIT OR Apache-2.0

//! Changes the bindings of the caller's session. Paths are resolved with his rights, and then used by descriptor.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, alarm, getuid, setegid, setgroups};
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount,
};
use unum_api::bindings::{self, Binding, Change, LIST, MAX_LIST_BYTES, Order, PLACE, Source};

use crate::directory::{Directory, refused};
use crate::trees::{self, act_as};

const MAX_BINDINGS: usize = 64;
const MAX_LAYERS: usize = 16;
/// A file server may never answer.
const DONE_IN_S: u32 = 45;

pub fn change(change: Change) -> io::Result<()> {
    alarm::set(DONE_IN_S);
    let mask = umask(Mode::from_bits_truncate(0o022));
    let mut uid = getuid().as_raw();
    if let Change::Repeat(user, gid, groups, _) = &change {
        if uid != 0 {
            return Err(refused("only root can bind for another user"));
        }
        setgroups(&Vec::from_iter(groups.iter().copied().map(Gid::from_raw)))?;
        setegid(Gid::from_raw(*gid))?;
        uid = *user;
        crate::owner::set(uid)?;
    }
    let namespace = File::open("/proc/self/ns/mnt")?;
    namespace.lock()?;
    let mut session = Session {
        uid,
        fuse: -1,
        all: bindings::below(Path::new("/")),
    };
    if session.all.iter().any(|one| one.uid != uid) {
        return Err(refused("this session has bindings of another user"));
    }
    // Nothing that is mounted here may appear on the machine.
    mount_change(
        "/",
        MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
    )?;
    let before = session.all.clone();
    act_as(uid)?;
    let done = session.apply(change);
    act_as(0)?;
    if session.all != before {
        session.save()?;
    }
    umask(mask);
    alarm::cancel();
    done
}

struct Session {
    uid: u32,
    all: Vec<Binding>,
    /// The descriptor for a lent directory.
    fuse: i32,
}

impl Session {
    fn apply(&mut self, change: Change) -> io::Result<()> {
        match change {
            Change::Bind(source, order, target) => {
                let (new, target) = (
                    Directory::open(&source)?.layer()?,
                    Directory::open(&target)?,
                );
                let mut layers = match (order, self.at(&target).map(|k| &self.all[k].source)) {
                    (Order::Replace, _) => Vec::new(),
                    (_, None) => vec![target.layer()?],
                    (_, Some(Source::Directories(layers))) => layers.clone(),
                    _ => {
                        return Err(refused(
                            "import it elsewhere, and bind that directory into the union",
                        ));
                    }
                };
                layers.retain(|layer| layer.path != new.path);
                layers.insert(
                    if order == Order::After {
                        layers.len()
                    } else {
                        0
                    },
                    new,
                );
                self.replace(&target, Some(Source::Directories(layers)))
            }
            Change::Import(node, path, target) => {
                self.replace(&Directory::open(&target)?, Some(Source::Import(node, path)))
            }
            Change::Lend(fd, target) => {
                self.fuse = fd;
                self.add(&target, Source::Lent)
            }
            Change::Unbind(source, target) => self.unbind(source.as_deref(), &target),
            Change::Repeat(.., all) => all.into_iter().try_for_each(|one| {
                match one.uid == self.uid && one.local_part().is_none() {
                    true => self.add(&one.target, one.source),
                    false => Err(refused("its bindings are another user's, or cannot move")),
                }
            }),
        }
    }

    /// The binding whose top this is.
    fn at(&self, top: &Directory) -> Option<usize> {
        self.all
            .iter()
            .position(|one| one.target == top.path && top.mark().is_ok_and(|mark| mark == one.mark))
    }

    fn unbind(&mut self, source: Option<&Path>, target: &Path) -> io::Result<()> {
        let opened = Directory::open(target);
        let Some((k, top)) = opened
            .as_ref()
            .ok()
            .and_then(|top| Some((self.at(top)?, top)))
        else {
            // Somebody outside may have removed the directory, and so the mount.
            let (before, is_gone) = (self.all.len(), !crate::directory::is_mounted(target)?);
            self.all.retain(|one| !(is_gone && one.target == target));
            return match self.all.len() < before {
                true => Ok(()),
                false => opened.and(Err(refused(format!(
                    "you have bound nothing on {}",
                    target.display()
                )))),
            };
        };
        let rest = match (source, &self.all[k].source) {
            (None, _) => Vec::new(),
            (Some(source), Source::Directories(layers))
                if layers.iter().any(|layer| layer.path == source) =>
            {
                layers
                    .iter()
                    .filter(|layer| layer.path != source)
                    .cloned()
                    .collect()
            }
            (Some(source), _) => {
                return Err(refused(format!("{} is not bound there", source.display())));
            }
        };
        let is_needed = rest.iter().any(|layer| layer.path != top.path);
        self.replace(top, is_needed.then_some(Source::Directories(rest)))
    }

    /// If that fails, the old binding is put back.
    fn replace(&mut self, target: &Directory, source: Option<Source>) -> io::Result<()> {
        let mut old = None;
        if let Some(k) = self.at(target) {
            // So the list, in its order, always says how to make the same mounts.
            let uses = |one: &&Binding| matches!(&one.source, Source::Directories(all) if all.iter().any(|layer| layer.path.starts_with(&target.path)));
            if let Some(later) = self.all[k + 1..].iter().find(uses) {
                return Err(refused(format!(
                    "unbind {} first, which shows a part of it",
                    later.target.display()
                )));
            }
            target.must_be_whole()?;
            let copy = trees::copy(target)?;
            unmount(target.link(), UnmountFlags::DETACH)?;
            old = Some((k, self.all.remove(k), copy));
        }
        let added = source.map_or(Ok(()), |source| self.add(&target.path, source));
        if let Some((k, mut old, copy)) = old.filter(|_| added.is_err()) {
            let place = Directory::open(&old.target)?;
            place.must_belong_to(self.uid)?;
            old.mark = place.cover(copy)?.mark()?;
            self.all.insert(k.min(self.all.len()), old);
        }
        added
    }

    fn add(&mut self, path: &Path, source: Source) -> io::Result<()> {
        crate::directory::refresh(path);
        let target = Directory::open(path)?;
        if target.path != path {
            return Err(refused(format!(
                "{} leads through a symbolic link",
                path.display()
            )));
        }
        target.must_belong_to(self.uid)?;
        self.all.retain(|one| one.target != path);
        let mut new = Binding {
            uid: self.uid,
            target: path.to_owned(),
            source,
            mark: vec![u64::MAX; 4],
        };
        if self.all.len() >= MAX_BINDINGS
            || matches!(&new.source, Source::Directories(layers) if layers.len() > MAX_LAYERS)
            || serde_json::to_vec(&(&self.all, &new))?.len() as u64 > MAX_LIST_BYTES
        {
            return Err(refused(format!(
                "a session has at most {MAX_BINDINGS} bindings with 32 KiB of paths, and a union {MAX_LAYERS} directories"
            )));
        }
        let top = target.cover(trees::make(&new, self.fuse)?)?;
        // The server of a lent directory does not run yet.
        if new.source != Source::Lent {
            new.mark = top
                .mark()
                .inspect_err(|_| _ = unmount(top.link(), UnmountFlags::DETACH))?;
        }
        self.all.push(new);
        Ok(())
    }

    /// A copy of this session shares the old tmpfs, so each list gets a new one.
    fn save(&self) -> io::Result<()> {
        fs::create_dir_all(PLACE)?;
        let _ = unmount(PLACE, UnmountFlags::DETACH);
        // An empty list tells ssid that descriptors may lead into former bindings.
        let (flags, list) = (
            MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC,
            Path::new("/").join(LIST),
        );
        mount("bindings", PLACE, "tmpfs", flags, c"mode=755,size=64k")?;
        fs::write(list, serde_json::to_vec(&self.all)?)
    }
}
