// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs a command for which `/proc` shows the processes of the whole cluster. If `ssid` knows a directory for it, all nodes
//! also have the same `/tmp` and `/var/tmp`, and if it has mounted segments, the same `/dev/shm`. Nothing else changes for the command.
//!
//! With `--address`, it runs the command in the network that `ssid` has offered to this process instead.
//!
//! The view is a mount in a mount namespace of the command's own, which only root can create. So this program is
//! installed set-user-ID root. It has no option that a user could use against others, and gives up its rights before it
//! runs the command. The view shows the user no more than the machine's own `/proc`: it has the same `hidepid`.
#![deny(unsafe_code)]

mod bindings;
mod directory;
#[path = "../../sys.rs"]
mod launch;
mod owner;
mod sys;
mod trees;

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::iter;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::O_PATH;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Uid, alarm, getgid, getuid, setresgid, setresuid};
use ssi::dsm::wire::MOUNT_POINT;
use unum_api::address::offer;
use unum_api::bindings::Change;
use unum_api::features::{Feature, SWITCHED_OFF};
use unum_api::session::{COMMON_DIRECTORIES, COMMON_TMP, SOURCE, has_common_shm};

const USAGE: &str = "\
usage: ssi-session [--kernel-threads] [--sums] [--own-tmp] [--own-shm] [--private] [--stay] [--change JSON] -- COMMAND [ARGUMENT]...
       ssi-session --change JSON
       ssi-session --address -- COMMAND [ARGUMENT]...
       ssi-session --mount
Runs a command in a cluster session: /proc shows the processes of all nodes. Normally `ssictl shell` starts it.
--own-tmp keeps the /tmp of this machine where sessions have a common one. --own-shm keeps its /dev/shm.
--private copies the session that it is in. With --stay, nothing in it can move. --change changes its bindings, for `ssictl bind`.
--address only enters the network that ssid has offered to this process, for `ssictl run --address`.
--mount mounts this view of /proc in the present mount namespace. Only root can use it, as pam_namespace does.";

/// Exit status if this program fails before it runs the command, as with `env`.
const FAILED: u8 = 125;
const NOT_RUNNABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Longest wait for the file server of the common directories, in seconds.
const ANSWERS_IN_S: u32 = 5;
/// No offer of a network is valid for longer.
const OFFERED_FOR: Duration = Duration::from_secs(60);
/// The mode of the common directories for temporary files: everybody may create files there, and remove his own.
const SHARED_MODE: u32 = 0o1777;

fn main() -> ExitCode {
    let mut words = env::args_os().skip(1);
    let mut wanted = Vec::new();
    let (mut common_tmp, mut common_shm) = (true, true);
    let (mut has_address, mut is_private, mut change) = (false, false, None);
    loop {
        let word = words.next();
        match word.as_ref().and_then(|w| w.to_str()) {
            Some("--kernel-threads") => wanted.push("kthreads"),
            Some("--sums") => wanted.push("sums"),
            Some("--stay") => wanted.push("nomove"),
            Some("--own-tmp") => common_tmp = false,
            Some("--own-shm") => common_shm = false,
            Some("--address") => has_address = true,
            Some("--private") => is_private = true,
            Some("--change") => match words
                .next()
                .and_then(|text| serde_json::from_str(text.to_str()?).ok())
            {
                None => return fail(FAILED, USAGE),
                given => change = given,
            },
            None if word.is_none() && change.is_some() => {
                let done = has_rights().and_then(|()| change_bindings(change));
                return done.map_or_else(|e| fail(FAILED, e), |()| ExitCode::SUCCESS);
            }
            Some("--mount") if getuid().is_root() => {
                let wanted: &[_] = if has_own_directories() {
                    &["nomove"]
                } else {
                    &[]
                };
                return match mount_view(wanted) {
                    Ok(()) => {
                        let _ = owner::set_by_login();
                        // Where users have a `/tmp` of their own, it stays theirs.
                        if wanted.is_empty() {
                            mount_common_tmp();
                            mount_common_shm();
                        }
                        ExitCode::SUCCESS
                    }
                    Err(e) => fail(FAILED, e),
                };
            }
            Some("--mount") => return fail(FAILED, "only root can use --mount"),
            Some("--") => break,
            _ => return fail(FAILED, USAGE),
        }
    }
    let command: Vec<OsString> = words.collect();
    let Some((program, arguments)) = command.split_first() else {
        return fail(FAILED, USAGE);
    };
    let entered = has_rights().and_then(|()| match has_address {
        true => enter_network(),
        false => enter(&wanted, common_tmp, common_shm, is_private)
            .and_then(|()| change_bindings(change)),
    });
    if let Err(e) = entered.and_then(|()| give_up_rights()) {
        return fail(FAILED, e);
    }
    let error = launch::as_started(Command::new(program).args(arguments)).exec();
    let status = match error.kind() {
        std::io::ErrorKind::NotFound => NOT_FOUND,
        _ => NOT_RUNNABLE,
    };
    fail(status, format!("{}: {error}", program.to_string_lossy()))
}

