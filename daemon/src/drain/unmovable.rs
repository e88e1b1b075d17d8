// SPDX-License-Identifier: MIT OR Apache-2.0

//! Processes that can move to no node, and hold back the program that has started them, such as a job on a GPU in a tmux.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use tokio::time::{Instant, sleep};
use unum_api::failure::{Failure, Refusal};

use super::Drainer;
use super::moves_of_drain::Moves;
use crate::migration::companions::{Companions, MAX_OMITTED};
use crate::placement::About;
use crate::placement::reports::{ToCaller, send_all, stays, warns};
use crate::process::programs::Program;
use crate::process::{mounts, proc};
use crate::this_node::blocking;
use crate::transport::messages::{Drained, Progress};

/// Such processes of one program that are named or ended. It may start them again and again.
const MAX_FOUND: usize = MAX_OMITTED;
/// Longest wait after each of SIGTERM and SIGKILL.
const ENDED_IN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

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
}

/// The process to which the refusal of `root` is due, if neither time, another target nor a convoy would help.
fn culprit(root: u32, refusal: &Refusal) -> Option<u32> {
    let (pid, what) = match refusal.text.strip_prefix("process ") {
        Some(rest) => {
            let (pid, what) = rest.split_once(", ").unwrap_or((rest, ""));
            (pid.parse().ok()?, what)
        }
        None => (root, &*refusal.text),
    };
    let lasts = match refusal.reason {
        Reason::FileKind => ["character device", "block device"]
            .iter()
            .any(|kind| what.starts_with(kind)),
        Reason::SharedMapping => JOURNALS.iter().any(|top| what.starts_with(top)),
        Reason::SpecialMapping
        | Reason::Namespace
        | Reason::Seccomp
        | Reason::Confined
        | Reason::Compat
        | Reason::Scheduling
        | Reason::Traced => true,
        _ => false,
    };
    lasts.then_some(pid)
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
        let name = |pid| format!("{pid} {}", proc::comm(pid).escape_debug());
        let family = proc::family(self.pid);
        let mut names = Vec::from_iter(family.iter().copied().take(MAX_FOUND).map(name));
        names.extend(family.get(MAX_FOUND).map(|_| "and more".to_owned()));
        let loss = format!("the drain {verb} {}", names.join(", "));
        Progress {
            warning: format!("{loss}, because of {}", self.refusal),
            loss,
            ..Progress::default()
        }
    }
}

/// Ends a process and its descendants. Returns whether they are gone.
async fn end(pid: u32) -> bool {
    let mut left = vec![(pid, proc::started(pid))];
    for signals in [&[Signal::SIGTERM, Signal::SIGCONT][..], &[Signal::SIGKILL]] {
        let all = left.iter().flat_map(|one| proc::family(one.0));
        left = all.map(|pid| (pid, proc::started(pid))).collect();
        for (pid, _) in &left {
            for signal in signals {
                let _ = kill(Pid::from_raw(pid.cast_signed()), *signal);
            }
        }
        let until = Instant::now() + ENDED_IN;
        while !left.is_empty() && Instant::now() < until {
            sleep(PAUSE).await;
            left.retain(|(pid, started)| proc::is_alive(*pid) && proc::started(*pid) == *started);
        }
    }
    left.is_empty()
}

impl Drainer {
    /// Names such processes in a dry run, and otherwise `ends` them or not. Returns the programs that have yet to be reported.
    pub(super) async fn settle_unmovable(
        &self,
        moves: &Moves,
        programs: Vec<Program>,
        ends: bool,
        to: &ToCaller,
    ) -> Vec<Program> {
        if !ends && !moves.dry_run {
            return programs;
        }
        let mut rest = Vec::new();
        for program in programs {
            let all = self.all_unmovable(moves, program.pid).await;
            let mut target = None;
            if ends && all.first().is_some_and(|one| one.pid != program.pid) {
                let about = without(moves, program.pid, &all);
                target = Some(self.promise_target(moves, &program, about).await);
            }
            let reports = match target.transpose() {
                Err(Failure::NoProcess(_)) => Vec::new(),
                Err(f) => {
                    let why = format!("nothing is ended, because the rest would stay, too: {f}");
                    vec![stays(program.clone(), &why).into()]
                }
                Ok(target) if moves.dry_run => {
                    let program = program.clone();
                    blocking(move || foretell(program, &all, target))
                        .await
                        .unwrap_or_default()
                }
                Ok(Some(_)) => {
                    self.end_unmovable(moves, program.pid, to).await;
                    Vec::new()
                }
                Ok(None) => Vec::new(),
            };
            rest.extend(reports.is_empty().then_some(program));
            send_all(to, reports).await;
        }
        rest
    }

