// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves the server of a volume, replaces a copy, and removes a volume.

use unum_api::failure::Failure;
use unum_api::volume::{RemoveVolumeParameters, RepairVolumeParameters, Volume};
use unum_volume::{Disk, Phase, Question, Record};

use super::create::must_not_clash;
use super::{Known, Named, Result, number, removals, unfit};

impl Known {
    /// The node that serves a good one of two copies, and the node of the other.
    fn pair(&self) -> Result<(u32, u32)> {
        let Known { record, .. } = self;
        let other = record
            .other_than(record.server)
            .ok_or_else(|| unfit(format!("{} does not have two copies", record.name)))?;
        let is_good = |node: &u32| {
            self.report(*node)
                .is_some_and(|said| said.disk == Disk::UpToDate)
        };
        let server = self.server().filter(is_good).ok_or_else(|| {
            unfit(format!(
                "no node serves {}: see `ssictl volume ls`",
                record.name
            ))
        })?;
        Ok((server, other.node))
    }
}

impl Named<'_> {
    pub(crate) async fn move_to(self, to: Option<&str>) -> Result<Volume> {
        let known = self.read().await?;
        let (server, other) = known.pair()?;
        match to.map_or(Ok(other), |name| self.node.find(name).map(number))? {
            to if to == server => Ok(known.shown()),
            to if to == other => self.hand_over(to).await,
            to => Err(unfit(format!(
                "n{to} has no copy: `ssictl volume repair {} --on n{to} --force` gives it that of n{other}",
                self.name
            ))),
        }
    }

    pub(super) async fn hand_over(self, to: u32) -> Result<Volume> {
        self.amend(|known| {
            known.record.wanted = Some(to);
            known
                .out_of_sync()
                .map_or(Ok(()), |problem| Err(unfit(problem.text)))
        })
        .await?;
        let why = |known: &Known| {
            format!(
                "n{to} has not taken over {}: {}",
                self.name,
                known
                    .report(to)
                    .and_then(|said| said.trouble.as_deref())
                    .unwrap_or("see its journal")
            )
        };
        let known = self
            .wait(|known| {
                (known.record.wanted.is_some() || known.server().is_none()).then(|| why(known))
            })
            .await?;
        (known.server() == Some(to))
            .then(|| known.shown())
            .ok_or_else(|| unfit(why(&known)))
    }

    /// Returns when the new copy has begun to sync.
    pub(crate) async fn repair(self, p: &RepairVolumeParameters) -> Result<Volume> {
        let known = self.read().await?;
        let (server, other) = known.pair()?;
        if p.force != Some(true)
            && known
                .report(other)
                .is_some_and(|said| said.is_connected && said.disk != Disk::Failed)
        {
            return Err(unfit(format!(
                "the copy on n{other} works: --force replaces it all the same"
            )));
        }
        let mut copy = self.place(p.on.as_deref(), p.device.as_deref(), &known.record.copies)?;
        let node = copy.node;
        if node == server {
            return Err(unfit(format!("n{node} has the good copy")));
        }
        let copies = vec![copy.clone()];
        must_not_clash(
            &self.node.membership()?.state(),
            &Record {
                copies,
                ..known.record.clone()
            },
        )?;
        let answer = self
            .ask(Question::Repair(copy.clone()))
            .await?
            .remove(&node)
            .ok_or_else(|| unfit(format!("n{node} is down")))?;
        if answer.room < known.record.bytes {
            return Err(unfit(format!(
                "n{node} has room for {} of {} MiB",
                answer.room >> 20,
                known.record.bytes.div_ceil(1 << 20)
            )));
        }
        copy.key = answer.key;
        self.amend(|known| {
            if known.pair()? != (server, other)
                || known.record.alone == Some(other)
                || known.record.wanted.is_some()
            {
                return Err(unfit(format!("n{other} is taking over")));
            }
            known.record.alone = Some(server);
            known
                .record
                .copies
                .iter_mut()
                .filter(|old| old.node == other)
                .for_each(|old| *old = copy.clone());
            Ok(())
        })
        .await?;
        let is_on_its_way =
            |known: &Known| known.report(node).is_some_and(|said| said.synced.is_some());
        let mut volume = self
            .wait(|known| {
                known
                    .out_of_sync()
                    .filter(|_| !is_on_its_way(known))
                    .map(|problem| problem.text)
            })
            .await?
            .shown();
        volume
            .notes
            .push(format!("the old copy on n{other} is not deleted"));
        Ok(volume)
    }

    pub(crate) async fn remove(self, p: &RemoveVolumeParameters) -> Result<Volume> {
        let (mut known, force) = (self.read().await?, p.force == Some(true));
        let last = if p.delete_data == Some(true) {
            Phase::Deleting
        } else {
            Phase::Removing
        };
        if last == Phase::Deleting && known.record.source.is_some() {
            return Err(Failure::declined(
                "bad-request",
                "the files belong to a server of the site, so they are not deleted",
            ));
        }
        let state = self.node.membership()?.state();
        let down = state.servers().map(|one| one.0).find(|node| {
            super::has(&state, **node, &known.record)
                && !known.reports.contains_key(&number(**node))
        });
        if let Some(node) = down.filter(|_| !force) {
            return Err(unfit(format!(
                "{node} is down, and may use it: wait, or use --force, which deletes nothing there"
            )));
        }
        let is_served = matches!(known.record.phase, Phase::Ready | Phase::Unmounting);
        if is_served && !force {
            self.ask(Question::Remove).await?;
        }
        for phase in is_served
            .then_some(Phase::Unmounting)
            .into_iter()
            .chain([last])
        {
            self.amend(|known| {
                known.record.phase = phase;
                Ok(())
            })
            .await?;
            match self
                .wait(|known| known.straggler(|said| said.done == phase))
                .await
            {
                Ok(now) => known = now,
                Err(f) if !force => return Err(f),
                Err(_) => {}
            }
        }
        removals::add(self.node.membership()?, known.record.id).await?;
        self.forget().await?;
        Ok(Volume {
            problems: Vec::new(),
            ..known.shown()
        })
    }
}
