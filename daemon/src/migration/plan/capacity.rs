// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whether this node has room for a process tree. Its pages arrive after the commit, when a lack of memory can only end in a kill.
//! So the room is reserved before, until they are here.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::ProcRecord;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;

use super::counters::{number, read};
use super::memory::{self, CGROUPS};
use crate::base::command;
use crate::migration::user_scope;
use crate::module::{Kmod, failure};
use crate::process::cgroup_limits::{Limits, directory, levels};
use crate::process::proc;
use crate::transport::messages::plan::{Fit, Needs};

/// The module does not tell when a process that has come home has all its pages. They are expected at this rate, in bytes per second.
const SLOWEST: u64 = 10 << 20;
/// systemd is not asked for the limits of a user to admit less than this. That would take longer than the move.
const SMALL_BYTES: u64 = 16 << 20;
/// How often a move looks for room, and the pause in between: the memory of a program that has just left is freed a moment later.
const LOOKS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);

/// The code of [`no_room`].
pub const NO_ROOM: &str = "no-room";

/// The refusal of a node that has only `room` for `bytes`. `limit` names the cgroup, if that is the reason.
pub fn no_room(node: NodeId, bytes: u64, room: u64, limit: Option<&str>) -> Failure {
    let (needed, room) = (bytes.div_ceil(1 << 20), room >> 20);
    let limit = limit
        .map(|unit| format!(" below the limit of {unit}"))
        .unwrap_or_default();
    let text =
        format!("{node} has no room for its {needed} MiB of memory: {room} MiB are left{limit}");
    Failure::declined(NO_ROOM, text)
}

/// The roots of all [`Unread`] trees.
static UNREAD: std::sync::Mutex<Vec<u32>> = std::sync::Mutex::new(Vec::new());

fn unread() -> MutexGuard<'static, Vec<u32>> {
    UNREAD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A tree whose pages come from an image while it runs. Its room stays reserved for as long as this exists.
#[derive(Debug)]
pub struct Unread(u32);

impl Unread {
    /// For the tree below `pid`.
    pub fn new(pid: u32) -> Self {
        unread().push(pid);
        Self(pid)
    }

    /// The claim of this tree, whose image has so much memory.
    pub fn claim(&self, private_bytes: u64) -> Claim {
        let needs = Needs {
            private_bytes,
            ..Needs::default()
        };
        Claim::new(self.0, None, &needs, 0)
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        unread().retain(|pid| *pid != self.0);
    }
}

/// The room that a process tree asks for.
#[derive(Clone, Debug)]
pub struct Claim {
    pid: u32,
    /// The directory of the cgroup that is charged. It may not exist yet.
    cgroup: PathBuf,
    bytes: u64,
    private_bytes: u64,
    repeated_bytes: u64,
    shared_bytes: u64,
    may_swap: bool,
    since: Instant,
}

impl Claim {
    /// That of the tree below `pid`, which needs `copied_bytes` for files. It arrives in a stub of the user `stub_of`, or else in its
    /// deputies.
    pub fn new(pid: u32, stub_of: Option<u32>, needs: &Needs, copied_bytes: u64) -> Self {
        let cgroup = match stub_of {
            None => proc::cgroup(pid),
            Some(uid) if user_scope::users_are_limited() => format!("/user.slice/user-{uid}.slice"),
            Some(_) => proc::cgroup(std::process::id()),
        };
        let bytes = needs.private_bytes.saturating_add(needs.shared_bytes);
        Self {
            pid,
            cgroup: format!("{CGROUPS}{cgroup}").into(),
            bytes: bytes.saturating_add(copied_bytes),
            private_bytes: needs.private_bytes,
            repeated_bytes: needs.repeated_bytes,
            shared_bytes: needs.shared_bytes,
            may_swap: !needs.for_good,
            since: Instant::now(),
        }
    }

