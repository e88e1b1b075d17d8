// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps what the drains and parks before a reboot have reported, so that users and administrators can read it afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use unum_api::failure::{Failure, bounded};
use unum_api::reboot::{BootFate, BootItem, LastBootReply};

use crate::base::clock::now_ms;
use crate::base::user::User;
use crate::checkpoint::files::mount_points::bare;
use crate::checkpoint::restart::MAY_HAVE_RUN;
use crate::checkpoint::{Images, lock};
use crate::placement::reports::{ToCaller, for_client};
use crate::process::proc;
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::{Head, Purpose};
use crate::transport::messages::{Drained, Progress};

/// The file in the store, and its format.
const FILE: &str = "last-reboot";
const FORMAT: u32 = 1;
/// The most items of one user with one fate, and the most of all.
const MAX_ITEMS: (usize, usize) = (256, 16_384);
/// A shutdown that comes within this time after a park is the one for which that was made.
const SHUTDOWN_IN_MS: u64 = 300_000;

/// Held while the file is changed.
static CHANGING: Mutex<()> = Mutex::new(());

#[derive(Debug, Default, Serialize, Deserialize)]
struct Report {
    format: u32,
    /// The boot at whose end it was made, and the time of that.
    boot: String,
    stopped_ms: u64,
    /// A parked program counts as resumed here.
    items: Vec<BootItem>,
    /// The lost processes that a drain has ended, and that so have not finished by themselves.
    ended: BTreeSet<u32>,
    /// The users who have seen it at a login.
    told: BTreeSet<u32>,
}

impl Report {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice::<Self>(bytes).ok();
        parsed.filter(|report| report.format == FORMAT)
    }

    /// Adds items. Those about programs replace the earlier ones about the same.
    fn add(&mut self, new: Vec<BootItem>) {
        let is_program = |item: &&BootItem| item.fate != BootFate::Warning;
        let again = BTreeSet::from_iter(new.iter().filter(is_program).flat_map(|item| item.pid));
        self.items
            .retain(|item| !is_program(&item) || item.pid.is_none_or(|pid| !again.contains(&pid)));
        self.items.extend(new);
        let (mut seen, mut counts) = (BTreeSet::new(), BTreeMap::new());
        self.items.retain(|item| {
            let count = counts.entry((item.uid, item.fate)).or_insert(0);
            *count += 1;
            *count <= MAX_ITEMS.0 && seen.insert(item.clone())
        });
        self.items.truncate(MAX_ITEMS.1);
    }
}

fn item_of(report: &Progress) -> Option<BootItem> {
    match &report.program {
        Some(program) => Some(BootItem::of_program(&for_client(Drained::clone(program)))),
        None if report.warning.is_empty() => None,
        None => Some(BootItem::of_warning(
            report.uid,
            report.ends,
            &report.warning,
        )),
    }
}

/// `failure` is that of the last attempt to resume it, and `held` says why none begins.
fn waiting(head: &Head, failure: Option<String>, held: Option<String>) -> BootItem {
    let failure = failure.filter(|_| head.trouble.is_empty());
    let text = match failure.as_deref().unwrap_or(&head.trouble) {
        "" => format!(
            "{}: {}",
            head.comm,
            held.as_deref().unwrap_or("it is being resumed")
        ),
        MAY_HAVE_RUN => format!("{}: its resume was cut off, and {MAY_HAVE_RUN}", head.comm),
        why => format!("{}: {why}; then run `ssictl resume {}`", head.comm, head.id),
    };
    BootItem {
        uid: Some(head.uid),
        pid: Some(head.pid),
        fate: BootFate::Waits,
        text,
    }
}

impl Images {
    fn report(&self) -> Report {
        let bytes = self.store.read(FILE).unwrap_or_default();
        Report::parse(&bytes).unwrap_or_default()
    }

    fn save_report(&self, report: &Report) {
        let saved = serde_json::to_vec(report).map(|bytes| self.store.write(FILE, &bytes));
        if let Ok(Err(e)) = saved {
            tracing::warn!("the report about the reboot is not saved: {e}");
        }
    }

    fn parked(&self) -> Vec<Arc<Head>> {
        let mut all = self.store.heads();
        all.retain(|head| head.purpose() == Purpose::Parked);
        all
    }

    /// Does a drain or park before a reboot. Its reports are passed on, and kept.
    pub(crate) async fn keeping_reports<F: Future<Output = Result<(), Failure>>>(
        self: &Arc<Self>,
        to: &ToCaller,
        work: impl FnOnce(ToCaller) -> F,
    ) -> Result<(), Failure> {
        let (sender, mut reports): (ToCaller, _) = mpsc::channel(1);
        let save = |items| {
            let this = Arc::clone(self);
            async { drop(blocking(move || this.note_before_reboot(items)).await) }
        };
        let pass_on = async {
            let mut items = Vec::new();
            while let Some(report) = reports.recv().await {
                items.extend(report.as_ref().ok().and_then(item_of));
                // The next daemon could not tell that this one has ended a process.
                if report.as_ref().is_ok_and(|r| r.ends.is_some()) {
                    save(items.clone()).await;
                }
                let is_transfer = report.as_ref().is_ok_and(|r| r.transfer.is_some());
                match is_transfer {
                    true => drop(to.try_send(report)),
                    false => drop(to.send(report).await),
                }
            }
            items
        };
        let (done, items) = tokio::join!(work(sender), pass_on);
        save(items).await;
        done
    }