fn fail(status: u8, why: impl Display) -> ExitCode {
    eprintln!("ssi-session: {why}");
    ExitCode::from(status)
}

fn has_rights() -> Result<(), String> {
    if !Uid::effective().is_root() {
        return Err(
            "this program is not installed set-user-ID root, or processes cannot gain privileges here"
                .to_owned(),
        );
    }
    // `ssid` needs sessions for the programs that it resumes or takes from other nodes.
    if !getuid().is_root() {
        require(Feature::Sessions)?;
    }
    Ok(())
}

/// Refuses a feature that the configuration of `ssid` switches off.
fn require(feature: Feature) -> Result<(), String> {
    let off: Vec<serde_json::Value> = match fs::read(SWITCHED_OFF) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        read => read
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(|e| format!("{SWITCHED_OFF}: {e}"))?,
    };
    match off.contains(&serde_json::json!(feature)) {
        true => Err(feature.refusal()),
        false => Ok(()),
    }
}

/// Enters the network namespace that `ssid` has offered to this process of this user.
fn enter_network() -> Result<(), String> {
    // A process that was shut out of the network stays so.
    if fs::read_link("/proc/self/ns/net").ok() != fs::read_link("/proc/1/ns/net").ok() {
        return Err("this process has a network of its own already".to_owned());
    }
    let link = offer(getuid().as_raw(), std::process::id());
    let namespace = open_offer(&link)
        .map_err(|e| format!("ssid on this node has offered no address to this process: {e}"))?;
    fs::remove_file(&link).map_err(|e| format!("{}: {e}", link.display()))?;
    setns(namespace, CloneFlags::CLONE_NEWNET).map_err(|e| format!("cannot enter the network: {e}"))
}

/// Opens what a link to `/proc/PID/fd/N` offers. If `ssid` has ended since, a user may have its PID, and choose that file.
fn open_offer(link: &Path) -> io::Result<File> {
    let target = fs::read_link(link)?;
    let stale = || io::Error::other("the offer is out of date");
    let process = target.ancestors().nth(2).ok_or_else(stale)?;
    let file = target.strip_prefix(process).map_err(|_| stale())?;
    // This stands for one process, also when another gets its PID.
    let process = File::open(process)?;
    let process = PathBuf::from(format!("/proc/self/fd/{}", process.as_raw_fd()));
    let status = fs::read_to_string(process.join("status"))?;
    let age = link.symlink_metadata()?.modified()?.elapsed();
    if !status.contains("\nUid:\t0\t0\t0\t0\n") || age.is_ok_and(|age| age > OFFERED_FOR) {
        return Err(stale());
    }
    File::open(process.join(file))
}

/// Creates the view with the options `wanted`, unless this is a session already.
fn enter(
    wanted: &[&str],
    common_tmp: bool,
    common_shm: bool,
    is_private: bool,
) -> Result<(), String> {
    let has_own = !is_session()?;
    let is_apart = mounts_of("self") != mounts_of("1");
    if has_own && is_apart {
        // The caller's own mounts may hide files from it. In a session it could move to a node where they are not
        // hidden.
        return Err(
            "this process has its own mount namespace, so it cannot get a session".to_owned(),
        );
    }
    // The whole machine may have the view.
    let needs_tmp = common_tmp && !is_apart && fs::read_link(COMMON_TMP).is_ok();
    let needs_shm = common_shm && !is_apart && has_common_shm();

    if is_private || !wanted.is_empty() || has_own || needs_tmp || needs_shm {
        unshare(CloneFlags::CLONE_NEWNS)
            .map_err(|e| format!("cannot create a mount namespace: {e}"))?;
        // Root also makes the namespace that all guests share.
        if is_private || !getuid().is_root() {
            let _ = owner::set(getuid().as_raw());
        }
    }
    if !wanted.is_empty() || has_own {
        mount_view(wanted)?;
    }
    if needs_tmp {
        mount_common_tmp();
    }
    if needs_shm {
        mount_common_shm();
    }
    Ok(())
}

fn change_bindings(change: Option<Change>) -> Result<(), String> {
    let Some(change) = change else { return Ok(()) };
    if !matches!(change, Change::Unbind(..)) {
        require(Feature::Bindings)?;
    }
    let is_apart = mounts_of("1").is_some() && mounts_of("self") != mounts_of("1");
    if !is_session()? || !is_apart || !owner::is(getuid().as_raw()) {
        return Err("bindings need a cluster session that you have opened on this node: run `ssictl shell` first".to_owned());
    }
    bindings::change(change).map_err(|e| e.to_string())
}

