// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that are in an image: temporary ones, which no boot leaves, and open ones that another node lacks or that go back.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, Metadata, Permissions};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, symlink,
};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, Mode, mkfifoat};

use super::aside::set_aside;
use super::{CHUNK_BYTES, View, chunk, modified_ns};
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::{Part, Saved};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::writer::Writer;
use crate::migration::carry;
use crate::process::proc;

/// How many files that stay behind are named.
const MAX_NAMED: usize = 4;

/// Adds a file to `all`. Of a regular one, these are the first `bytes`.
pub(super) fn save(
    to: &mut Writer<'_>,
    all: &mut Vec<Saved>,
    path: &[u8],
    found: &Metadata,
    contents: Option<(&File, u64)>,
) -> Result<()> {
    let (number, bytes) = (
        u32::try_from(all.len()).unwrap_or(u32::MAX),
        contents.map_or(0, |file| file.1),
    );
    all.push(Saved {
        path: path.to_vec(),
        mode: found.mode(),
        gid: found.gid(),
        bytes,
        modified_ns: modified_ns(found),
        link: Vec::new(),
    });
    let Some((file, _)) = contents else {
        return Ok(());
    };
    let mut buffer = vec![0; chunk(bytes)];
    for at in (0..bytes).step_by(CHUNK_BYTES) {
        let part = &mut buffer[..chunk(bytes - at)];
        file.read_exact_at(part, at)
            .map_err(|e| about_file(path, e))?;
        if part.iter().any(|b| *b != 0) {
            to.add(Part::Saved, (number, at), part, &[])?;
        }
    }
    Ok(())
}

/// Adds the temporary files of the user, or only their directories. Returns notes about those that are left out.
pub(in crate::checkpoint) fn save_temporary(
    view: &View,
    to: &mut Writer<'_>,
    all: &mut Vec<Saved>,
    only_directories: bool,
) -> Result<Vec<String>> {
    let (found, mut left) = view.at(b"/", |_| Ok(carry::list(view.user.uid)))?;
    let (known, mut first_names) = (
        all.iter()
            .map(|one| one.path.clone())
            .collect::<BTreeSet<_>>(),
        HashMap::new(),
    );
    // What is in /var/tmp outlives a boot. Services get new directories.
    for (path, _) in found.into_iter().filter(|(path, is_directory)| {
        (*is_directory || !only_directories && !path.starts_with("/var/tmp"))
            && !path.to_string_lossy().contains("tmp/systemd-private-")
    }) {
        let path = path.into_os_string().into_vec();
        let Some((found, file)) = view.look(&path).ok().filter(|_| !known.contains(&path)) else {
            continue;
        };
        if found.len() > 1 << 20
            && to
                .claim
                .must_fit(found.len().saturating_add(to.spare_bytes))
                .is_err()
        {
            left.push(format!("{} (there is no room for it)", shown(&path)));
            continue;
        }
        let link = match first_names
            .entry((found.dev(), found.ino()))
            .or_insert_with(|| path.clone())
        {
            _ if found.is_symlink() => view
                .at(&path, |path| fs::read_link(path))
                .unwrap_or_default()
                .into_os_string()
                .into_vec(),
            first if *first != path => first.clone(),
            _ => Vec::new(),
        };
        let saved = save(
            to,
            all,
            &path,
            &found,
            file.as_ref()
                .filter(|_| link.is_empty())
                .map(|file| (file, found.len())),
        );
        let Some(last) = all.last_mut() else { continue };
        last.link = link;
        match saved {
            Err(e) if e.0.declined_as() != Some("file-unfit") => return Err(e),
            Ok(()) if file.is_some() || !found.is_file() => {}
            _ => {
                last.mode = 0;
                left.push(format!("{} (it cannot be read)", shown(&path)));
            }
        }
    }
    let named = left
        .iter()
        .take(if only_directories { 0 } else { MAX_NAMED });
    Ok(named.map(|name| format!("a boot loses {name}")).collect())
}

