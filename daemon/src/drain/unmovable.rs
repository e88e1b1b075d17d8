// SPDX-License-Identifier: MIT OR Apache-2.0

//! Processes that can go to no node or disk, and hold back the program that has started them, such as a job on a GPU in a tmux.

use std::collections::BTreeSet;

use ssi::proto::uapi::Reason;
use unum_api::failure::{Cause, Failure, Refusal};

use super::moves_of_drain::Moves;
use super::{Drainer, Plan};
use crate::checkpoint::Images;
use crate::migration::companions::{Companions, MAX_OMITTED};
use crate::migration::intent::Intent;
use crate::placement::About;
use crate::placement::reports::{ToCaller, ending, send_all, stays, warns_user};
use crate::process::job::watchers;
use crate::process::programs::Program;
use crate::process::{job, mounts, proc};
use crate::this_node::blocking;
use crate::transport::messages::{Drained, Progress};

/// Such processes of one program that are named or ended. It may start them again and again.
const MAX_FOUND: usize = MAX_OMITTED;

const GPUS: [&str; 4] = ["/dev/nvidia", "/dev/dri/", "/dev/kfd", "/dev/accel/"];
const PODMAN: [&str; 6] = [
    "podman",
    "conmon",
    "catatonit",
    "pasta",
    "slirp4netns",
    "fuse-overlayfs",
];
const JOURNALS: [&str; 2] = ["/var/log/journal/", "/run/log/journal/"];
const APPTAINER: [&str; 2] = ["starter", "squashfuse"];

/// A process that cannot move, and the refusal of its program.
struct Unmovable {
    pid: u32,
    comm: String,
    refusal: Refusal,
    /// The first of the processes that are ended with it. Before a reboot, that is the first of its [job].
    top: u32,
}

/// What was found in a program.
struct Examined {
    program: Program,
    all: Vec<Unmovable>,
    /// If these are to be ended: the report about the rest, or why that would stay, too.
    target: Option<Result<Drained, Failure>>,
}

impl Examined {
    /// Those that end whatever becomes of others. A tracer may end first, and set its tracee free.
    fn doomed(&self) -> impl Iterator<Item = &Unmovable> {
        let is_doomed = |one: &&Unmovable| one.refusal.reason != Reason::Traced;
        self.all.iter().filter(is_doomed)
    }
}

/// The jobs that would take the end of an unmovable job of their user for its completion. Blocks.
fn watchers_in(examined: &[Examined]) -> Vec<Unmovable> {
    let mut found = Vec::new();
    for uid in BTreeSet::from_iter(examined.iter().map(|one| one.program.uid)) {
        let own = examined.iter().filter(|one| one.program.uid == uid);
        let roots = Vec::from_iter(own.clone().map(|one| one.program.pid));
        let doomed = Vec::from_iter(own.flat_map(Examined::doomed));
        let jobs = Vec::from_iter(doomed.iter().map(|one| (one.pid, one.top)));
        for watcher in watchers::find(&jobs, &roots) {
            let mut refusal = doomed[watcher.job].refusal.clone();
            refusal.text = format!("it waits for process {}, which cannot be kept", watcher.of);
            found.push(Unmovable {
                pid: watcher.pid,
                comm: proc::comm(watcher.pid),
                refusal,
                top: watcher.first,
            });
        }
    }
    found
}

/// The process to which the refusal of `root` is due, if neither time, another target nor a convoy would help.
fn culprit(root: u32, refusal: &Refusal) -> Option<u32> {
    let lasts = match refusal.reason {
        // A park takes such a program.
        _ if refusal.cause == Cause::Limits => false,
        Reason::FileKind => refusal.cause == Cause::Device,
        Reason::SharedMapping => JOURNALS.iter().any(|top| refusal.object().starts_with(top)),
        Reason::SpecialMapping
        | Reason::Namespace
        | Reason::Seccomp
        | Reason::Confined
        | Reason::Compat
        | Reason::Scheduling
        | Reason::Traced => true,
        _ => false,
    };
    lasts.then_some(refusal.member.unwrap_or(root))
}

/// Whether a process maps a file on FUSE. Blocks.
fn maps_fuse(pid: u32) -> bool {
    let mapped = proc::mapped_with_deleted(pid).unwrap_or_default();
    mounts::of(pid).iter().any(|mount| {
        let device = (mount.device.major, mount.device.minor);
        mount.fs_type.starts_with("fuse")
            && mapped.iter().any(|m| (m.id.major, m.id.minor) == device)
    })
}

