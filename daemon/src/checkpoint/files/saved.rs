// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that are in an image: temporary ones, which no boot leaves, and open ones that another node lacks or that go back.

use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::View;
use super::draft::Draft;
use super::origins::Origins;
use super::sparse::each_part;
use crate::base::clock::now_ms;
use crate::checkpoint::error::{Result, shown};
use crate::checkpoint::format::{Part, Saved};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::store::Claim;
use crate::checkpoint::writer::Writer;
use crate::migration::carry::{self, Crowded};
use crate::migration::layout::Layout;
use crate::process::proc;
use crate::worker::{Remote, Status};

/// How many files that stay behind are named.
const MAX_NAMED: usize = 16;
/// A file with no more data is saved without a look at the room.
const SMALL_BYTES: u64 = 1 << 20;

/// All that an image has about a file, except for its contents.
pub(super) fn describe(
    view: &View,
    path: &[u8],
    found: &Status,
    file: Option<&Remote<File>>,
) -> Saved {
    let attributes = match file {
        Some(file) => file
            .call((), |file, ()| carry::attributes_of(file.try_clone()?))
            .map_err(Into::into)
            .flatten(),
        None => view.at(path, (), |path, ()| {
            carry::attributes_of(carry::handle(path)?)
        }),
    };
    // With an ACL, the mode alone may admit more users.
    let withheld = if attributes.is_ok() { 0 } else { 0o077 };
    Saved {
        path: path.to_vec(),
        mode: found.mode & !withheld,
        uid: Some(found.uid),
        gid: found.gid,
        modified_ns: found.modified_ns,
        saved_ms: now_ms(),
        lacks_attributes: attributes.is_err(),
        attributes: attributes.unwrap_or_default(),
        ..Saved::default()
    }
}

/// Adds a file to `all`. Of a regular one, these are the first `bytes`.
pub(super) fn save(
    view: &View,
    to: &mut Writer<'_>,
    all: &mut Vec<Saved>,
    path: &[u8],
    found: &Status,
    contents: Option<(&Remote<File>, u64)>,
) -> Result<()> {
    let number = u32::try_from(all.len()).unwrap_or(u32::MAX);
    all.push(Saved {
        bytes: contents.map_or(0, |file| file.1),
        ..describe(view, path, found, contents.map(|file| file.0))
    });
    contents.map_or(Ok(()), |(file, bytes)| {
        each_part(path, file, bytes, |at, part| {
            to.add(Part::Saved, (number, at), part, &[])
        })
    })
}

/// The length of a file without its holes.
fn data_bytes(file: &Status) -> u64 {
    file.bytes.min(file.allocated_bytes)
}

/// The temporary files of the user that belong into an image, and those that cannot go there.
pub(super) fn list(view: &View, only_directories: bool) -> Result<(Vec<Vec<u8>>, Vec<String>)> {
    let uid = view.worker.user.uid;
    let (mut paths, mut left) = view
        .worker
        .call((uid, Crowded::of(uid), only_directories), list_here)?;
    for place in view.layout.private_places() {
        paths.retain(|path| !proc::path(path).starts_with(place));
        let (own, lost) = view.run((uid, place.clone()), list_private)?;
        paths.extend(own);
        left.extend(lost);
    }
    Ok((paths, left))
}

