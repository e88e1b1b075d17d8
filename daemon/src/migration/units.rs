// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts the processes of a drained service into its unit on this node, and takes guests out of it before they move on.
//!
//! They arrive in the scope of their user like any others, and stay there if the unit cannot take them. The deputies of a process
//! that leaves its home stay in the unit, as those of any service do.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;

use super::intent::Intent;
use super::user_scope::{CGROUPS, Creator, UserScope};
use super::{cgroup_filters, cgroups, logins};
use crate::process::cgroup_limits::members;
use crate::process::hold::Hold;
use crate::process::service::Service;
use crate::process::unit_file::{OF_GUEST, Properties, UnitFile};
use crate::process::{anchor, proc};
use crate::this_node::blocking;

/// Has a file for each unit that has taken a guest, with the PID of that and the directory of the holds. It outlasts the guest.
const TAKEN: &str = "/run/ssid/units";
/// Has a file for each unit that processes are entering or leaving, for the next run of the daemon.
const CHANGING: &str = "/run/ssid/units-changing";
/// Longest wait for a [`Claim`].
const CLAIM_IN: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(100);
/// How often processes are listed that are to change their cgroup. They may fork meanwhile.
const ROUNDS: usize = 16;

/// Processes that move, or that enter the unit of this service.
type Work = (Vec<u32>, Option<Service>);

fn claims() -> MutexGuard<'static, Vec<Work>> {
    static CLAIMS: Mutex<Vec<Work>> = Mutex::new(Vec::new());
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps processes from moving while they enter a unit, and the other way round.
pub(crate) struct Claim(Work);

impl Claim {
    pub(crate) async fn new(work: Work) -> Result<Self, Failure> {
        let until = Instant::now() + CLAIM_IN;
        let clashes = |other: &Work| {
            (work.1.is_some() || other.1.is_some())
                && (work.1 == other.1 || work.0.iter().any(|pid| other.0.contains(pid)))
        };
        let take = || {
            let mut all = claims();
            (!all.iter().any(clashes)).then(|| all.push(work.clone()))
        };
        while take().is_none() {
            if Instant::now() >= until {
                return Err(Failure::Unavailable("its unit is busy".to_owned()));
            }
            sleep(PAUSE).await;
        }
        Ok(Self(work))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut all = claims();
        if let Some(at) = all.iter().position(|work| *work == self.0) {
            all.swap_remove(at);
        }
    }
}

fn note_of(service: &Service) -> PathBuf {
    service.file_in(TAKEN)
}

/// The unit of this service, if the last guest that it has taken had the main process `main`, and has not moved on.
pub(crate) fn having_taken(service: &Service, main: u32) -> Option<UnitFile> {
    let text = fs::read_to_string(note_of(service)).ok()?;
    let units = text.strip_prefix(&format!("{main} "))?;
    Some(UnitFile::new(Path::new(units), service))
}

/// Moves the living processes that `list` names from one cgroup to another.
pub(crate) fn transfer(
    list: impl Fn() -> Vec<u32>,
    is_source: impl Fn(&str) -> bool,
    to: &str,
) -> io::Result<()> {
    for _ in 0..ROUNDS {
        let mut pids = list();
        pids.retain(|pid| proc::is_alive(*pid) && is_source(&proc::cgroup(*pid)));
        if pids.is_empty() {
            break;
        }
        for pid in pids {
            match fs::write(format!("{CGROUPS}{to}/cgroup.procs"), pid.to_string()) {
                Err(e) if e.raw_os_error() != Some(libc::ESRCH) => return Err(e),
                _ => {}
            }
        }
    }
    Ok(())
}

/// A file in [`CHANGING`]. It is removed with this value.
struct Change(PathBuf);

