// SPDX-License-Identifier: MIT OR Apache-2.0

//! New volumes. The nodes keep their own files until all have mounted the volume once, and it has its files.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use unum_api::failure::Failure;
use unum_api::failure::bad;
use unum_api::parts::Part;
use unum_api::volume::{AddVolumeParameters, CreateVolumeParameters, Volume};
use unum_state::State;
use unum_volume::{
    Answer, FIRST_FORMAT, FORMAT, MAX_VOLUMES, Phase, Question, Record, Replica, Source, Task,
    View, overlap,
};

use super::{Known, Named, Result, ids, notes, number, random, removals, unfit};
use crate::migration::target::IncomingMigrations;
use crate::this_node::blocking;

/// What DRBD and ext4 need for themselves, beside a tenth of the data.
const SPARE_BYTES: u64 = 32 << 20;

fn tidy(path: &str) -> String {
    Path::new(path)
        .components()
        .collect::<std::path::PathBuf>()
        .to_string_lossy()
        .into_owned()
}

/// Whether a copy of `inner` would be covered, renamed or deleted with `outer`.
fn lies_in(inner: &Record, outer: &Record) -> bool {
    let mut devices = inner.copies.iter().map(|copy| Path::new(&copy.device));
    devices.any(|path| path.starts_with(&outer.mount) || path.starts_with(&outer.from))
}

pub(super) fn must_not_clash(state: &State, new: &Record) -> Result<()> {
    for Known { record: old, .. } in Known::all(state).filter(|known| known.record.id != new.id) {
        let overlaps = [&old.mount, &old.from]
            .iter()
            .any(|path| overlap(path, &new.mount) || overlap(path, &new.from));
        if lies_in(&old, new) || lies_in(new, &old) {
            return Err(unfit(format!(
                "one of the volumes {} and {} would have a copy inside the other",
                old.name, new.name
            )));
        }
        if overlaps || old.name == new.name || old.slot == new.slot || old.what() == new.what() {
            return Err(Failure::declined(
                "volume-exists",
                format!(
                    "volume {} at {} has this name, place or address",
                    old.name, old.mount
                ),
            ));
        }
    }
    Ok(())
}

/// Fills in what only the nodes know.
fn complete(record: &mut Record, answers: &BTreeMap<u32, Answer>) -> Result<()> {
    let (mut hosts, mut holders) = (BTreeMap::new(), Vec::new());
    for (node, answer) in answers {
        record.options.extend(
            answer
                .options
                .iter()
                .filter(|_| record.source.is_none())
                .cloned(),
        );
        // Agents of this release give NFS a name of their own, but not to the file server of a site.
        if let Some(other) = hosts.insert(&answer.host, node)
            && (record.format == FIRST_FORMAT || record.source.is_some())
        {
            return Err(unfit(format!(
                "n{other} and n{node} have the same host name, so NFS would take them for one"
            )));
        }
    }
    let first = answers.get(&record.server).cloned().unwrap_or_default();
    let needed = first.used.saturating_add(first.used / 10 + SPARE_BYTES);
    let on_partition = record.on_partition();
    record.owners = first.owners;
    for copy in &mut record.copies {
        let answer = answers
            .get(&copy.node)
            .ok_or_else(|| unfit(format!("n{} is down", copy.node)))?;
        copy.key.clone_from(&answer.key);
        let mut sizes = (answer.room, answer.usual);
        if let Some(partition) = answer.partition.filter(|_| record.format != FIRST_FORMAT)
            && partition.0 >= needed.max(record.bytes).min(answer.room)
        {
            (copy.device, sizes) = (on_partition.clone(), partition);
        }
        holders.push(sizes);
    }
    record.phase = match record.format {
        FIRST_FORMAT => Phase::Ready,
        _ => Phase::Trying,
    };
    if let [first, second] = holders[..] {
        let room = first.0.min(second.0);
        // Two devices are used whole.
        if record.bytes == 0 || holders.iter().all(|one| one.0 == one.1) && record.bytes <= room {
            record.bytes = first.1.min(second.1).max(needed);
        }
        if !(needed..=room).contains(&record.bytes) {
            return Err(unfit(format!(
                "a copy needs at least {} MiB, and there is room for {} MiB",
                needed.div_ceil(1 << 20),
                room >> 20
            )));
        }
        (record.phase, record.bytes) = (Phase::Making, record.bytes & !0xfff);
    }
    Ok(())
}