/// Gives up all rights that the caller does not have.
fn give_up_rights() -> Result<(), String> {
    let (user, group) = (getuid(), getgid());
    // The group comes first, because after the change of the user there is no right to set it.
    setresgid(group, group, group).map_err(|e| format!("setresgid: {e}"))?;
    setresuid(user, user, user).map_err(|e| format!("setresuid: {e}"))
}

/// Whether pam_namespace(8) gives logins directories of their own, such as a private `/tmp`. Other nodes do not have
/// them, so processes of such a login must not move.
fn has_own_directories() -> bool {
    let more = fs::read_dir("/etc/security/namespace.d").into_iter();
    let more = more.flatten().flatten().map(|entry| entry.path());
    let more = more.filter(|path| path.extension().is_some_and(|e| e == "conf"));
    let mut files = iter::once(PathBuf::from("/etc/security/namespace.conf")).chain(more);
    files.any(|file| {
        fs::read(file).is_ok_and(|text| names_directory(&String::from_utf8_lossy(&text)))
    })
}

/// Whether a configuration of pam_namespace names a directory other than that of `ssictl logins`, which nothing uses.
fn names_directory(text: &str) -> bool {
    let mut first = text.lines().filter_map(|l| l.split_whitespace().next());
    first.any(|word| !word.starts_with('#') && word != "/run/unum-session")
}

/// Identifies the mount namespace of a process.
fn mounts_of(process: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/mnt")).ok()
}

/// The topmost mount on `/proc`.
struct Proc {
    source: String,
    options: String,
}

