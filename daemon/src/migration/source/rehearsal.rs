// SPDX-License-Identifier: MIT OR Apache-2.0

//! Goes through a move up to the point where its processes would be stopped.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{FileId, Reason};
use unum_api::failure::Failure;

use super::{Order, OutgoingMigrations, PREPARE_IN, busy};
use crate::migration::carry::Scope;
use crate::migration::plan::versions::OtherVersions;
use crate::migration::plan::{MovePlan, add_note, numa, objects};
use crate::migration::tree_user;
use crate::migration::{directories, other_users, shared_mounts};
use crate::module::failure;
use crate::process::proc::{self, Mark};
use crate::process::ties;
use crate::this_node::blocking;
use crate::transport::messages::{Answer, Directories, File, Host, Prepare, Prepared, Request};
use crate::transport::peer::Peer;

/// Wraps the request of a move into a question.
fn question(request: Prepare) -> Request {
    Request::Host(Host {
        home: request.home,
        uids: request.uids.clone(),
        series: request.series,
        owner: request.owner.clone(),
        directories: Some(Box::new(Directories {
            paths: request.dirs.clone(),
            fsuid: request.fsuid,
            fsgid: request.fsgid,
            groups: request.groups.clone(),
            session: request.session.clone(),
        })),
        rehearsal: Some(Box::new(request)),
    })
}

/// Names the files that others can still change, and of which the target gets a copy.
fn copied<'a>(ids: &[FileId], files: &'a [File], equal: &[bool]) -> BTreeSet<Cow<'a, str>> {
    let mut names = BTreeSet::new();
    for ((id, file), is_equal) in ids.iter().zip(files).zip(equal) {
        let is_named = id.major.get() & FileId::DELETED == 0 && file.path != b"/";
        if !is_equal && is_named {
            names.insert(String::from_utf8_lossy(&file.path));
        }
    }
    names
}

fn note_on_copies(ids: &[FileId], files: &[File], equal: &[bool]) -> String {
    let mut names = copied(ids, files, equal);
    let Some(first) = names.pop_first() else {
        return String::new();
    };
    let more = match names.len() {
        0 => String::new(),
        count => format!(" and of {count} more"),
    };
    format!("it gets a copy of {first}{more}, which will not show later writes")
}

/// Checks that a job finds its mapped files and its shared file systems at the target.
pub(super) fn must_be_same(
    to: NodeId,
    ids: &[FileId],
    files: &[File],
    answer: &Prepared,
) -> Result<(), Failure> {
    let what = match copied(ids, files, &answer.equal).pop_first() {
        Some(path) => path,
        None if answer.mounted.contains(&false) => "shared file systems".into(),
        None => return Ok(()),
    };
    Err(Failure::refused(
        Reason::TargetRefused,
        format!("{to} does not have the same {what}"),
    ))
}

/// The terminals that these processes have opened by their own names, for reading and writing. `/dev/tty` can follow only these. Blocks.
fn open_terminals(pids: &[u32]) -> BTreeSet<Vec<u8>> {
    let all = pids.iter().flat_map(|pid| ties::open_here(*pid));
    all.filter(|f| f.name.starts_with(b"/dev/pts/") && f.flags & libc::O_ACCMODE == libc::O_RDWR)
        .map(|f| f.name)
        .collect()
}

/// The CPUs that are online. `/proc/stat` has a line for each, after one with their sum.
fn own_cpus() -> u32 {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let lines = stat.lines().skip(1).filter(|line| line.starts_with("cpu"));
    u32::try_from(lines.count()).unwrap_or(u32::MAX)
}

/// Adds to a note that the target has another number of CPUs. Programs choose the number of their threads by it.
fn with_cpus(note: String, here: u32, there: Option<u32>) -> String {
    let other = there.filter(|there| *there != here);
    and(
        note,
        other.map(|there| format!("the number of CPUs changes from {here} to {there}")),
    )
}

fn and(mut note: String, more: impl IntoIterator<Item = String>) -> String {
    for more in more {
        add_note(&mut note, &more);
    }
    note
}

