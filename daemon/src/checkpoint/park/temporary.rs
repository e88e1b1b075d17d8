// SPDX-License-Identifier: MIT OR Apache-2.0

//! The temporary files of a user are in one image, which all programs name that were parked with it. Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prost::Message;
use ssi::proto::local_files::RUNTIME;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use unum_api::failure::Failure;

use crate::base::priority::{inherited, urgent};
use crate::checkpoint::admit::{Account, Prospect};
use crate::checkpoint::error::{Result, declined, unavailable};
use crate::checkpoint::files::common;
use crate::checkpoint::files::mount_points::bare;
use crate::checkpoint::files::restore::{Restored, Wish, restore, used_by};
use crate::checkpoint::files::saved::{foresee_losses, save_temporary};
use crate::checkpoint::format::{Detail, Part};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::store::Claim;
use crate::checkpoint::writer::Writer;
use crate::checkpoint::{Images, lock, new_id, wait};
use crate::migration::{cgroups, logins};
use crate::process::{proc, wrappers};
use crate::transport::messages::Prepare;
use crate::transport::messages::checkpoint::{Head, ImageRequest, Purpose};
use crate::worker::Worker;

/// How long logins and resumes wait for the files of all users after a boot. systemd gives the daemon 90 s to start.
const NAMES_IN: Duration = Duration::from_secs(45);
/// How many users get their files at a time.
const MAX_AT_ONCE: usize = 32;
/// How long a resume waits while the files of its user are being restored.
const CLAIM_IN: Duration = Duration::from_mins(2);
/// Programs that resume within this time get their files once, so that none finds a file again that another has removed.
const TOGETHER: Duration = Duration::from_mins(10);

/// What this daemon has restored.
#[derive(Debug, Default)]
pub(in crate::checkpoint) struct Restores {
    after_boot: OnceCell<()>,
    /// When each image of files was restored within [`TOGETHER`], and for which image of a program, unless several have asked.
    recent: Mutex<BTreeMap<String, (Instant, Option<String>)>>,
}

impl Restores {
    /// Whether another program may be running with the files of this one.
    fn are_shared(&self, program: &Head) -> bool {
        let mut recent = lock(&self.recent);
        recent.retain(|_, (at, _)| at.elapsed() < TOGETHER);
        recent.get_mut(&program.files).is_some_and(|(_, only)| {
            only.take_if(|id| *id != program.id);
            only.is_none()
        })
    }
}

/// Such an image while it is written.
pub(super) struct Files {
    pub claim: Claim,
    detail: Detail,
}

/// Whether the user of an image of files has a memory limit that these will not exceed. Not all may have counted for it before.
fn fits_below_limit(image: &Reader<'_>) -> bool {
    let numbers = (0..).take(image.detail.saved.len());
    let parts = numbers.flat_map(|number| image.parts(Part::Saved, number, 0));
    let bytes = parts.flatten().map(|part| u64::from(part.bytes));
    image.detail.room_bytes > 0 && (1..=image.detail.room_bytes).contains(&bytes.sum())
}

