// SPDX-License-Identifier: MIT OR Apache-2.0

//! The unit of systemd to which a process belongs, as its control group tells. Below his service manager, a user creates and names
//! control groups as he likes. So only the outermost unit counts, and the outermost one of such a manager.

use std::fmt;

/// How the names of services end.
const SUFFIX: &str = ".service";
/// systemd's limit for the name of a unit.
const MAX_NAME_BYTES: usize = 255;
/// Where a user's manager has what his sessions rest on: their bus, sound and display.
const SESSION_SLICE: &str = "session.slice";
/// The control group in which a service manager runs, with its helpers.
const OF_MANAGER: &str = "init.scope";
/// Services of users that are not always in that slice, and also serve only the programs of their machine.
const OF_SESSIONS: [&str; 10] = [
    "at-spi-dbus-bus.service",
    "dbus-broker.service",
    "dbus.service",
    "dconf.service",
    "dirmngr.service",
    "gcr-ssh-agent.service",
    "gnome-keyring-daemon.service",
    "gpg-agent.service",
    "keyboxd.service",
    "ssh-agent.service",
];

/// What a control group belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Nothing: it is the top of the hierarchy.
    None,
    /// The session of logind with this ID.
    Session(String),
    /// A scope of this daemon, which only applies the limits of a user.
    Limits,
    /// The service manager of a user, or a helper of it.
    Manager,
    /// A service of a user on which his sessions rest. It means nothing on another machine.
    ForSessions(Service),
    /// Any other service.
    Service(Service),
    /// Another scope, or a control group that is no unit.
    Other,
}

impl Unit {
    /// The unit that has this control group.
    pub fn of_cgroup(cgroup: &str) -> Self {
        let groups: Vec<&str> = cgroup.split('/').filter(|name| !name.is_empty()).collect();
        let Some((unit, below)) = outermost(&groups) else {
            return Self::None;
        };
        let manager = unit.strip_prefix("user@");
        if let Some(user) = manager.and_then(|rest| rest.strip_suffix(SUFFIX)?.parse().ok()) {
            return Self::of_user(user, below);
        }
        match unit.strip_suffix(".scope").and_then(|n| n.split_once('-')) {
            Some(("session", id)) => Self::Session(id.to_owned()),
            Some(("unum", _)) => Self::Limits,
            _ => Service::new(None, unit).map_or(Self::Other, Self::Service),
        }
    }

    /// The same for the control groups below the service manager of a user.
    fn of_user(user: u32, groups: &[&str]) -> Self {
        // The manager moves itself into its scope when it starts.
        if matches!(groups, [] | [OF_MANAGER]) {
            return Self::Manager;
        }
        match outermost(groups).and_then(|(unit, _)| Service::new(Some(user), unit)) {
            Some(service)
                if groups.starts_with(&[SESSION_SLICE])
                    || OF_SESSIONS.contains(&service.unit()) =>
            {
                Self::ForSessions(service)
            }
            Some(service) => Self::Service(service),
            None => Self::Other,
        }
    }
}

/// The first of these control groups that is no slice, and those below it.
fn outermost<'a, 'g>(groups: &'a [&'g str]) -> Option<(&'g str, &'a [&'g str])> {
    let at = groups.iter().position(|name| !name.ends_with(".slice"))?;
    let (&name, below) = groups[at..].split_first()?;
    // systemd puts this before a name that the kernel might use.
    Some((name.strip_prefix('_').unwrap_or(name), below))
}

/// A service of the machine, or of a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    /// The user whose service manager runs it. `None` for a service of the machine.
    pub user: Option<u32>,
    /// Name of the unit. It can be part of a path, although users name their control groups as they like.
    unit: String,
}

impl Service {
    /// The service with this unit, if a service can have that name.
    pub fn new(user: Option<u32>, unit: &str) -> Option<Self> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ":-_.@\\".contains(c);
        let stem = unit.strip_suffix(SUFFIX)?;
        // A drop-in for a prefix or a template would count for many services.
        let is_one = !stem.is_empty() && !stem.ends_with(['-', '@']);
        let is_valid = is_one && unit.len() <= MAX_NAME_BYTES && unit.chars().all(is_allowed);
        let unit = unit.to_owned();
        is_valid.then_some(Self { user, unit })
    }

    /// The service of the machine that an administrator names. As with systemctl, `.service` may be left out.
    pub fn named(name: &str) -> Option<Self> {
        let stem = name.strip_suffix(SUFFIX).unwrap_or(name);
        Self::new(None, &format!("{stem}{SUFFIX}"))
    }

    /// The service that has this control group. Scopes are none, and neither is the service manager of a user.
    pub fn of_cgroup(cgroup: &str) -> Option<Self> {
        match Unit::of_cgroup(cgroup) {
            Unit::Service(service) | Unit::ForSessions(service) => Some(service),
            _ => None,
        }
    }

    /// The path of a file about it in a directory.
    pub fn file_in(&self, directory: &str) -> std::path::PathBuf {
        let manager = self.user.map_or("system".to_owned(), |uid| uid.to_string());
        std::path::Path::new(directory).join(format!("{manager}-{}", self.unit))
    }

    /// Name of its unit.
    pub fn unit(&self) -> &str {
        &self.unit
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.user {
            Some(user) => write!(f, "{} of user {user}", self.unit),
            None => f.write_str(&self.unit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_group_tells_the_service() {
        let of = |cgroup: &str| Service::of_cgroup(cgroup).map(|s| s.to_string());
        let of_user = |rest| of(&format!("/user.slice/user-7.slice/user@7.service/{rest}"));
        assert_eq!(of("/system.slice/a.service/below").unwrap(), "a.service");
        assert_eq!(of("/b.slice/b-c.slice/c@1.service").unwrap(), "c@1.service");
        assert_eq!(
            of_user("app.slice/_cpu.service").unwrap(),
            "cpu.service of user 7"
        );
        for rest in [
            "init.scope",
            "app.slice/tmux.scope/a.service",
            "a b.service",
            "app-.service",
            "a@.service",
            ".service",
            "",
        ] {
            assert_eq!(of_user(rest), None, "{rest}");
        }
        assert_eq!(of("/user.slice/user-7.slice/session-1.scope"), None);
        assert_eq!(of("/"), None);
    }

    #[test]
    fn a_user_cannot_name_a_control_group_like_one_of_systemd() {
        let of = |rest| Unit::of_cgroup(&format!("/user.slice/user-7.slice/user@7.service/{rest}"));
        let service = Service::new(Some(7), "a.service").unwrap();
        assert_eq!(of("init.scope"), Unit::Manager);
        assert_eq!(
            of("session.slice/a.service"),
            Unit::ForSessions(service.clone())
        );
        assert_eq!(
            of("app.slice/a.service/session.slice/b"),
            Unit::Service(service)
        );
        for rest in [
            "a/init.scope",
            "a.slice/init.scope",
            "session-3.scope",
            "unum-guests-7.scope",
        ] {
            assert_eq!(of(rest), Unit::Other, "{rest}");
        }
    }

    #[test]
    fn a_name_needs_no_suffix_and_is_no_path() {
        assert_eq!(Service::named("a").unwrap().unit(), "a.service");
        assert_eq!(Service::named("a.service"), Service::named("a"));
        assert_eq!(Service::named("../a"), None);
    }
}