impl Change {
    fn begin(service: &Service, main: u32, scope: UserScope) -> io::Result<Self> {
        let path = service.file_in(CHANGING);
        fs::create_dir_all(CHANGING)?;
        fs::write(&path, format!("{main} {} {}", scope.uid, scope.is_home))?;
        Ok(Self(path))
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Processes that have arrived, and the unit that is to take them.
pub(crate) struct Entry {
    pub(crate) unit: UnitFile,
    pub(crate) main: u32,
    /// Their descendants count, too.
    pub(crate) pids: Vec<u32>,
    /// Where they are.
    pub(crate) scope: UserScope,
}

impl Entry {
    /// Starts the unit around them, if that is still wanted when it runs, and ends its `hold`. Blocks.
    pub(crate) fn make(
        &self,
        shown: &Properties,
        hold: Option<&Hold>,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<()> {
        let Self {
            unit, main, scope, ..
        } = self;
        // Each failure runs its `OnFailure=`.
        let failed = note_of(&unit.service).with_extension("failed");
        if fs::read_to_string(&failed).is_ok_and(|pid| pid == main.to_string()) {
            return Err(io::Error::other("the unit has not started"));
        }
        fs::create_dir_all(TAKEN)?;
        let _change = Change::begin(&unit.service, *main, *scope)?;
        let started = unit
            .start(*main, shown)
            .inspect_err(|_| drop(fs::write(failed, main.to_string())));
        let entered = started.and_then(|anchor| {
            let cgroup = proc::cgroup(anchor);
            let fits = Service::of_cgroup(&cgroup).as_ref() == Some(&unit.service);
            let moved = (fits && is_wanted()).then(|| self.move_to(&cgroup));
            // From then on, a stop would end the service.
            if proc::cgroup(*main) == cgroup {
                return Ok(());
            }
            let _ = fs::remove_file(note_of(&unit.service));
            unit.stop()?;
            moved.transpose()?;
            Err(io::Error::other("it has ended, or is about to move"))
        });
        let entered = entered.and_then(|()| hold.map_or(Ok(()), |hold| hold.remove(&unit.units)));
        let is_guest = entered.is_ok() && !scope.is_home;
        entered.and(unit.set(if is_guest { OF_GUEST } else { "" }))
    }

    /// Those that the last run of the daemon was making or undoing when it ended.
    pub(crate) fn interrupted(units: &Path) -> Vec<Self> {
        let read = |file: fs::DirEntry| {
            let (name, text) = (file.file_name(), fs::read_to_string(file.path()).ok()?);
            let (manager, unit) = name.to_str()?.split_once('-')?;
            let mut words = text.split(' ');
            Some(Self {
                unit: UnitFile::new(units, &Service::new(manager.parse().ok(), unit)?),
                main: words.next()?.parse().ok()?,
                pids: Vec::new(),
                scope: UserScope {
                    uid: words.next()?.parse().ok()?,
                    is_home: words.next()?.parse().ok()?,
                },
            })
        };
        let files = fs::read_dir(CHANGING).into_iter().flatten().flatten();
        files.filter_map(read).collect()
    }

    /// Completes such an entry if the unit has some of the processes, and otherwise stops the anchor. Blocks.
    pub(crate) fn settle(&self, hold: Option<&Hold>) -> io::Result<()> {
        let unit = &self.unit;
        let _change = Change(unit.service.file_in(CHANGING));
        let shown = unit.show()?;
        let first = shown.get("MainPID").parse().unwrap_or(0);
        if shown.get("ExecStart").contains("--anchor") || anchor::main_of(first).is_some() {
            let cgroup = proc::cgroup(first);
            let fits = Service::of_cgroup(&cgroup).as_ref() == Some(&unit.service);
            if fits && members(&cgroup).iter().any(|pid| *pid != first) {
                self.move_to(&cgroup)?;
                hold.map_or(Ok(()), |hold| hold.remove(&unit.units))?;
                return unit.set(if self.scope.is_home { "" } else { OF_GUEST });
            }
            let _ = fs::remove_file(note_of(&unit.service));
            unit.stop()?;
        }
        unit.set("")
    }

    fn move_to(&self, cgroup: &str) -> io::Result<()> {
        let Self {
            unit, main, scope, ..
        } = self;
        if !scope.is_home {
            fs::write(
                note_of(&unit.service),
                format!("{main} {}", unit.units.display()),
            )?;
        }
        // The scope has kept the user's session, and with it his manager.
        logins::note(scope.uid, *main);
        let all = || {
            [main]
                .into_iter()
                .chain(&self.pids)
                .flat_map(|pid| proc::family(*pid))
                .collect()
        };
        transfer(all, |from| scope.includes(from), cgroup)
    }
}

/// These processes are about to move. Stops the units that have taken them as guests, and lets them enter none while the result
/// lives. Otherwise systemd would start the service again here, and its signals would follow them.
pub(super) async fn leave(pids: Vec<u32>, is_admin: bool) -> Result<Claim, Failure> {
    let claim = Claim::new((pids.clone(), None)).await?;
    if !Path::new(TAKEN).exists() {
        return Ok(claim);
    }
    let pids = blocking(move || cgroup_filters::needed_by(&pids, false).map(|_| pids)).await??;
    let taken = |main| {
        let cgroup = proc::cgroup(main);
        let unit = having_taken(&Service::of_cgroup(&cgroup)?, main)?;
        let uid = unit.service.user.or(proc::uids(main).first().copied())?;
        Some((main, uid, cgroup, unit))
    };
    for (main, uid, cgroup, unit) in
        blocking(move || Vec::from_iter(pids.into_iter().filter_map(taken))).await?
    {
        let scope = UserScope {
            uid,
            is_home: false,
        };
        let stuck = |e: io::Error| Failure::Unavailable(format!("it cannot leave its unit: {e}"));
        let change = Change::begin(&unit.service, main, scope).map_err(stuck)?;
        let unit_cgroup = cgroup.clone();
        let limits = blocking(move || cgroups::describe(&unit_cgroup, Intent::DRAIN)).await?;
        if limits.is_none() && matches!(scope.open(), Ok(None)) {
            Creator::default().create(scope, main).await;
        }
        let take_out = move || {
            let _change = change;
            let all = || {
                let pids = members(&cgroup).into_iter();
                pids.filter(|pid| anchor::main_of(*pid).is_none()).collect()
            };
            // systemd makes no scope during a shutdown.
            let limited = limits.map(|group| cgroups::place::enter_substitute(&group, scope, main));
            let to = match (limited, scope.open()?) {
                (Some(Ok(limited)), _) => limited,
                (Some(Err(e)), _) if !is_admin => return Err(e),
                (_, None) if is_admin => proc::cgroup(std::process::id()),
                _ => scope.cgroup(),
            };
            transfer(all, |from| from == cgroup, &to)?;
            fs::remove_file(note_of(&unit.service))?;
            if let Err(e) = unit.stop().and_then(|()| unit.set("")) {
                tracing::warn!("{} stays active without its processes: {e}", unit.service);
            }
            Ok(())
        };
        blocking(take_out).await?.map_err(stuck)?;
    }
    Ok(claim)
}
