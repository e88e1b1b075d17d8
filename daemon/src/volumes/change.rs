// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves the server of a volume, replaces a copy, and removes a volume.

use unum_api::failure::{Failure, bad};
use unum_api::volume::{
    MoveVolumeParameters, RemoveVolumeParameters, RepairVolumeParameters, Volume,
};
use unum_volume::{Disk, FORMAT, Phase, Question, Record, Replica, Task};

use super::create::must_not_clash;
use super::{Known, Named, Result, notes, number, removals, unfit};

impl Known {
    /// The node that serves a good one of two copies, and the node of the other.
    pub(super) fn pair(&self) -> Result<(u32, u32)> {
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
    pub(crate) async fn move_to(self, p: &MoveVolumeParameters) -> Result<Volume> {
        let known = self.read().await?;
        let (server, other) = known.pair()?;
        match p
            .to
            .as_deref()
            .map_or(Ok(other), |name| self.node.find(name).map(number))?
        {
            to if to == server => Ok(known.shown()),
            to if to == other => {
                if let Some(problem) = known.out_of_sync() {
                    return Err(unfit(problem.text));
                }
                let harm = self.harm(&known).await;
                if p.dry_run == Some(true) {
                    return Ok(Volume {
                        notes: harm,
                        ..known.shown()
                    });
                }
                self.hand_over(to).await?;
                self.shown(harm).await
            }
            to => Err(unfit(format!(
                "n{to} has no copy: `ssictl volume repair {} --on n{to} --force` gives it that of n{other}",
                self.name
            ))),
        }
    }

    /// What programs would lose if the server stopped now.
    pub(super) async fn harm(self, known: &Known) -> Vec<String> {
        let Some(server) = known.server() else {
            return Vec::new();
        };
        let error = known
            .report(server)
            .and_then(|said| said.health.tracker_error.as_ref());
        let mut all = Vec::from_iter(error.map(|e| format!("programs may lose their locks: {e}")));
        let users = known
            .reports
            .iter()
            .filter(|one| one.1.as_ref().is_some_and(|said| said.is_mounted));
        let users = Vec::from_iter(users.map(|one| *one.0));
        if self.must_be_upgraded().is_ok() {
            match self.order(users, Task::FindUnlinked).await {
                Ok(answers) => all.extend(notes(&answers)),
                Err(f) => all.push(format!(
                    "it is not known whether programs would lose open files: {f}"
                )),
            }
        }
        all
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
                "the copy on n{other} works: --force replaces it all the same, and only n{server} has the files until the new one is synced"
            )));
        }
        if p.force == Some(true)
            && known.out_of_sync().is_none()
            && let Some(fault) = known.faults(server).next()
        {
            return Err(unfit(format!(
                "n{server} would have the only copy, but {fault}"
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
        let mut answer = self
            .ask(Question::Repair(copy.clone()))
            .await?
            .remove(&node)
            .ok_or_else(|| unfit(format!("n{node} is down")))?;
        if let Some((room, _)) = answer.partition.filter(|_| self.must_be_upgraded().is_ok())
            && room >= known.record.bytes.min(answer.room)
        {
            (copy.device, answer.room) = (known.record.on_partition(), room);
        }
        if answer.room < known.record.bytes {
            return Err(unfit(format!(
                "n{node} has room for {} of {} MiB",
                answer.room >> 20,
                known.record.bytes.div_ceil(1 << 20)
            )));
        }
        copy.key = answer.key;
        self.exchange(server, other, &copy).await?;
        let is_on_its_way =
            |known: &Known| known.report(node).is_some_and(|said| said.synced.is_some());
        let lack = |known: &Known| known.out_of_sync().filter(|_| !is_on_its_way(known));
        let begun = self.wait(|known| Some(lack(known)?.text)).await;
        // The old copy still has its key and its data, and catches up faster than any other.
        if let (Err(f), Some(old)) = (&begun, known.record.copy_on(other))
            && node != other
            && known
                .report(other)
                .is_some_and(|said| said.is_connected && said.disk != Disk::Failed)
        {
            self.exchange(server, node, old).await?;
            return Err(unfit(format!("{f}; so n{other} keeps its copy")));
        }
        let mut volume = begun?.shown();
        volume
            .notes
            .push(format!("the old copy on n{other} is not deleted"));
        Ok(volume)
    }

    /// Puts a copy in the place of that of the node `other`.
    async fn exchange(self, server: u32, other: u32, copy: &Replica) -> Result<()> {
        self.amend(|known| {
            if known.pair()? != (server, other)
                || known.record.alone == Some(other)
                || known.record.wanted.is_some()
            {
                return Err(unfit(format!("n{other} is taking over")));
            }
            let record = &mut known.record;
            record.alone = Some(server);
            record.generation += u64::from(record.format == FORMAT);
            let old = record.copies.iter_mut().filter(|old| old.node == other);
            old.for_each(|old| old.clone_from(copy));
            Ok(())
        })
        .await
    }

    /// Gives the server the files as an ordinary directory. Otherwise the nodes mount the volume again.
    async fn copy_out(self) -> Result<Vec<String>> {
        let copied = async {
            let (server, _) = self.enter(Phase::Unmounting).await?.pair()?;
            self.order([server], Task::CopyOut).await
        };
        match copied.await {
            Ok(answers) => Ok(notes(&answers)),
            Err(f) => self.alone().enter(Phase::Ready).await.and(Err(f)),
        }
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
        let to_local = p.to_local == Some(true);
        if to_local && (force || last == Phase::Deleting) {
            return Err(bad(
                "--to-local goes with neither --force nor --delete-data",
            ));
        }
        let shown = |known: Known, mut notes: Vec<String>| {
            let mut volume = known.shown();
            notes.append(&mut volume.notes);
            Volume {
                problems: Vec::new(),
                notes,
                ..volume
            }
        };
        if known.record.format == FORMAT
            && matches!(known.record.phase, Phase::Making | Phase::Trying)
        {
            return Ok(shown(self.alone().undo().await?, Vec::new()));
        }
        // A single copy is such a directory already.
        let copies_out = to_local && known.record.copies.len() != 1;
        if copies_out {
            known.pair().and(self.must_be_upgraded())?;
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
        let said = match copies_out {
            true => self.copy_out().await?,
            false => Vec::new(),
        };
        for phase in is_served
            .then_some(Phase::Unmounting)
            .into_iter()
            .chain([last])
        {
            match self.alone().enter(phase).await {
                Ok(now) => known = now,
                Err(f) if !force || self.read().await?.record.phase != phase => return Err(f),
                Err(_) => {}
            }
        }
        removals::add(self.node.membership()?, known.record.id).await?;
        self.forget().await?;
        Ok(shown(known, said))
    }
}
