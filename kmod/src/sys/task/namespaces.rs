// SPDX-License-Identifier: GPL-2.0-only

//! A user namespace with one ID, and the namespaces that it owns.

use super::TaskRef;
use crate::image::Namespaces;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::addr_eq;
use kernel::sync::rcu;

/// What cannot be described.
type Obstacle = &'static [u8];
const OTHER: Obstacle = b"a namespace that cannot be created again";

/// # Safety
/// The namespace is valid.
unsafe fn fields(ns: *mut c::user_namespace) -> c::ssi_user_ns_fields {
    let mut all = c::ssi_user_ns_fields::default();
    // SAFETY: See above.
    unsafe { c::ssi_user_ns_look(ns, &mut all) };
    all
}

/// The number of ranges of a map, and the first one if there are few.
fn ranges(map: &c::uid_gid_map) -> (u32, c::uid_gid_extent) {
    // SAFETY: These are plain numbers.
    let few = unsafe { &map.__bindgen_anon_1.__bindgen_anon_1 };
    (few.nr_extents, few.extent[0])
}

/// What `id` is inside, if the map has nothing else.
fn only(map: &c::uid_gid_map, id: u32) -> Option<u32> {
    let (count, range) = ranges(map);
    (count == 1 && range.count == 1 && range.lower_first == id).then_some(range.first)
}

fn map_one(map: &mut c::uid_gid_map, first: u32, lower_first: u32) {
    // SAFETY: These are plain numbers.
    let few = unsafe { &mut map.__bindgen_anon_1.__bindgen_anon_1 };
    few.extent[0] = c::uid_gid_extent {
        first,
        lower_first,
        count: 1,
    };
    core::sync::atomic::fence(core::sync::atomic::Ordering::Release);
    few.nr_extents = 1;
}

/// Describes the user namespace, if a task with these IDs gets one like it without privileges, and only its maps were set.
///
/// # Safety
/// These are credentials of the kernel.
unsafe fn describe_users(creds: &c::cred, n: &mut Namespaces) -> Option<()> {
    let (uid, gid) = (creds.euid.val, creds.egid.val);
    // SAFETY: They keep their namespace, whose arrays have these lengths.
    unsafe {
        let (ns, more) = (&*creds.user_ns, fields(creds.user_ns));
        (n.uid, n.gid) = (only(&ns.uid_map, uid)?, only(&ns.gid_map, gid)?);
        n.keys[0] = c::ssi_ns_number((&raw const ns.ns).cast());
        n.limits = more.limits.cast::<[u64; 4]>().read();
        let is_limited =
            (0..c::UCOUNT_COUNTS as usize).any(|k| *more.counts.add(k) != i32::MAX as isize);
        let has_settings =
            is_limited || more.has_objects || *more.flags != 0 || ranges(&ns.projid_map).0 != 0;
        (ns.level == 1 && uid != 0 && (ns.owner.val, ns.group.val) == (uid, gid) && !has_settings)
            .then_some(())
    }
}

fn is_unused(ns: &c::ipc_namespace) -> bool {
    let posix = [
        ns.mq_queues_count,
        ns.mq_queues_max,
        ns.mq_msg_max,
        ns.mq_msgsize_max,
        ns.mq_msg_default,
        ns.mq_msgsize_default,
    ];
    ns.ids.iter().all(|ids| ids.in_use == 0)
        && ns.sem_ctls.map(|n| n as u32) == [c::SEMMSL, c::SEMMNS, c::SEMOPM, c::SEMMNI]
        && [ns.msg_ctlmax, ns.msg_ctlmnb, ns.msg_ctlmni] == [c::MSGMAX, c::MSGMNB, c::MSGMNI]
        && (
            ns.shm_ctlmax,
            ns.shm_ctlall,
            ns.shm_ctlmni as u32,
            ns.shm_rmid_forced,
        ) == (c::SHMMAX, c::SHMALL, c::SHMMNI, 0)
        && posix
            == [
                0,
                c::DFLT_QUEUESMAX,
                c::DFLT_MSGMAX,
                c::DFLT_MSGSIZEMAX,
                c::DFLT_MSG,
                c::DFLT_MSGSIZE,
            ]
}

