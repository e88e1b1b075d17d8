// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes what the module puts on a tape into an image. Blocks.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use prost::Message;
use ssi::proto::local_files::is_local as is_temporary;
use ssi::proto::migration::Contents;
use ssi::proto::uapi::{ConnectionEnds, Reason};
use ssi::proto::wire::{self, Kind};
use unum_api::failure::Failure;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

use super::admit::Prospect;
use super::error::{Result, declined, shown, unavailable};
use super::files::closed::{save_journals, save_unfinished};
use super::files::mount_points;
use super::files::note::Noting;
use super::files::rehearsal::must_keep_listings;
use super::files::rights::Rights;
use super::files::saved::{foresee_private_losses, save_temporary};
use super::format::{Detail, Part, Use};
use super::frozen::{mark, outcome};
use super::order::Order;
use super::pages::Batch;
use super::records::Summary;
use super::resumable::Candidate;
use super::store::Claim;
use super::units::{Role, Units, confinement};
use super::vet::{Identity, Vetted};
use super::writer::Writer;
use super::{Images, connections};
use crate::base::features::{self, Feature};
use crate::migration::carry::counters::is_counters;
use crate::migration::plan::{Fate, Plan};
use crate::migration::sandbox::is_of_user;
use crate::module::tape::Tape;
use crate::process::service::Service;
use crate::process::stat::Stat;
use crate::transport::messages::checkpoint::{Head, Purpose};

/// How often the module hears that the work goes on.
const PULSE: Duration = Duration::from_secs(5);
/// How long a checkpoint waits for the disks, and how long a program does that stands still meanwhile.
const SYNC_IN: Duration = Duration::from_mins(5);
const SYNC_STOPPED_IN: Duration = Duration::from_secs(30);

pub(super) struct Recording<'a> {
    pub images: &'a Images,
    pub order: &'a Order,
    pub claim: &'a Claim,
    pub tape: &'a Tape,
    /// The buffers that the module has, in the order in which it fills them.
    pub lent: VecDeque<Batch>,
    /// The plan for the running processes, to which their records add.
    pub plan: &'a mut Plan,
    pub noting: Noting<'a>,
    pub writer: Writer<'a>,
    pub detail: Detail,
    pub head: Head,
    /// What a resume would meet.
    pub prospect: Prospect,
}

