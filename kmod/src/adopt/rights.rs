// SPDX-License-Identifier: GPL-2.0-only

//! The credentials of the threads into which an image is turned.

use super::parse::{bad, Parsed};
use super::Expected;
use crate::base::bytes::joined;
use crate::image::credentials::{change, Step};
use crate::image::history::Zombie;
use crate::image::{fixed, Creds, Kind, ProcessRecord, Records};
use crate::process::groups::Groups;
use crate::process::Process;
use crate::puppet::{Chain, Puppet, Syscall};
use crate::sys::mm::caller::Caller;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::{self, GroupList};
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// Runs `f` with the credentials of the image's process. At home, the caller is its deputy and has them already; on a
/// host, it is a stub that belongs to root.
///
/// # Errors
/// The errors of `f`; `EINVAL`, `ENOMEM`.
pub(super) fn acting_for<R>(
    p: &Parsed<'_>,
    expected: &Expected,
    at_home: bool,
    f: impl FnOnce() -> Result<R>,
) -> Result<R> {
    if at_home {
        return f();
    }
    task::acting_as(&p.process.creds, &expected.counting(p)?, f)?
}

/// Enters the working directory. A member may be unable to reach the one that it has inherited from the user of its family, as
/// after `sudo -u`, or as root on a file server. `images` are those of all members.
#[inline(never)]
pub(super) fn enter_directory(p: &Parsed<'_>, expected: &Expected, images: &[u8]) -> Result {
    const SET_IDS: u64 = 1 << 6 | 1 << 7;
    const DAC_READ_SEARCH: u64 = 1 << 2;
    let creds = p.process.creds;
    let entered = task::set_cwd(p.cwd, !creds.are_raised());
    let (Err(e), Some(&uid)) = (entered, expected.uids.first()) else {
        return entered;
    };
    let may_become_user = creds.are_raised() && creds.uid == uid
        || e == EACCES && creds.cap_effective & SET_IDS == SET_IDS;
    if !(may_become_user || e == EACCES && creds.uid != uid && works_in(images, uid, p.cwd)?) {
        return entered;
    }
    let mut user = Creds::of_user(uid, creds.lowered().gid);
    if uid == 0 {
        user.cap_effective = DAC_READ_SEARCH;
    }
    let groups = expected.groups.as_ref().or(expected.gids.as_ref());
    let groups = groups.map_or(&[][..], |all| all);
    task::acting_as(&user, groups, || task::set_cwd(p.cwd, may_become_user))?
}

/// Whether `directory` is the working directory of a member with the real user `uid`.
#[inline(never)]
fn works_in(images: &[u8], uid: u32, directory: &[u8]) -> Result<bool> {
    let mut records = Records::new(images);
    let mut is_of_user = false;
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        match kind {
            Kind::Process => {
                is_of_user = fixed::<ProcessRecord>(body).map_err(bad)?.0.creds.uid == uid
            }
            Kind::Cwd if is_of_user && body == directory => return Ok(true),
            _ => {}
        }
    }
    Ok(false)
}

/// Has the deputies give up the rights that their process has given up while it was away.
///
/// # Errors
/// `EPERM` when the process has gained rights, or now hides its memory from its user, who may hold the memory of the
/// deputy open.
pub(super) fn of_deputies(p: &Parsed<'_>, deputies: &Arc<Process>) -> Result {
    let leader = deputies.leader().ok_or(ESRCH)?;
    let hides = p.process.state.dumpable != task::DUMPABLE_BY_OWNER;
    if hides && credentials_of(&leader)?.0.euid != 0 {
        let was_open = deputies.was_open_to_its_user();
        if was_open || !runs_the_same(p, &leader)? {
            return Err(EPERM);
        }
    }
    for q in deputies.threads()? {
        // New threads get the credentials of the leader.
        if p.has_thread(q.tid) || q.tid == leader.tid {
            become_user(p, p.groups, &q)?;
        }
    }
    Ok(())
}

/// Has a process that a deputy has forked give up the rights that the process of the image does not have.
///
/// # Errors
/// `EPERM` when the process has more rights than its parent.
pub(super) fn of_child(p: &Parsed<'_>, child: &Arc<Puppet>) -> Result {
    become_user(p, p.groups, child)
}

/// Whether the process still runs the program with which it left.
fn runs_the_same(p: &Parsed<'_>, leader: &Puppet) -> Result<bool> {
    let program = leader.ask(|| Ok(Caller::new()?.memory().exe()?.0))?;
    Ok(p.exe.is_some_and(|now| now == &*program))
}

/// The credentials and groups of a puppet.
fn credentials_of(q: &Puppet) -> Result<(Creds, KVec<u32>)> {
    q.ask(task::creds)
}

/// Has a thread change its credentials to those of the image, with its own rights. `want_groups` are the supplementary
/// groups that it gets.
///
/// # Errors
/// `EPERM` when its rights are not sufficient.
fn become_user(p: &Parsed<'_>, want_groups: &[u8], q: &Arc<Puppet>) -> Result {
    let want = Creds {
        ngroups: want_groups.len() as u32 / 4,
        ..p.process.creds
    };
    let (have, groups) = credentials_of(q)?;
    let same_groups = groups.as_bytes() == want_groups;
    if have == want && same_groups {
        return Ok(());
    }
    let s = q.scratch();
    let mut calls = KVec::new();
    change(&have, &want, same_groups, |step| -> Result {
        calls.push(call_of(step, s, want_groups)?, GFP_KERNEL)?;
        Ok(())
    })?;
    let mut chain = Chain::default();
    chain.calls(calls)?;
    // Checked because the arguments of the calls were in memory to which the user may have access.
    let want_groups: KVec<u8> = joined(&[want_groups])?;
    chain.act(move || {
        let (have, groups) = task::creds()?;
        let is_right = have == want && groups.as_bytes() == &*want_groups;
        is_right.then_some(()).ok_or(EPERM)
    })?;
    q.run(chain)
}

