// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps systemd from starting a service while the processes of its last start live on without it.
//!
//! When the deputies of a service end, systemd thinks that the service has. It would start a second copy: because of `Restart=`,
//! a timer or a socket, or at the next boot. A *hold* is a drop-in with an `ExecCondition=` that fails, the only condition that also
//! counts for `Restart=`. It is in `/etc`, because it has to outlast a boot, and is itself the record of whom it waits for.
//!
//! systemd would also run the commands that stop the service, and their signals would find its processes on any node. So a hold
//! takes these commands away.

pub mod bus;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use super::anchor;
use super::service::Service;
use crate::base::{command, files};
use crate::sys::FileUser;
use crate::worker::{Marshal, Worker};

/// How the name of a drop-in begins. The ID of the user who runs the service manager follows.
const PREFIX: &str = "ssid-moved-";
/// How the line with the processes begins.
const PROCESSES: &str = "# Processes:";
/// The same for the main process.
const MAIN: &str = "# Main process:";
/// A condition that fails because it cannot be executed. A program would get the unit's environment, which a user may control.
const NO_PROGRAM: &str = "/dev/null/service-has-moved";
/// The settings that take the commands away with which a service is stopped.
pub(super) const NO_STOP: &str = "ExecStop=\nExecStopPost=\n";
/// The managers of all users read the hold of one. So he gets [`NO_STOP`] in drop-ins of his own, from this script, which runs with
/// his rights. Its arguments are the settings, and all his services that are held.
const OWN_DROP_INS: &str = r#"cd "$XDG_RUNTIME_DIR/systemd" || exit
for old in user/*.d/zz-ssid-moved.conf; do rm "$old" && rmdir "${old%/*}"; done
for unit; do mkdir -p "user/$unit.d" && printf '[Service]\n%s' "$0" >"user/$unit.d/zz-ssid-moved.conf"; done"#;
/// Longest wait for a service manager, for all of its holds together. That of a user is his, and may never answer.
pub const MANAGER_IN: Duration = Duration::from_secs(60);
/// Longest wait for the managers of users in one step of a park.
const USERS_IN: Duration = Duration::from_secs(40);
/// Maximum number of holds of one user. Each is a file in `/etc`.
const MAX_OF_USER: usize = 64;

/// A service that is not started as long as one of some processes lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The service.
    pub service: Service,
    /// Its processes.
    pub pids: Vec<u32>,
    /// Its main process, if systemd has named one.
    pub main: Option<u32>,
}

impl Hold {
    /// The holds in the directory `units`.
    pub fn all(units: &Path) -> Vec<Self> {
        let entries = |directory: PathBuf| {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            entries.map(|entry| entry.path())
        };
        let directories = entries(units.join("system")).chain(entries(units.join("user")));
        let drop_ins = directories.flat_map(entries);
        drop_ins.filter_map(|path| Self::read(&path)).collect()
    }

    fn read(path: &Path) -> Option<Self> {
        let mut names = path.iter().rev().map(|name| name.to_str());
        let (file, directory, manager) = (names.next()??, names.next()??, names.next()??);
        let uid = file
            .strip_prefix(PREFIX)?
            .strip_suffix(".conf")?
            .parse()
            .ok()?;
        let user = (manager == "user").then_some(uid);
        let service = Service::new(user, directory.strip_suffix(".d")?)?;
        let text = fs::read_to_string(path).ok()?;
        let numbers = |begin| {
            let last = text.lines().rev().find_map(|line| line.strip_prefix(begin));
            let words = last.unwrap_or_default().split_whitespace();
            words.filter_map(|pid| pid.parse().ok())
        };
        let (pids, main) = (numbers(PROCESSES).collect(), numbers(MAIN).next());
        Some(Self {
            service,
            pids,
            main,
        })
    }

    /// Adds a comment. The file keeps its time, so that systemd does not ask for a reload.
    fn amend(&self, units: &Path, line: &str) -> io::Result<()> {
        let mut file = File::options().append(true).open(self.path(units))?;
        let time = file.metadata()?.modified()?;
        file.write_all(format!("{line}\n").as_bytes())?;
        file.set_modified(time)?;
        file.sync_all()
    }

    /// Notes that its processes have ended, because strangers may get their numbers.
    ///
    /// # Errors
    /// When the drop-in cannot be written.
    pub fn forget_processes(&self, units: &Path) -> io::Result<()> {
        match self.pids.is_empty() {
            true => Ok(()),
            false => self.amend(units, PROCESSES),
        }
    }

    /// Removes the drop-in. systemd learns of that only from [`Manager::reload`].
    ///
    /// # Errors
    /// When it cannot be removed.
    pub fn remove(&self, units: &Path) -> io::Result<()> {
        files::remove(&self.path(units))?;
        // It stays if it has other drop-ins.
        let _ = fs::remove_dir(self.directory(units));
        Ok(())
    }

    fn path(&self, units: &Path) -> PathBuf {
        self.directory(units).join(self.file_name())
    }

    fn directory(&self, units: &Path) -> PathBuf {
        let manager = self.service.user.map_or("system", |_| "user");
        units.join(format!("{manager}/{}.d", self.service.unit()))
    }

    /// The user who runs the service manager: `%U` in a unit.
    fn uid(&self) -> u32 {
        self.service.user.unwrap_or(0)
    }

    fn file_name(&self) -> String {
        format!("{PREFIX}{}.conf", self.uid())
    }

    /// Writes the drop-in, so that it outlasts a loss of power.
    fn write(&self, units: &Path) -> io::Result<()> {
        let pids: Vec<String> = self.pids.iter().map(u32::to_string).collect();
        let condition = match self.service.user {
            // The managers of all users read it, so the condition asks for the user. With `+`, it has the rights of the manager,
            // and no sandbox makes it fail for the others.
            Some(uid) => format!("+/usr/bin/test %U != {uid}\n"),
            None => format!("{NO_PROGRAM}\n{NO_STOP}"),
        };
        let text = format!(
            "# This service has moved in a drain. ssid removes this file when its processes have ended.\n\
             {PROCESSES} {}\n\
             [Service]\n\
             ExecCondition={condition}",
            pids.join(" "),
        );
        let directory = self.directory(units);
        fs::create_dir_all(&directory)?;
        let mut file = File::create(self.path(units))?;
        file.write_all(text.as_bytes())?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.sync_all()?;
        if let Some(main) = self.main {
            self.amend(units, &format!("{MAIN} {main}"))?;
        }
        for above in directory.ancestors().take(2) {
            File::open(above)?.sync_all()?;
        }
        Ok(())
    }
}

/// What a service manager says about the service of a hold.
#[derive(Debug, PartialEq, Eq)]
struct Shown {
    main: Option<u32>,
    is_held: bool,
    has_stop_command: bool,
}

impl Shown {
    /// Reads the output of `systemctl show`. Returns nothing if the manager has not answered.
    fn parse(text: &str, hold: &Hold) -> Option<Self> {
        let main = text.lines().find_map(|l| l.strip_prefix("MainPID="))?;
        Some(Self {
            main: main.parse().ok().filter(|pid| *pid != 0),
            is_held: text.contains(&hold.file_name()),
            has_stop_command: text
                .lines()
                .any(|l| l.starts_with("ExecStop") && !l.ends_with('=')),
        })
    }
}

/// The service manager of the machine or of a user. It is asked only for [`MANAGER_IN`] after this value was made.
#[derive(Debug)]
pub struct Manager {
    units: PathBuf,
    user: Option<u32>,
    until: Instant,
}

impl Manager {
    /// The manager of `user`, or that of the machine. Its drop-ins are below the directory `units`.
    pub fn new(units: &Path, user: Option<u32>) -> Self {
        Self {
            units: units.to_owned(),
            user,
            until: Instant::now() + MANAGER_IN,
        }
    }

    /// Puts holds of its services in force. Returns for each the main process of the service, if it has one.
    pub fn begin(&self, holds: &[Hold]) -> Vec<io::Result<Option<u32>>> {
        let written = self.write(holds);
        self.reload();
        let confirm = |(hold, written): (&Hold, io::Result<()>)| {
            written?;
            let shown = self.show(hold)?;
            let unread = || format!("systemd has not read {}", hold.path(&self.units).display());
            match shown.is_held {
                true if shown.has_stop_command => Err(io::Error::other(
                    "a later drop-in sets ExecStop= or ExecStopPost=, which systemd would run",
                )),
                true => {
                    let main = shown.main.map(|pid| anchor::main_of(pid).unwrap_or(pid));
                    if let Some(main) = main.filter(|main| hold.pids.contains(main)) {
                        hold.amend(&self.units, &format!("{MAIN} {main}"))?;
                    }
                    Ok(main)
                }
                false => Err(io::Error::other(unread())),
            }
        };
        holds.iter().zip(written).map(confirm).collect()
    }

    /// Gives services back to it. Those that are enabled are started, since the boot may have passed them over, unless they were
    /// `stopped` on another node. A hold for which that fails is still there afterwards.
    pub fn end(&self, holds: &[Hold], stopped: &[Service]) -> Vec<io::Result<()>> {
        let removed = Vec::from_iter(holds.iter().map(|hold| hold.remove(&self.units)));
        if !self.runs() {
            return removed;
        }
        self.reload();
        let confirm = |(hold, removed): (&Hold, io::Result<()>)| {
            removed?;
            let resumed = self.resume(hold, stopped);
            // A drain may have written a newer one meanwhile.
            if resumed.is_err() && !hold.path(&self.units).exists() {
                hold.write(&self.units)?;
            }
            resumed
        };
        holds.iter().zip(removed).map(confirm).collect()
    }

    /// Asks it to read its drop-ins again. Only what it shows afterwards tells whether it has.
    pub fn reload(&self) {
        if self.user.is_some() {
            let held = self.held();
            let units = Vec::from_iter(held.iter().map(Service::unit));
            let _ = self.run(&["sh", "-c", OWN_DROP_INS, NO_STOP], &units);
        }
        let _ = self.systemctl(&["daemon-reload"]);
    }

    /// Those of its services that have a hold.
    fn held(&self) -> BTreeSet<Service> {
        let all = Hold::all(&self.units).into_iter().map(|hold| hold.service);
        all.filter(|service| service.user == self.user).collect()
    }

    /// Writes the drop-ins for which its user has room.
    fn write(&self, holds: &[Hold]) -> Vec<io::Result<()>> {
        let mut held = self.held();
        let write = |hold: &Hold| {
            if self.user.is_some() && held.len() >= MAX_OF_USER && !held.contains(&hold.service) {
                let text = format!("at most {MAX_OF_USER} services of a user can leave a node");
                return Err(io::Error::other(text));
            }
            held.insert(hold.service.clone());
            hold.write(&self.units)
        };
        holds.iter().map(write).collect()
    }

    /// Checks that it has forgotten a hold, and starts the service if that is enabled.
    fn resume(&self, hold: &Hold, stopped: &[Service]) -> io::Result<()> {
        if self.show(hold)?.is_held {
            return Err(io::Error::other("systemd has not reloaded its units"));
        }
        let unit = hold.service.unit();
        if !stopped.contains(&hold.service)
            && self.systemctl(&["is-enabled", "--", unit])?.trim() == "enabled"
        {
            self.systemctl(&["start", "--no-block", "--", unit])?;
        }
        Ok(())
    }

    fn show(&self, hold: &Hold) -> io::Result<Shown> {
        let unit = hold.service.unit();
        let properties = "--property=MainPID,DropInPaths,ExecStop,ExecStopPost";
        let text = self.systemctl(&["show", properties, "--", unit])?;
        Shown::parse(&text, hold).ok_or_else(silent)
    }

    /// That of a user who has logged out does not run. It reads the drop-ins when it starts.
    pub(super) fn runs(&self) -> bool {
        let has_socket = |uid| Path::new(&format!("/run/user/{uid}/systemd/private")).exists();
        self.user.is_none_or(has_socket)
    }

    /// Runs systemctl, and returns what it prints. The manager of a user is reached only as that user.
    pub(crate) fn systemctl(&self, arguments: &[&str]) -> io::Result<String> {
        let whose = self.user.map_or("--system", |_| "--user");
        self.run(&["systemctl", whose], arguments)
    }

    /// Calls a function as the user of the manager.
    pub(crate) fn act<A: Marshal, R: Marshal>(
        &self,
        arguments: A,
        function: fn(A) -> io::Result<R>,
    ) -> io::Result<R> {
        let left = self.until.saturating_duration_since(Instant::now());
        match self.user {
            Some(uid) => Worker::outside_slice(FileUser::without_groups(uid), left)
                .call(arguments, function)?,
            None => function(arguments),
        }
    }

    /// Runs a command as the user of the manager, and returns what it prints.
    pub(super) fn run(&self, command: &[&str], arguments: &[&str]) -> io::Result<String> {
        let left = self.until.saturating_duration_since(Instant::now());
        let left_s = match left.as_secs() {
            // For timeout(1), that would be no limit.
            0 => return Err(silent()),
            seconds => seconds.to_string(),
        };
        let of_user = self
            .user
            .map(|uid| format!("env -i XDG_RUNTIME_DIR=/run/user/{uid}"));
        let words = ["--signal=KILL", &left_s]
            .into_iter()
            .chain(of_user.iter().flat_map(|words| words.split(' ')))
            .chain(command.iter().chain(arguments).copied());
        let words = Vec::from_iter(words.map(str::to_owned));
        let text = self.act(words, command::output);
        Ok(String::from_utf8_lossy(&text?).into_owned())
    }
}

/// Does work for several service managers side by side, each with the user who runs it. That of a user may never answer, and must
/// not cost others their programs at a shutdown. So its result is missing after [`USERS_IN`]. Blocks.
pub fn for_each_manager<I: Send + 'static, T: Send + 'static>(
    managers: BTreeMap<Option<u32>, I>,
    work: impl Fn(Option<u32>, I) -> T + Send + Sync + 'static,
) -> Vec<T> {
    let (work, until) = (Arc::new(work), Instant::now() + USERS_IN);
    let start = |(user, item)| {
        let (work, runtime, (sender, result)) =
            (Arc::clone(&work), Handle::current(), mpsc::channel());
        drop(std::thread::Builder::new().spawn(move || {
            let _entered = runtime.enter();
            drop(sender.send(work(user, item)));
        }));
        (user, result)
    };
    let finish = |(user, result): (Option<u32>, mpsc::Receiver<T>)| match user {
        Some(_) => result
            .recv_timeout(until.saturating_duration_since(Instant::now()))
            .ok(),
        None => result.recv().ok(),
    };
    Vec::from_iter(managers.into_iter().map(start))
        .into_iter()
        .filter_map(finish)
        .collect()
}

pub(super) fn silent() -> io::Error {
    io::Error::other("systemd does not answer")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(user: Option<u32>, number: usize) -> Hold {
        Hold {
            service: Service::new(user, &format!("s{number}.service")).unwrap(),
            pids: vec![163_841],
            main: Some(163_841),
        }
    }

    #[test]
    fn a_user_has_a_limit_that_counts_earlier_holds() {
        let units = tempfile::tempdir().unwrap();
        let write = |user, numbers: &[usize]| {
            let holds = Vec::from_iter(numbers.iter().map(|n| hold(user, *n)));
            let written = Manager::new(units.path(), user).write(&holds);
            Vec::from_iter(written.iter().map(Result::is_ok))
        };
        assert!(!write(Some(7), &Vec::from_iter(1..MAX_OF_USER)).contains(&false));
        assert_eq!(write(Some(7), &[0, MAX_OF_USER, 1]), [true, false, true]);
        assert_eq!(write(Some(8), &[MAX_OF_USER]), [true]);
    }

    #[test]
    fn a_hold_stays_if_its_manager_has_had_its_time() {
        let units = tempfile::tempdir().unwrap();
        let manager = Manager {
            until: Instant::now(),
            ..Manager::new(units.path(), None)
        };
        let holds = [hold(None, 1)];
        assert!(manager.begin(&holds)[0].is_err());
        assert!(manager.end(&holds, &[])[0].is_err());
        assert_eq!(Hold::all(units.path()), holds);
    }

    #[test]
    fn silence_does_not_say_that_a_hold_has_ended() {
        let parse = |text| Shown::parse(text, &hold(Some(7), 1)).map(|s| (s.main, s.is_held));
        assert_eq!(parse(""), None);
        let of_other = "MainPID=0\nDropInPaths=/a/ssid-moved-77.conf\n";
        assert_eq!(parse(of_other), Some((None, false)));
        let own = "MainPID=5\nDropInPaths=/a/ssid-moved-7.conf\n";
        assert_eq!(parse(own), Some((Some(5), true)));
    }

    #[test]
    fn a_stop_command_that_is_left_is_seen() {
        let stops = |text| Shown::parse(text, &hold(None, 1)).unwrap().has_stop_command;
        assert!(stops("MainPID=0\nExecStopPost={ path=/bin/kill }\n"));
        assert!(!stops("MainPID=0\nExecStop=\n"));
    }

    #[test]
    fn holds_are_found_again_among_other_drop_ins() {
        let units = tempfile::tempdir().unwrap();
        let holds = [None, Some(0), Some(1000)].map(|user| Hold {
            service: Service::new(user, "sync@a.service").unwrap(),
            pids: vec![163_841, 163_842],
            main: None,
        });
        for hold in &holds {
            hold.write(units.path()).unwrap();
            let path = hold.path(units.path());
            fs::write(path.with_file_name("override.conf"), "[Service]\n").unwrap();
        }
        let mut found = Hold::all(units.path());
        found.sort_by_key(|hold| hold.service.user);
        assert_eq!(found, holds);
        let path = units
            .path()
            .join("user/sync@a.service.d/ssid-moved-1000.conf");
        let text = fs::read_to_string(path).unwrap();
        assert!(text.ends_with("\n[Service]\nExecCondition=+/usr/bin/test %U != 1000\n"));
    }
}
