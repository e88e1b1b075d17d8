// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells the jobs of cron that the next boot starts anew, and that would run twice if they were parked. Blocks.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::stat::Stat;
use super::unit_file::Properties;
use super::{clocks, proc, wrappers};
use crate::base::accounts::{self, Kind};

/// cron starts the jobs of the boot within this time after its own start.
const FIRST_JOBS_IN: Duration = Duration::from_secs(30);
/// Those have started what they leave behind within this time. Many sleep first.
const LEFT_BEHIND_IN: Duration = Duration::from_mins(10);

/// How long after the first start of cron a process has begun. `units` has the units of systemd.
fn delay_of(units: &Path, pid: u32) -> Option<Duration> {
    let time = |unit, event| Properties::of(units, None, unit).ok()?.time(event);
    // An upgrade may have restarted cron after the end of the boot.
    let times = [
        time("cron.service", "InactiveExit"),
        time("multi-user.target", "ActiveEnter"),
    ];
    let first = Duration::from_micros(times.into_iter().flatten().min()?);
    let began = Duration::from_nanos(Stat::of(pid)?.started_ns().try_into().ok()?);
    Some(began.saturating_sub(first))
}

/// The user for whom PAM has begun the login or the job of cron from which a process comes.
pub fn login_uid(pid: u32) -> Option<u32> {
    let text = fs::read_to_string(proc::directory(pid).join("loginuid")).ok()?;
    text.parse().ok().filter(|uid| *uid != u32::MAX)
}

/// The commands of a crontab, each with whether it is one of `@reboot`. In a crontab of the system, they follow the name of the `user`.
fn commands<'t>(table: &'t str, user: Option<&str>) -> Vec<(bool, &'t str)> {
    let word = |line: &'t str| line.trim_start().split_once(char::is_whitespace);
    let command = |line: &'t str| {
        let (first, mut rest) = word(line)?;
        if first.starts_with(|c: char| c == '*' || c.is_ascii_digit()) {
            rest = (0..4).try_fold(rest, |rest, _| Some(word(rest)?.1))?;
        } else if !first.starts_with('@') {
            return None;
        }
        if let Some(user) = user {
            rest = word(rest).filter(|(name, _)| *name == user)?.1;
        }
        Some((first == "@reboot", rest.trim()))
    };
    table.lines().filter_map(command).collect()
}

/// Whether these arguments may come from `@reboot`: they do not if only other `commands` have all of them.
fn resembles_boot(commands: &[(bool, &str)], arguments: &[&str]) -> bool {
    let name = |word: &str| word.rsplit('/').next().unwrap_or(word).to_lowercase();
    let names = BTreeSet::from_iter(arguments.iter().flat_map(|one| one.split(' ')).map(name));
    let has_all = |(_, command): &&(bool, &str)| {
        let words = command.split([' ', '\t', ';', '&', '"', '\'']).map(name);
        BTreeSet::from_iter(words).is_superset(&names)
    };
    let fitting = commands.iter().filter(has_all);
    fitting.map(|one| one.0).max().unwrap_or(true)
}

/// Whether the program `pid` of the user `uid`, which cron has started, may come from an `@reboot` line. `units` has the units of systemd.
pub fn starts_at_boot(units: &Path, pid: u32, uid: u32) -> bool {
    // An earlier park would not have stored a job of the boot.
    if clocks::are_own(pid) {
        return false;
    }
    let wrapper = proc::parent(pid).filter(|parent| wrappers::child_of(*parent) == Some(pid));
    let is_late = || {
        let within = wrapper.map_or(LEFT_BEHIND_IN, |_| FIRST_JOBS_IN);
        delay_of(units, wrapper.unwrap_or(pid)).is_some_and(|delay| delay > within)
    };
    // A line of root may have changed the user.
    let uid = login_uid(pid).unwrap_or(uid);
    let names = accounts::names(Kind::User, &[uid]).unwrap_or_default();
    let Some(name) = names.get(&uid) else {
        return !is_late();
    };
    let read =
        |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let more = fs::read_dir("/etc/cron.d").into_iter().flatten().flatten();
    let of_system = more
        .map(|entry| entry.path())
        .chain(["/etc/crontab".into()]);
    let of_system = Vec::from_iter(of_system.map(|path| read(&path)));
    let own = read(&Path::new("/var/spool/cron/crontabs").join(name));
    let mut all = commands(&own, None);
    all.extend(
        of_system
            .iter()
            .flat_map(|table| commands(table, Some(name))),
    );
    if !all.iter().any(|one| one.0) || is_late() {
        return false;
    }
    let line = proc::command_line(pid).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    match Vec::from_iter(line.split_terminator('\0'))[..] {
        // cron cuts a command at `%`, and removes the backslash before one that stays.
        [_, "-c", running] if wrapper.is_some() => all.iter().any(|(is_of_boot, command)| {
            let begin = command.split(['%', '\\']).next().unwrap_or_default();
            *is_of_boot && running.starts_with(begin.trim_end())
        }),
        // Only its arguments tell the line of a job that has left its shell.
        ref arguments => resembles_boot(&all, arguments),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_users_own_lines_count() {
        let table = "# @reboot anna a\n@daily anna b\n @reboot\tanna  c d\r\n@reboot annabel e\n";
        assert_eq!(commands(table, Some("anna")), [(false, "b"), (true, "c d")]);
        let table = "A = b\n@reboot  f\n*/5 * * *  * g h";
        assert_eq!(commands(table, None), [(true, "f"), (false, "g h")]);
    }

    #[test]
    fn a_line_for_the_boot_does_not_cost_the_jobs_of_other_lines() {
        let table = "@reboot /usr/bin/screen -dmS game ./run\n* * * * * screen -dmS sync 'bin/sync'\n@daily python3 backup.py";
        let is_of_boot = |line: &str| resembles_boot(&commands(table, None), &[line]);
        assert!(is_of_boot("SCREEN -dmS game ./run"));
        assert!(!is_of_boot("SCREEN -dmS sync bin/sync"));
        assert!(is_of_boot("python3 bot.py"));
    }
}
