// SPDX-License-Identifier: MIT OR Apache-2.0

//! The scope in which all guests of a user run. So the limits that systemd sets for him on this node hold for them.
//!
//! systemd limits a user by the slice `user-UID.slice`, in which his sessions are. Guests are children of this daemon,
//! and would stay in its cgroup. So their user has a scope in that slice. systemd creates it around his first guest,
//! and removes it after the last one. Later guests are started in its cgroup, where the kernel counts them.
//!
//! The user need not be logged in: the slice exists as long as the scope, and has the limits of `user-.slice.d` in any
//! case. Programs that return to this node, which did without them, have another scope, so that they get a signal when the machine
//! shuts down.
//!
//! For logind, such a scope is no session: see [`logins`](super::logins). All of this is the same for root.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::{Instant, sleep, timeout};
use zbus::zvariant::Value;

use crate::transport::messages::Prepare;

/// Longest wait for systemd. The process that is to arrive still runs at its source meanwhile.
const CREATE_IN: Duration = Duration::from_secs(10);
/// Time after such a wait in which no other guest waits for systemd.
const PAUSE: Duration = Duration::from_secs(60);
/// Pause between checks whether systemd has finished something.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Where the cgroups are mounted.
pub const CGROUPS: &str = "/sys/fs/cgroup";
/// What exists if systemd limits users: systemd itself, the system bus, without which there is no logind either, and
/// cgroups of version 2.
const NEEDED: [&str; 3] = [
    "/run/systemd/system",
    "/run/dbus/system_bus_socket",
    "/sys/fs/cgroup/cgroup.controllers",
];
const BUS: &str = "unix:path=/run/dbus/system_bus_socket";
/// The error of systemd for a unit that it still knows.
const EXISTS: &str = "org.freedesktop.systemd1.UnitExists";

/// Names and values of the properties of a unit.
pub(super) type Properties = Vec<(&'static str, Value<'static>)>;

/// Whether systemd limits the users of this machine.
pub fn users_are_limited() -> bool {
    NEEDED.iter().all(|path| Path::new(path).exists())
}

/// Connects to the system bus.
pub(crate) async fn bus() -> zbus::Result<zbus::Connection> {
    zbus::connection::Builder::address(BUS)?.build().await
}

/// Whether this is the cgroup of a scope for programs that have returned.
pub fn is_for_returned(cgroup: &str) -> bool {
    cgroup.contains(".slice/unum-returned-")
}

/// The scope for the guests of one user, or for his programs that have returned. It may not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserScope {
    /// The user ID.
    pub uid: u32,
    /// Whether it is for programs that were started on this node.
    pub is_home: bool,
}

impl UserScope {
    /// The one in which the processes of `request` arrive on the node `own`.
    pub fn of(request: &Prepare, own: NodeId) -> Self {
        Self {
            uid: request.uids.first().copied().unwrap_or(0),
            is_home: request.home == u32::from(own.get()),
        }
    }

    /// The users who have one of the two scopes.
    pub fn users() -> BTreeSet<u32> {
        let user = |slice: fs::DirEntry| {
            let name = slice.file_name().into_string().ok()?;
            let uid = name.strip_prefix("user-")?.strip_suffix(".slice")?;
            let uid = uid.parse().ok()?;
            let exists = |is_home| Self { uid, is_home }.directory().exists();
            (exists(false) || exists(true)).then_some(uid)
        };
        let slices = fs::read_dir(format!("{CGROUPS}/user.slice")).into_iter();
        slices.flatten().flatten().filter_map(user).collect()
    }

    /// Name of the slice that has the user's limits.
    pub fn slice(self) -> String {
        format!("user-{}.slice", self.uid)
    }

    fn unit(self) -> String {
        let whose = if self.is_home { "returned" } else { "guests" };
        format!("unum-{whose}-{}.scope", self.uid)
    }

    /// Path of its cgroup, as in `/proc/PID/cgroup`. systemd derives it from the names, which have no characters that
    /// it escapes.
    pub fn cgroup(self) -> String {
        format!("/user.slice/{}/{}", self.slice(), self.unit())
    }

    /// The cgroup of a scope beside it, for a job with limits of its own.
    pub(super) fn cgroup_for_job(self, id: u64) -> String {
        self.cgroup().replace(".scope", &format!("-{id:x}.scope"))
    }

