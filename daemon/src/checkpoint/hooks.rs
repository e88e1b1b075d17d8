// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs of the administrator that let a process give up a device before it is stored, and take it back. They run as its user.
//!
//! Everything here blocks.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::base::priority::inherited;
use crate::migration::tree_user;
use crate::process::{proc, wrappers};
use crate::worker::Worker;

const DIRECTORY: &str = "/etc/ssid/hooks.d";
/// Has a file for each program for which `freeze` has run and `resume` has not, for the next run of the daemon.
const FROZEN: &str = "/run/ssid/hooked";
/// The time for all hooks of one user.
pub(super) const DONE_IN: Duration = Duration::from_secs(90);

/// The hooks in the order of their names. As with run-parts(8), a name with a dot or a tilde is a backup.
pub(super) fn all() -> Vec<PathBuf> {
    let is_hook = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_program =
            |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o111 != 0;
        !name.contains(['.', '~']) && path.metadata().is_ok_and(is_program)
    };
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let mut all = Vec::from_iter(entries.map(|entry| entry.path()).filter(is_hook));
    all.sort();
    all
}

/// Runs in a worker. Returns how the hook has failed.
fn run_one((seconds, hook, arguments): (u64, PathBuf, Vec<String>)) -> Option<String> {
    let status = Command::new("timeout")
        .args(["--signal=KILL", &seconds.to_string()])
        .arg(hook)
        .args(arguments)
        .env("PATH", "/usr/local/bin:/usr/bin:/bin")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match status {
        Ok(status) => (!status.success()).then(|| status.to_string()),
        Err(e) => Some(e.to_string()),
    }
}

/// Runs hooks for the programs with these first processes, the users side by side. Returns the failures, each with its user.
fn run(hooks: &[PathBuf], verb: &str, roots: &[u32]) -> Vec<(u32, String)> {
    let mut of_users = BTreeMap::<u32, Vec<u32>>::new();
    for &root in roots {
        if let Some(uid) = wrappers::owner_of(root) {
            of_users.entry(uid).or_default().push(root);
        }
    }
    let for_user = |uid: u32, roots: Vec<u32>| {
        let Some(user) = roots.iter().find_map(|root| tree_user::of(*root)) else {
            return Vec::new();
        };
        let (worker, until) = (
            Worker::with_patience(user, DONE_IN + Duration::from_secs(5)),
            Instant::now() + DONE_IN,
        );
        let pids = roots
            .into_iter()
            .flat_map(proc::family)
            .filter(|pid| proc::belongs_to(*pid, uid));
        let arguments = Vec::from_iter(
            [verb.to_owned()]
                .into_iter()
                .chain(pids.map(|pid| pid.to_string())),
        );
        let failure = |hook: &PathBuf| {
            let seconds = until
                .saturating_duration_since(Instant::now())
                .as_secs()
                .max(1);
            let how = worker.call((seconds, hook.clone(), arguments.clone()), run_one);
            let how = how.unwrap_or_else(|lost| Some(lost.to_string()))?;
            Some((
                uid,
                format!("the hook `{} {verb}` has failed: {how}", hook.display()),
            ))
        };
        hooks.iter().filter_map(failure).collect()
    };
    let for_user = &for_user;
    thread::scope(|scope| {
        let start = |(uid, roots)| scope.spawn(inherited(move || for_user(uid, roots)));
        let threads = Vec::from_iter(of_users.into_iter().map(start));
        threads
            .into_iter()
            .flat_map(|one| one.join().unwrap_or_default())
            .collect()
    })
}

fn note_of(root: u32) -> PathBuf {
    Path::new(FROZEN).join(root.to_string())
}

/// Runs the hooks for programs that are about to be stored and ended. Returns the failures, each with its user.
pub(crate) fn freeze(roots: &[u32]) -> Vec<(u32, String)> {
    let hooks = all();
    if hooks.is_empty() {
        return Vec::new();
    }
    let _ = fs::create_dir_all(FROZEN);
    for root in roots {
        let _ = fs::write(note_of(*root), "");
    }
    run(&hooks, "freeze", roots)
}

/// Runs them in the opposite order for those of these programs that run: they have resumed, or were not stored.
pub(crate) fn resume(roots: &[u32]) -> Vec<(u32, String)> {
    let hooks = Vec::from_iter(all().into_iter().rev());
    let living = roots
        .iter()
        .copied()
        .filter(|root| !hooks.is_empty() && proc::is_alive(*root));
    let failures = run(&hooks, "resume", &Vec::from_iter(living));
    for root in roots {
        let _ = fs::remove_file(note_of(*root));
    }
    failures
}

/// Does that for the programs that the last run of the daemon has left without their devices.
pub(super) fn resume_interrupted() {
    let notes = fs::read_dir(FROZEN).into_iter().flatten().flatten();
    let roots = notes.filter_map(|note| note.file_name().to_str()?.parse().ok());
    for (uid, failure) in resume(&Vec::from_iter(roots)) {
        tracing::warn!(uid, "{failure}");
    }
}