    /// Blocks.
    fn note_before_reboot(&self, items: Vec<BootItem>) {
        let _changing = lock(&CHANGING);
        let mut report = self.report();
        if report.boot.is_empty() && items.is_empty() {
            return;
        }
        // An earlier park of this boot may have been undone.
        let parked = self.parked();
        let parked = BTreeSet::from_iter(parked.iter().flat_map(|head| head.ids.iter().copied()));
        // This shutdown may have stopped a unit that the park before it has named.
        let follows_park = self.is_shutting_down.load(SeqCst)
            && now_ms().saturating_sub(report.stopped_ms) < SHUTDOWN_IN_MS;
        report.items.retain(|item| match item.fate {
            _ if report.boot != self.boot => false,
            BootFate::Lost if follows_park => true,
            BootFate::Resumed => item.pid.is_some_and(|pid| parked.contains(&pid)),
            BootFate::Lost => item
                .pid
                .is_some_and(|pid| proc::is_alive(pid) || report.ended.contains(&pid)),
            _ => true,
        });
        let programs = report
            .items
            .iter()
            .filter(|item| item.fate != BootFate::Warning);
        let users = BTreeSet::from_iter(programs.flat_map(|item| [item.uid, None]));
        report.items.retain(|item| users.contains(&item.uid));
        let lost = items.iter().filter(|item| item.fate == BootFate::Lost);
        let ended = lost.filter_map(|item| item.pid.filter(|pid| !proc::is_alive(*pid)));
        if report.boot != self.boot {
            report.ended.clear();
        }
        report.ended.extend(ended);
        report.add(items);
        self.save_report(&Report {
            format: FORMAT,
            boot: self.boot.clone(),
            stopped_ms: now_ms(),
            told: BTreeSet::new(),
            ..report
        });
    }

    /// Adds the notes of a resume after the boot. Blocks.
    pub(in crate::checkpoint) fn note_resumed(&self, heads: &[Head]) {
        for head in heads.iter().filter(|head| !head.notes.is_empty()) {
            let _changing = lock(&CHANGING);
            let mut report = self.report();
            let warning = |note| BootItem {
                uid: Some(head.uid),
                pid: None,
                fate: BootFate::Warning,
                text: bounded(format!("{} {}: {note}", head.pid, head.comm)),
            };
            report.add(head.notes.iter().map(warning).collect());
            report.told.remove(&head.uid);
            self.save_report(&report);
        }
    }

    /// What the last reboot has done to the programs that a user may see. `only_news` is for a login: it gets his own programs that
    /// wait, and once what he has lost. Blocks.
    pub(crate) fn last_boot(&self, user: User, only_news: bool) -> LastBootReply {
        let of_mounts = bare::warnings(user, only_news);
        let _changing = lock(&CHANGING);
        let mut report = Some(self.report())
            .filter(|report| report.boot != self.boot)
            .unwrap_or_default();
        let may_see = |uid| uid == Some(user.uid) || user.is_admin && !only_news;
        let resumed = report
            .items
            .iter()
            .filter(|item| item.fate == BootFate::Resumed);
        let resumed = BTreeSet::from_iter(resumed.filter_map(|item| item.pid));
        let is_cut_off = |head: &Head| {
            head.trouble == MAY_HAVE_RUN
                && head.boot == report.boot
                && head.ids.iter().any(|pid| resumed.contains(pid))
                && !proc::is_alive(head.pid)
        };
        let mut parked = self.store.heads();
        parked.retain(|head| head.purpose() == Purpose::Parked || is_cut_off(head));
        parked.retain(|head| head.boot != self.boot && may_see(Some(head.uid)));
        let waits = |pid| {
            parked
                .iter()
                .any(|head| head.ids.binary_search(&pid).is_ok())
        };
        let is_shown = |item: &&BootItem| match item.fate {
            _ if !may_see(item.uid) => false,
            BootFate::Resumed => !only_news && !item.pid.is_some_and(waits),
            BootFate::Moved => !only_news,
            _ => !only_news || !report.told.contains(&user.uid),
        };
        let mut items = Vec::from_iter(report.items.iter().filter(is_shown).cloned());
        if only_news && !items.is_empty() {
            report.told.insert(user.uid);
            self.save_report(&report);
        }
        items.extend(
            parked
                .iter()
                .map(|head| waiting(head, self.barrier.failure(&head.id), self.barrier.held())),
        );
        items.extend(of_mounts);
        LastBootReply {
            stopped_ms: Some(report.stopped_ms).filter(|ms| *ms != 0),
            items,
            kernel: None,
            problems: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &str = include_str!("../recorded/last-reboot-1.json");

    #[test]
    fn a_report_of_format_1_is_read_and_one_user_cannot_fill_it() {
        let mut report = Report::parse(RECORDED.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&report).unwrap(), RECORDED.trim());
        let lost = |uid, pid| BootItem {
            uid: Some(uid),
            pid: Some(pid),
            fate: BootFate::Lost,
            text: String::new(),
        };
        report.add((1..20_000).map(|pid| lost(1001, pid)).collect());
        report.add(vec![lost(1000, 163_841)]);
        report.items.retain(|item| item.uid == Some(1000));
        let fates = report.items.iter().map(|item| item.fate);
        assert!(fates.eq([BootFate::Warning, BootFate::Lost]));
    }
}
