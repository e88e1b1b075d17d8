// SPDX-License-Identifier: MIT OR Apache-2.0

//! The service of systemd to which a process belongs, as its control group tells.

use std::fmt;

/// How the names of services end.
const SUFFIX: &str = ".service";
/// systemd's limit for the name of a unit.
const MAX_NAME_BYTES: usize = 255;
/// Where a user's manager has what his sessions rest on: their bus, sound and display.
const SESSION_SLICE: &str = "/session.slice/";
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
        let groups = cgroup.split('/');
        let units = groups.filter(|name| !name.is_empty() && !name.ends_with(".slice"));
        // systemd puts this before a name that the kernel might use.
        let mut units = units.map(|name| name.strip_prefix('_').unwrap_or(name));
        let outer = units.next()?;
        match outer.strip_prefix("user@") {
            Some(rest) => {
                let user = rest.strip_suffix(SUFFIX)?.parse().ok()?;
                Self::new(Some(user), units.next()?)
            }
            None => Self::new(None, outer),
        }
    }

    /// Name of its unit.
    pub fn unit(&self) -> &str {
        &self.unit
    }

    /// Whether the sessions of its user rest on it, so that it means nothing on another machine. `cgroup` is its control group.
    pub fn serves_sessions(&self, cgroup: &str) -> bool {
        cgroup.contains(SESSION_SLICE) || OF_SESSIONS.contains(&self.unit())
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
    fn a_name_needs_no_suffix_and_is_no_path() {
        assert_eq!(Service::named("a").unwrap().unit(), "a.service");
        assert_eq!(Service::named("a.service"), Service::named("a"));
        assert_eq!(Service::named("../a"), None);
    }
}
