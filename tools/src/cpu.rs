// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl cpu`: `ssictl run`, with the directories of the caller at the same paths.
//!
//! Shared directories and their bindings are there anyway. Each other one is *lent*: `sftp-server` runs here and `sshfs` there, both
//! as the user. They talk through pipes that this process takes along, and end with the last process that sees the mount. This
//! process needs mounts of its own on both nodes, so it executes itself twice.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, pipe};
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, slice};

use clap::Args;
use nix::unistd::{close, getuid};
use rustix::io::{FdFlags, fcntl_setfd};
use serde::{Deserialize, Serialize};
use unum_api::bindings::Change;
use unum_api::mounts;
use unum_api::session::SESSION;

use crate::fail::{Fail, printable};
use crate::sys::as_started;
use crate::{bind, out, run, shell};

const SERVER: &str = "/usr/lib/openssh/sftp-server";
const CLIENT: &str = "/usr/bin/sshfs";
/// Root owns these, but they are the machine's.
const SYSTEM: [&str; 7] = ["/usr", "/etc", "/run", "/proc", "/sys", "/dev", "/ssi"];
/// Gets the descriptors of its two pipes, and all that it must not keep. It starts when its input ends, with FUSE as its output.
const MOUNT: &str = r#"read -r; exec {fuse}>&1 <&"$2" >&"$3"; for fd in "${@:4}"; do exec {fd}<&-; done
links=$("$0" -h | grep -om 1 no_contain_symlinks)
exec "$0" -f -o ${links:+$links,}passive,sshfs_sync,dir_cache=no,attr_timeout=0,entry_timeout=0 ":$1" /dev/fd/$fuse"#;

/// `ssictl cpu`.
#[derive(Args, Debug)]
pub(crate) struct Cpu {
    /// Take this directory of yours along, too
    #[arg(long, value_name = "DIR")]
    with: Vec<PathBuf>,
    /// What this process has done before it executed itself
    #[arg(long, hide = true)]
    journey: Option<String>,
    /// Node: `2`, `n2` or its name
    node: String,
    /// The command and its arguments (default: your shell)
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "COMMAND"
    )]
    run: Vec<OsString>,
}

#[derive(Deserialize, Serialize)]
struct Journey {
    directory: PathBuf,
    /// With the pipes from and to its server.
    lent: Vec<(PathBuf, [RawFd; 2])>,
    /// On the target: the connection of FUSE of each, and the pipe whose end starts its client.
    waiting: Vec<[RawFd; 2]>,
}

fn failed(e: impl Into<io::Error>) -> Fail {
    Fail::other(&e.into())
}

/// Returns only if it fails.
pub(crate) fn cpu(socket: &Path, a: &Cpu) -> Result<Infallible, Fail> {
    match a
        .journey
        .as_deref()
        .map(serde_json::from_str::<Journey>)
        .transpose()
        .map_err(failed)?
    {
        Some(journey) if journey.waiting.is_empty() => {
            return again(socket, a, &travel(socket, &a.node, journey)?);
        }
        Some(journey) => arrive(&journey)?,
        None if run::named(socket, &a.node)?.state == "self" => {}
        None => {
            let directory = env::current_dir().map_err(failed)?;
            let lent: Vec<_> = local(&directory, &a.with)?
                .into_iter()
                .map(serve)
                .collect::<Result<_, _>>()?;
            if !lent.is_empty() {
                return again(
                    socket,
                    a,
                    &Journey {
                        directory,
                        lent,
                        waiting: Vec::new(),
                    },
                );
            }
            run::move_to(socket, &a.node)?;
        }
    }
    let shell = env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into());
    let words = if a.run.is_empty() {
        slice::from_ref(&shell)
    } else {
        &a.run
    };
    Err(Fail::unrunnable(
        &words[0].to_string_lossy(),
        &as_started(Command::new(&words[0]).args(&words[1..])).exec(),
    ))
}

fn again(socket: &Path, a: &Cpu, journey: &Journey) -> Result<Infallible, Fail> {
    let mut command = shell::in_session(["--private", "--own-tmp", "--own-shm"].into_iter());
    command
        .arg(env::current_exe().map_err(failed)?)
        .arg("--socket")
        .arg(socket)
        .current_dir("/");
    command.args([
        "cpu",
        "--journey",
        &serde_json::to_string(journey).map_err(failed)?,
        "--",
        &a.node,
    ]);
    Err(Fail::unrunnable(
        SESSION,
        &as_started(command.args(&a.run)).exec(),
    ))
}