/// What a user has below the private `top` of a unit, each directory before its entries, and those of his files that cannot be saved.
fn list_private(
    layout: &mut Layout,
    (uid, top): (u32, PathBuf),
) -> std::io::Result<(Vec<Vec<u8>>, Vec<String>)> {
    const MAX_ENTRIES: usize = 100_000;
    let (mut all, mut lost, mut budget) = (Vec::new(), Vec::new(), 0..MAX_ENTRIES);
    // Each directory with whether the resume makes it again.
    let mut todo = vec![(top.clone(), true)];
    while let Some((above, returns)) = todo.pop() {
        let entries = layout
            .place(above.as_os_str().as_encoded_bytes())
            .read_dir();
        for (entry, _) in entries.into_iter().flatten().flatten().zip(&mut budget) {
            let Ok(found) = entry.metadata() else {
                continue;
            };
            let (path, is_own) = (above.join(entry.file_name()), found.uid() == uid);
            if found.is_dir() && (returns || !is_own) {
                todo.push((path.clone(), returns && is_own));
            }
            // The module binds sockets again.
            let path = path.into_os_string().into_vec();
            match is_own && !found.file_type().is_socket() {
                true if returns => all.push(path),
                true => lost.push(format!(
                    "{} (it is in a directory of another user)",
                    shown(&path)
                )),
                false => {}
            }
        }
    }
    lost.extend(
        budget
            .is_empty()
            .then(|| format!("{} (it has too many entries)", top.display())),
    );
    Ok((all, lost))
}

/// The notes that [`save_temporary`] would return about the private directories of a unit.
pub(in crate::checkpoint) fn foresee_private_losses(view: &View) -> Result<Vec<String>> {
    match view.layout.private_places() {
        [] => Ok(Vec::new()),
        _ => Ok(notes_about(list(view, true)?.1)),
    }
}

fn list_here(
    (uid, crowded, only_directories): (u32, Crowded, bool),
) -> (Vec<Vec<u8>>, Vec<String>) {
    // What is in /var/tmp outlives a boot. Services get new directories.
    let is_of_service = |path: &Path| path.to_string_lossy().contains("tmp/systemd-private-");
    let is_wanted = |path: &Path| !path.starts_with("/var/tmp") && !is_of_service(path);
    let size = |path: &Path, file: &Metadata| {
        if is_wanted(path) {
            data_bytes(&file.clone().into())
        } else {
            0
        }
    };
    let listed = carry::list(uid, crowded, &size);
    let files = listed
        .files
        .into_iter()
        .filter(|(path, is_directory)| match is_directory {
            true => !is_of_service(path),
            false => !only_directories && is_wanted(path),
        });
    let bytes = |path: PathBuf| path.into_os_string().into_vec();
    let left = listed
        .stays
        .into_iter()
        .filter(|(path, _)| !only_directories && is_wanted(path));
    (
        files.map(|file| bytes(file.0)).collect(),
        left.map(|(path, why)| format!("{} ({why})", shown(&bytes(path))))
            .collect(),
    )
}

fn unreadable(path: &[u8]) -> String {
    format!("{} (it cannot be read)", shown(path))
}

/// Why a listed file is not saved. It must leave room for `spare_bytes`.
fn obstacle(
    claim: &Claim,
    spare_bytes: u64,
    path: &[u8],
    (found, file): &(Status, Option<Remote<File>>),
) -> Option<String> {
    let bytes = data_bytes(found);
    if !found.is_file() {
        None
    } else if file.is_none() {
        Some(unreadable(path))
    } else {
        (bytes > SMALL_BYTES && claim.must_fit(bytes.saturating_add(spare_bytes)).is_err())
            .then(|| format!("{} (there is no room for it)", shown(path)))
    }
}

fn lost_attributes(one: &Saved) -> Option<String> {
    one.lacks_attributes.then(|| {
        format!(
            "the ACL and attributes of {} (they are too large or cannot be read), which becomes private",
            shown(&one.path)
        )
    })
}

fn notes_about(mut left: Vec<String>) -> Vec<String> {
    let more = left.len().saturating_sub(MAX_NAMED);
    left.truncate(MAX_NAMED);
    left.extend((more > 0).then(|| format!("{more} more files")));
    left.iter()
        .map(|name| format!("a boot loses {name}"))
        .collect()
}