impl Unmovable {
    /// What its user can do. Blocks.
    fn advice(&self) -> &'static str {
        let names = |all: &[&str]| all.iter().any(|one| self.refusal.text.contains(one));
        let is_one_of = |all: &[&str]| all.iter().any(|one| self.comm.starts_with(one));
        if names(&GPUS) {
            "uses a GPU: let it finish or save a checkpoint before the reboot"
        } else if names(&JOURNALS) {
            "reads the journal of this machine: quit it before the reboot"
        } else if is_one_of(&PODMAN) {
            "belongs to podman: stop the containers, run `podman system migrate`, and start them after the reboot"
        } else if is_one_of(&APPTAINER) || names(&["/dev/fuse"]) || maps_fuse(self.pid) {
            "uses FUSE or an image: end it and unmount that, or unpack the image into /home and run it from there"
        } else {
            "cannot move: let it finish, or end it before the reboot"
        }
    }

    /// The warning that it is ended together with its descendants. Blocks.
    fn loss(&self, verb: &str) -> Progress {
        ending(self.top, verb, &self.refusal)
    }
}

/// Where a drain takes programs.
#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    Nodes(&'a Drainer, &'a Moves),
    Disk {
        images: &'a Images,
        /// The first processes of all programs that are to be parked.
        roots: &'a [u32],
    },
}

impl Destination<'_> {
    /// Checks whether a program would have something that cannot go there, if these members had ended.
    async fn judge(self, root: u32, ended: &[Unmovable]) -> Result<(), Failure> {
        match self {
            Self::Nodes(drainer, moves) => drainer
                .placement
                .why(without(moves, root, ended), None)
                .await
                .map(drop),
            Self::Disk { images, .. } => images.can_store(root, &pids(ended)).await,
        }
    }

    /// Finds room for what is left of a program when these members have ended. Returns the report of a dry run.
    async fn find_room(self, program: &Program, ended: &[Unmovable]) -> Result<Drained, Failure> {
        match self {
            Self::Nodes(drainer, moves) => {
                let node = drainer
                    .promise_target(moves, program, without(moves, program.pid, ended))
                    .await?;
                Ok(Drained {
                    to: node.get().into(),
                    ..stays(program.clone(), "")
                })
            }
            Self::Disk { images, roots } => images.foresee_park(program, &pids(ended), roots).await,
        }
    }

    /// Whether it still takes programs.
    fn is_open(self) -> bool {
        match self {
            Self::Nodes(drainer, moves) => drainer.may_begin(moves).is_ok(),
            Self::Disk { .. } => true,
        }
    }

    /// Names unmovable processes in a dry run, and otherwise ends them if the plan says so. Returns the programs that have yet to be reported.
    pub(super) async fn settle_unmovable(
        self,
        plan: &Plan,
        programs: Vec<Program>,
        to: &ToCaller,
    ) -> Vec<Program> {
        let ends = plan.end_unmovable && !plan.strict;
        if !ends && !plan.dry_run {
            return programs;
        }
        let mut examined = Vec::new();
        for program in programs {
            let all = self.all_unmovable(program.pid, plan).await;
            let mut target = None;
            if ends && all.first().is_some_and(|one| one.top != program.pid) {
                target = Some(self.find_room(&program, &all).await);
            }
            examined.push(Examined {
                program,
                all,
                target,
            });
        }
        if ends && plan.until_boot && self.is_open() {
            examined = end_together(examined, plan.dry_run, to).await;
        }
        let mut rest = Vec::new();
        for Examined {
            program,
            all,
            target,
        } in examined
        {
            let reports = match target.transpose() {
                Err(Failure::NoProcess(_)) => Vec::new(),
                Err(f) => {
                    let why = format!("nothing is ended, because the rest would stay, too: {f}");
                    vec![stays(program.clone(), &why).into()]
                }
                Ok(target) if plan.dry_run => {
                    let program = program.clone();
                    blocking(move || foretell(program, &all, target))
                        .await
                        .unwrap_or_default()
                }
                Ok(Some(_)) => {
                    self.end_unmovable(program.pid, plan, to).await;
                    Vec::new()
                }
                Ok(None) => Vec::new(),
            };
            rest.extend(reports.is_empty().then_some(program));
            send_all(to, reports).await;
        }
        rest
    }

    async fn end_unmovable(self, root: u32, plan: &Plan, to: &ToCaller) {
        for _ in 0..MAX_FOUND {
            let found = self.first_unmovable(root, plan, &[]).await;
            let Some(one) = found.filter(|one| one.top != root && self.is_open()) else {
                return;
            };
            let (family, report) = (proc::family(one.top), one.loss("has ended"));
            tracing::warn!("{}", report.warning.escape_debug());
            if plan.until_boot {
                job::end_waiters(one.pid, one.top);
            }
            let is_gone = job::end(&family).await;
            send_all(to, [report]).await;
            if !is_gone {
                return;
            }
        }
    }

    async fn first_unmovable(
        self,
        root: u32,
        plan: &Plan,
        known: &[Unmovable],
    ) -> Option<Unmovable> {
        let Err(Failure::Refused(refusal)) = self.judge(root, known).await else {
            return None;
        };
        let pid = culprit(root, &refusal).filter(|pid| proc::ancestors(*pid).contains(&root))?;
        Some(Unmovable {
            pid,
            comm: proc::comm(pid),
            refusal,
            top: if plan.until_boot {
                job::first_of(pid, root)
            } else {
                pid
            },
        })
    }

    /// A refusal names only one process, so this asks again without that. None of the result descends from another.
    async fn all_unmovable(self, root: u32, plan: &Plan) -> Vec<Unmovable> {
        let mut found = Vec::<Unmovable>::new();
        for _ in 0..MAX_FOUND {
            let next = self.first_unmovable(root, plan, &found).await;
            let Some(one) = next else {
                break;
            };
            if one.top == root {
                return vec![one];
            }
            found.retain(|old| !proc::ancestors(old.top).contains(&one.top));
            found.push(one);
        }
        found
    }
}

