// SPDX-License-Identifier: MIT OR Apache-2.0

//! Cluster sessions: `ssictl shell`, and logins that are such sessions.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::{Args, ValueEnum};

use unum_api::session::{COMMON_TMP, SESSION, SOURCE, has_common_shm};

use crate::fail::Fail;
use crate::out;
use crate::sys::as_started;

/// Configuration of pam_namespace(8). It names a directory that nothing uses, so that the module creates a mount
/// namespace and runs the script.
const NAMESPACE: &str = "/etc/security/namespace.d/unum.conf";
const SCRIPT: &str = "/etc/security/namespace.d/unum.init";
/// The configuration of PAM: a file for each service.
const PAM: &str = "/etc/pam.d";
/// PAM services for logins, and the line that turns their logins into cluster sessions. It is optional: without a
/// namespace, a login goes on as an ordinary one.
const SERVICES: [&str; 3] = ["login", "sshd", "su-l"];
const LINE: &str = "session optional pam_namespace.so # unum";
/// The end of all lines of this tool, whatever they demand.
const MARK: &str = "pam_namespace.so # unum";
/// PAM modules that mount the home of a user at login and unmount it at logout. In a namespace of the login, they
/// would unmount it only there, and it would stay open on the machine.
const MOUNTERS: [&str; 3] = ["pam_mount.so", "pam_ecryptfs.so", "pam_zfs_key.so"];

/// Variables that the C library removes from the environment of set-user-ID programs, besides those that begin with
/// `LD_` (see ld.so(8)).
const TAKEN: [&str; 12] = [
    "GCONV_PATH",
    "GETCONF_DIR",
    "GLIBC_TUNABLES",
    "HOSTALIASES",
    "LOCALDOMAIN",
    "LOCPATH",
    "MALLOC_TRACE",
    "NLSPATH",
    "RESOLV_HOST_CONF",
    "RES_OPTIONS",
    "TMPDIR",
    "TZDIR",
];

/// The limit for the stack, in bytes, that set-user-ID programs have at most.
const DEFAULT_STACK: &str = "8388608";

/// `ssictl shell`.
#[derive(Args, Debug)]
pub(crate) struct Session {
    /// Run this command instead of a shell, like `sh -c`
    #[arg(short, value_name = "COMMAND")]
    pub(crate) command: Option<String>,
    /// Show the kernel threads of other nodes too
    #[arg(long)]
    pub(crate) kernel_threads: bool,
    /// Let free, uptime, vmstat and the meters of top show the sums over all nodes. Programs that adapt to the size of
    /// the machine's memory would use the sum too
    #[arg(long)]
    pub(crate) sums: bool,
}

/// `ssictl logins`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Logins {
    /// Logins show the processes of all nodes
    On,
    /// Logins show only the processes of their own node, as without a cluster
    Off,
}

/// Executes a shell or a command in a cluster session. Returns only if that fails.
pub(crate) fn shell(a: &Session) -> Result<ExitCode, Fail> {
    let shell = env::var_os("SHELL").unwrap_or_else(|| OsString::from("/bin/sh"));
    let options = [
        (a.kernel_threads, "--kernel-threads"),
        (a.sums, "--sums"),
        (true, "--private"),
    ];
    let options = options.into_iter().filter(|(is_wanted, _)| *is_wanted);
    let mut command = in_session(options.map(|(_, option)| option));
    command.arg(shell);
    if let Some(text) = &a.command {
        command.arg("-c").arg(text);
    }
    Err(Fail::unrunnable(SESSION, &as_started(&mut command).exec()))
}

/// The command that runs another one in a session with these options. The words of the other one have to be added.
///
/// The program that creates the session is set-user-ID. So it loses some variables, and the limit for its stack, which `env` and
/// `prlimit` set again.
pub(crate) fn in_session(options: impl Iterator<Item = &'static str>) -> Command {
    let mut command = Command::new(SESSION);
    command.args(options).arg("--");
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    if let Some(limit) = stack_limit(&limits).filter(|limit| *limit != DEFAULT_STACK) {
        command.args(["/usr/bin/prlimit", &format!("--stack={limit}:")]);
    }
    let taken = |name: &str| name.starts_with("LD_") || TAKEN.contains(&name);
    let lost: Vec<_> = env::vars_os()
        .filter(|(name, _)| name.to_str().is_some_and(taken))
        .collect();
    if !lost.is_empty() {
        command.arg("/usr/bin/env");
    }
    for (mut word, value) in lost {
        word.push("=");
        word.push(value);
        command.arg(word);
    }
    command
}

