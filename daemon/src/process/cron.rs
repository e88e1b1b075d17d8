// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells the jobs of cron that the next boot starts anew, and that would run twice if they were parked. Blocks.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::stat::Stat;
use super::{clocks, proc, wrappers};
use crate::base::accounts::{self, Kind};

/// cron starts the jobs of the boot within this time after its own start.
const FIRST_JOBS_IN: Duration = Duration::from_secs(30);

/// Whether the `wrapper` of a job is too young for one of the boot.
fn is_late(wrapper: u32) -> bool {
    let ages = || {
        let job = Stat::of(wrapper)?;
        let cron = Stat::of(job.parent).filter(|cron| cron.comm == job.comm)?;
        Some(cron.age().saturating_sub(job.age()))
    };
    ages().is_some_and(|later| later > FIRST_JOBS_IN)
}

/// The commands of the `@reboot` lines in a crontab. In one of the system, they follow the name of the `user`.
fn commands_at_boot<'t>(table: &'t str, user: Option<&str>) -> Vec<&'t str> {
    let command = |line: &'t str| {
        let rest = line.trim().strip_prefix("@reboot")?.trim_start();
        let Some(user) = user else { return Some(rest) };
        let (name, rest) = rest.split_once(char::is_whitespace)?;
        (name == user).then(|| rest.trim_start())
    };
    table.lines().filter_map(command).collect()
}

/// Whether the program `pid` of the user `uid`, which cron has started, may come from an `@reboot` line.
pub fn starts_at_boot(pid: u32, uid: u32) -> bool {
    let wrapper = proc::parent(pid).filter(|parent| wrappers::child_of(*parent) == Some(pid));
    // An earlier park would not have stored a job of the boot.
    if wrapper.is_some_and(|wrapper| clocks::are_own(wrapper) || is_late(wrapper)) {
        return false;
    }
    let names = accounts::names(Kind::User, &[uid]).unwrap_or_default();
    let Some(name) = names.get(&uid) else {
        return true;
    };
    let read =
        |path: &Path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let more = fs::read_dir("/etc/cron.d").into_iter().flatten().flatten();
    let of_system = more
        .map(|entry| entry.path())
        .chain(["/etc/crontab".into()]);
    let of_system = Vec::from_iter(of_system.map(|path| read(&path)));
    let own = read(&Path::new("/var/spool/cron/crontabs").join(name));
    let mut commands = commands_at_boot(&own, None);
    commands.extend(
        of_system
            .iter()
            .flat_map(|table| commands_at_boot(table, Some(name))),
    );
    if commands.is_empty() {
        return false;
    }
    // Nothing tells the line of a job that has left its shell.
    let line = wrapper.and_then(|_| proc::command_line(pid));
    let line = String::from_utf8_lossy(&line.unwrap_or_default()).into_owned();
    match Vec::from_iter(line.split_terminator('\0'))[..] {
        // cron cuts a command at `%`, and removes the backslash before one that stays.
        [_, "-c", running] => commands.iter().any(|command| {
            running.starts_with(
                command
                    .split(['%', '\\'])
                    .next()
                    .unwrap_or_default()
                    .trim_end(),
            )
        }),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_users_own_lines_for_the_boot_count() {
        let table = "# @reboot anna a\n@daily anna b\n @reboot\tanna  c d\r\n@reboot annabel e\n";
        assert_eq!(commands_at_boot(table, Some("anna")), ["c d"]);
        assert_eq!(commands_at_boot("@reboot  f\n* * * * * g", None), ["f"]);
    }
}