impl OutgoingMigrations {
    /// Finds out what [`Self::migrate`] would do. Losses are listed only for a move for good.
    ///
    /// # Errors
    /// The reason why the process would not move.
    pub async fn rehearse(
        &self,
        order: Order,
        seen: Mark,
        target: &Peer,
    ) -> Result<MovePlan, Failure> {
        // It reads as many files as a move, so it has the same limits.
        let departure = self.under_way.begin(order.limited)?;
        let _turn = self.under_way.turn(order.limited).await;
        let (ids, files, mut around) = self.survey(order).await?;
        around.survey.needs.cgroups = order.movable_cgroups().await?;
        around.pack(order, departure.token, target, true).await?;
        // In the move, the target has these before it compares files.
        let carried = around.carried();
        let (ids, files): (Vec<FileId>, Vec<File>) = ids
            .into_iter()
            .zip(files)
            .filter(|(id, file)| {
                id.major.get() & FileId::DELETED != 0
                    || !carried.open.contains(&proc::path(&file.path))
            })
            .unzip();
        let mut request =
            Self::request(order, departure.token, files, &around, &seen, false).await?;
        if !target.knows_openers() {
            tree_user::guard_older_module(&mut request);
        }
        // A move leaves these to the module, because they may be closed until the processes stand still.
        let (members, listeners) = (
            order.processes().await,
            around.survey.needs.listeners.clone(),
        );
        let request = self.file_hashes.job(move |_| {
            directories::add_open(
                &mut request.dirs,
                &other_users::without(&members),
                &listeners,
            );
            if let Some(needs) = &mut request.needs {
                needs.objects = Some(objects::of(&members));
            }
            request
        });
        let mut request = request.await.ok_or_else(busy)?;
        around.omit_carried(&mut request.dirs);
        let answer = match target
            .ask_once(question(request.clone()), PREPARE_IN)
            .await?
        {
            Answer::Prepared(answer) => answer,
            _ => return Err(Failure::unreachable(target.node)),
        };
        let fit = around.judge(target, &answer)?;
        let devices = shared_mounts::with_imports(
            shared_mounts::common(&around.mounts, &answer.mounted),
            order.pid,
        );
        let (pids, manner) = (order.processes().await, order.manner());
        let forecast = self
            .module
            .forecast(
                &pids,
                (&order.companions, order.companions.omitted()),
                order.to,
                &devices,
                &manner,
            )
            .await;
        let forecast = forecast.map_err(|e| failure(order.pid, e))?;
        let note = note_on_copies(&ids, &request.files, &answer.equal);
        let versions = OtherVersions::among(&request.files, &answer.equal);
        let note = versions.add_to(note);
        let cpus = target.load().map(|load| load.0.processors);
        let note = with_cpus(note, own_cpus(), cpus);
        let note = and(note, around.survey.notes(order.to, &fit));
        let note = and(note, order.files.and_then(Scope::note));
        let (members, nodes) = (pids.clone(), fit.numa_nodes.clone());
        let judged = self
            .file_hashes
            .job(move |_| numa::judge(&members, order.to, &nodes));
        judged.await.ok_or_else(busy)??;
        let (members, staying) = (pids.clone(), forecast.staying.clone());
        let mut ports = std::mem::take(&mut around.ports);
        ports.place(&fit);
        let foreseen = self.file_hashes.job(move |_| {
            let shared = ports.foresee(&members, staying.as_ref(), order.to);
            shared.map(|shared| (ports, shared))
        });
        let (ports, shared_ports) = foreseen.await.ok_or_else(busy)??;
        let note = and(note, ports.note(order.to, false));
        let shm_bytes = around
            .survey
            .shm_bytes(order.to, &fit, &forecast.segments)?;
        let mut losses = around.survey.losses(&fit);
        losses.extend(ports.losses());
        let may_be_improved =
            carried.may_be_improved || !losses.is_empty() || answer.mounted.contains(&false);
        let mut of_programs = BTreeMap::new();
        losses.extend(shared_ports);
        if order.for_good {
            let named = self.file_hashes.job(move |_| {
                order
                    .companions
                    .likely_to_stay(order.pid, &devices, forecast.staying.as_ref())
            });
            of_programs = named.await.ok_or_else(busy)?;
            losses.extend(of_programs.values().flatten().cloned());
            let relayable = blocking(move || open_terminals(&pids)).await?;
            for kept in of_programs
                .keys()
                .filter_map(|root| proc::terminal_led_by(*root))
            {
                if relayable.contains(kept.as_bytes()) {
                    losses.remove("/dev/tty");
                }
                losses.remove(&kept);
            }
            losses.extend(
                forecast
                    .is_cut
                    .then(|| "more open files than were examined".to_owned()),
            );
        }
        losses.extend(carried.losses.iter().cloned());
        Ok(MovePlan {
            carried: order.files.map(|_| carried),
            to: order.to,
            fit,
            segments: forecast.segments,
            shm_bytes,
            versions,
            ports: ports.names(),
            losses,
            may_be_improved,
            of_programs,
            note,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_number_of_cpus_is_noted() {
        let notes = [None, Some(8), Some(64)].map(|there| with_cpus("a".to_owned(), 8, there));
        assert_eq!(
            notes,
            ["a", "a", "a; the number of CPUs changes from 8 to 64"]
        );
    }
}