/// Adds the temporary files of the user, or only their directories. Returns notes about those that are left out.
pub(in crate::checkpoint) fn save_temporary(
    view: &View,
    to: &mut Writer<'_>,
    all: &mut Vec<Saved>,
    only_directories: bool,
) -> Result<Vec<String>> {
    let (paths, mut left) = list(view, only_directories)?;
    let known: HashSet<_> = all.iter().map(|one| one.path.clone()).collect();
    let (open, closed): (Vec<_>, Vec<_>) = paths.into_iter().partition(|path| known.contains(path));
    let mut first_names = HashMap::new();
    for path in open {
        if let Ok((found, Some(_))) = view.look(&path) {
            first_names.insert((found.dev, found.ino), path);
        }
    }
    for path in closed {
        let Ok(looked) = view.look(&path) else {
            continue;
        };
        let (found, file) = &looked;
        let id = (found.dev, found.ino);
        let link = if found.is_symlink() {
            let target = view.read_link(&path);
            Some(target.unwrap_or_default().into_os_string().into_vec())
        } else {
            first_names.get(&id).cloned()
        };
        if let Some(link) = link {
            all.push(Saved {
                link,
                ..describe(view, &path, found, None)
            });
        } else if let Some(why) = obstacle(to.claim, to.spare_bytes, &path, &looked) {
            left.push(why);
        } else {
            let contents = file.as_ref().map(|file| (file, found.bytes));
            match save(view, to, all, &path, found, contents) {
                Ok(()) => first_names.extend(found.is_file().then_some((id, path))),
                Err(e) if e.0.declined_as() != Some("file-unfit") => return Err(e),
                Err(_) => {
                    // The entry stays without a type, because parts with its number may be written.
                    if let Some(last) = all.last_mut() {
                        last.mode = 0;
                    }
                    left.push(unreadable(&path));
                }
            }
        }
    }
    let origins = Origins::of(view.worker.user.uid);
    for one in all {
        // A directory with the version of the image that has restored it would look like the work of a failed attempt.
        if one.kind() != libc::S_IFDIR {
            let restored_ms = origins.saved_ms(&one.path, one.modified_ns);
            one.saved_ms = restored_ms.unwrap_or(one.saved_ms);
        }
        left.extend(lost_attributes(one));
    }
    view.trust(Ok(notes_about(left)))
}

/// The notes that [`save_temporary`] would return. Reads no contents, and writes nothing.
pub(in crate::checkpoint) fn foresee_losses(
    view: &View,
    claim: &Claim,
    mut spare_bytes: u64,
) -> Result<Vec<String>> {
    let (paths, mut left) = list(view, false)?;
    let mut counted = HashSet::new();
    for path in paths {
        let Ok(looked) = view.look(&path) else {
            continue;
        };
        let (found, file) = &looked;
        if counted.contains(&(found.dev, found.ino)) {
            continue;
        }
        if let Some(why) = obstacle(claim, spare_bytes, &path, &looked) {
            left.push(why);
        } else {
            counted.insert((found.dev, found.ino));
            spare_bytes = spare_bytes.saturating_add(data_bytes(found));
            left.extend(lost_attributes(&describe(
                view,
                &path,
                found,
                file.as_ref(),
            )));
        }
    }
    view.trust(Ok(notes_about(left)))
}

/// Puts a new file in the place of `like`, in one step. Returns the name of the one that was there.
pub(super) fn replace(
    view: &View,
    like: &Saved,
    fill: impl FnOnce(&Remote<File>) -> Result<()>,
) -> Result<Option<Vec<u8>>> {
    Draft::filled(view, like, |file| fill(file).map_err(Into::into))
        .and_then(|draft| Ok(draft.replace(&like.path)?))
        .map_err(|fault| fault.about(&like.path))
}

/// Makes the regular file with this number again.
pub(super) fn put_back(view: &View, image: &Reader<'_>, number: u32) -> Result<Option<Vec<u8>>> {
    let path = &image.detail.saved[number as usize].path;
    Draft::of(view, image, number)
        .and_then(|draft| Ok(draft.replace(path)?))
        .map_err(|fault| fault.about(path))
}
