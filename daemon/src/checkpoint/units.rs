// SPDX-License-Identifier: MIT OR Apache-2.0

//! The units of systemd and the sessions of logind into which the processes of a parked image return.
//!
//! They are root's data: a file beside the image has them, which no export or copy contains. Everything here blocks.

pub(super) mod confinement;
pub(super) mod enter;
pub(super) mod leave;
mod markers;
pub(super) mod ordering;
pub(super) mod reloads;
mod runtime;
pub(super) mod sessions;

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};

use self::runtime::RuntimeFile;
use self::sessions::Session;
use super::error::{Result, damaged};
use super::store::{Claim, Store, UNITS};
use crate::process::cgroup_limits::{self, Limits};
use crate::process::service::Service;
use crate::process::unit_file::UnitFile;
use crate::process::{proc, wrappers};

/// The format of the file.
const FORMAT: u32 = 1;

/// It pauses while jobs of it are parked: the next start of a job would take the lock of the parked one.
const CRON: &str = "cron.service";

/// What a park does with a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    /// It starts anew, and programs of people return into its cgroup: the jobs of cron, for example.
    #[default]
    Host,
    /// The same for one that would forget such programs if it saw them end, like JupyterHub. It is killed before them, and starts after.
    Spawner,
    /// All its processes are parked, and it runs again around an anchor.
    Whole,
    /// Its processes are parked, and go on without it. No image names it.
    Apart,
}

/// A service that has to do with a park.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Unit {
    /// The user whose manager runs it.
    pub user: Option<u32>,
    pub name: String,
    pub role: Role,
    /// Its main process, and the signal that systemd sends to all its processes or 0.
    pub main: u32,
    pub signal_to_all: u32,
    /// Its settings, if it is a transient unit.
    pub transient: String,
    /// Whether the boot starts it. See [`markers`].
    pub starts_at_boot: bool,
    /// Whether a shutdown stops it before the park. See [`ordering`].
    #[serde(skip)]
    pub stops_early: bool,
    /// See [`confinement`].
    pub is_hardened: bool,
    /// The places at which only its processes have a mount.
    #[serde(default)]
    pub mounts: BTreeSet<String>,
    /// The names in its `RuntimeDirectory=`, if it is a service of the machine.
    pub directories: Vec<String>,
    pub files: Vec<RuntimeFile>,
    pub cgroup: String,
    pub limits: Limits,
    /// Those of its processes that are in this image.
    pub members: Vec<u32>,
}

impl Unit {
    pub(super) fn new(service: &Service, role: Role) -> Self {
        Self {
            user: service.user,
            name: service.unit().to_owned(),
            role,
            ..Self::default()
        }
    }

    pub(super) fn is(&self, service: &Service) -> bool {
        (self.user, self.name.as_str()) == (service.user, service.unit())
    }

    /// What tells it from others.
    fn key(&self) -> (Option<u32>, String) {
        (self.user, self.name.clone())
    }

    fn service(&self) -> Option<Service> {
        Service::new(self.user, &self.name)
    }

    /// `directory` has the units of systemd.
    fn file(&self, directory: &Path) -> Option<UnitFile> {
        self.service()
            .map(|service| UnitFile::new(directory, &service))
    }

    /// Whether this image starts it.
    fn is_anchored(&self) -> bool {
        self.role == Role::Whole && self.members.contains(&self.main)
    }
}

/// The file beside an image.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Units {
    format: u32,
    services: Vec<Unit>,
    sessions: Vec<Session>,
    /// Whether all processes but the wrappers are plainly those of the image's user. Then he may resume it.
    pub is_users: bool,
}

impl Units {
    /// Those of an image. Most have none.
    pub(super) fn read(store: &Store, id: &str) -> Result<Self> {
        match store.read(&format!("{id}/{UNITS}")) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Self::parse(&bytes?).ok_or_else(|| {
                damaged("its units cannot be read, or a later release has written them")
            }),
        }
    }

    /// Whether systemd would start or confine something for them, which only an administrator may have it do again.
    pub(super) fn are_roots(&self) -> bool {
        let mut of_machine = self.services.iter().filter(|unit| unit.user.is_none());
        of_machine.any(|unit| unit.role != Role::Host || unit.is_hardened)
    }

    /// Whether the boot would start one of them anew, and has not yet. `directory` has the units of systemd.
    pub(super) fn have_marker(&self, directory: &Path) -> bool {
        let mut all = self.services.iter();
        all.any(|unit| markers::exists(directory, unit))
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice::<Self>(bytes).ok();
        parsed.filter(|units| units.format == FORMAT)
    }

    /// Notes where the processes `pids` of the user `uid` are, which stand still. `kept` are the services of the whole park, and
    /// `programs` the first processes of those programs that are not idle. Most are in nothing that counts. Also returns notes about what is lost.
    pub(super) fn of(
        kept: &[Unit],
        programs: &[u32],
        (uid, pids): (u32, &BTreeSet<u32>),
    ) -> (Option<Self>, Vec<String>) {
        let (mut services, mut notes) = (Vec::<Unit>::new(), Vec::new());
        for &pid in pids {
            let cgroup = proc::cgroup(pid);
            let Some(service) = Service::of_cgroup(&cgroup) else {
                continue;
            };
            if let Some(unit) = services.iter_mut().find(|unit| unit.is(&service)) {
                unit.members.push(pid);
            } else if let Some(unit) = kept
                .iter()
                .find(|unit| unit.is(&service) && unit.role != Role::Apart)
            {
                let mut unit = Unit {
                    limits: cgroup_limits::set_on(&cgroup),
                    cgroup,
                    members: vec![pid],
                    ..unit.clone()
                };
                notes.extend(runtime::save(&mut unit));
                notes.extend(confinement::note_mounts(&mut unit, pid));
                services.push(unit);
            }
        }
        // Nothing tells which spawner has made a transient unit.
        if services
            .iter()
            .any(|unit| unit.user.is_none() && !unit.transient.is_empty())
        {
            services.extend(
                kept.iter()
                    .filter(|unit| unit.role == Role::Spawner)
                    .cloned(),
            );
        }
        let (tops, others): (Vec<u32>, Vec<u32>) = pids
            .iter()
            .partition(|pid| wrappers::child_of(**pid).is_some());
        let is_users = |pid: &u32| proc::acts_as(*pid).iter().all(|one| *one == uid);
        let logins = tops.iter().filter(|pid| wrappers::is_login(**pid));
        let this = Self {
            format: FORMAT,
            sessions: logins
                .map(|pid| Session::of(*pid, uid, pids, programs))
                .collect(),
            is_users: !tops.is_empty() && others.iter().all(is_users),
            services,
        };
        let counts = !this.services.is_empty() || !tops.is_empty();
        (counts.then_some(this), notes)
    }

    pub(super) fn write(&self, claim: &Claim) -> Result<()> {
        let text = serde_json::to_vec(self).map_err(std::io::Error::other)?;
        claim.write(UNITS, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &str = include_str!("recorded/units-1.json");

    #[test]
    fn units_of_format_1_are_read_and_later_ones_are_not() {
        let units = Units::parse(RECORDED.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&units).unwrap(), RECORDED.trim());
        assert!(
            units
                .services
                .iter()
                .map(Unit::is_anchored)
                .eq([true, false])
        );
        assert!(Units::parse(RECORDED.replacen(":1,", ":2,", 1).as_bytes()).is_none());
    }
}
