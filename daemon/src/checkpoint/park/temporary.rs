// SPDX-License-Identifier: MIT OR Apache-2.0

//! The temporary files of a user are in one image, which all programs name that were parked with it. Blocks.

use prost::Message;
use unum_api::failure::Failure;

use crate::base::standing::closures;
use crate::checkpoint::admit::admit;
use crate::checkpoint::error::{Result, unavailable};
use crate::checkpoint::files::saved::{put_missing, save_temporary};
use crate::checkpoint::format::{Detail, Part};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::store::Claim;
use crate::checkpoint::writer::Writer;
use crate::checkpoint::{Images, new_id, wait};
use crate::migration::logins;
use crate::process::proc;
use crate::transport::messages::Prepare;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// Such an image while it is written.
pub(super) struct Files {
    pub claim: Claim,
    detail: Detail,
}

impl Images {
    /// They are read with the groups of the process `pid`.
    pub(super) fn files_of(&self, uid: u32, pid: u32) -> Result<Files> {
        let (user, owner) = proc::file_user(pid)
            .zip(proc::owner(pid))
            .ok_or(Failure::NoProcess(pid))?;
        let owner = wait(owner.named_here()).map_err(unavailable)?;
        let request = Prepare {
            fsuid: uid,
            fsgid: user.gid,
            groups: user.groups.clone(),
            owner: Some(Box::new(owner.into())),
            ..Prepare::default()
        };
        let detail = Detail {
            request,
            groups: user.groups,
            closed: closures(uid),
            ..Detail::default()
        };
        Ok(Files {
            claim: self
                .store
                .claim(&new_id(0)?, uid, false)?
                .within(Some(u64::MAX), false),
            detail,
        })
    }

    /// Writes the next version. Returns notes about the files that it leaves out.
    pub(super) fn park_files(&self, files: &Files, spare_bytes: u64) -> Result<Vec<String>> {
        let (mut writer, mut detail) = (Writer::new(&files.claim)?, files.detail.clone());
        writer.spare_bytes = spare_bytes;
        let notes = save_temporary(
            &self.view_of(&detail.request)?,
            &mut writer,
            &mut detail.saved,
            false,
        )?;
        let mut head = self.stamped(Head {
            purpose: Purpose::Files.into(),
            uid: detail.request.fsuid,
            is_plain: true,
            ..Head::default()
        });
        writer.add_inline(Part::Detail, &detail.encode_to_vec())?;
        writer.finish(&mut head)?;
        files.claim.publish(head).map(|_| notes)
    }

    pub(in crate::checkpoint) fn put_files(&self, claim: &Claim, mut head: Head) -> Result<Head> {
        let image = Reader::open(claim, &head)?;
        let (lost, mut view) = (
            admit(&head, &image.detail, None)?,
            self.view_of(&image.detail.request)?,
        );
        view.user.groups.retain(|id| !lost.contains(id));
        wait(logins::keep(head.uid));
        head.notes = put_missing(&view, &image, true, &[])?;
        Ok(head)
    }

    /// Deletes such an image, unless a program needs it, or it has files that could not be restored.
    pub(in crate::checkpoint) fn drop_files(&self, id: &str) {
        if let Some(files) = self.store.head(id).filter(|files| files.trouble.is_empty())
            && self.store.heads().iter().all(|head| head.files != id)
        {
            drop(
                self.store
                    .claim(id, files.uid, false)
                    .and_then(|claim| claim.remove()),
            );
        }
    }

    /// Makes the files of a program again, unless that has happened in this boot. Returns what has failed.
    pub(in crate::checkpoint) fn restore_files(&self, program: &Head) -> Option<String> {
        let files = self
            .store
            .head(&program.files)
            .filter(|files| files.boot != self.boot)?;
        let claim = self.store.claim(&files.id, files.uid, false).ok()?;
        let failed = self
            .put_files(&claim, Head::clone(&files))
            .map_or_else(|e| e.0.to_string(), |head| head.notes.join(", "));
        let trouble = (!failed.is_empty())
            .then(|| format!("{failed}; `ssictl resume {}` tries again", files.id));
        trouble
            .iter()
            .for_each(|text| tracing::error!(files.uid, "temporary files: {text}"));
        drop(claim.amend(|head| {
            (head.boot, head.trouble) = (self.boot.clone(), trouble.clone().unwrap_or_default())
        }));
        trouble
    }
}