/// The soft limit for the stack, from the text of `/proc/self/limits`: a number of bytes, or `unlimited`.
fn stack_limit(limits: &str) -> Option<&str> {
    let line = limits
        .lines()
        .find_map(|l| l.strip_prefix("Max stack size"))?;
    line.split_whitespace().next()
}

/// Whether this process is in a cluster session.
pub(crate) fn is_session() -> bool {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let on_proc = mounts
        .lines()
        .rfind(|l| l.split(' ').nth(4) == Some("/proc"));
    let source = on_proc.and_then(|line| line.split_once(" - ")?.1.split(' ').nth(1));
    source == Some(SOURCE)
}

/// Whether programs get the `/tmp` or the `/dev/shm` that all nodes share, but only in a session.
pub(crate) fn has_other_tmp() -> bool {
    (fs::read_link(COMMON_TMP).is_ok() || has_common_shm()) && !is_session()
}

/// Executes this program again with the same arguments in a session. Returns only if that fails.
pub(crate) fn again_in_session() -> Fail {
    let own = match env::current_exe() {
        Ok(own) => own,
        Err(e) => return Fail::other(&e),
    };
    let mut command = in_session(std::iter::empty());
    command.arg(own).args(env::args_os().skip(1));
    Fail::unrunnable(SESSION, &as_started(&mut command).exec())
}

/// Turns logins into cluster sessions, or back into ordinary ones. With `force`, also if homes stay open by that.
pub(crate) fn logins(see: Logins, force: bool) -> Result<(), Fail> {
    let pam = Path::new(PAM);
    let mounter = SERVICES.iter().find_map(|s| mounter(pam, s, 0));
    if let (Logins::On, false, Some(module)) = (see, force, mounter) {
        let text = format!(
            "{module} mounts homes at login. In a cluster session it could not unmount them at logout, and they would \
             stay open on this machine. --force accepts that"
        );
        return Err(Fail::refused("mounts-at-login", text));
    }
    match see {
        Logins::On => on().map_err(|e| Fail::other(&e))?,
        Logins::Off => {
            let errors = off(pam, [NAMESPACE, SCRIPT].map(Path::new));
            if !errors.is_empty() {
                let hint = "the other changes were made; run the command again when this is fixed";
                return Err(Fail::said(errors.join("; "), hint));
            }
        }
    }
    out::line(match see {
        Logins::On => "from now on logins see the processes of all nodes",
        Logins::Off => "from now on logins see the processes of their node",
    })
}

/// The module that mounts homes in logins of a PAM service, if there is one. `depth` is the number of files that include
/// this one.
fn mounter(pam: &Path, service: &str, depth: usize) -> Option<&'static str> {
    const MAX_DEPTH: usize = 8;
    let text = fs::read_to_string(pam.join(service)).ok()?;
    text.lines().find_map(|line| {
        let line = line.split('#').next().unwrap_or_default();
        let mut words = line.split_whitespace();
        let included = match (words.next(), words.next(), words.next()) {
            (Some("@include"), file, _) | (_, Some("include" | "substack"), file) => file,
            _ => None,
        };
        match included {
            Some(file) if depth < MAX_DEPTH => mounter(pam, file, depth + 1),
            Some(_) => None,
            None => MOUNTERS.into_iter().find(|m| line.contains(m)),
        }
    })
}

