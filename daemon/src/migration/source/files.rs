// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files that the processes of a migration have mapped, and their hashes, which the target compares with its own files.

use std::collections::HashSet;
use std::sync::Arc;

use ssi::proto::uapi::FileId;

use crate::migration::file_hashes::{FileHashes, Reading};
use crate::module::segments;
use crate::process::proc::{self, Mapped};
use crate::transport::messages;

/// Total length of the file names in one request. Leaves space for the rest of the message.
const MAX_NAMED_BYTES: usize = messages::MAX_MESSAGE_BYTES - 64 * 1024;

/// Hashes the files that these processes have mapped. Files that cannot be read are left out; their pages are
/// transferred.
pub(super) async fn mapped_files(
    file_hashes: &Arc<FileHashes>,
    pids: Vec<u32>,
) -> (Vec<FileId>, Vec<messages::File>) {
    let job = move |reading: &mut Reading<'_>| {
        let mut room = MAX_NAMED_BYTES;
        let mut all = Vec::new();
        let mut known = HashSet::new();
        let mapped = pids.into_iter().flat_map(|pid| {
            let files = proc::mapped_files(pid).unwrap_or_default();
            files.into_iter().map(move |mapped| (pid, mapped))
        });
        // Segments are the same everywhere, and reading one would fetch all its pages.
        let segments = segments::device();
        for (pid, mapped) in mapped
            .filter(|(_, m)| segments != Some((m.id.major.get().into(), m.id.minor.get().into())))
            .filter(|(_, Mapped { id, .. })| {
                known.insert((id.major.get(), id.minor.get(), id.ino.get()))
            })
            .take(messages::MAX_FILES)
        {
            let link = proc::mapping(pid, &mapped.range);
            let Some(path) = proc::name_of(&link) else {
                continue;
            };
            let Ok(content) = reading.of(&link) else {
                continue;
            };
            let named = path.len() + 64;
            if named > room {
                break;
            }
            room -= named;
            let sha256 = content.sha256.to_vec();
            all.push((
                mapped.id,
                messages::File {
                    path,
                    sha256,
                    size: content.size_bytes,
                },
            ));
        }
        all.into_iter().unzip()
    };
    file_hashes.job(job).await.unwrap_or_default()
}