impl Images {
    /// They are read with the groups of the process `pid`.
    pub(super) fn files_of(&self, uid: u32, pid: u32) -> Result<Files> {
        let pid = wrappers::child_of(pid).unwrap_or(pid);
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
        let account = Account::of_new(uid, &request);
        let detail = Detail {
            request,
            groups: user.groups,
            closed: account.closures,
            account_groups: account.groups,
            mount_points: bare::of_user(uid),
            room_bytes: cgroups::files::room(uid),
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
        let view = self.view_of(&detail.request)?;
        let notes = save_temporary(&view, &mut writer, &mut detail.saved, false)?;
        detail.common = view.trust(Ok(common::note(&view, &detail)))?;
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

    /// The notes that [`Self::park_files`] would return.
    pub(super) fn foresee_lost_files(
        &self,
        uid: u32,
        pid: u32,
        spare_bytes: u64,
    ) -> Result<Vec<String>> {
        let files = self.files_of(uid, pid)?;
        foresee_losses(
            &self.view_of(&files.detail.request)?,
            &files.claim.within(Some(u64::MAX), true),
            spare_bytes,
        )
    }

    /// See [`Wish`] for the last arguments. The `directories` are those of a program that gets only what it uses.
    fn unpack(
        &self,
        claim: &Claim,
        files: &Head,
        covers: &dyn Fn(&std::path::Path) -> bool,
        directories: Option<&[&[u8]]>,
        accepted: &[String],
    ) -> Result<Restored> {
        let image = Reader::open(claim, files)?;
        let lost = Prospect::now(files, &image.detail)?.admit(files, &image.detail)?;
        let mut view = self.view_of(&image.detail.request)?;
        view.worker.user.groups.retain(|id| !lost.contains(id));
        bare::note(files.uid, &image.detail.mount_points);
        if files.boot != self.boot && fits_below_limit(&image) {
            cgroups::files::keep_slice(files.uid);
            view.worker = Worker::within_slice(view.worker.user.clone());
        }
        let wish = Wish {
            covers,
            is_other_boot: files.boot != self.boot || !files.trouble.is_empty(),
            undoes_logout: directories.is_some(),
            needed: directories.unwrap_or_default(),
            accepted,
        };
        restore(&view, &image, &wish)
    }

    /// Restores all files of an image. Returns its head with notes. If a file is left out, the image says so, and is kept.
    pub(in crate::checkpoint) fn put_files(
        &self,
        claim: &Claim,
        mut head: Head,
        accepted: &[String],
    ) -> Result<Head> {
        wait(logins::keep(head.uid));
        let Restored { mut notes, missing } =
            self.unpack(claim, &head, &|_| true, None, accepted)?;
        head.trouble.clear();
        if let Some(missing) = missing {
            let advice = format!("`ssictl resume {}` tries again", head.id);
            head.trouble = format!("{missing}; {advice}");
            tracing::error!(head.uid, "temporary files: {}", head.trouble);
            notes.push(advice);
        }
        head.boot.clone_from(&self.boot);
        drop(claim.publish(head.clone()));
        Ok(Head { notes, ..head })
    }

    /// Deletes such an image, unless a program needs it, or it has files that could not be restored.
    pub(in crate::checkpoint) fn drop_files(&self, id: &str) {
        self.store.drop_files(id);
    }

    /// Restores the files that were parked with a program. Returns notes. Fails if another user has one of their names.
    pub(in crate::checkpoint) fn restore_files(
        &self,
        program: &Head,
        (detail, summary): (&Detail, &Summary),
        ask: &ImageRequest,
    ) -> Result<Vec<String>> {
        let accepted = &ask.files;
        let Some((claim, files)) = self.claim_files(&program.files, program.uid)? else {
            return Ok(Vec::new());
        };
        let are_here = files.boot == self.boot && files.trouble.is_empty();
        let notes = if are_here && program.is_once() && !ask.all_files {
            let used = used_by(detail, summary);
            let above = detail
                .open
                .iter()
                .filter_map(|file| file.path.rsplitn(2, |b| *b == b'/').nth(1));
            let working = detail.request.dirs.iter().map(Vec::as_slice);
            let directories = Vec::from_iter(above.chain(working));
            // The rules for open files decide about those.
            let is_open = |path: &std::path::Path| {
                detail
                    .open
                    .iter()
                    .any(|file| proc::path(&file.path) == path)
            };
            let covers = |path: &std::path::Path| used.contains(path) && !is_open(path);
            self.unpack(&claim, &files, &covers, Some(&directories), accepted)
                .map(|restored| restored.notes)
        } else if self.restores.are_shared(program) {
            self.unpack(&claim, &files, &|_| false, None, accepted)
                .map(|checked| checked.notes)
        } else {
            self.put_files(&claim, Head::clone(&files), accepted)
                .map(|head| {
                    let restored = (Instant::now(), Some(program.id.clone()));
                    lock(&self.restores.recent).insert(head.id, restored);
                    head.notes
                })
        };
        notes.map_err(|e| match e.0.declined_as() {
            Some(code @ "image-damaged") => declined(
                code,
                format!(
                    "the image with its temporary files is damaged: after `ssictl checkpoint rm {}`, it resumes without them",
                    files.id
                ),
            ),
            _ => e,
        })
    }

    /// Restores the temporary files of all parked programs after a boot, before other users can take their names. The first call
    /// begins that, and each waits for it, but no longer than [`NAMES_IN`].
    pub(crate) async fn restore_names(self: &Arc<Self>) {
        if !self.await_store().await {
            return self.delay_logins();
        }
        let once = || async {
            self.delay_logins();
            let work = tokio::spawn(urgent(Arc::clone(self).restore_for_all()));
            if tokio::time::timeout(NAMES_IN, work).await.is_err() {
                tracing::warn!(
                    "logins and resumes begin while temporary files are still being restored"
                );
            }
        };
        self.restores.after_boot.get_or_init(once).await;
    }

    async fn restore_for_all(self: Arc<Self>) {
        let mut due = self.store.heads();
        // The files of an image that was given up may be long outdated. They come back when its user resumes it.
        let parked = due
            .iter()
            .filter(|head| head.purpose() == Purpose::Parked && head.trouble.is_empty());
        let named: BTreeSet<_> = parked.map(|head| head.files.clone()).collect();
        due.retain(|files| named.contains(&files.id) && files.boot != self.boot);
        due.sort_by_key(|files| files.bytes);
        let mut work = JoinSet::new();
        for files in due {
            if work.len() >= MAX_AT_ONCE {
                work.join_next().await;
            }
            let this = Arc::clone(&self);
            work.spawn_blocking(inherited(move || {
                if let Err(e) = this.restore_common(&files) {
                    tracing::warn!(files.uid, "temporary files are not restored yet: {}", e.0);
                }
            }));
        }
        while work.join_next().await.is_some() {}
    }

    /// Leaves out `/run/user/UID`, in which nobody else can take a name: logind makes it only when logins have begun.
    fn restore_common(&self, files: &Head) -> Result<()> {
        if let Some((claim, files)) = self.claim_files(&files.id, files.uid)?
            && files.boot != self.boot
        {
            self.unpack(
                &claim,
                &files,
                &|path| !path.starts_with(RUNTIME),
                None,
                &[],
            )?;
        }
        Ok(())
    }

    /// Waits until an image of files is free. `None` if there is no such image.
    fn claim_files(&self, id: &str, uid: u32) -> Result<Option<(Claim, Arc<Head>)>> {
        let until = Instant::now() + CLAIM_IN;
        while self.store.head(id).is_some() {
            match self.store.claim(id, uid, false) {
                Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(100)),
                claim => return Ok(Some(claim?).zip(self.store.head(id))),
            }
        }
        Ok(None)
    }
}