    /// What it has yet to take, once its processes are here. Blocks.
    fn outstanding(&self, own: NodeId, records: &[ProcRecord]) -> u64 {
        let tree = proc::family(self.pid);
        let mut records = records.iter().filter(|r| tree.contains(&r.pid.get()));
        let is_filling = match own.allocates(self.pid) {
            _ if unread().contains(&self.pid) => true,
            true => {
                self.since.elapsed().as_secs() <= self.bytes / SLOWEST
                    && proc::is_alive(self.pid)
                    && records.next().is_none()
            }
            false => records.any(|r| r.missing_pages.get() != 0),
        };
        let lacking = |needed: u64, present: &dyn Fn(&[u32]) -> u64| match is_filling && needed > 0
        {
            true => needed.saturating_sub(present(&tree)),
            false => 0,
        };
        let private = |pids: &[u32]| memory::distinct_bytes(pids, self.repeated_bytes);
        lacking(self.private_bytes, &private)
            .saturating_add(lacking(self.shared_bytes, &memory::shared_bytes))
    }

    /// Compares it with what is free, less the bytes that are `reserved` in cgroups. Blocks.
    fn fit(&self, own: NodeId, meminfo: &str, reserved: &[(PathBuf, u64)]) -> Result<Fit, Failure> {
        let reserved_in = |cgroup: &Path| -> u64 {
            let below = reserved.iter().filter(|r| r.0.starts_with(cgroup));
            below.map(|r| r.1).sum()
        };
        let free = |name| number(meminfo, name).unwrap_or(0) * 1024;
        let mut swap = if self.may_swap { free("SwapFree:") } else { 0 };
        let cgroups = self
            .cgroup
            .ancestors()
            .take_while(|c| *c != Path::new(CGROUPS));
        let mut limited = Vec::new();
        for cgroup in cgroups {
            let [memory, swapped] = match self.bytes >= SMALL_BYTES && is_unused_slice(cgroup) {
                true => limits_of_slice(cgroup),
                false => left_in(cgroup),
            };
            swap = swap.min(swapped.unwrap_or(swap));
            limited.extend(memory.map(|left| (left, cgroup)));
        }
        let room = |left: u64, of| left.saturating_add(swap).saturating_sub(reserved_in(of));
        let machine_room = room(free("MemAvailable:"), Path::new("/"));
        match limited
            .into_iter()
            .map(|(left, of)| (room(left, of), of))
            .min()
        {
            _ if self.bytes > machine_room => Err(no_room(own, self.bytes, machine_room, None)),
            Some((room, of)) if self.bytes > room => {
                let unit = of.file_name().unwrap_or_default().to_string_lossy();
                Err(no_room(own, self.bytes, room, Some(&unit)))
            }
            tightest => Ok(Fit {
                bytes: self.bytes,
                machine_room,
                cgroup_room: tightest.map(|t| t.0),
                cpus: super::cpus::of_cgroup(&self.cgroup),
                numa_nodes: super::cpus::numa_nodes(&self.cgroup),
                ..Fit::default()
            }),
        }
    }
}

/// Checks that a user has room on this node for so many bytes of files in memory. Blocks.
///
/// # Errors
/// `no-room`.
pub fn must_hold_files(own: NodeId, uid: u32, bytes: u64) -> Result<(), Failure> {
    let needs = Needs {
        for_good: true,
        ..Needs::default()
    };
    let fit = Claim::new(0, Some(uid), &needs, bytes).fit(own, &read("/proc/meminfo"), &[]);
    fit.map(drop).map_err(|f| {
        Failure::declined(NO_ROOM, format!("{f}, for the temporary files of its user"))
    })
}

/// How much more memory a process can get without swapping. Blocks.
pub fn room_of(pid: u32) -> u64 {
    let cgroup = PathBuf::from(format!("{CGROUPS}{}", proc::cgroup(pid)));
    let limits = cgroup
        .ancestors()
        .take_while(|c| *c != Path::new(CGROUPS))
        .filter_map(|c| left_in(c)[0]);
    limits.fold(
        number(&read("/proc/meminfo"), "MemAvailable:").unwrap_or(0) * 1024,
        u64::min,
    )
}