/// Puts a new file in the place of `like`, in one step. Returns the name of the one that was there.
pub(super) fn replace(
    view: &View,
    like: &Saved,
    fill: impl FnOnce(&File) -> Result<()>,
) -> Result<Option<Vec<u8>>> {
    let (path, failed) = (&like.path, |e| about_file(&like.path, e));
    let new = view
        .place(path)
        .with_file_name(format!(".unum-{:x}", twox_hash::XxHash3_64::oneshot(path)));
    let file = view
        .at(path, |path| {
            path.parent().map_or(Ok(()), |above| {
                fs::DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(above)
            })?;
            let _ = fs::remove_file(&new);
            File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&new)
        })
        .map_err(failed)?;
    // Its blocks count for the user's disk quota.
    carry::as_user(&view.user, || Ok(fill(&file)?))?;
    let exists = view
        .at(path, |path| {
            file.set_len(like.bytes)?;
            let has_group = fchown(&file, None, Some(like.gid)).is_ok();
            file.set_permissions(Permissions::from_mode(
                like.mode & if has_group { 0o777 } else { 0o707 },
            ))?;
            file.set_modified(
                UNIX_EPOCH + Duration::from_nanos(like.modified_ns.try_into().unwrap_or(0)),
            )?;
            file.sync_all()?;
            Ok(path.symlink_metadata().is_ok())
        })
        .map_err(failed)?;
    drop(file);
    let old = exists
        .then(|| set_aside(view, path))
        .transpose()
        .map_err(failed)?;
    view.at(path, |path| fs::rename(&new, path))
        .map_err(failed)?;
    Ok(old)
}

/// Makes the regular file with this number again.
pub(super) fn put_back(view: &View, image: &Reader<'_>, number: u32) -> Result<Option<Vec<u8>>> {
    let (saved, mut buffer) = (&image.detail.saved[number as usize], Vec::new());
    replace(view, saved, |file| {
        image.parts(Part::Saved, number, 0).try_for_each(|entry| {
            let entry = entry?;
            file.write_all_at(image.data(&entry, &mut buffer)?, entry.offset)
                .map_err(|e| about_file(&saved.path, e))
        })
    })
}

/// Makes the saved files that are missing. Without `all`, only those whose paths are `needed`, and the directories above them.
pub(in crate::checkpoint) fn put_missing(
    view: &View,
    image: &Reader<'_>,
    all: bool,
    needed: &[&[u8]],
) -> Result<Vec<String>> {
    let paths = Vec::from_iter(needed.iter().map(|path| proc::path(path)));
    let needed = BTreeSet::from_iter(paths.iter().flat_map(|path| path.ancestors()));
    let mut wanted: Vec<_> = (0..)
        .zip(&image.detail.saved)
        .filter(|(_, one)| all || needed.contains(&*proc::path(&one.path)))
        .collect();
    wanted.sort_by_key(|(_, one)| one.mode & libc::S_IFMT != libc::S_IFDIR);
    let (mut taken, mut directories) = (Vec::<std::path::PathBuf>::new(), Vec::new());
    for (number, one) in wanted {
        let (path, link) = (proc::path(&one.path), &one.link);
        let there = view.at(&one.path, |path| path.symlink_metadata()).ok();
        let is_temporary = ssi::proto::local_files::is_local(&one.path);
        // Another user may have made a name of that directory since the boot.
        if is_temporary
            && there
                .as_ref()
                .is_some_and(|there| ![0, view.user.uid].contains(&there.uid()))
        {
            if needed.contains(&*path) {
                return Err(about_file(
                    &one.path,
                    "it belongs to another user now, who has to remove it",
                ));
            }
            taken.push(path);
        } else if there.is_none()
            && is_temporary
            && !taken.iter().any(|above| path.starts_with(above))
        {
            let made = match one.mode & libc::S_IFMT {
                libc::S_IFREG if link.is_empty() => {
                    put_back(view, image, number).map(|_| Ok(()))?
                }
                libc::S_IFREG => view.at(&one.path, |path| fs::hard_link(view.place(link), path)),
                libc::S_IFLNK => view.at(&one.path, |path| symlink(proc::path(link), path)),
                libc::S_IFIFO => view.at(&one.path, |path| {
                    Ok(mkfifoat(CWD, path, Mode::from_raw_mode(one.mode))?)
                }),
                libc::S_IFDIR => view
                    .at(&one.path, |path| {
                        fs::DirBuilder::new().mode(0o700).create(path)
                    })
                    .inspect(|()| directories.push(one)),
                _ => Ok(()),
            };
            taken.extend(made.is_err().then_some(path));
        }
    }
    for one in directories.into_iter().rev() {
        let _ = view.at(&one.path, |path| {
            fs::set_permissions(path, Permissions::from_mode(one.mode & 0o3777))
        });
    }
    Ok(taken
        .iter()
        .take(MAX_NAMED)
        .map(|path| format!("{} could not be restored", path.display()))
        .collect())
}
