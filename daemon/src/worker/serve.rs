// SPDX-License-Identifier: MIT OR Apache-2.0

//! The inside of a worker: it executes the calls that arrive on its standard input, and ends when that does.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::process::exit;

use nix::sys::prctl;
use nix::unistd::{Gid, Uid, getgroups, setgroups, setresgid, setresuid};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};
use ssi::image::NO_GROUP;

use super::channel;
use super::marshal::{Marshal, Reader, Writer, marshal};
use crate::sys::{self, FileUser};

/// The variable that makes this executable a worker.
pub(super) const MARK: &str = "SSID_WORKER";

/// What a call begins with. It takes the rest of the message, and sends the result.
pub(super) type Entry = fn(Reader) -> Option<()>;

marshal!(FileUser { uid, gid, groups });

thread_local! {
    /// The values that stay here between calls, by the numbers that the daemon has given them.
    static KEPT: RefCell<BTreeMap<u64, Box<dyn Any>>> = RefCell::default();
}

/// Never returns if this process was started as a worker.
pub(super) fn run_if_marked() {
    if std::env::var_os(MARK).is_none() {
        return;
    }
    sys::begin_worker();
    loop {
        let mut call = receive();
        if Entry::get(&mut call)
            .and_then(|entry| entry(call))
            .is_none()
        {
            exit(1);
        }
    }
}

fn receive() -> Reader {
    channel::receive(rustix::stdio::stdin(), &mut || Ok(())).unwrap_or_else(|_| exit(0))
}

fn send(is_result: bool, value: &impl Marshal) {
    let mut message = Writer::default();
    is_result.put(&mut message);
    value.put(&mut message);
    channel::send(rustix::stdio::stdin(), &message, &mut || Ok(())).unwrap_or_else(|_| exit(0));
}

/// In a worker: asks the daemon, which answers in [`super::Worker::converse`].
pub fn ask<Q: Marshal, A: Marshal>(question: &Q) -> A {
    send(false, question);
    A::get(&mut receive()).unwrap_or_else(|| exit(1))
}

pub(super) fn execute<A: Marshal, R: Marshal>(mut call: Reader) -> Option<()> {
    let (function, arguments) = <(fn(A) -> R, A)>::get(&mut call)?;
    drop(call);
    send(true, &function(arguments));
    Some(())
}

pub(super) fn keep<T: 'static>(number: u64, value: T) {
    KEPT.with_borrow_mut(|kept| kept.insert(number, Box::new(value)));
}

/// Calls `function` with a kept value. A worker that lacks it has failed.
pub(super) fn with_kept<T: 'static, R>(number: u64, function: impl FnOnce(&mut T) -> R) -> R {
    KEPT.with_borrow_mut(|kept| {
        let value = kept.get_mut(&number).and_then(|value| value.downcast_mut());
        function(value.unwrap_or_else(|| exit(1)))
    })
}

pub(super) fn release(number: u64) {
    KEPT.with_borrow_mut(|kept| kept.remove(&number));
}

/// Takes the IDs of a user for good. Root keeps his capabilities, except to exceed quotas and to follow the links of others in `/proc`.
pub(super) fn become_user(
    (user, is_limited, enters_fuse): (FileUser, bool, bool),
) -> io::Result<()> {
    // The kernel would leave such an ID as it is.
    if user.uid == u32::MAX || user.gid == u32::MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    prctl::set_name(c"ssi-worker")?;
    std::env::set_current_dir("/")?;
    if is_limited {
        // The scheduler may weigh sessions before processes.
        rustix::process::setsid()?;
        rustix::process::setpriority_process(None, 0)?;
    }
    let groups = Vec::from_iter(user.groups.into_iter().map(Gid::from_raw));
    if getgroups()? != groups {
        setgroups(&groups)?;
    }
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    // A process with two group IDs gets into no FUSE mount of its user, whose server could lie or hang. And he cannot lower its
    // limits. The saved ID is never used.
    let unused = Gid::from_raw(NO_GROUP - u32::from(user.gid == NO_GROUP));
    let is_plain = uid.is_root() || enters_fuse;
    setresgid(gid, gid, if is_plain { gid } else { unused })?;
    setresuid(uid, uid, uid)?;
    let kept = match uid.is_root() {
        true => {
            capabilities(None)?.permitted - CapabilitySet::SYS_PTRACE - CapabilitySet::SYS_RESOURCE
        }
        false => CapabilitySet::empty(),
    };
    set_capabilities(
        None,
        CapabilitySets {
            effective: kept,
            permitted: kept,
            inheritable: CapabilitySet::empty(),
        },
    )?;
    prctl::set_no_new_privs()?;
    // The daemon believes what a worker says, so its user must not trace it.
    Ok(prctl::set_dumpable(false)?)
}
