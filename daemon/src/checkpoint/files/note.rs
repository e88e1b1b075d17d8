// SPDX-License-Identifier: MIT OR Apache-2.0

//! Notes what the files of a program are at its checkpoint.

use std::collections::BTreeMap;
use std::io::{Read, Take};
use std::time::{Duration, Instant};

use nix::sys::stat::{major, minor};
use ssi::image::CopyState;
use ssi::proto::local_files::is_local as is_temporary;
use ssi::proto::uapi::{FileId, MAX_MARKS};
use zerocopy::IntoBytes;

use super::closed::is_unfinished;
use super::large::whole_hash;
use super::saved::{describe, save};
use super::{MAX_BYTES, View, hash, outsiders};
use crate::checkpoint::error::{Result, about_file};
use crate::checkpoint::format::{Detail, Kept, Open, Saved, Use};
use crate::checkpoint::records::Summary;
use crate::checkpoint::store::{Claim, hex, sha256};
use crate::checkpoint::writer::Writer;
use crate::migration::carry::counters::is_counters;
use crate::migration::same_file::Servers;
use crate::transport::messages::checkpoint::Purpose;
use crate::worker::Status;

/// Further files that are only read must stay as they are.
pub(super) const MAX_KEPT: usize = 2000;
/// How long the large files of a program are read for their hashes. The others must keep the times of their inodes.
const HASH_IN: Duration = Duration::from_secs(2);

/// Returns nothing unless the contents have the SHA-256 `name`.
pub(super) fn keep(
    claim: &Claim,
    path: &[u8],
    name: String,
    found: &Status,
    contents: Take<impl Read>,
) -> Result<Option<Kept>> {
    let state = CopyState {
        modified_s: found.modified_s(),
        modified_ns: found
            .modified_ns
            .rem_euclid(1_000_000_000)
            .try_into()
            .unwrap_or(0),
        mode: found.mode,
        uid: found.uid,
        gid: found.gid,
        has_name: 1,
        acl_bytes: 0,
    };
    let bytes = contents.limit();
    Ok(claim.keep(&name, contents)?.then(|| Kept {
        path: path.to_vec(),
        name,
        bytes,
        state: state.as_bytes().to_vec(),
    }))
}

/// Keeps the mapped files of the request, whose `ids` are in the same order. Returns those that the module names by their paths.
/// It copies the others itself.
pub(in crate::checkpoint) fn keep_mapped(
    view: &View,
    claim: &Claim,
    ids: &[FileId],
    detail: &mut Detail,
) -> Result<Vec<FileId>> {
    let mut named = Vec::new();
    for (id, file) in ids
        .iter()
        .zip(std::mem::take(&mut detail.request.files))
        .take(MAX_MARKS)
    {
        let Ok((found, Some(contents))) = view.look(&file.path) else {
            continue;
        };
        let is_known = !file.sha256.is_empty() || file.identity.is_some();
        if !is_known
            || id.major.get() & FileId::DELETED != 0
            || detail
                .request
                .files
                .iter()
                .any(|other| other.path == file.path)
        {
            continue;
        }
        let name = hex(&file.sha256);
        if !name.is_empty() && file.size <= MAX_BYTES {
            // The store may have a file with this hash from another user. Only its contents give a right to that.
            if !claim.has_right_to(&name) && sha256(contents.first(file.size), |_| Ok(()))? != name
            {
                continue;
            }
            let Some(kept) = keep(claim, &file.path, name, &found, contents.first(file.size))?
            else {
                continue;
            };
            detail.kept.push(kept);
        } else if found.ino != id.ino.get() {
            continue;
        }
        named.push(*id);
        detail.request.files.push(file);
    }
    Ok(named)
}

/// The other name under which the image has saved an open file already.
fn first_name(detail: &Detail, file: &Open) -> Option<Vec<u8>> {
    let is_same = |other: &&Open| (other.ino, other.born_ns) == (file.ino, file.born_ns);
    let mut names = detail.open.iter().filter(is_same).map(|other| &other.path);
    let first = names.find(|path| {
        let mut saved = detail.saved.iter();
        saved.any(|one| one.path == **path && one.has_contents())
    });
    first.cloned()
}

/// What is to be noted of open files.
pub(in crate::checkpoint) struct Noting<'a> {
    pub view: &'a View,
    pub servers: Servers,
    pub purpose: Purpose,
    pub copies_files: bool,
    /// To or from an edge node, which shares no file system.
    pub is_crossing: bool,
}