/// Gives a stub the credentials of its process before it has threads.
pub(super) fn of_leader(p: &Parsed<'_>, expected: &Expected, stub: &Arc<Puppet>) -> Result {
    become_user(p, expected.counting(p)?.as_bytes(), stub)
}

/// Gives the threads of a guest their credentials. Returns its supplementary groups, if some of them do not count here.
///
/// # Errors
/// Those of [`become_user`].
pub(super) fn of_guest(
    p: &Parsed<'_>,
    expected: &Expected,
    threads: &[Arc<Puppet>],
) -> Result<Option<Arc<Groups>>> {
    let here = expected.counting(p)?;
    // Those in a user namespace have inherited them.
    for q in threads.iter().filter(|_| p.namespaces.is_none()) {
        become_user(p, here.as_bytes(), q)?;
    }
    if here.as_bytes() == p.groups {
        return Ok(None);
    }
    let all = p.groups_where(|_| true)?;
    let mut lists = KVec::with_capacity(threads.len(), GFP_KERNEL)?;
    for q in threads {
        lists.push(q.ask(|| Ok(GroupList::of_caller()))?, GFP_KERNEL)?;
    }
    Ok(Some(Arc::new(Groups { all, lists }, GFP_KERNEL)?))
}

fn call_of(step: Step, scratch: u64, groups: &[u8]) -> Result<Syscall> {
    const KEEPCAPS: u64 = 8;
    const CAPBSET_DROP: u64 = 24;
    const SECUREBITS: u64 = 28;
    const NO_NEW_PRIVS: u64 = 38;
    const AMBIENT: u64 = 47;
    const AMBIENT_RAISE: u64 = 2;
    const AMBIENT_LOWER: u64 = 3;
    let id = u64::from;
    let prctl = |args: &[u64]| Syscall::new(nr::PRCTL, args);
    Ok(match step {
        Step::Groups => Syscall::new(nr::SETGROUPS, &[groups.len() as u64 / 4, scratch])
            .with(scratch, joined(&[groups])?),
        Step::Gids(r, e, s) => Syscall::new(nr::SETRESGID, &[id(r), id(e), id(s)]),
        Step::Uids(r, e, s) => Syscall::new(nr::SETRESUID, &[id(r), id(e), id(s)]),
        // These two calls return the old ID, and not whether they have set a new one.
        Step::FsGid(g) => Syscall::new(nr::SETFSGID, &[id(g)]),
        Step::FsUid(u) => Syscall::new(nr::SETFSUID, &[id(u)]),
        Step::KeepCaps(yes) => prctl(&[KEEPCAPS, yes.into()]),
        Step::DropBounding(cap) => prctl(&[CAPBSET_DROP, cap]),
        Step::Capabilities {
            effective,
            permitted,
            inheritable,
        } => Syscall::new(nr::CAPSET, &[scratch, scratch.saturating_add(8)])
            .with(scratch, capabilities(effective, permitted, inheritable)?),
        Step::Ambient(cap, true) => prctl(&[AMBIENT, AMBIENT_RAISE, cap, 0, 0]),
        Step::Ambient(cap, false) => prctl(&[AMBIENT, AMBIENT_LOWER, cap, 0, 0]),
        Step::SecureBits(bits) => prctl(&[SECUREBITS, id(bits)]),
        Step::NoNewPrivs => prctl(&[NO_NEW_PRIVS, 1, 0, 0, 0]),
    })
}

/// The arguments of capset(2): a header of version 3, then the sets in halves.
fn capabilities(effective: u64, permitted: u64, inheritable: u64) -> Result<KVec<u8>> {
    let mut v = KVec::new();
    v.extend_from_slice(&0x2008_0522u64.to_le_bytes(), GFP_KERNEL)?;
    for half in [0, 32] {
        for set in [effective, permitted, inheritable] {
            v.extend_from_slice(&((set >> half) as u32).to_le_bytes(), GFP_KERNEL)?;
        }
    }
    Ok(v)
}

/// For each zombie of the images whose IDs are admitted here: its PID, and the calls with which a stub takes these before it ends.
///
/// # Errors
/// `EBADMSG`, `ENOMEM`.
#[inline(never)]
pub(super) fn of_zombies(images: &[u8], expected: &Expected) -> Result<KVec<(u64, KVec<Syscall>)>> {
    let mut records = Records::new(images);
    let mut all = KVec::new();
    while let Some((kind, body)) = records.next_record().map_err(bad)? {
        if kind != Kind::Zombie {
            continue;
        }
        let (z, _) = fixed::<Zombie>(body).map_err(bad)?;
        let gids = expected.gids.as_deref().unwrap_or_default();
        if z.uids.iter().all(|id| expected.uids.contains(id))
            && z.gids.iter().all(|id| gids.contains(id))
        {
            let mut calls = KVec::new();
            for (number, ids) in [
                (nr::CLOSE_RANGE, [0, u32::MAX, 0]),
                (nr::SETGROUPS, [0; 3]),
                (nr::SETRESGID, z.gids),
                (nr::SETRESUID, z.uids),
            ] {
                calls.push(Syscall::new(number, &ids.map(u64::from)), GFP_KERNEL)?;
            }
            all.push((z.pid, calls), GFP_KERNEL)?;
        }
    }
    Ok(all)
}