    async fn end_unmovable(&self, moves: &Moves, root: u32, to: &ToCaller) {
        for _ in 0..MAX_FOUND {
            let found = self.first_unmovable(moves, root, &[]).await;
            let Some(one) = found.filter(|one| one.pid != root && self.may_begin(moves).is_ok())
            else {
                return;
            };
            let (pid, report) = (one.pid, one.loss("has ended"));
            tracing::warn!(uid = moves.user.uid, "{}", report.warning.escape_debug());
            let is_gone = end(pid).await;
            send_all(to, [report]).await;
            if !is_gone {
                return;
            }
        }
    }

    async fn first_unmovable(
        &self,
        moves: &Moves,
        root: u32,
        known: &[Unmovable],
    ) -> Option<Unmovable> {
        let about = without(moves, root, known);
        let Err(Failure::Refused(refusal)) = self.placement.why(about, None).await else {
            return None;
        };
        let pid = culprit(root, &refusal).filter(|pid| proc::ancestors(*pid).contains(&root))?;
        Some(Unmovable {
            pid,
            comm: proc::comm(pid),
            refusal,
        })
    }

    /// A refusal names only one process, so this asks again without that. None of the result descends from another.
    async fn all_unmovable(&self, moves: &Moves, root: u32) -> Vec<Unmovable> {
        let mut found = Vec::<Unmovable>::new();
        for _ in 0..MAX_FOUND {
            let next = self.first_unmovable(moves, root, &found).await;
            // A module of netlink protocol 6 omits nothing.
            let Some(one) = next.filter(|one| found.iter().all(|old| old.pid != one.pid)) else {
                break;
            };
            if one.pid == root {
                return vec![one];
            }
            found.retain(|old| !proc::ancestors(old.pid).contains(&one.pid));
            found.push(one);
        }
        found
    }
}

/// The question about a program in which these processes have ended.
fn without(moves: &Moves, root: u32, ended: &[Unmovable]) -> About {
    About {
        for_good: true,
        companions: Companions::omitting(ended.iter().map(|one| one.pid)),
        ..moves.about(root)
    }
}

/// What a dry run says about a program with these processes. With a `target`, they would be ended. Blocks.
fn foretell(program: Program, all: &[Unmovable], target: Option<NodeId>) -> Vec<Progress> {
    let Some(first) = all.first() else {
        return Vec::new();
    };
    let has_rest = first.pid != program.pid;
    if let Some(node) = target {
        let (pid, comm) = (program.pid, program.comm.escape_debug());
        let doubt = warns(format!(
            "what the rest of {pid} {comm} loses shows only then"
        ));
        let report = Drained {
            to: node.get().into(),
            ..stays(program, "")
        };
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
        let of = |reason, text| culprit(5, &Refusal::new(reason, text));
        assert_eq!(of(Reason::Namespace, "process 7"), Some(7));
        assert_eq!(of(Reason::FileKind, "character device /process 7"), Some(5));
        assert_eq!(of(Reason::FileKind, "process 7, anonymous [eventfd]"), None);
        let maps = |text| of(Reason::SharedMapping, text);
        assert_eq!(maps("process 7, /var/log/journal/1/user.journal"), Some(7));
        assert_eq!(maps("process 7, /home/anna/data"), None);
        assert_eq!(of(Reason::VforkChild, "process 7"), None);
    }
}
