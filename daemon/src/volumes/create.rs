// SPDX-License-Identifier: MIT OR Apache-2.0

//! New volumes. No machine is changed before all have agreed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use unum_api::failure::Failure;
use unum_api::failure::bad;
use unum_api::volume::{AddVolumeParameters, CreateVolumeParameters, Volume};
use unum_state::State;
use unum_volume::{
    Answer, FORMAT, MAX_VOLUMES, Phase, Question, Record, Replica, Source, View, overlap,
};

use super::{Known, Named, Result, number, random, removals, unfit};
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
        if let Some(other) = hosts.insert(&answer.host, node) {
            return Err(unfit(format!(
                "n{other} and n{node} have the same host name, so NFS would take them for one"
            )));
        }
    }
    for copy in &mut record.copies {
        let answer = answers
            .get(&copy.node)
            .ok_or_else(|| unfit(format!("n{} is down", copy.node)))?;
        copy.key.clone_from(&answer.key);
        holders.push(answer);
    }
    record.phase = Phase::Ready;
    if let [first, second] = holders[..] {
        let (room, needed) = (
            first.room.min(second.room),
            first.used.saturating_add(first.used / 10 + SPARE_BYTES),
        );
        // Two devices are used whole.
        if record.bytes == 0
            || holders.iter().all(|one| one.usual == one.room) && record.bytes <= room
        {
            record.bytes = first.usual.min(second.usual).max(needed);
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
        let mut volume = self.begin(record, &p.mount, p.cache).await?;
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
        )
        .await
    }

    async fn begin(self, record: Record, mount: &str, cache: Option<bool>) -> Result<Volume> {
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
            format: FORMAT,
            id: random()?,
            name: self.name.into(),
            mount: tidy(mount),
            cache: cache == Some(true),
            slot,
            ..record
        };
        record.fault().map_or(Ok(()), |fault| Err(bad(fault)))?;
        must_not_clash(&state, &record)?;
        if !Path::new(super::AGENT).exists() || !Path::new("/run/systemd/system").exists() {
            return Err(unfit(
                "volumes need systemd, and /usr/libexec/ssi-volume of the package unum",
            ));
        }
        self.write(0, &record).await?;
        let agree = async {
            let answers = self.ask(Question::Create).await?;
            must_not_clash(&*membership.read().await?, &record)?;
            self.amend(|known| {
                match (known.record.id, known.record.phase) == (record.id, Phase::Checking) {
                    true => complete(&mut known.record, &answers),
                    false => Err(unfit("it was removed meanwhile")),
                }
            })
            .await
        };
        if let Err(refusal) = agree.await {
            if self
                .read()
                .await
                .is_ok_and(|now| (now.record.id, now.record.phase) == (record.id, Phase::Checking))
            {
                self.forget().await?;
            }
            return Err(refusal);
        }
        let made = self
            .wait(|known| {
                known
                    .problems()
                    .into_iter()
                    .next()
                    .map(|problem| problem.text)
            })
            .await;
        made.map(|known| known.shown()).map_err(|f| {
            Failure::Unavailable(format!(
                "{f}; the nodes go on trying until `ssictl volume rm {}`",
                self.name
            ))
        })
    }
}