/// Before a reboot, ends the unmovable jobs together with their watchers. A dry run only names the watchers. Returns the programs of
/// which something is left.
async fn end_together(examined: Vec<Examined>, is_dry: bool, to: &ToCaller) -> Vec<Examined> {
    let find = move || (watchers_in(&examined), examined);
    let (watchers, mut examined) = blocking(find).await.unwrap_or_default();
    let has_rest = |one: &&Examined| !is_dry && matches!(one.target, Some(Ok(_)));
    let jobs = Vec::from_iter(examined.iter().filter(has_rest).flat_map(Examined::doomed));
    let verb = if is_dry { "would end" } else { "has ended" };
    let losses = jobs.iter().copied().chain(&watchers);
    let reports = Vec::from_iter(losses.map(|one| one.loss(verb)));
    if !is_dry {
        for report in &reports {
            tracing::warn!("{}", report.warning.escape_debug());
        }
        let named = |one: &Unmovable| (one.pid, one.top);
        let jobs = Vec::from_iter(jobs.into_iter().map(named));
        job::end_together(&jobs, &Vec::from_iter(watchers.iter().map(named))).await;
    }
    send_all(to, reports).await;
    examined.retain(|one| {
        watchers
            .iter()
            .all(|watcher| watcher.top != one.program.pid)
    });
    examined
}

fn pids(all: &[Unmovable]) -> Vec<u32> {
    all.iter().map(|one| one.top).collect()
}

/// The question about a program in which these processes have ended.
fn without(moves: &Moves, root: u32, ended: &[Unmovable]) -> About {
    About {
        intent: Intent::DRAIN,
        companions: Companions::omitting(ended.iter().map(|one| one.top)),
        ..moves.about(root)
    }
}

/// What a dry run says about a program with these processes. With a report about the `rest`, they would be ended. Blocks.
fn foretell(program: Program, all: &[Unmovable], rest: Option<Drained>) -> Vec<Progress> {
    let Some(first) = all.first() else {
        return Vec::new();
    };
    let has_rest = first.top != program.pid;
    if let Some(report) = rest {
        let (pid, comm) = (program.pid, program.comm.escape_debug());
        let doubt = format!(
            "{pid} {comm} goes on without that job, but a dry run cannot tell whether it loses files or connections"
        );
        let doubt = warns_user(program.uid, doubt);
        return all
            .iter()
            .map(|one| one.loss("would end"))
            .chain([doubt, report.into()])
            .collect();
    }
    let mut parts = vec![Failure::Refused(first.refusal.clone()).to_string()];
    parts.extend(
        all.iter()
            .map(|one| format!("{} {} {}", one.pid, one.comm, one.advice())),
    );
    parts.extend(has_rest.then(|| "`ssictl drain --end-unmovable` saves the rest".to_owned()));
    vec![stays(program, &parts.join("; ")).into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_ended_for_a_reason_that_may_pass() {
        let of = |reason, text| culprit(5, &crate::module::events::decode_refusal(reason, text));
        assert_eq!(of(Reason::Namespace, "process 7"), Some(7));
        assert_eq!(of(Reason::FileKind, "character device /process 7"), Some(5));
        assert_eq!(of(Reason::FileKind, "process 7, anonymous [eventfd]"), None);
        let maps = |text| of(Reason::SharedMapping, text);
        assert_eq!(maps("process 7, /var/log/journal/1/user.journal"), Some(7));
        assert_eq!(maps("process 7, /home/anna/data"), None);
        assert_eq!(of(Reason::VforkChild, "process 7"), None);
    }
}