/// How much memory and swap a job with these `limits` can get in `cgroup`, which may not exist yet. Blocks.
pub(crate) fn room_within(cgroup: &str, limits: &Limits) -> u64 {
    let mut all = Vec::from_iter(levels(cgroup).map(|level| left_in(&directory(level))));
    all.push(["memory.max", "memory.swap.max"].map(|file| limits.get(file)?.parse().ok()));
    let [memory, swap] = [0, 1].map(|k| {
        all.iter()
            .filter_map(|left| left[k])
            .min()
            .unwrap_or(u64::MAX)
    });
    memory.saturating_add(swap.min(number(&read("/proc/meminfo"), "SwapFree:").unwrap_or(0) * 1024))
}

/// The memory and the swap that a cgroup has left, if they are limited. The kernel drops caches to make room.
fn left_in(cgroup: &Path) -> [Option<u64>; 2] {
    let value = |name| read(cgroup.join(name)).trim().parse::<u64>().ok();
    let memory = value("memory.max").map(|max| {
        let stat = read(cgroup.join("memory.stat"));
        let caches = ["active_file", "inactive_file", "slab_reclaimable"];
        let cached = caches.iter().filter_map(|name| number(&stat, name)).sum();
        max.saturating_sub(value("memory.current").unwrap_or(0).saturating_sub(cached))
    });
    let left = |max: u64| max.saturating_sub(value("memory.swap.current").unwrap_or(0));
    [memory, value("memory.swap.max").map(left)]
}

/// systemd sets up such a slice for the first guest. Until then its cgroup is missing, or is left over without its limits.
fn is_unused_slice(cgroup: &Path) -> bool {
    cgroup.extension().is_some_and(|kind| kind == "slice")
        && number(&read(cgroup.join("cgroup.events")), "populated") != Some(1)
}

/// Like [`left_in`], for the slice of a user who runs nothing here.
fn limits_of_slice(cgroup: &Path) -> [Option<u64>; 2] {
    let unit = cgroup.file_name().unwrap_or_default().to_string_lossy();
    let show = [
        "5",
        "systemctl",
        "show",
        "--property=MemoryMax,MemorySwapMax",
        "--",
        &unit,
    ];
    let shown = command::output(show).unwrap_or_default();
    let shown = String::from_utf8_lossy(&shown).replace('=', " ");
    ["MemoryMax", "MemorySwapMax"].map(|name| number(&shown, name))
}

/// The claims of the process trees whose memory is on its way here, one for each.
#[derive(Debug)]
pub struct Reservations {
    own: NodeId,
    module: Kmod,
    claims: Mutex<Vec<Claim>>,
}

/// Tells which roots are expected, and have not arrived.
type Arriving<'a> = &'a (dyn Fn() -> BTreeSet<u32> + Sync);

impl Reservations {
    /// None yet.
    pub fn new(own: NodeId, module: Kmod) -> Self {
        Self {
            own,
            module,
            claims: Mutex::default(),
        }
    }

    /// Checks whether there is room.
    ///
    /// # Errors
    /// `no-room`.
    pub async fn check(&self, claim: &Claim, arriving: Arriving<'_>) -> Result<Fit, Failure> {
        self.judge(&mut *self.claims.lock().await, claim, arriving)
            .await
    }

    /// Reserves room for a tree that is among those `arriving`.
    ///
    /// # Errors
    /// `no-room`.
    pub async fn reserve(&self, claim: &Claim, arriving: Arriving<'_>) -> Result<Fit, Failure> {
        let mut looks = 1..LOOKS;
        loop {
            let mut claims = self.claims.lock().await;
            claims.retain(|earlier| earlier.pid != claim.pid);
            match self.judge(&mut claims, claim, arriving).await {
                Err(_) if looks.next().is_some() => drop(claims),
                judged => return judged.inspect(|_| claims.push(claim.clone())),
            }
            sleep(PAUSE).await;
        }
    }

