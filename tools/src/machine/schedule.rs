// SPDX-License-Identifier: MIT OR Apache-2.0

//! A reboot that is planned for later: its time, and the notices for users.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::fcntl::OFlag;
use unum_api::reboot::BootFate;
use unum_api::stat::Stat;

use super::harm::{Harm, line};
use super::{UNIT, run};
use crate::fail::{Fail, printable};
use crate::{out, proc};

/// Has the notice for `all`, and under his UID that for each user with programs at risk.
const NOTICES: &str = "/run/unum-reboot";
/// The file in it that says why the last reboot has not happened.
const GIVEN_UP: &str = "given-up";
/// systemd has this file while the timer exists.
const WAITING: &str = "/run/systemd/transient/unum-reboot.timer";
/// The names of the programs that start the shell of a login.
const LOGINS: [&str; 3] = ["sshd-session", "sshd", "login"];

/// The next moment that a text such as `Sun 03:00` means to date(1), in seconds since 1970.
pub(super) fn parse(time: &str) -> Result<u64, Fail> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.unwrap_or_default().as_secs();
    let seconds = |text: String| {
        let said = run(Command::new("date")
            .arg(format!("--date={text}"))
            .arg("+%s"));
        said.ok()?.parse::<u64>().ok()
    };
    // Only a time of day, or one of a day of the week, comes again.
    let again = match time.trim().split_once(' ') {
        None if time.contains(':') && !time.contains('-') => "tomorrow",
        Some((day, _)) if day.len() >= 3 && day.chars().all(char::is_alphabetic) => "next week",
        _ => "",
    };
    let all = [time.to_owned(), format!("{time} {again}")];
    let mut all = all.into_iter().filter_map(seconds);
    all.find(|at| *at > now).ok_or_else(|| {
        Fail::said(
            format!("{time:?} is no time in the future"),
            "write it like 03:00, 'Sun 03:00' or '2030-01-31 03:00'",
        )
    })
}

/// Makes an empty directory for the notices.
fn make_directory() -> io::Result<()> {
    forget();
    fs::create_dir(NOTICES)?;
    fs::set_permissions(NOTICES, fs::Permissions::from_mode(0o755))
}

fn write_notice(name: &str, owner: Option<u32>, text: &str) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o400);
    let mut file = options.open(Path::new(NOTICES).join(name))?;
    file.write_all(text.as_bytes())?;
    match owner {
        Some(_) => fchown(&file, owner, None),
        None => file.set_permissions(fs::Permissions::from_mode(0o444)),
    }
}

/// The terminals of interactive logins. What is written to others, as to that of script(1) or `ssh -t`, may land in results.
fn login_terminals() -> Vec<(fs::Metadata, PathBuf)> {
    let of_shell = |seen: proc::Seen| {
        let stat = Stat::of(seen.pid)?;
        let is_started = LOGINS.contains(&Stat::of(stat.parent)?.comm.as_str());
        (is_started && seen.command().starts_with('-')).then_some(u64::from(stat.terminal))
    };
    let devices = Vec::from_iter(proc::all().filter_map(of_shell));
    let all = fs::read_dir("/dev/pts").into_iter().flatten().flatten();
    let all = all.filter_map(|entry| Some((entry.metadata().ok()?, entry.path())));
    Vec::from_iter(all.filter(|(found, _)| devices.contains(&found.rdev())))
}

/// Writes to the one of these terminals on which a user has typed last, unless they have said `mesg n` there or it would have to wait.
fn write_to_terminal(all: &[(fs::Metadata, PathBuf)], uid: u32, text: &str) -> Option<()> {
    let is_open = |found: &fs::Metadata| found.uid() == uid && found.mode() & 0o020 != 0;
    let own = all.iter().filter(|(found, _)| is_open(found));
    let (_, path) = own.max_by_key(|(found, _)| found.atime())?;
    let flags = OFlag::O_NOCTTY | OFlag::O_NONBLOCK;
    let mut options = File::options();
    let mut terminal = options
        .write(true)
        .custom_flags(flags.bits())
        .open(path)
        .ok()?;
    let text = format!("\n{text}\n").replace('\n', "\r\n");
    terminal.write_all(text.as_bytes()).ok()
}

/// Tells all users of the reboot at their logins, and those whose programs are at risk also now.
pub(super) fn announce(at: u64, if_needed: bool, harm: &Harm) -> Result<(), Fail> {
    let time = run(Command::new("date").args([&format!("--date=@{at}"), "+%a %F %R %Z"]))?;
    let condition = if if_needed { ", if it needs to" } else { "" };
    let all = format!("This machine reboots on {time}{condition}. Programs go on afterwards.");
    let mut of_users = BTreeMap::new();
    for item in harm.items.iter().filter(|item| item.fate > BootFate::Moved) {
        if let Some(uid) = item.uid {
            let text = of_users.entry(uid);
            let text = text.or_insert_with(|| format!("{all} But these of yours are at risk:"));
            *text = format!("{text}\n{}", line(item, true));
        }
    }
    let terminals = login_terminals();
    let write = || {
        make_directory()?;
        write_notice("all", None, &all)?;
        of_users.iter().try_for_each(|(uid, text)| {
            write_to_terminal(&terminals, *uid, text);
            write_notice(&uid.to_string(), Some(*uid), text)
        })
    };
    write().map_err(|e| Fail::other(&e))?;
    out::line(&format!("{all} `ssictl reboot cancel` calls that off."))
}

/// What the caller is told about the planned reboot, if there is one.
pub(crate) fn notice() -> Option<String> {
    fs::symlink_metadata(WAITING).ok()?;
    let read = |name: &str| fs::read_to_string(Path::new(NOTICES).join(name)).ok();
    read(&rustix::process::getuid().as_raw().to_string()).or_else(|| read("all"))
}

/// Notes why the transient unit has not rebooted the machine. Nobody may be watching it.
pub(super) fn give_up(why: &str) {
    let time = run(Command::new("date").arg("+%a %F %R %Z")).unwrap_or_default();
    let text = format!("the reboot of {time} was given up: {why}; see `journalctl -u {UNIT}`");
    let _ = make_directory().and_then(|()| write_notice(GIVEN_UP, None, &printable(&text)));
}

/// That note, until the next reboot begins or is planned.
pub(crate) fn given_up() -> Option<String> {
    fs::read_to_string(Path::new(NOTICES).join(GIVEN_UP)).ok()
}

/// Removes the notices.
pub(super) fn forget() {
    let _ = fs::remove_dir_all(NOTICES);
}

/// Fails if no reboot is planned.
pub(super) fn stop_timer() -> Result<(), Fail> {
    forget();
    run(Command::new("systemctl").args(["stop", &format!("{UNIT}.timer")])).map(drop)
}

pub(super) fn cancel() -> Result<(), Fail> {
    stop_timer().map_err(|_| Fail::not_found("no reboot is planned", ""))?;
    out::line("the reboot is called off")
}
