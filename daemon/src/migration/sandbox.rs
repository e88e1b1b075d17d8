// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells a cluster session from a sandbox of mounts that has the view on `/proc`, too. A guest gets the mounts of a new session
//! of its host, so a move would uncover what such a sandbox hides.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

use ssi::dsm::wire::FILE_SYSTEM;
use unum_api::bindings::{self, PLACE};
use unum_api::session::SOURCE;

use crate::process::mounts::{self, Mounted};
use crate::process::proc;

/// How often the tables are compared. An automount may come or go while they are read.
const TRIES: usize = 3;
/// The flags by which a mount forbids something.
const RESTRICTIONS: [&str; 5] = ["ro", "noexec", "nosuid", "nodev", "nosymfollow"];

/// Whether the mounts of a process belong to a user namespace. The module judges those, and builds them again. Blocks.
pub fn is_made_by_user(pid: u32) -> bool {
    namespace_of_user(pid, "ns/mnt").is_some()
}

/// Removes its bindings from the mounts of a process. Returns the place of one that is no longer there.
fn omit_bindings(pid: u32, table: &mut Vec<Mounted>) -> Option<Vec<u8>> {
    if !table.iter().any(|m| m.path == PLACE.as_bytes()) {
        return None;
    }
    for place in bindings::below(&proc::living(pid).join("root"))
        .into_iter()
        .map(|one| one.target)
        .chain([PLACE.into()])
    {
        let place = place.into_os_string().into_encoded_bytes();
        let Some(k) = table.iter().rposition(|m| m.path == place) else {
            return Some(place);
        };
        table.remove(k);
    }
    None
}

/// Opens a namespace of a process, if that belongs to a user namespace. Blocks.
pub(super) fn namespace_of_user(pid: u32, name: &str) -> Option<fs::File> {
    let namespace = fs::File::open(proc::living(pid).join(name)).ok()?;
    let owner = crate::sys::owner_of(&namespace).ok()?;
    let own = fs::metadata("/proc/self/ns/user").ok()?;
    (owner.metadata().ok()?.ino() != own.ino()).then_some(namespace)
}

/// The working directory of a process. For one in such a sandbox, its path on the machine, if it is on a local disk. Blocks.
pub fn directory_outside(pid: u32) -> Option<Vec<u8>> {
    let inside = proc::working_directory(pid)?;
    if !is_made_by_user(pid) {
        return Some(inside);
    }
    let inside = proc::path(&inside);
    let above = mounts::of(pid)
        .into_iter()
        .rfind(|m| inside.starts_with(proc::path(&m.path)));
    let above = above.filter(|m| !m.is_shared())?;
    let on_disk = proc::path(&above.root).join(inside.strip_prefix(proc::path(&above.path)).ok()?);
    mounts::of(1)
        .iter()
        .filter(|m| m.device == above.device)
        .find_map(|m| {
            let mut path = proc::path(&m.path);
            path.extend(on_disk.strip_prefix(proc::path(&m.root)).ok()?);
            Some(path.into_os_string().into_encoded_bytes())
        })
}

/// One of these processes that has other mounts than a session, and a place where they differ. Blocks.
pub fn find(pids: &[u32]) -> Option<(u32, Vec<u8>)> {
    let mut seen = HashSet::from([proc::mount_namespace(1), None]);
    pids.iter().find_map(|&pid| {
        let namespace = proc::mount_namespace(pid);
        if seen.contains(&namespace) || is_made_by_user(pid) {
            return None;
        }
        let uid = *proc::uids(pid).first()?;
        let mut place = None;
        for _ in 0..TRIES {
            // If it has ended, another process has to show this namespace.
            let mut own = Some(mounts::of(pid)).filter(|own| !own.is_empty())?;
            place = omit_bindings(pid, &mut own)
                .or_else(|| difference(&own, &mounts::of(1), uid).map(<[u8]>::to_vec));
            if place.is_none() {
                break;
            }
        }
        seen.insert(namespace);
        Some((pid, place?))
    })
}

/// A place that is covered, restricted or unmounted in the mounts of a process of `uid`.
fn difference<'m>(own: &'m [Mounted], machine: &'m [Mounted], uid: u32) -> Option<&'m [u8]> {
    let key = |m: &'m Mounted| (&m.path, &m.root, m.device.major.get(), m.device.minor.get());
    let mut unmatched: HashMap<_, Vec<&Mounted>> = HashMap::new();
    for m in machine.iter().rev() {
        unmatched.entry(key(m)).or_default().push(m);
    }
    for m in own {
        let is_harmless = match unmatched.get_mut(&key(m)).and_then(Vec::pop) {
            Some(original) => !is_stricter(m, original),
            // A session repeats these mounts on its view.
            None if m.path.starts_with(b"/proc/") => {
                let is_original = |o: &'m Mounted| key(o) == key(m) && !is_stricter(m, o);
                machine.iter().any(is_original)
            }
            None => is_of_session(m, own) || is_of_user(m, uid) || is_left_over(m, own, machine),
        };
        if !is_harmless {
            return Some(&m.path);
        }
    }
    // Other mounts of the machine never reach a session that is older than they are.
    let spreads = |m: &Mounted| machine.iter().any(|p| p.id == m.parent && p.propagates);
    let missing = unmatched.into_values().flatten().filter(|m| spreads(m));
    missing.map(|m| &m.path[..]).min()
}

fn has(list: &str, word: &str) -> bool {
    list.split(',').any(|one| one == word)
}

fn is_stricter(m: &Mounted, than: &Mounted) -> bool {
    let is_added = |flag: &&str| m.has_flag(flag) && !than.has_flag(flag);
    RESTRICTIONS.iter().any(is_added)
}