    /// Whether a cgroup is that of this scope, or of one for a job beside it.
    pub fn includes(self, cgroup: &str) -> bool {
        cgroup == self.cgroup() || cgroup.starts_with(&self.cgroup().replace(".scope", "-"))
    }

    fn directory(self) -> PathBuf {
        PathBuf::from(format!("{CGROUPS}{}", self.cgroup()))
    }

    /// Opens its cgroup. Returns `None` if the scope does not exist.
    ///
    /// # Errors
    /// When the cgroup exists and cannot be opened.
    pub fn open(self) -> io::Result<Option<OwnedFd>> {
        match File::open(self.directory()) {
            Ok(directory) => Ok(Some(directory.into())),
            Err(e) if has_ended(&e) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Calls `f` with the names and cgroups of the scope and of the slices around it, until it returns something.
    fn find_unit<T>(self, f: impl Fn(&str, &Path) -> Option<T>) -> Option<T> {
        let directory = self.directory();
        let mut around = directory
            .ancestors()
            .take_while(|unit| *unit != Path::new(CGROUPS));
        around.find_map(|unit| f(&unit.file_name()?.to_string_lossy(), unit))
    }

    /// The unit that an administrator has frozen, if there is one. A process that is started there stands still at once.
    pub fn frozen(self) -> Option<String> {
        self.find_unit(|name, unit| {
            (number(&unit.join("cgroup.freeze")) == Some(1)).then(|| name.to_owned())
        })
    }

    /// The unit whose `TasksMax` is reached, and the limit.
    pub fn full(self) -> Option<(String, u64)> {
        self.find_unit(|name, unit| {
            // Without a limit, `pids.max` contains no number.
            let max = number(&unit.join("pids.max"))?;
            (number(&unit.join("pids.current"))? >= max).then(|| (name.to_owned(), max))
        })
    }

    /// Creates a scope like this one around the process `pid`, but with another cgroup and with limits.
    pub(super) async fn create_for_job(
        self,
        cgroup: &str,
        mut limits: Properties,
        pid: u32,
    ) -> io::Result<()> {
        // As in ssid-drain.conf, which an older installation without packages has only for some names.
        limits.push((
            "Before",
            vec![
                "ssid-drain.service",
                "ssid-detach.service",
                "ssid-resume.service",
            ]
            .into(),
        ));
        timeout(CREATE_IN, self.create(cgroup, limits, pid))
            .await?
            .map_err(io::Error::other)
    }

    /// Creates the scope with this cgroup around the process `pid`.
    pub(super) async fn create(self, cgroup: &str, more: Properties, pid: u32) -> zbus::Result<()> {
        let request = self.request(cgroup, more, pid);
        let bus = bus().await?;
        loop {
            let asked = bus
                .call_method(
                    Some("org.freedesktop.systemd1"),
                    "/org/freedesktop/systemd1",
                    Some("org.freedesktop.systemd1.Manager"),
                    "StartTransientUnit",
                    &request,
                )
                .await;
            match asked {
                Ok(_) => break,
                // The last guest has just ended, and systemd is about to forget the scope.
                Err(zbus::Error::MethodError(name, ..)) if name.as_str() == EXISTS => {
                    sleep(LOOK_EVERY).await;
                }
                Err(e) => return Err(e),
            }
        }
        // The answer only says that systemd is going to do it. A process that has ended has no such file.
        while fs::read_to_string(format!("/proc/{pid}/cgroup"))
            .is_ok_and(|text| !Self::has(cgroup, &text))
        {
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Whether a process with this `/proc/PID/cgroup` is in `cgroup`.
    fn has(cgroup: &str, cgroups: &str) -> bool {
        let mut paths = cgroups.lines().filter_map(|line| line.strip_prefix("0::"));
        paths.any(|path| path == cgroup)
    }

    /// The arguments of `StartTransientUnit`: name, mode, properties, and no further units.
    fn request(
        self,
        cgroup: &str,
        more: Properties,
        pid: u32,
    ) -> (String, &'static str, Properties, Vec<(String, Properties)>) {
        let uid = self.uid;
        let (description, kill_mode) = match self.is_home {
            true => (
                format!("Programs of user {uid} that have returned to this node"),
                "control-group",
            ),
            // As in ssid.service: a process that has moved on leaves a remnant here, which forwards signals to it.
            false => (
                format!("Guests of user {uid} from other nodes of the cluster"),
                "process",
            ),
        };
        let mut names = cgroup.rsplit('/').map(str::to_owned);
        let unit = names.next().unwrap_or_default();
        let mut properties = vec![
            ("Description", description.into()),
            ("Slice", names.next().unwrap_or_default().into()),
            ("PIDs", vec![pid].into()),
            // This daemon starts processes in the cgroup. It needs no controllers there.
            ("DelegateControllers", Vec::<String>::new().into()),
            // Only the limits of the slice count. The default would be 15 % of what the machine can have.
            ("TasksMax", u64::MAX.into()),
            // One guest that runs out of memory must not end the others.
            ("OOMPolicy", "continue".into()),
            ("KillMode", kill_mode.into()),
            ("CollectMode", "inactive-or-failed".into()),
        ];
        // The last value of a property counts.
        properties.extend(more);
        (unit, "fail", properties, Vec::new())
    }
}

fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Whether a cgroup could not be used because it was removed.
pub fn has_ended(e: &io::Error) -> bool {
    matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

/// Creates scopes, one after the other.
#[derive(Debug, Default)]
pub struct Creator {
    /// When systemd has not answered in time.
    silent: Option<Instant>,
    /// Whether the log says that scopes are missing.
    warned: bool,
}

impl Creator {
    /// Creates the scope around the process `pid`. If systemd does not do that, the process stays where it is, and the
    /// log says so once.
    pub async fn create(&mut self, scope: UserScope, pid: u32) {
        if self.silent.is_some_and(|since| since.elapsed() < PAUSE) {
            return;
        }
        let result = timeout(CREATE_IN, scope.create(&scope.cgroup(), Vec::new(), pid)).await;
        self.silent = result.is_err().then(Instant::now);
        let why = match result {
            Ok(Ok(())) => {
                self.warned = false;
                return;
            }
            Ok(Err(e)) => e.to_string(),
            Err(_) => format!("no answer within {} s", CREATE_IN.as_secs()),
        };
        if !self.warned {
            let slice = scope.slice();
            tracing::warn!(
                "systemd does not take guests into {slice}, so they run without the limits of their users: {why}"
            );
        }
        self.warned = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: UserScope = UserScope {
        uid: 1000,
        is_home: false,
    };

    #[test]
    fn the_cgroup_follows_from_the_user() {
        let path = "/user.slice/user-1000.slice/unum-guests-1000.scope";
        assert_eq!(SCOPE.cgroup(), path);
        let at_home = UserScope {
            is_home: true,
            ..SCOPE
        };
        assert!(is_for_returned(&at_home.cgroup()) && !is_for_returned(path));
        assert_eq!(SCOPE.directory(), Path::new(CGROUPS).join(&path[1..]));
    }

    #[test]
    fn a_process_is_in_the_scope_or_not() {
        assert!(UserScope::has(
            &SCOPE.cgroup(),
            "0::/user.slice/user-1000.slice/unum-guests-1000.scope\n"
        ));
        for other in [
            "",
            "0::/system.slice/ssid.service\n",
            "0::/user.slice/user-1000.slice/unum-guests-1000.scope/below\n",
            "0::/user.slice/user-1000.slice/unum-guests-1000.scope (deleted)\n",
            "1:name=systemd:/user.slice/user-1000.slice/unum-guests-1000.scope\n0::/\n",
        ] {
            assert!(!UserScope::has(&SCOPE.cgroup(), other), "{other}");
        }
    }

    #[test]
    fn the_request_has_the_types_that_systemd_expects() {
        let request = SCOPE.request(&SCOPE.cgroup(), Vec::new(), 7);
        let message = zbus::Message::method_call("/", "StartTransientUnit")
            .and_then(|m| m.build(&request))
            .unwrap();
        assert_eq!(*message.body().signature(), "ssa(sv)a(sa(sv))");
        let types: Vec<String> = request
            .2
            .iter()
            .map(|(name, value)| format!("{name} {}", value.value_signature()))
            .collect();
        assert!(types.contains(&"PIDs au".to_owned()), "{types:?}");
        assert!(
            types.contains(&"DelegateControllers as".to_owned()),
            "{types:?}"
        );
        assert!(types.contains(&"TasksMax t".to_owned()), "{types:?}");
    }
}