fn mountinfo() -> Result<String, String> {
    let bytes = fs::read("/proc/self/mountinfo").map_err(|e| format!("mountinfo: {e}"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn proc_mount() -> Result<Proc, String> {
    let all = mountinfo()?;
    parse(&all).ok_or_else(|| "/proc is not mounted".to_owned())
}

/// Finds the last mount on `/proc` in the lines of `mountinfo` (proc(5)).
fn parse(mountinfo: &str) -> Option<Proc> {
    let on_proc = |line: &&str| line.split(' ').nth(4) == Some("/proc");
    let line = mountinfo.lines().rfind(on_proc)?;
    let mut behind = line.split_once(" - ")?.1.split(' ');
    let (_, source, options) = (behind.next()?, behind.next()?, behind.next()?);
    Some(Proc {
        source: source.to_owned(),
        options: options.to_owned(),
    })
}

fn is_session() -> Result<bool, String> {
    Ok(proc_mount()?.source == SOURCE)
}

/// Mounts the view on `/proc`. It shows no user more than the mount that was there before.
fn mount_view(wanted: &[&str]) -> Result<(), String> {
    let before = proc_mount()?;
    let kept = before.options.split(',').filter(|o| {
        let name = o.split('=').next().unwrap_or_default();
        ["hidepid", "gid", "subset", "nomove"].contains(&name)
    });
    let options: Vec<&str> = kept.chain(wanted.iter().copied()).collect();
    let none = None::<&str>;
    // systemd makes all mounts shared, so what is mounted on them here would appear on the whole machine. This ends
    // that for `/proc` and all mounts below it, and so for their copies in the view. What the machine mounts on them still
    // appears here, which automounts need.
    let slaves = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(none, "/proc", none, slaves, none)
        .map_err(|e| format!("cannot restrict the view to this session: {e}"))?;
    let below = mounts_below()?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let options = options.join(",");
    mount(Some(SOURCE), "/proc", Some("ssi_proc"), flags, Some(options.as_str())).map_err(|e| {
        if e == Errno::ENODEV {
            return "the module ssi_proc is not loaded: `modprobe ssi_proc`, or `insmod ssi_proc.ko`".to_owned();
        }
        format!("cannot mount the view: {e}")
    })?;
    for (path, directory) in below {
        let from = format!("/proc/self/fd/{}", directory.as_raw_fd());
        // A mount that cannot be repeated in the session is left out.
        let _ = mount(
            Some(from.as_str()),
            path.as_str(),
            none,
            MsFlags::MS_BIND,
            none,
        );
    }
    Ok(())
}

/// Mounts the directories that all nodes share for temporary files, if there are some. Without them, the session has those of
/// the machine.
fn mount_common_tmp() {
    let Ok(common) = fs::read_link(COMMON_TMP) else {
        return;
    };
    // If the file server does not answer, this program ends. A login goes on without these directories.
    alarm::set(ANSWERS_IN_S);
    for (name, place) in COMMON_DIRECTORIES {
        if let Err(e) = mount_common(&common.join(name), Path::new(place)) {
            eprintln!("ssi-session: {place} stays that of this node: {e}");
        }
    }
    alarm::cancel();
}

fn mount_common(directory: &Path, place: &Path) -> Result<(), String> {
    let wrong = |why: &dyn Display| format!("{}: {why}", directory.display());
    let found = match directory.symlink_metadata() {
        Err(e) if e.kind() == ErrorKind::NotFound => {
            // The mode is there from the beginning, whatever the caller has set.
            let mask = umask(Mode::empty());
            let made = DirBuilder::new().mode(SHARED_MODE).create(directory);
            umask(mask);
            match made {
                Err(e) if e.kind() != ErrorKind::AlreadyExists => return Err(wrong(&e)),
                _ => directory.symlink_metadata(),
            }
        }
        found => found,
    };
    let found = found.map_err(|e| wrong(&e))?;
    // Its owner could remove the files of all others.
    if !found.is_dir() || found.mode() & SHARED_MODE != SHARED_MODE || found.uid() != 0 {
        return Err(wrong(&"not a directory of root with mode 1777"));
    }
    bind(directory, place).map_err(|e| wrong(&e))
}

/// Mounts the memory that all nodes share, if this one takes part.
fn mount_common_shm() {
    if has_common_shm()
        && let Err(e) = bind(Path::new(MOUNT_POINT), Path::new("/dev/shm"))
    {
        eprintln!("ssi-session: /dev/shm stays that of this node: {e}");
    }
}

/// Mounts a directory in this session only.
fn bind(directory: &Path, place: &Path) -> Result<(), Errno> {
    let none = None::<&str>;
    // What is mounted here must not appear on the whole machine. The mount that contains the place decides that.
    for above in place.ancestors() {
        match mount(none, above, none, MsFlags::MS_SLAVE, none) {
            Ok(()) => break,
            Err(Errno::EINVAL) => {}
            Err(e) => return Err(e),
        }
    }
    mount(Some(directory), place, none, MsFlags::MS_BIND, none)
}

/// The mounts below `/proc`, with open descriptors, because the view is about to cover them.
fn mounts_below() -> Result<Vec<(String, File)>, String> {
    let all = mountinfo()?;
    let held = paths_below(&all).into_iter().filter_map(|path| {
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(O_PATH)
            .open(path);
        Some((path.to_owned(), file.ok()?))
    });
    Ok(held.collect())
}

/// The mount points below `/proc`, outer ones first. Each is there once, even if there are several mounts on it, as
/// with an automount. Only the topmost can be seen.
fn paths_below(mountinfo: &str) -> BTreeSet<&str> {
    let paths = mountinfo.lines().filter_map(|line| line.split(' ').nth(4));
    paths.filter(|path| path.starts_with("/proc/")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_that_is_seen_is_the_last() {
        let text = "\
22 1 0:21 / / rw - ext4 /dev/vda rw
23 22 0:22 / /proc rw,nosuid - proc proc rw,hidepid=invisible
24 22 0:23 / /proc/fs rw - proc other rw
25 23 0:24 / /proc rw,nosuid shared:3 - proc unum rw,gid=4,hidepid=2
";
        let found = parse(text).unwrap();
        assert_eq!(
            (found.source.as_str(), found.options.as_str()),
            ("unum", "rw,gid=4,hidepid=2")
        );
        assert!(parse("").is_none());
    }

    #[test]
    fn mount_points_with_several_mounts_are_taken_once() {
        let text = "\
22 1 0:21 / / rw - ext4 /dev/vda rw
23 22 0:22 / /proc rw shared:2 - proc proc rw
24 23 0:23 / /proc/sys/fs/binfmt_misc rw shared:3 - autofs systemd-1 rw,direct
25 24 0:24 / /proc/sys/fs/binfmt_misc rw shared:4 - binfmt_misc binfmt_misc rw
26 23 0:25 / /proc/sys rw - proc proc ro
";
        let found: Vec<&str> = paths_below(text).into_iter().collect();
        assert_eq!(found, ["/proc/sys", "/proc/sys/fs/binfmt_misc"]);
    }

    #[test]
    fn directories_of_their_own_are_found_in_the_configuration() {
        let own =
            "# comment\n\n/run/unum-session /run/unum-session tmpfs:create:iscript=unum.init\n";
        assert!(!names_directory(own));
        assert!(!names_directory("#/tmp /tmp-inst/ level root,adm\n"));
        assert!(names_directory(" /tmp /tmp-inst/ level root,adm\n"));
    }
}
