// SPDX-License-Identifier: GPL-2.0-only

//! Changes of the attributes of a proxy.
//!
//! The caller's permission is checked here, where its credentials are. At home, the change is made by a deputy, which may still
//! have rights that the process has given up, or by a thread with the credentials with which the file was opened.

use super::guest::Proxy;
use super::request::OnSignal;
use crate::proto::file::{Attr, SetAttr, What};
use crate::proto::wire;
use crate::sys::fs::file::{Change, Forwarded, Inode};
use crate::sys::prelude::*;

const SET_IDS: u32 = 0o6000;
const PERMISSIONS: u32 = 0o7777;

/// Gets the attributes of the file at home, and notes those by which the kernel checks the permission of a caller.
pub(super) fn refresh(proxy: &Proxy, inode: &Inode) -> Result<Attr> {
    proxy.getattr().inspect(|now| inode.note(now))
}

fn send(proxy: &Proxy, change: &SetAttr) -> Result {
    let data = wire::bytes(change);
    proxy.ask(None, OnSignal::Wait, |_| {}, data, What::Setattr)?;
    Ok(())
}

/// chmod(2), chown(2), utimensat(2) or ftruncate(2), with their errors.
pub(super) fn change(proxy: &Proxy, inode: &Inode, change: &mut Change<'_>) -> Result {
    let before = refresh(proxy, inode)?;
    let wanted = change.check(before.size.get())?;
    let has = |bits: u32| wanted.valid.get() & bits != 0;
    let dropped = match before.mode.get() & SET_IDS {
        0 => 0,
        _ => change.dropped_bits(),
    };
    // For chown(2), dropping a bit is a change of the mode.
    if before.mode.get() & dropped != 0 && !has(SetAttr::SIZE) && !change.is_by_owner() {
        return Err(EPERM);
    }
    send(proxy, &wanted)?;
    if dropped != 0 || has(SetAttr::MODE | SetAttr::UID | SetAttr::GID) {
        // The home has left these bits if the deputy has more rights.
        let mode = refresh(proxy, inode)?.mode.get();
        if mode & dropped != 0 {
            let mut rest = SetAttr::default();
            rest.valid.set(SetAttr::MODE);
            rest.mode.set(mode & PERMISSIONS & !dropped);
            send(proxy, &rest)?;
        }
    }
    Ok(())
}
