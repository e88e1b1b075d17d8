// SPDX-License-Identifier: MIT OR Apache-2.0

//! Enlarges, stops, starts and checks a volume, and sets its quotas.

use unum_api::failure::bad;
use unum_api::volume::{Volume, VolumeQuota, VolumeQuotasParameters};
use unum_volume::{Growth, Limits, Phase, Task};

use super::{Known, Named, Result, notes, unfit};
use crate::base::accounts::is_name;

impl Named<'_> {
    /// A volume that the cluster serves, and that is neither being made nor removed.
    async fn own(self) -> Result<Known> {
        let known = self.read().await?;
        self.must_be_upgraded()?;
        match known.record.phase {
            _ if known.record.source.is_some() => Err(unfit(format!(
                "{} belongs to a server of the site",
                self.name
            ))),
            Phase::Ready => Ok(known),
            _ => Err(unfit(format!("{} is being created or removed", self.name))),
        }
    }

    /// The same with two copies that are in sync. Returns their nodes too, the server first.
    async fn in_sync(self) -> Result<(Known, [u32; 2])> {
        let known = self.own().await?;
        let nodes = known.pair()?.into();
        known
            .out_of_sync()
            .map_or(Ok((known, nodes)), |problem| Err(unfit(problem.text)))
    }

    /// With the present size, this finishes a resize that was interrupted.
    pub(crate) async fn resize(self, bytes: u64) -> Result<Volume> {
        let ((known, nodes), bytes) = (self.in_sync().await?, bytes & !0xfff);
        if bytes < known.record.bytes {
            return Err(bad(format!(
                "a volume cannot shrink, and {} has {} MiB",
                self.name,
                known.record.bytes >> 20
            )));
        }
        let step = |step| self.order(nodes, Task::Resize(bytes, step));
        step(Growth::Plan).await?;
        step(Growth::Extend).await?;
        self.amend(|now| {
            if now.record.copies != known.record.copies || now.record.bytes > bytes {
                return Err(self.occupied());
            }
            now.record.bytes = bytes;
            now.record.generation += 1;
            Ok(())
        })
        .await?;
        // A copy does not start with settings that are smaller than its device. An agent that answers has written the new ones.
        step(Growth::Plan).await?;
        step(Growth::Grow).await?;
        let (size, grows) = (
            |known: &Known| known.shown().bytes,
            bytes - known.record.bytes > 8 << 20,
        );
        let is_old = |now: &Known| grows && size(now) == size(&known);
        let now = self.wait(|now| is_old(now).then(|| "the nodes still see the old size".into()));
        Ok(now.await?.shown())
    }

    async fn set_stopped(self, is_stopped: bool) -> Result<()> {
        self.amend(|known| {
            if known.is_busy() && known.record.question.is_some() {
                return Err(self.occupied());
            }
            (known.record.is_stopped, known.record.wanted) = (is_stopped, None);
            Ok(())
        })
        .await
    }

    pub(crate) async fn stop(self, dry_run: bool) -> Result<Volume> {
        let known = self.own().await?;
        let harm = self.harm(&known).await;
        if dry_run {
            return Ok(Volume {
                notes: harm,
                ..known.shown()
            });
        }
        self.set_stopped(true).await?;
        self.wait(|known| {
            let mut known = known.clone();
            known
                .reports
                .retain(|node, _| known.record.copy_on(*node).is_some());
            known.straggler(|said| !said.serves)
        })
        .await?;
        self.shown(harm).await
    }

    pub(crate) async fn start(self) -> Result<Volume> {
        self.own().await?;
        self.set_stopped(false).await?;
        let lack = |known: &Known| {
            let is_back = known.server().is_some()
                && known
                    .reports
                    .values()
                    .flatten()
                    .all(|said| !said.is_waiting);
            Some(
                known
                    .problems()
                    .into_iter()
                    .next()
                    .filter(|_| !is_back)?
                    .text,
            )
        };
        Ok(self.wait(lack).await?.shown())
    }

    pub(crate) async fn fsck(self, repair: bool) -> Result<Volume> {
        let Known { record, .. } = self.own().await?;
        if record.copies.len() == 1 {
            return Err(unfit(format!(
                "{} is a directory of n{}: check its disk there",
                self.name, record.server
            )));
        }
        if !record.is_stopped {
            return Err(unfit(format!(
                "run `ssictl volume stop {}` first",
                self.name
            )));
        }
        let node = record.alone.unwrap_or(record.server);
        self.shown(notes(&self.order([node], Task::Fsck { repair }).await?))
            .await
    }

    pub(crate) async fn verify(self, repair: bool) -> Result<Volume> {
        let (_, [server, _]) = self.in_sync().await?;
        self.shown(notes(&self.order([server], Task::Verify { repair }).await?))
            .await
    }

    pub(crate) async fn quotas(self, p: &VolumeQuotasParameters) -> Result<Vec<VolumeQuota>> {
        let limits = Limits {
            bytes: p.max_bytes,
            files: p.max_files,
        };
        if !p
            .user
            .as_deref()
            .map_or(limits == Limits::default(), is_name)
        {
            return Err(bad("that needs the name or UID of a user"));
        }
        let server = self.own().await?.server();
        let server = server.ok_or_else(|| {
            unfit(format!(
                "no node serves {}: see `ssictl volume ls`",
                self.name
            ))
        })?;
        let user = p.user.clone();
        let answers = self.order([server], Task::Quota { user, limits }).await?;
        let all = answers.into_values().flat_map(|answer| answer.quotas);
        let shown = all.map(|quota| VolumeQuota {
            user: quota.user,
            bytes: quota.bytes.0,
            max_bytes: Some(quota.bytes.1).filter(|most| *most > 0),
            files: quota.files.0,
            max_files: Some(quota.files.1).filter(|most| *most > 0),
        });
        Ok(shown.collect())
    }
}
