// SPDX-License-Identifier: GPL-2.0-only

//! A user namespace with one ID, and the namespaces that it owns.

use super::TaskRef;
use crate::image::Namespaces;
use crate::sys::c;
use crate::sys::fs::file::Held;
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

/// Describes the user namespaces, if a task with these IDs gets the like without privileges, and only their maps were set. Returns
/// the outer one.
///
/// # Safety
/// These are credentials of the kernel.
unsafe fn describe_users(creds: &c::cred, n: &mut Namespaces) -> Option<*mut c::user_namespace> {
    let (uid, gid, mut at) = (creds.euid.val, creds.egid.val, creds.user_ns);
    // SAFETY: They keep their namespaces, whose arrays have these lengths.
    unsafe {
        loop {
            let (ns, more) = (&*at, fields(at));
            let depth = usize::try_from(ns.level).ok()?.checked_sub(1)?;
            let key = *[Namespaces::USERS, Namespaces::NESTED].get(depth)?;
            *n.ids.get_mut(depth)? = [only(&ns.uid_map, uid)?, only(&ns.gid_map, gid)?];
            *n.keys.get_mut(key)? = c::ssi_ns_number((&raw const ns.ns).cast());
            *n.limits.get_mut(depth)? = more.limits.cast::<[u64; 4]>().read();
            let is_limited =
                (0..c::UCOUNT_COUNTS as usize).any(|k| *more.counts.add(k) != i32::MAX as isize);
            let has_settings =
                is_limited || more.has_objects || *more.flags != 0 || ranges(&ns.projid_map).0 != 0;
            if uid == 0 || (ns.owner.val, ns.group.val) != (uid, gid) || has_settings {
                return None;
            }
            if depth == 0 {
                return Some(at);
            }
            at = ns.parent;
        }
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
        let Some(owner) = describe_users(creds, n) else {
            return Err(b"a user namespace that is nested twice, has settings, or does not map just its user");
        };
        c::ssi_ns_keys(
            (*t).nsproxy,
            owner,
            n.keys[Namespaces::NAMES..].as_mut_ptr(),
        );
        let pids = own.pid_ns_for_children;
        let are_usual = [
            false,
            own.uts_ns == all.uts_ns,
            own.ipc_ns == all.ipc_ns,
            own.net_ns == all.net_ns,
            own.cgroup_ns == all.cgroup_ns,
            // ssid judges those of sessions.
            true,
            pids == all.pid_ns_for_children,
        ];
        if n.keys
            .iter()
            .zip(are_usual)
            .any(|(key, is_usual)| *key == u32::MAX || *key == 0 && !is_usual)
            || (*pids).level > 1
            || own.time_ns != own.time_ns_for_children
            || !addr_eq((*time).user_ns, &raw const c::init_user_ns)
        {
            return Err(OTHER);
        }
        let root = (*t).fs.cast::<c::fs_struct>().as_ref().ok_or(OTHER)?.root;
        if n.keys[Namespaces::MOUNTS] != 0 && !c::ssi_is_root_of(own, &root) {
            return Err(b"another root directory than that of its sandbox");
        }
        if n.keys[Namespaces::PIDS] != 0 {
            n.pid = c::pid_nr_ns(c::task_tgid(t), pids) as u32;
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
            let uts = uts.ok_or(OTHER)?;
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
            if !ipc.is_some_and(is_unused) {
                return Err(b"an IPC namespace with objects or settings");
            }
        }
    }
    Ok(())
}

impl TaskRef {
    fn directory(
        &self,
        get: unsafe extern "C" fn(*mut c::fs_struct, *mut c::path),
    ) -> Result<Held> {
        let (t, mut place) = (self.as_ptr(), c::path::default());
        // SAFETY: The task is referenced, and its lock keeps its directories. The new references are ours.
        unsafe {
            c::task_lock(t);
            if !(*t).fs.is_null() {
                get((*t).fs.cast(), &mut place);
            }
            c::task_unlock(t);
            let found = if place.mnt.is_null() {
                Err(ESRCH)
            } else {
                Held::at(&place)
            };
            c::path_put(&place);
            found
        }
    }

    /// Its root directory.
    pub fn root(&self) -> Result<Held> {
        self.directory(c::get_fs_root)
    }

    /// Its working directory.
    pub fn working_directory(&self) -> Result<Held> {
        self.directory(c::get_fs_pwd)
    }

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

/// Completes the user namespace that the calling stub has just created.
///
/// # Errors
/// `EPERM` for any other one.
pub fn map_ids(n: &Namespaces) -> Result {
    // SAFETY: The caller keeps its namespace. Nobody else can change a new one: the files of a stub in /proc belong to root.
    unsafe {
        let ns = (*super::identity::own()).user_ns;
        let depth = ((*ns).level as usize).wrapping_sub(1);
        let (&[uid, gid], &limits) = n.ids.get(depth).zip(n.limits.get(depth)).ok_or(EPERM)?;
        if (*ns).owner.val == 0 || [uid, gid].contains(&u32::MAX) || ranges(&(*ns).uid_map).0 != 0 {
            return Err(EPERM);
        }
        *fields(ns).flags &= !c::USERNS_SETGROUPS_ALLOWED;
        fields(ns).limits.cast::<[u64; 4]>().write(limits);
        map_one(&mut (*ns).uid_map, uid, (*ns).owner.val);
        map_one(&mut (*ns).gid_map, gid, (*ns).group.val);
    }
    Ok(())
}

/// The same for a UTS namespace.
///
/// # Errors
/// `EPERM` for that of the machine.
pub fn set_names(n: &Namespaces) -> Result {
    // SAFETY: The caller keeps its namespace. Names have 65 bytes.
    unsafe {
        let uts = (*(*super::current()).nsproxy)
            .uts_ns
            .cast::<c::uts_namespace>();
        if addr_eq((*uts).user_ns, &raw const c::init_user_ns) {
            return Err(EPERM);
        }
        (&raw mut (*uts).name.nodename)
            .cast::<[u64; 8]>()
            .write_unaligned(n.host);
        (&raw mut (*uts).name.domainname)
            .cast::<[u64; 8]>()
            .write_unaligned(n.domain);
    }
    Ok(())
}

/// Sets the capabilities of a stub in the user namespace that it has entered. It must not act for anybody else.
///
/// # Errors
/// `EPERM` outside of a user namespace; `ENOMEM`.
pub fn set_capabilities(n: &Namespaces) -> Result {
    if !super::identity::has_other_users() {
        return Err(EPERM);
    }
    // SAFETY: Nobody else has the new credentials.
    unsafe {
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