/// What an administrator reads before a volume is made.
fn plan(record: &Record, answers: &BTreeMap<u32, Answer>) -> Vec<String> {
    let nodes = Vec::from_iter(answers.keys().map(|node| format!("n{node}"))).join(", ");
    let options = String::from_iter(record.options.iter().map(|option| format!(", {option}")));
    let mut lines = vec![format!(
        "{nodes}: it is mounted on {}{options}",
        record.mount
    )];
    for copy in record.copies.iter().filter(|_| record.copies.len() == 2) {
        let (mib, place) = (record.bytes >> 20, record.place_of(copy));
        lines.push(format!(
            "n{}: a copy of {mib} MiB goes to {place}",
            copy.node
        ));
    }
    lines.extend(notes(answers));
    if record.source.is_none() {
        let rights = match record.is_for_claims() {
            true => "root of each node is root",
            false => "root is nobody, the server's groups decide",
        };
        lines.push(format!(
            "in {}, {rights}, and inotify, sockets and named pipes work only within a node",
            record.mount
        ));
    }
    lines
}

impl Named<'_> {
    /// The copy at `NODE` or `NODE:DEVICE`; without that, on a node that has none.
    pub(super) fn place(
        self,
        text: Option<&str>,
        device: Option<&str>,
        others: &[Replica],
    ) -> Result<Replica> {
        let (name, device) = text
            .and_then(|text| text.split_once(':'))
            .map_or((text, device), |(name, path)| (Some(name), Some(path)));
        let state = self.node.membership()?.state();
        let is_near = |node: &_| state.main_site().any(|one| one.0 == node);
        let up = self
            .node
            .peers()
            .into_iter()
            .map(|peer| peer.node)
            .filter(|node| self.node.is_up(*node));
        let free = [self.node.own()]
            .into_iter()
            .chain(up)
            .filter(is_near)
            .find(|node| others.iter().all(|copy| copy.node != number(*node)));
        let node = name.map_or(
            free.ok_or_else(|| unfit("no other node is up: name one with --on")),
            |name| self.node.find(name),
        )?;
        if !is_near(&node) {
            return Err(unfit(
                "only the servers of the main site have copies of volumes",
            ));
        }
        Ok(Replica {
            node: number(node),
            device: device.map(tidy).unwrap_or_default(),
            key: String::new(),
        })
    }

    pub(crate) async fn create(
        self,
        p: &CreateVolumeParameters,
        programs: &IncomingMigrations,
    ) -> Result<Volume> {
        let (on, mut copies) = (p.on.as_deref().unwrap_or_default(), Vec::new());
        let count = p.copies.map_or(on.len().max(1), usize::from);
        if !(on.len().max(1)..=2).contains(&count) {
            return Err(bad("a volume has one copy or two, and one place for each"));
        }
        for k in 0..count {
            copies.push(self.place(on.get(k).map(String::as_str), p.device.as_deref(), &copies)?);
        }
        if count == 1 && (p.bytes.is_some() || !copies[0].device.is_empty()) {
            return Err(bad(
                "a single copy is a directory, which --from names: devices and sizes are for --copies 2",
            ));
        }
        // Clouds use link-local addresses below these, and the tunnels have 169.254.199.
        let [a, b, ..] = random()?.to_le_bytes();
        let address = p
            .address
            .as_ref()
            .map_or(
                Ok(Ipv4Addr::new(169, 254, 200 + a % 50, 1 + b % 254)),
                |text| text.parse(),
            )
            .map_err(|_| bad("that is no IPv4 address"))?;
        if programs.allows_address(address).is_ok() {
            return Err(bad(format!(
                "any user could take {address}, because it is among the addresses in ssid.toml"
            )));
        }
        let (from, bytes) = (
            tidy(p.from.as_ref().unwrap_or(&p.mount)),
            p.bytes.map_or(0, |bytes| bytes.max(1)),
        );
        let record = Record {
            address: Some(address),
            from,
            bytes,
            server: copies[0].node,
            copies,
            ..Record::default()
        };
        let mut volume = self.begin(record, &p.mount, p.cache, p.dry_run).await?;
        if count == 2 && self.node.peers().len() < 2 {
            volume.notes.push("with two nodes, the other copy cannot always go on by itself after a crash: add a third".into());
        }
        Ok(volume)
    }

    pub(crate) async fn add(self, p: &AddVolumeParameters) -> Result<Volume> {
        let source = Source {
            what: p.source.clone(),
            fs_type: p.fs_type.clone().unwrap_or("nfs".into()),
            options: p.options.clone().unwrap_or("defaults".into()),
        };
        self.begin(
            Record {
                source: Some(source),
                from: tidy(&p.mount),
                ..Record::default()
            },
            &p.mount,
            p.cache,
            p.dry_run,
        )
        .await
    }

    async fn begin(
        self,
        record: Record,
        mount: &str,
        cache: Option<bool>,
        dry_run: Option<bool>,
    ) -> Result<Volume> {
        let membership = self.node.membership()?;
        let state = membership.read().await?;
        // A new volume could get the devices, the address or the mount point of one that lacks its record.
        for view in blocking(|| Vec::from_iter(View::all())).await? {
            if removals::lacks_record(&state, &view) && !removals::is_removed(&state, &view.record)
            {
                return Err(unfit(removals::advice(&view.record.name)));
            }
        }
        let slot = (0..MAX_VOLUMES)
            .find(|slot| Known::all(&state).all(|known| known.record.slot != *slot));
        let slot =
            slot.ok_or_else(|| unfit(format!("a cluster has at most {MAX_VOLUMES} volumes")))?;
        let record = Record {
            format: self.must_be_upgraded().map_or(FIRST_FORMAT, |()| FORMAT),
            id: random()?,
            name: self.name.into(),
            mount: tidy(mount),
            cache: cache == Some(true),
            slot,
            ..record
        };
        record.fault().map_or(Ok(()), |fault| Err(bad(fault)))?;
        must_not_clash(&state, &record)?;
        Part::Volumes.require()?;
        if !Path::new("/run/systemd/system").exists() {
            return Err(unfit("volumes need systemd"));
        }
        self.write(0, &record).await?;
        let made = self.make(&record, dry_run == Some(true)).await;
        let now = self
            .read()
            .await
            .ok()
            .filter(|now| now.record.id == record.id);
        match now.map(|now| (now.record.phase, now.record.format)) {
            Some((Phase::Checking, _)) => self.forget().await.and(made),
            Some((Phase::Making | Phase::Trying, FORMAT)) => self.alone().undo().await.and(made),
            Some((Phase::Making | Phase::Ready, _)) => made.map_err(|f| {
                let name = self.name;
                Failure::Unavailable(format!(
                    "{f}; the nodes go on trying: see `ssictl volume ls`, or `rm {name}`"
                ))
            }),
            _ => made,
        }
    }

    /// Changes the record of a volume that is being made, unless somebody has removed it.
    async fn advance(self, id: u64, from: Phase, change: impl Fn(&mut Record)) -> Result<()> {
        self.must_be_wanted()?;
        self.amend(|known| {
            if (known.record.id, known.record.phase) != (id, from) {
                return Err(unfit("it was removed meanwhile"));
            }
            change(&mut known.record);
            Ok(())
        })
        .await
    }

    async fn make(self, asked: &Record, dry_run: bool) -> Result<Volume> {
        let answers = self.ask(Question::Create).await?;
        let (mut known, mut record) = (self.read().await?, asked.clone());
        must_not_clash(&*self.node.membership()?.read().await?, asked)?;
        complete(&mut record, &answers)?;
        if record.source.is_none() {
            known.reports.retain(|node, _| answers.contains_key(node));
            ids::must_agree(self.node, &known, &record.owners).await?;
        }
        let planned = Volume {
            notes: plan(&record, &answers),
            problems: Vec::new(),
            ..known.shown()
        };
        if dry_run {
            return Ok(planned);
        }
        if let Some(audience) = self.audience {
            audience.tell(|news| news.volume = planned);
        }
        self.advance(record.id, Phase::Checking, |now| now.clone_from(&record))
            .await?;
        let mut said = Vec::new();
        if record.format != FIRST_FORMAT {
            let used = answers.get(&record.server).map_or(0, |answer| answer.used);
            said = self.try_out(&record, used).await?;
            self.advance(record.id, Phase::Trying, |now| now.phase = Phase::Ready)
                .await?;
        }
        let lack = |known: &Known| Some(known.problems().into_iter().next()?.text);
        self.alone().wait(lack).await?;
        self.shown(said).await
    }

    /// Has all nodes try the volume, and the first one copy its files. Returns what that says of them.
    async fn try_out(self, record: &Record, bytes: u64) -> Result<Vec<String>> {
        let known = self
            .wait(|known| {
                let is_served = known.record.source.is_some() || known.server().is_some();
                let problem = known.problems().into_iter().next().filter(|_| !is_served);
                let waits = problem.map(|problem| problem.text);
                waits.or_else(|| known.straggler(|said| said.done == Phase::Trying))
            })
            .await?;
        let nodes = Vec::from_iter(known.reports.into_keys());
        self.order(nodes.clone(), Task::Try).await?;
        if record.copies.len() < 2 {
            return Ok(Vec::new());
        }
        let copied = self.order([record.server], Task::CopyIn(bytes)).await?;
        // That may have taken hours. A node that is down by now gets the volume when it is back.
        let nodes = Vec::from_iter(self.read().await?.reports.into_keys());
        self.order(nodes, Task::Try).await?;
        Ok(notes(&copied))
    }

    /// Removes a volume that no node has mounted yet. Two copies have nothing but what was copied there.
    pub(super) async fn undo(self) -> Result<Known> {
        let known = self.read().await?;
        let last = match known.record.copies.len() {
            2 => Phase::Deleting,
            _ => Phase::Removing,
        };
        self.amend(|known| {
            known.record.question = None;
            Ok(())
        })
        .await?;
        // A node that is late follows by itself.
        let known = self.enter(last).await.unwrap_or(known);
        removals::add(self.node.membership()?, known.record.id).await?;
        self.forget().await.map(|()| known)
    }
}