    /// Reserves room for a tree that runs already, unless it has some: a new daemon knows no claims of the last one.
    pub async fn keep(&self, claim: Claim) {
        let mut claims = self.claims.lock().await;
        if claims.iter().all(|earlier| earlier.pid != claim.pid) {
            claims.push(claim);
        }
    }

    /// Ends the reservation for the tree with this root.
    pub async fn release(&self, pid: u32) {
        self.claims.lock().await.retain(|claim| claim.pid != pid);
    }

    /// Also forgets the claims that are settled.
    async fn judge(
        &self,
        claims: &mut Vec<Claim>,
        claim: &Claim,
        arriving: Arriving<'_>,
    ) -> Result<Fit, Failure> {
        // In this order, a tree that arrives meanwhile is in at least one of the two.
        let arriving = arriving();
        let records = self
            .module
            .processes()
            .await
            .map_err(|e| failure(claim.pid, e))?;
        let (own, claim, mut open) = (self.own, claim.clone(), claims.clone());
        let judged = spawn_blocking(move || {
            let mut reserved = Vec::new();
            open.retain(|other| {
                let bytes = match arriving.contains(&other.pid) {
                    true => other.bytes,
                    false => other.outstanding(own, &records),
                };
                reserved.push((other.cgroup.clone(), bytes));
                bytes > 0
            });
            (open, claim.fit(own, &read("/proc/meminfo"), &reserved))
        });
        let (open, fit) = judged
            .await
            .map_err(|e| Failure::Unavailable(e.to_string()))?;
        *claims = open;
        fit
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn shared_memory_is_reserved_until_it_has_arrived() {
        let pid = std::process::id();
        let mut nodes = [1, 2].into_iter().filter_map(NodeId::new);
        let host = nodes.find(|node| !node.allocates(pid)).unwrap();
        let needs = Needs {
            shared_bytes: 1 << 40,
            ..Needs::default()
        };
        let claim = Claim::new(pid, None, &needs, 0);
        let outstanding = |missing: u64| {
            let record = ProcRecord {
                pid: pid.into(),
                missing_pages: missing.into(),
                ..zerocopy::FromZeros::new_zeroed()
            };
            claim.outstanding(host, &[record])
        };
        assert!(outstanding(1) > 1 << 39 && outstanding(0) == 0);
    }

    #[test]
    fn room_is_what_the_machine_and_each_cgroup_have_left() {
        let top = tempfile::tempdir().unwrap();
        let (slice, other) = (top.path().join("a.slice"), top.path().join("b.slice"));
        fs::create_dir_all(slice.join("job")).unwrap();
        let set = |name, text: &str| fs::write(slice.join(name), text).unwrap();
        let fits = |bytes, may_swap, reserved: &[(PathBuf, u64)]| {
            let cgroup = slice.join("job");
            let claim = Claim {
                cgroup,
                may_swap,
                ..Claim::new(1, None, &Needs::default(), bytes)
            };
            let meminfo = "MemAvailable: 10 kB\nSwapFree: 1 kB\n";
            claim
                .fit(NodeId::new(2).unwrap(), meminfo, reserved)
                .is_ok()
        };
        let has = |room, swap, reserved: &[_]| {
            fits(room, swap, reserved) && !fits(room + 1, swap, reserved)
        };
        set("memory.max", "max\n");
        assert!(has(10_240, false, &[]) && has(11_264, true, &[]));
        assert!(has(10_000, false, &[(other.clone(), 240)]));
        set("memory.max", "5000\n");
        set("memory.current", "4000\n");
        set(
            "memory.stat",
            "anon 1000\ninactive_file 2000\nactive_file 1000\n",
        );
        assert!(has(3900, false, &[(other, 240), (slice.clone(), 100)]));
        set("memory.swap.max", "7\n");
        assert!(has(4007, true, &[]));
    }
}