/// # Safety
/// The task is locked, and the RCU read lock is held.
unsafe fn describe(t: *mut c::task_struct, n: &mut Namespaces) -> Result<(), Obstacle> {
    // SAFETY: These locks keep the namespaces and the credentials. Names have 65 bytes.
    unsafe {
        let (own, all) = ((*t).nsproxy.as_ref().ok_or(OTHER)?, &*c::init_task.nsproxy);
        let (creds, time) = (&*(*t).real_cred, own.time_ns.cast::<c::time_namespace>());
        if (own.net_ns, own.cgroup_ns, own.time_ns)
            != (all.net_ns, all.cgroup_ns, own.time_ns_for_children)
            || !addr_eq((*time).user_ns, &raw const c::init_user_ns)
        {
            return Err(OTHER);
        }
        if describe_users(creds, n).is_none() {
            return Err(
                b"a user namespace that is nested, has settings, or does not map just its user",
            );
        }
        n.securebits = creds.securebits;
        n.capabilities = [
            creds.cap_inheritable,
            creds.cap_permitted,
            creds.cap_effective,
            creds.cap_bset,
            creds.cap_ambient,
        ]
        .map(|set| set.val);
        if own.uts_ns != all.uts_ns {
            let uts = own.uts_ns.cast::<c::uts_namespace>().as_ref();
            let uts = uts.filter(|ns| ns.user_ns == creds.user_ns).ok_or(OTHER)?;
            n.keys[1] = c::ssi_ns_number((&raw const uts.ns).cast());
            n.host = uts
                .name
                .nodename
                .as_ptr()
                .cast::<[u64; 8]>()
                .read_unaligned();
            n.domain = uts
                .name
                .domainname
                .as_ptr()
                .cast::<[u64; 8]>()
                .read_unaligned();
        }
        if own.ipc_ns != all.ipc_ns {
            let ipc = own.ipc_ns.cast::<c::ipc_namespace>().as_ref();
            let ipc = ipc.filter(|ns| ns.user_ns == creds.user_ns).ok_or(OTHER)?;
            n.keys[2] = c::ssi_ns_number((&raw const ipc.ns).cast());
            if !is_unused(ipc) {
                return Err(b"an IPC namespace with objects or settings");
            }
        }
    }
    Ok(())
}

impl TaskRef {
    /// Its namespaces, if it has a user namespace of its own.
    ///
    /// # Errors
    /// What cannot be described.
    #[inline(never)]
    pub fn namespaces(&self) -> Result<Namespaces, Obstacle> {
        let (mut n, _rcu) = (Namespaces::default(), rcu::read_lock());
        // SAFETY: The task is referenced and locked.
        unsafe {
            c::task_lock(self.as_ptr());
            let described = describe(self.as_ptr(), &mut n);
            c::task_unlock(self.as_ptr());
            described.map(|()| n)
        }
    }
}

/// How many processes live in the user namespace with this key, or below it.
pub fn users(key: u32) -> usize {
    use core::iter::successors;
    let (head, _rcu) = (&raw mut c::init_task, rcu::read_lock());
    // SAFETY: That lock keeps the list of processes and their credentials, which keep their namespaces.
    unsafe {
        let is_inside = |t: &*mut c::task_struct| {
            let mut all = successors((*(**t).real_cred).user_ns.as_ref(), |ns| ns.parent.as_ref());
            c::atomic_read(&raw const (*(**t).signal).live) != 0
                && all.any(|ns| c::ssi_ns_number((&raw const ns.ns).cast()) == key)
        };
        successors(Some(head), |t| {
            Some(c::ssi_next_task(*t)).filter(|t| *t != head)
        })
        .filter(is_inside)
        .count()
    }
}

/// Completes the namespaces that a stub has entered, and sets its capabilities in them. It must not act for anybody else.
///
/// # Errors
/// `EPERM` outside of a user namespace; `ENOMEM`.
pub fn complete(n: &Namespaces) -> Result {
    // SAFETY: The caller keeps its namespaces. Nobody else can change new ones: the files of a stub in /proc belong to root.
    unsafe {
        let ns = (*super::identity::own()).user_ns;
        let uts = (*(*super::current()).nsproxy)
            .uts_ns
            .cast::<c::uts_namespace>();
        if (*ns).level != 1 || (*ns).owner.val == 0 || [n.uid, n.gid].contains(&u32::MAX) {
            return Err(EPERM);
        }
        if ranges(&(*ns).uid_map).0 == 0 {
            *fields(ns).flags &= !c::USERNS_SETGROUPS_ALLOWED;
            fields(ns).limits.cast::<[u64; 4]>().write(n.limits);
            map_one(&mut (*ns).uid_map, n.uid, (*ns).owner.val);
            map_one(&mut (*ns).gid_map, n.gid, (*ns).group.val);
            if (*uts).user_ns == ns {
                (&raw mut (*uts).name.nodename)
                    .cast::<[u64; 8]>()
                    .write_unaligned(n.host);
                (&raw mut (*uts).name.domainname)
                    .cast::<[u64; 8]>()
                    .write_unaligned(n.domain);
            }
        }
        let [inheritable, permitted, effective, bounding, ambient] =
            n.capabilities.map(|set| set & c::CAP_VALID_MASK);
        let new = c::prepare_creds().as_mut().ok_or(ENOMEM)?;
        new.securebits = n.securebits;
        new.cap_inheritable.val = inheritable;
        new.cap_permitted.val = permitted;
        new.cap_effective.val = permitted & effective;
        new.cap_bset.val = bounding;
        new.cap_ambient.val = permitted & inheritable & ambient;
        kernel::error::to_result(c::commit_creds(new))
    }
}
