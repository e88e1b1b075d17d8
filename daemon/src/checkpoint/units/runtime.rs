// SPDX-License-Identifier: MIT OR Apache-2.0

//! The `RuntimeDirectory=` of a parked service of the machine, which a boot loses. Only its owner reads and writes what is in it.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Unit;
use crate::sys::FileUser;
use crate::worker::Worker;

/// The most bytes and entries of one such directory.
const MAX_BYTES: u64 = 1 << 20;
const MAX_ENTRIES: usize = 256;

/// A regular file or a directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::checkpoint) struct RuntimeFile {
    path: String,
    /// The owner of the runtime directory.
    uid: u32,
    gid: u32,
    mode: u32,
    contents: Vec<u8>,
}

fn worker(uid: u32, gid: u32) -> Worker {
    let groups = Vec::new();
    Worker::new(FileUser { uid, gid, groups })
}

/// The path, mode and contents of a directory and of all that is in it. The module makes sockets and FIFOs again.
fn read_tree(top: PathBuf) -> io::Result<Vec<(String, u32, Vec<u8>)>> {
    let (mut all, mut todo, mut room) = (Vec::new(), vec![top], MAX_BYTES);
    while let Some(path) = todo.pop() {
        let (found, mut contents) = (path.symlink_metadata()?, Vec::new());
        if found.is_dir() {
            let entries = fs::read_dir(&path)?.take(MAX_ENTRIES).flatten();
            todo.extend(entries.map(|entry| entry.path()));
        } else if found.is_file() {
            room -= File::open(&path)?.take(room).read_to_end(&mut contents)? as u64;
        } else if !found.is_symlink() {
            continue;
        }
        let name = path.to_str().filter(|_| !found.is_symlink());
        let name =
            name.ok_or_else(|| io::Error::other("it has a link, or a name that is no UTF-8"))?;
        all.push((name.to_owned(), found.mode(), contents));
        if room == 0 || all.len() > MAX_ENTRIES {
            return Err(io::Error::other(format!(
                "it has {MAX_BYTES} bytes or {MAX_ENTRIES} entries"
            )));
        }
    }
    Ok(all)
}

/// Adds the files to a unit. Returns notes about those that are lost.
pub(super) fn save(unit: &mut Unit) -> Vec<String> {
    let mut notes = Vec::new();
    for top in unit
        .directories
        .iter()
        .map(|name| Path::new("/run").join(name))
    {
        let Ok(found) = top.symlink_metadata() else {
            continue;
        };
        let (uid, gid) = (found.uid(), found.gid());
        let read = worker(uid, gid).call(top.clone(), read_tree);
        let all = read.map_err(io::Error::from).flatten().unwrap_or_else(|e| {
            notes.push(format!("a boot loses what is in {}: {e}", top.display()));
            vec![(top.display().to_string(), found.mode(), Vec::new())]
        });
        let file = |(path, mode, contents)| RuntimeFile {
            path,
            uid,
            gid,
            mode,
            contents,
        };
        unit.files.extend(all.into_iter().map(file));
    }
    notes
}

/// Makes a file or directory unless its name is in use. Returns whether it has.
fn create((path, mode, contents): (String, u32, Vec<u8>)) -> io::Result<bool> {
    let made = match mode & libc::S_IFMT {
        libc::S_IFDIR => DirBuilder::new().mode(0o700).create(&path),
        _ => File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| file.write_all(&contents)),
    };
    match made {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(false),
        made => made
            .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o1777)))
            .map(|()| true),
    }
}

/// Makes those files of a unit again that are missing.
pub(super) fn restore(unit: &Unit) -> io::Result<()> {
    let mut owner = None;
    for file in &unit.files {
        let (path, parts) = (
            Path::new(&file.path),
            (file.path.clone(), file.mode, file.contents.clone()),
        );
        if unit
            .directories
            .iter()
            .any(|name| Path::new("/run").join(name) == path)
        {
            // As systemd does, which gives only the innermost level to the service.
            let mut above = DirBuilder::new();
            above
                .recursive(true)
                .mode(0o755)
                .create(path.parent().unwrap_or(path))?;
            if create(parts)? {
                lchown(path, Some(file.uid), Some(file.gid))?;
            }
            owner = Some(worker(file.uid, file.gid));
        } else if let Some(owner) = &owner {
            owner.call(parts, create)??;
        }
    }
    Ok(())
}