fn on() -> io::Result<()> {
    let directory = Path::new(NAMESPACE).parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(directory)?;
    fs::write(
        NAMESPACE,
        "# Made by `ssictl logins on`: logins see the processes of all nodes.\n\
         /run/unum-session /run/unum-session tmpfs:create:iscript=unum.init\n",
    )?;
    fs::write(
        SCRIPT,
        format!(
            "#!/bin/sh\n# Made by `ssictl logins on`. A login goes on without the view if there is none.\n{SESSION} --mount || true\n"
        ),
    )?;
    fs::set_permissions(SCRIPT, fs::Permissions::from_mode(0o755))?;
    let with_line = |text: &str| format!("{}\n{LINE}\n", without_line(text).trim_end());
    for service in SERVICES {
        change(&Path::new(PAM).join(service), with_line)?;
    }
    Ok(())
}

/// Takes the line of this tool out of the PAM configuration `pam`, and removes the files that it has `made`. What fails does not
/// keep it from the rest. Returns the errors.
fn off(pam: &Path, made: [&Path; 2]) -> Vec<String> {
    let mut errors = Vec::new();
    let mut note = |file: &Path, done: io::Result<()>| {
        if let Err(e) = done {
            errors.push(format!("{}: {e}", file.display()));
        }
    };
    for service in SERVICES {
        let file = pam.join(service);
        note(&file, change(&file, without_line));
    }
    for file in made {
        let removed = match fs::remove_file(file) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        note(file, removed);
    }
    errors
}

/// The configuration of a PAM service without the line of this tool.
fn without_line(text: &str) -> String {
    let others = text.lines().filter(|l| !l.ends_with(MARK));
    others.flat_map(|l| [l, "\n"]).collect()
}

/// Changes the PAM configuration of a service, if there is one.
fn change(file: &Path, edit: impl Fn(&str) -> String) -> io::Result<()> {
    let text = match fs::read_to_string(file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => text?,
    };
    let new = edit(&text);
    if new != text {
        // The file is replaced atomically, because a user may log in at this moment.
        let beside = file.with_extension("unum-new");
        fs::write(&beside, new)?;
        fs::set_permissions(&beside, fs::metadata(file)?.permissions())?;
        fs::rename(&beside, file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_for_the_stack_is_the_soft_one() {
        let text = "Limit       Soft Limit   Hard Limit   Units\nMax stack size  unlimited  67108864  bytes\n";
        assert_eq!(stack_limit(text), Some("unlimited"));
        assert_eq!(stack_limit(""), None);
    }

    #[test]
    fn lines_of_this_tool_are_removed_whatever_they_demand() {
        let text = "auth required pam_unix.so\nsession required pam_namespace.so\n";
        for demand in ["required", "optional"] {
            let with = format!("{text}session {demand} pam_namespace.so # unum\n");
            assert_eq!(without_line(&with), text);
        }
    }

    #[test]
    fn logins_are_ordinary_again_wherever_that_is_possible() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        // A directory cannot be read as a configuration, or removed as a file.
        fs::create_dir_all(file("login")).unwrap();
        fs::create_dir_all(file("made")).unwrap();
        fs::write(
            file("sshd"),
            format!("session required pam_unix.so\n{LINE}\n"),
        )
        .unwrap();
        fs::write(file("script"), "").unwrap();
        let errors = off(dir.path(), [&file("made"), &file("script")]);
        assert_eq!(errors.len(), 2, "{errors:?}");
        assert!(errors[0].contains("/login: ") && errors[1].contains("/made: "));
        let left = fs::read_to_string(file("sshd")).unwrap();
        assert_eq!(left, "session required pam_unix.so\n");
        assert!(!file("script").exists());
    }

    #[test]
    fn modules_that_mount_homes_are_found_in_included_files() {
        let pam = std::env::temp_dir().join(format!("unum-pam-{}", std::process::id()));
        fs::create_dir_all(&pam).unwrap();
        let write = |name: &str, text: &str| fs::write(pam.join(name), text).unwrap();
        write(
            "login",
            "# pam_mount.so\n@include common\nsession substack more\n",
        );
        write("common", "session required pam_unix.so\n@include login\n");
        write(
            "more",
            "session optional pam_mount.so disable_interactive\n",
        );
        write("sshd", "session required pam_unix.so\n");
        let found = ["login", "sshd", "su-l"].map(|service| mounter(&pam, service, 0));
        fs::remove_dir_all(&pam).unwrap();
        assert_eq!(found, [Some("pam_mount.so"), None, None]);
    }
}