impl Recording<'_> {
    /// Returns the head and the PIDs. Processes that are to end still stand still.
    pub(super) fn run(mut self) -> Result<(Head, BTreeSet<u32>)> {
        let (tape, mut buffer, mut records) = (self.tape, Vec::new(), Vec::new());
        let mut outside = Vec::new();
        loop {
            match tape.read(&mut buffer)? {
                (Kind::Working, _) => {
                    tape.write(Kind::Working, &self.plan.directions.new_names, &[])?
                }
                (Kind::Image, part) => records.extend_from_slice(part),
                (Kind::Connections, part) => outside.extend(
                    part.chunks(size_of::<ConnectionEnds>())
                        .flat_map(ConnectionEnds::read_from_bytes),
                ),
                (Kind::Ready, _) => break,
                other => drop(outcome(other)?),
            }
        }
        let mut summary = Summary::of_user(&records, self.head.uid)?;
        summary.overlook_sockets_of(self.order.asker);
        if let Some(unit) = confinement::unit_of(&self.order.units, self.head.pid) {
            confinement::must_fit(unit, &summary.pids)?;
        }
        self.admit(&summary)?;
        if self.order.is_crossing {
            self.admit_crossing(&summary, &records)?;
        }
        self.noting
            .note(&summary, true, &mut self.writer, &mut self.detail)?;
        let peers = self.order.peers.iter();
        for lost in peers.flat_map(|peers| connections::to_others(&outside, peers)) {
            self.plan.about("descriptors").leave_open(lost);
        }
        if self.plan.intent.returns {
            self.add_units(&summary)?;
        }
        if self.order.is_dry {
            self.rehearse(&summary)?;
            // So the processes run when this returns.
            tape.write(Kind::Abort, &[], &[])?;
            tape.read(&mut buffer)?;
            self.noting
                .note(&summary, false, &mut self.writer, &mut self.detail)?;
            let notes = foresee_private_losses(self.noting.view)?;
            self.plan
                .about("temporary_files")
                .tell(Fate::Lost, "a temporary file", notes);
            self.note_mount_points(&summary)?;
            self.head.notes = self.plan.sentences(Fate::Kept);
            return Ok((self.head, summary.pids));
        }
        if !outside.is_empty() {
            self.hold(&outside);
        }
        let view = self.noting.view;
        let appenders = &self.images.appenders;
        let search =
            (!self.order.ends()).then(|| appenders.watch_all(view, self.head.pid, &summary));
        if !self.order.ends() || self.order.copies_files {
            save_journals(view, &summary, &mut self.writer, &mut self.detail)?;
        }
        if !self.order.ends() {
            save_unfinished(view, &summary, &mut self.writer, &mut self.detail)?;
        }
        summary
            .asked
            .iter()
            .try_for_each(|number| self.add_contents(*number, &mut buffer))?;
        // A park has one image of temporary files for all programs of a user.
        let has_temporary = self.plan.intent.takes_files && self.head.purpose() != Purpose::Parked;
        if has_temporary {
            self.add_files(&summary, false)?;
        }
        if let Some(basis) = self.writer.basis() {
            basis.offer(tape, &summary, self.detail.request.token)?;
        }
        self.detail.first_recent = self.writer.first_new();
        tape.write(Kind::Ready, &[], &[])?;
        loop {
            match tape.read(&mut buffer)? {
                (Kind::Batch, frame) => self.add_batch(frame)?,
                (Kind::PagesEnd, _) => break,
                other => break self.head.stopped_us = outcome(other)?,
            }
        }
        if let Some(basis) = self.writer.basis() {
            basis.log(self.head.pid);
        }
        if !has_temporary {
            self.add_files(&summary, true)?;
        }
        if let Some(search) = search {
            search();
        }
        Ok((self.finish(&summary, &records)?, summary.pids))
    }

    /// Refuses to end a program that would not resume here. If it ends anyway, its image is better than none, and this returns the risk.
    fn rehearse(&self, summary: &Summary) -> Result<Option<String>> {
        if !self.order.ends() || self.order.is_crossing {
            return Ok(None);
        }
        let image = Candidate {
            head: &self.head,
            detail: &self.detail,
            summary,
        };
        let view = self.noting.view;
        let checked = self.images.rehearse(image, view, &self.prospect);
        match checked.and_then(|()| must_keep_listings(view, summary, self.plan.intent.returns)) {
            Err(e) if self.order.is_last_chance => {
                Ok(Some(format!("it is stored, but for now {}", e.0)))
            }
            checked => checked.map(|()| None),
        }
    }

    /// Has the TCP connections to other machines and programs wait behind the gate.
    fn hold(&mut self, outside: &[ConnectionEnds]) {
        let note = match connections::hold(self.claim, self.head.uid, outside) {
            Ok(true) => return,
            Ok(false) => "it loses its local TCP connections: its user has too many".to_owned(),
            Err(e) => {
                connections::open_gate(&self.claim.store, &self.claim.id);
                format!("it loses its TCP connections: {}", e.0)
            }
        };
        self.plan
            .about("descriptors")
            .tell(Fate::Lost, "its connections", [note]);
    }

    /// Notes the units and sessions into which parked processes return.
    fn add_units(&mut self, summary: &Summary) -> Result<()> {
        let members = (self.head.uid, &summary.pids);
        let (units, notes) = Units::of(&self.order.units, &self.order.programs, members);
        self.plan
            .about("temporary_files")
            .tell(Fate::Lost, "its runtime directory", notes);
        // The manager of a service applies all its settings again.
        let kept = || self.order.units.iter().filter(|u| u.role != Role::Apart);
        let needs = self.detail.request.needs.iter_mut();
        for group in needs.flat_map(|needs| &mut needs.cgroups) {
            let service = Service::of_cgroup(&group.present);
            if service.is_some_and(|service| kept().any(|unit| unit.is(&service))) {
                (group.needs_force, group.lost) = (false, None);
            }
        }
        self.head.needs_unit = units.as_ref().is_some_and(Units::are_roots);
        match units.filter(|_| !self.order.is_dry) {
            Some(units) => units.write(self.claim),
            None => Ok(()),
        }
    }

    /// The processes may have changed since they were described.
    fn admit(&mut self, summary: &Summary) -> Result<()> {
        let request = &self.detail.request;
        let others = request
            .needs
            .iter()
            .flat_map(|needs| &needs.others)
            .flat_map(|others| &others.uids);
        let gids = request.owner.as_ref().map_or(&[][..], |owner| &owner.gids);
        let is_known =
            |uid: &u32| request.uids.contains(uid) || others.clone().any(|other| other == uid);
        let is_own =
            self.order.user.is_admin || summary.uids.iter().all(|uid| *uid == self.order.user.uid);
        if !is_own
            || !summary.uids.iter().all(is_known)
            || !summary.gids.iter().all(|gid| gids.contains(gid))
        {
            return Err(Failure::refused(
                Reason::Rights,
                "one of its processes has other rights than its user",
            )
            .into());
        }
        if self.head.purpose() == Purpose::Parked && summary.uids.len() > 1 {
            features::require(Feature::ParkPrivileged)?;
        }
        if !summary.is_plain {
            self.writer.forget_pages();
        }
        // The others come from set-group-ID programs.
        self.detail.real_gids =
            Vec::from_iter(&summary.real_gids | &(&summary.gids & &summary.supplementary));
        // Only an administrator restarts a tree with sudo, which can give a group that the account has never had.
        if summary.uids.len() > 1 {
            let own = crate::migration::tree_user::account(self.head.uid).groups;
            self.detail
                .real_gids
                .retain(|gid| own.is_empty() || own.contains(gid));
        }
        self.detail.groups = summary.supplementary.iter().copied().collect();
        summary.plan(self.plan);
        let is_made_again = |path: &&Vec<u8>| is_temporary(path) && !path.starts_with(b"/var/tmp");
        for name in summary.half_listed.iter().filter(is_made_again) {
            let name = shown(name);
            let note = format!(
                "it has listed a part of {name}, whose order a boot may change. Then it resumes only with --accept {name}"
            );
            self.plan
                .about("temporary_files")
                .tell(Fate::Changed, &name, [note]);
        }
        let rights = Rights {
            view: self.noting.view,
            summary,
            knows_openers: self.images.here.module.knows_openers(),
        };
        let notes = rights.note(self.order, &mut self.writer, &mut self.detail)?;
        self.plan
            .about("temporary_files")
            .tell(Fate::Lost, "a file of another user", notes);
        Ok(())
    }

    /// The target would refuse such records only when the program has ended here.
    fn admit_crossing(&mut self, summary: &Summary, records: &[u8]) -> Result<()> {
        let changes = Vetted::of(records, &Identity::of(summary))?.changes;
        let plan = self.plan.about("edge");
        // A JVM keeps counters there.
        let files = || {
            summary
                .by_path
                .values()
                .filter(|file| !is_counters(&file.path))
        };
        if let Some(file) = files().find(|file| file.is_locked) {
            plan.add(Fate::Lost, format!("its lock on {}", shown(&file.path)));
        }
        plan.must_be_acceptable()?;
        // The following changes belong to every such move.
        plan.tell(
            Fate::Changed,
            "its processes",
            changes.into_iter().map(str::to_owned),
        );
        self.head.bytes += files()
            .map(|file| file.state.bytes)
            .filter(|bytes| *bytes != u64::MAX)
            .sum::<u64>();
        let written = BTreeSet::from_iter(
            files()
                .filter(|file| file.used != Use::Read)
                .map(|file| shown(&file.path)),
        );
        for path in written.iter().take(16) {
            plan.tell(
                Fate::Changed,
                path,
                [format!("it goes on writing to a copy of {path}")],
            );
        }
        Ok(())
    }

    fn add_batch(&mut self, frame: &[u8]) -> Result<()> {
        let (number, list) = wire::split::<U32>(frame)?;
        let batch = self
            .lent
            .pop_front()
            .filter(|batch| batch.number == Some(number.get()));
        let batch = batch.ok_or_else(|| unavailable("the module has filled a wrong buffer"))?;
        if let Some(written) = self.writer.add_batch(batch, list)? {
            self.lent.push_back(written);
            // The module may be done, and have closed its end.
            let _ = self.tape.write(Kind::Batch, &[], &[]);
        }
        Ok(())
    }

    fn add_contents(&mut self, number: u32, buffer: &mut Vec<u8>) -> Result<()> {
        let mut next = 0;
        loop {
            self.tape.write(
                Kind::ContentsAsk,
                Contents::new(0, number, next).as_bytes(),
                &[],
            )?;
            let (head, data) = match self.tape.read(buffer)? {
                (Kind::Contents, frame) => wire::split::<Contents>(frame)?,
                other => return outcome(other).map(drop),
            };
            if data.is_empty() {
                return Ok(());
            }
            self.writer
                .add(Part::Contents, (number, head.offset.get()), data, &[])?;
            next = head.offset.get() + data.len() as u64;
        }
    }

    fn add_files(&mut self, summary: &Summary, only_directories: bool) -> Result<()> {
        self.noting
            .note(summary, false, &mut self.writer, &mut self.detail)?;
        let notes = save_temporary(
            self.noting.view,
            &mut self.writer,
            &mut self.detail.saved,
            only_directories,
        )?;
        self.plan
            .about("temporary_files")
            .tell(Fate::Lost, "a temporary file", notes);
        Ok(())
    }

    /// Without this, the last checkpoint is the better one. But a program that is not parked is lost, so that only gets a note.
    fn sync_files(&mut self) -> Result<()> {
        let used = self.detail.paths_in_use();
        let patience = if self.order.ends() {
            SYNC_STOPPED_IN
        } else {
            SYNC_IN
        };
        if let Err(e) = self.images.write_back.sync_all(&used, patience) {
            let text = format!("a power cut could lose what it has written, because {e}");
            if !self.order.ends() {
                return Err(declined("file-unfit", text));
            }
            self.plan
                .about("shared_files")
                .tell(Fate::Changed, "what it has written", [text]);
        }
        Ok(())
    }

    /// Notes the mounts without which the program does not start. A park names those that its user has to make or fill again.
    fn note_mount_points(&mut self, summary: &Summary) -> Result<()> {
        let all = unum_api::mounts::own()?;
        let mentioned = mount_points::mentioned_on_fuse(&all, &summary.pids);
        let mut used = self.detail.paths_in_use();
        let open = summary.directories.keys();
        used.extend(mentioned.iter().chain(open).map(Vec::as_slice));
        let emptied = mount_points::emptied(&all, &used);
        self.detail.mount_points = mount_points::in_use(&all, &used);
        let returns = self.plan.intent.returns;
        for path in emptied.into_iter().filter(|_| returns) {
            let name = shown(path);
            let note = format!(
                "it loses its files in {name}, which is in memory. After a boot it waits until they are put back"
            );
            self.plan
                .about("shared_files")
                .tell(Fate::Lost, &name, [note]);
        }
        let is_used = |path: &[u8]| self.detail.mount_points.iter().any(|one| one.path == path);
        let uid = self.head.uid;
        let own = all
            .iter()
            .filter(|one| uid != 0 && is_of_user(one, uid) && is_used(&one.path));
        let notes = own.filter(|_| returns).map(|one| {
            format!(
                "after a boot it waits until its user mounts {} again",
                shown(&one.path)
            )
        });
        let notes = Vec::from_iter(notes);
        self.plan
            .about("shared_files")
            .tell(Fate::Changed, "a mount", notes);
        Ok(())
    }

    fn finish(mut self, summary: &Summary, records: &[u8]) -> Result<Head> {
        // An edge node that goes to sleep has only seconds, and the files of its programs go along.
        if !self.order.is_crossing {
            self.sync_files()?;
            self.detail.common = super::files::common::note(self.noting.view, &self.detail);
            self.note_mount_points(summary)?;
        }
        let risk = self.rehearse(summary)?;
        self.noting.view.worker.must_be_alive()?;
        let mut head = std::mem::take(&mut self.head);
        head.notes = self.plan.sentences(Fate::Kept);
        head.notes.extend(risk);
        self.writer.add_inline(Part::Records, records)?;
        self.writer
            .add_inline(Part::Detail, &self.detail.encode_to_vec())?;
        self.writer.finish(&mut head)?;
        (head.is_plain, head.ids) = (summary.is_plain, summary.ids.iter().copied().collect());
        // Another node may export a checkpoint, and does not know the setting of this one.
        head.is_plain &= head.purpose() != Purpose::Checkpoint || super::admit::users_may_trace();
        let of_root = Stat::of(head.pid)
            .into_iter()
            .flat_map(|stat| [stat.group, stat.session]);
        head.groups = summary.groups.iter().copied().chain(of_root).collect();
        head.kept = self
            .detail
            .kept
            .iter()
            .map(|kept| kept.name.clone())
            .collect();
        head.kept.sort();
        head.kept.dedup();
        if self.order.ends() {
            let mut told = Instant::now();
            self.writer.verify(&head, || {
                if told.elapsed() > PULSE {
                    told = Instant::now();
                    self.tape.write(Kind::Working, &[], &[])?;
                }
                Ok(())
            })?;
        }
        let appenders = &self.images.appenders;
        let last = self.claim.store.head(&self.claim.id);
        head.shared_logs = appenders.for_image(&head, last.as_deref(), summary, &self.detail);
        if self.order.ends() {
            mark(&self.claim.id);
        }
        let head = Head::clone(&*self.claim.publish(head)?);
        appenders.published(head.pid);
        super::wait(self.images.reserve_ids());
        if self.order.ends() {
            self.images
                .outdate(|old| old.id != head.id && summary.pids.contains(&old.pid));
        }
        Ok(head)
    }
}