/// The directories of the caller that the target would not have. None lies in another.
fn local(directory: &Path, more: &[PathBuf]) -> Result<Vec<PathBuf>, Fail> {
    let (table, bindings, uid) = (mounts::own().map_err(failed)?, bind::own(), getuid());
    // What lies below the bindings.
    let is_shared = |path: &Path| {
        let above = table.iter().filter(|m| {
            path.starts_with(m.place()) && bindings.iter().all(|one| one.target != m.place())
        });
        above
            .max_by_key(|m| m.path.len())
            .is_some_and(mounts::Mounted::is_shared)
    };
    let is_own = |path: &&Path| {
        let is_system = path.parent().is_none() || SYSTEM.iter().any(|top| path.starts_with(top));
        !is_system
            && path.metadata().is_ok_and(|found| {
                found.uid() == uid.as_raw() && found.mode() & nix::libc::S_ISVTX == 0
            })
    };
    let mut all = Vec::from_iter(
        bindings
            .iter()
            .filter(|one| one.local_part().is_some() || !is_shared(&one.target))
            .map(|one| one.target.clone()),
    );
    let home = env::home_dir().and_then(|home| home.canonicalize().ok());
    let top = directory
        .ancestors()
        .take(if uid.is_root() { 1 } else { usize::MAX })
        .filter(is_own)
        .last();
    all.extend(
        home.as_deref()
            .filter(is_own)
            .into_iter()
            .chain(top)
            .filter(|path| !is_shared(path))
            .map(Path::to_owned),
    );
    for path in more {
        let real = path
            .canonicalize()
            .ok()
            .filter(|real| real.is_dir() && is_own(&real.as_path()));
        let real = real.ok_or_else(|| {
            Fail::refused(
                "binding-refused",
                format!("{} is no directory of yours", path.display()),
            )
        })?;
        all.extend((!is_shared(&real)).then_some(real));
    }
    all.sort();
    all.dedup_by(|inner, outer| inner.starts_with(outer));
    if directory.parent().is_some()
        && !is_shared(directory)
        && !all.iter().any(|lent| directory.starts_with(lent))
    {
        out::note(&format!(
            "note: {} is not yours, so the command sees that of the other node",
            printable(&directory.to_string_lossy())
        ));
    }
    Ok(all)
}

/// Lets a descriptor outlive exec.
fn kept(fd: impl Into<OwnedFd>) -> Result<RawFd, Fail> {
    let fd = fd.into();
    fcntl_setfd(&fd, FdFlags::empty()).map_err(failed)?;
    Ok(fd.into_raw_fd())
}

fn must_have(program: &str, package: &str, node: &str, directory: &Path) -> Result<(), Fail> {
    let text = format!(
        "{} is on no shared file system, so {node} needs the package {package}",
        directory.display()
    );
    Path::new(program)
        .exists()
        .then_some(())
        .ok_or_else(|| Fail::refused("binding-refused", text))
}

/// Starts a program that is no child of the command, and gets no signals of its terminal.
fn apart(command: &mut Command) -> Result<(), Fail> {
    command
        .current_dir("/")
        .stderr(Stdio::null())
        .status()
        .map(drop)
        .map_err(failed)
}

fn serve(directory: PathBuf) -> Result<(PathBuf, [RawFd; 2]), Fail> {
    must_have(SERVER, "openssh-sftp-server", "this node", &directory)?;
    let ((from, output), (input, to)) = (pipe().map_err(failed)?, pipe().map_err(failed)?);
    // The client has applied the umask. On another node, the server would show that one's disk.
    apart(
        Command::new("setsid")
            .args([
                "-f",
                SESSION,
                "--stay",
                "--own-tmp",
                "--own-shm",
                "--",
                SERVER,
                "-u",
                "0",
            ])
            .stdin(input)
            .stdout(output),
    )?;
    Ok((directory, [kept(from)?, kept(to)?]))
}

/// Moves, and starts the clients outside of the namespace that will have their mounts. Inside, they would keep it for ever.
fn travel(socket: &Path, node: &str, mut journey: Journey) -> Result<Journey, Fail> {
    for one in bind::own().into_iter().rev() {
        if journey
            .lent
            .iter()
            .any(|lent| one.target.starts_with(&lent.0))
        {
            bind::change(&Change::Unbind(None, one.target))?;
        }
    }
    run::move_to(socket, node)?;
    for (directory, pipes) in &journey.lent {
        must_have(CLIENT, "sshfs", node, directory)?;
        let made = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        made.map_err(|e| {
            Fail::refused(
                "binding-refused",
                format!(
                    "{node} has no {}, and you cannot create it: {e}",
                    directory.display()
                ),
            )
        })?;
        let fuse = File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse")
            .map_err(|e| Fail::unreadable("/dev/fuse", &e))?;
        let (gate, opener) = pipe().map_err(failed)?;
        let numbers = pipes
            .iter()
            .chain(journey.lent.iter().flat_map(|lent| &lent.1))
            .chain(journey.waiting.as_flattened());
        let mut client = Command::new("setsid");
        client
            .args(["-f", "bash", "-pc", MOUNT, CLIENT])
            .arg(directory)
            .args(numbers.map(RawFd::to_string));
        apart(client.stdin(gate).stdout(fuse.try_clone().map_err(failed)?))?;
        journey.waiting.push([kept(fuse)?, kept(opener)?]);
    }
    journey
        .lent
        .iter()
        .flat_map(|lent| lent.1)
        .try_for_each(close)
        .map_err(failed)?;
    Ok(journey)
}

fn arrive(journey: &Journey) -> Result<(), Fail> {
    for ((directory, _), [fuse, _]) in journey.lent.iter().zip(&journey.waiting) {
        bind::change(&Change::Lend(*fuse, directory.clone()))?;
    }
    journey
        .waiting
        .as_flattened()
        .iter()
        .copied()
        .try_for_each(close)
        .map_err(failed)?;
    for directory in journey
        .lent
        .iter()
        .map(|lent| &lent.0)
        .chain([&journey.directory])
    {
        let entered = directory
            .metadata()
            .and_then(|_| env::set_current_dir(directory));
        entered.map_err(|e| Fail::unreadable(&directory.to_string_lossy(), &e))?;
    }
    Ok(())
}