impl Noting<'_> {
    /// Notes the files that can change in place, for which the processes must stand still, or else the others.
    pub(in crate::checkpoint) fn note(
        &self,
        summary: &Summary,
        in_place: bool,
        to: &mut Writer<'_>,
        detail: &mut Detail,
    ) -> Result<()> {
        let may_move = matches!(self.purpose, Purpose::Checkpoint | Purpose::Protected);
        let (mut all, mut patience) = (BTreeMap::new(), HASH_IN);
        for one in summary.by_path.values() {
            let known = all.entry(&one.path).or_insert(one);
            *known = std::cmp::max_by_key(*known, one, |one| one.used);
        }
        for pinned in &detail.pinned {
            all.remove(&pinned.path);
        }
        for one in all
            .into_values()
            .filter(|one| !super::cgroup::is_reopened(&one.path, one.used))
            .filter(|one| (one.used >= Use::Extended) == in_place)
        {
            let (path, state, writes) = (&one.path, &one.state, one.used != Use::Read);
            let view = self.view.reaching(&[path]);
            let looked = view
                .may_open(path, state.flags)
                .and_then(|()| view.look(path));
            let (found, file) = match looked {
                Ok(found) if found.0.ino == state.ino => found,
                // The module insists on the very same file.
                _ if summary.openers.has_sandbox => continue,
                Ok(_) => return Err(about_file(path, "it has just been replaced: try again")),
                Err(e) => {
                    return Err(about_file(
                        path,
                        format!("its user could not open it again: {e}"),
                    ));
                }
            };
            let is_served =
                view.is_on_fuse(path) || self.servers.has((major(found.dev), minor(found.dev)));
            let is_local = self.is_crossing || !is_served;
            let is_volatile =
                is_local && is_temporary(path) && found.uid == self.view.worker.user.uid;
            let mut open = Open {
                path: path.clone(),
                ino: state.ino,
                born_ns: found.born_ns,
                bytes: u64::MAX,
                is_local,
                ..Open::default()
            };
            if !found.is_file() {
                if is_volatile {
                    save(self.view, to, &mut detail.saved, path, &found, None)?;
                }
                detail.open.push(open);
                continue;
            }
            if self.is_crossing
                && (state.bytes > MAX_BYTES || writes && found.uid != self.view.worker.user.uid)
            {
                return Err(about_file(
                    path,
                    "it cannot be copied along: it has more than 256 MiB, or is written and belongs to another user",
                ));
            }
            // A JVM keeps counters there for other programs.
            open.goes_back =
                writes && (self.copies_files || is_counters(path) && !view.is_on_fuse(path));
            let is_saved = open.goes_back
                || is_volatile && !may_move
                || (is_volatile || (is_local || is_unfinished(path)) && writes && may_move)
                    && state.bytes <= MAX_BYTES;
            if self.purpose == Purpose::Protected
                && !open.goes_back
                && (one.used == Use::Rewritten || writes && is_local && !is_saved)
            {
                return Err(about_file(
                    path,
                    "it is rewritten in place, or large and local; --copy-files puts it into each checkpoint",
                ));
            }
            open.set_used(one.used);
            (open.bytes, open.modified_ns) = (state.bytes, state.changed_ns);
            open.hash = hash(file.as_ref(), state.bytes);
            open.changed_ns = found.changed_ns;
            // A restart may have to put one name back without the other.
            let may_go_back = open.goes_back || may_move || self.is_crossing;
            let may_be_link = is_saved && !may_go_back && found.nlink > 1;
            if let Some(link) = may_be_link.then(|| first_name(detail, &open)).flatten() {
                detail.saved.push(Saved {
                    link,
                    ..describe(self.view, path, &found, None)
                });
            } else if let Some(file) = file.as_ref().filter(|_| is_saved) {
                save(
                    self.view,
                    to,
                    &mut detail.saved,
                    path,
                    &found,
                    Some((file, state.bytes)),
                )?;
            }
            if state.bytes > MAX_BYTES && !open.is_log() {
                // A file that comes back from the image has a new inode, so only its hash can show that it is the same.
                let (begun, limit) = (
                    Instant::now(),
                    if is_saved { Duration::MAX } else { patience },
                );
                open.whole_hash = whole_hash(file.as_ref(), state.bytes, limit);
                patience = patience.saturating_sub(begun.elapsed());
            }
            let is_input = is_local
                && !writes
                && !is_saved
                && state.bytes <= MAX_BYTES
                && !open.hash.is_empty();
            if let Some(file) = file.as_ref().filter(|_| {
                is_input
                    && detail.kept.len() < MAX_KEPT
                    && detail.kept.iter().all(|kept| kept.path != *path)
            }) {
                let name = sha256(file.first(state.bytes), |_| Ok(()))?;
                detail
                    .kept
                    .extend(keep(to.claim, path, name, &found, file.first(state.bytes))?);
            }
            // The processes may run again, and have opened it for writing.
            if !writes
                && may_move
                && file.and_then(|file| file.status().ok()).is_some_and(|now| {
                    now.bytes == state.bytes && now.modified_ns != state.changed_ns
                })
            {
                open.hash.clear();
            }
            detail.open.push(open);
        }
        // A park stores the programs that write one file together. A checkpoint searches after its pause.
        if self.purpose != Purpose::Parked && !self.is_crossing && in_place != may_move {
            outsiders::note(summary, detail, self.purpose == Purpose::Protected);
        }
        Ok(())
    }
}
