// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a reboot of this machine costs, by user.

use std::collections::BTreeMap;
use std::path::Path;

use clap::ValueEnum;
use unum_api::admin::{DrainParameters, DrainReply};
use unum_api::check::Kernel;
use unum_api::reboot::{BootFate, BootItem};

use crate::fail::{Fail, printable};
use crate::progress;

/// Has the last [`unum_api::Transfer`] of the unit that saves the programs.
pub(super) const PROGRESS: &str = "/run/unum-reboot.progress";

/// The harm that an administrator accepts. The second includes the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Accept {
    Warnings,
    Losses,
}

/// The reports of a drain, or of its dry run.
#[derive(Debug, Default)]
pub(super) struct Harm {
    pub(super) items: Vec<BootItem>,
    /// What is no harm, but good to know.
    notes: Vec<String>,
}

impl Harm {
    /// Moves or parks all programs of this machine until its boot, or only asks what that would do. With `may_end`, a job that
    /// can go nowhere is ended, so that the rest of its tmux is kept.
    pub(super) fn drain(&mut self, socket: &Path, is_dry: bool, may_end: bool) -> Result<(), Fail> {
        let parameters = DrainParameters {
            dry_run: Some(is_dry),
            park: Some(true),
            until_boot: Some(true),
            end_unmovable: Some(may_end),
            spare: Some(std::process::id()),
            asker: is_dry.then(std::process::id),
            progress: Some(!is_dry),
            ..DrainParameters::default()
        };
        let each = |reply: DrainReply| {
            if let Some(Ok(text)) = reply.transfer.as_ref().map(serde_json::to_vec) {
                let _ = std::fs::write(PROGRESS, text);
            }
            self.note(reply);
        };
        progress::call(socket, "Drain", &parameters, each)
            .map(drop::<DrainReply>)
            .map_err(|e| Fail::call(socket, e))
    }

    fn note(&mut self, reply: DrainReply) {
        self.notes.extend(reply.note);
        let warning = |text: String| BootItem::of_warning(reply.uid, reply.ends, &text);
        self.items.extend(reply.warning.map(warning));
        self.items
            .extend(reply.program.as_ref().map(BootItem::of_program));
    }

    /// Without the module, no program would run after the boot.
    pub(super) fn note_kernel(&mut self, kernel: Option<&Kernel>) {
        let Some(Kernel {
            obstacle: Some(obstacle),
            remedy,
            ..
        }) = kernel
        else {
            return;
        };
        let remedy = remedy.as_deref().unwrap_or_default();
        self.items.push(BootItem {
            uid: None,
            pid: None,
            fate: BootFate::Waits,
            text: format!("all that is parked, because {obstacle}; {remedy}"),
        });
    }

    /// What has to be accepted.
    pub(super) fn level(&self) -> Option<Accept> {
        match self.items.iter().map(|item| item.fate).max()? {
            BootFate::Resumed | BootFate::Moved => None,
            BootFate::Warning => Some(Accept::Warnings),
            BootFate::Waits | BootFate::Lost => Some(Accept::Losses),
        }
    }

    pub(super) fn describe(&self) -> String {
        let harm = match self.items.is_empty() {
            true => "no user runs a program here".to_owned(),
            false => by_user(&self.items, true),
        };
        let notes = self
            .notes
            .iter()
            .map(|note| format!("\nnote: {}", printable(note)));
        harm + &String::from_iter(notes)
    }
}

/// One item, indented. `is_ahead` says whether the reboot is still to come.
pub(super) fn line(item: &BootItem, is_ahead: bool) -> String {
    let fate = match (item.fate, is_ahead) {
        (BootFate::Resumed, _) => "resumed",
        (BootFate::Moved, _) => "moved",
        (BootFate::Warning, _) => "warning",
        (BootFate::Waits, true) => "would wait",
        (BootFate::Waits, false) => "waits",
        (BootFate::Lost, true) => "would end",
        (BootFate::Lost, false) => "ended",
    };
    let pid = item.pid.map(|pid| format!("{pid} ")).unwrap_or_default();
    format!("  {fate}: {pid}{}", printable(&item.text))
}

fn programs(kept: usize, is_ahead: bool) -> String {
    let noun = if kept == 1 { "program" } else { "programs" };
    let verb = if is_ahead { "to keep" } else { "kept" };
    format!("{kept} {noun} {verb}")
}

/// For each user, the number of programs that are kept, and a line for each harm, the worst first.
pub(super) fn by_user(items: &[BootItem], is_ahead: bool) -> String {
    let mut users = BTreeMap::<_, Vec<_>>::new();
    for item in items {
        users.entry(item.uid).or_default().push(item);
    }
    let count = |is_it: fn(BootFate) -> bool| items.iter().filter(|item| is_it(item.fate)).count();
    let total = (users.len() > 1).then(|| {
        let kept = programs(count(|fate| fate <= BootFate::Moved), is_ahead);
        format!(
            "in all: {kept}, and {} not",
            count(|fate| fate >= BootFate::Waits)
        )
    });
    let mut lines = Vec::new();
    for (uid, mut items) in users {
        let count = |fate| items.iter().filter(|item| item.fate == fate).count();
        let name = |uid| match crate::names::of_user(uid) {
            Some(name) => printable(&name),
            None => format!("user {uid}"),
        };
        let moved = count(BootFate::Moved);
        let kept = programs(moved + count(BootFate::Resumed), is_ahead);
        lines.push(match uid.map(name) {
            None => "this machine:".to_owned(),
            Some(name) if moved == 0 => format!("{name}: {kept}"),
            Some(name) => format!("{name}: {kept}, {moved} by a move"),
        });
        items.retain(|item| item.fate > BootFate::Moved);
        items.sort_by_key(|item| std::cmp::Reverse(item.fate));
        lines.extend(items.into_iter().map(|item| line(item, is_ahead)));
    }
    lines.extend(total);
    lines.join("\n")
}