/// Whether sessions have such a mount. The target checks that it has the same `/tmp`.
fn is_of_session(m: &Mounted, all: &[Mounted]) -> bool {
    let is_known = match &m.path[..] {
        b"/proc" => m.source == SOURCE.as_bytes(),
        b"/run/unum-session" => true,
        // That of an earlier server.
        b"/ssi" => m.is_cluster_tree(),
        b"/dev/shm" => m.fs_type == FILE_SYSTEM && m.root == b"/",
        b"/tmp" => m.is_shared(),
        b"/var/tmp" => m.root.strip_suffix(b"var-tmp").is_some_and(|common| {
            let is_beside = |tmp: &Mounted| tmp.root.strip_suffix(b"tmp") == Some(common);
            m.is_shared() && all.iter().any(|o| o.path == b"/tmp" && is_beside(o))
        }),
        _ => false,
    };
    is_known && !has(&m.flags, "ro")
}

/// Whether this is a disk or a file server that hides nothing. A session keeps such a mount if the machine's unmount does not
/// reach it.
fn is_left_over(m: &Mounted, own: &[Mounted], machine: &[Mounted]) -> bool {
    // A service with `BindPaths=` has no view of its own, and needs such a mount.
    let views = |all: &[Mounted]| all.iter().filter(|o| o.path == b"/proc").count();
    let is_storage = m.is_shared() || m.device.major.get() != 0 && m.root == b"/";
    let place = proc::path(&m.path);
    // A file server might never answer.
    let is_far = |o: &Mounted| {
        (o.is_shared() || o.fs_type.starts_with("fuse")) && place.starts_with(proc::path(&o.path))
    };
    if !is_storage || views(own) <= views(machine) || machine.iter().any(is_far) {
        return false;
    }
    // It has expired on the machine. A look would mount it again.
    let above = machine
        .iter()
        .filter(|o| place.starts_with(proc::path(&o.path)));
    if above
        .max_by_key(|o| o.path.len())
        .is_some_and(|o| o.fs_type == "autofs")
    {
        return m.is_shared();
    }
    match place.symlink_metadata() {
        Ok(below) => {
            below.uid() == 0
                && below.mode() & (libc::S_IWGRP | libc::S_IWOTH) == 0
                && fs::read_dir(&place).is_ok_and(|mut all| all.next().is_none())
        }
        Err(e) => e.kind() == io::ErrorKind::NotFound,
    }
}

/// What a user has mounted himself, like an sshfs, does not confine him: he may unmount it.
pub fn is_of_user(m: &Mounted, uid: u32) -> bool {
    m.fs_type.starts_with("fuse") && has(&m.options, &format!("user_id={uid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: &str = "4 1 0:9 / /home rw shared:4 - nfs4 server:/home rw\n";
    const SYSTEM: &str = "1 0 8:1 / / rw shared:1 - ext4 /dev/vda rw
2 1 0:2 / /proc rw shared:2 - proc proc rw
3 2 0:3 / /proc/fs/nfsd rw shared:3 - nfsd nfsd rw\n";
    const SESSION: &str = "5 2 0:5 / /proc rw,nosuid - proc unum rw
6 5 0:3 / /proc/fs/nfsd rw - nfsd nfsd rw
7 1 0:9 /.common/tmp /tmp rw - nfs4 server:/home rw
8 1 0:9 /.common/var-tmp /var/tmp rw - nfs4 server:/home rw
9 1 0:6 / /run/unum-session rw - tmpfs tmpfs rw\n";

    fn differs(home: &str, more: &str) -> Option<String> {
        let own = mounts::parse([SYSTEM, home, SESSION, more].concat().as_bytes());
        let machine = mounts::parse([SYSTEM, HOME].concat().as_bytes());
        difference(&own, &machine, 1000).map(|path| path.escape_ascii().to_string())
    }

    #[test]
    fn a_session_is_no_sandbox() {
        assert_eq!(differs(HOME, ""), None);
        let sshfs = "10 4 0:7 / /home/a/far rw - fuse.sshfs far: rw,user_id=1000";
        assert_eq!(differs(HOME, sshfs), None);
        assert_eq!(
            differs(HOME, "10 1 8:17 / /unmounted/disk rw - ext4 vdb rw"),
            None
        );
    }

    #[test]
    fn only_a_session_keeps_an_automount_that_has_expired() {
        let trigger = "11 1 0:8 / /etc rw - autofs map rw\n";
        let machine = mounts::parse([SYSTEM, trigger].concat().as_bytes());
        for session in [SESSION, ""] {
            let kept = "12 11 0:10 / /etc rw - nfs4 server:/etc rw";
            let own = mounts::parse([SYSTEM, trigger, session, kept].concat().as_bytes());
            assert_eq!(
                difference(&own, &machine, 1000).is_some(),
                session.is_empty()
            );
        }
    }

    #[test]
    fn what_is_covered_restricted_or_unmounted_is_found() {
        for (home, more, place) in [
            (HOME, "10 4 0:7 / /home rw - tmpfs tmpfs rw", "/home"),
            (HOME, "10 1 8:1 /private/tmp /tmp rw - ext4 vda rw", "/tmp"),
            (
                HOME,
                "10 5 0:5 /sys /proc/sys ro - proc unum rw",
                "/proc/sys",
            ),
            (HOME, "10 1 0:7 / /srv rw - fuse x user_id=0", "/srv"),
            (HOME, "10 1 8:17 / /etc rw - ext4 vdb rw", "/etc"),
            (HOME, HOME, "/home"),
            (&HOME.replacen("rw", "ro", 1), "", "/home"),
            ("", "", "/home"),
        ] {
            assert_eq!(differs(home, more).as_deref(), Some(place), "{home}{more}");
        }
    }
}
